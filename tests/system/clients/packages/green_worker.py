"""Usage: green_worker.py LIBRARY SCENARIO NODE_PID. Exits with code 0 if the client works in the scenario."""

import importlib
import json
import os
import signal
import sys
import tempfile
import time
from types import FrameType

LIBRARY = sys.argv[1]
SCENARIO = sys.argv[2]
NODE_PID = int(sys.argv[3])


def patch(**options):
    """Patches the standard library, and returns a function that starts a green thread and returns a getter of its result."""
    library = importlib.import_module(LIBRARY)
    if LIBRARY == "gevent":
        importlib.import_module("gevent.monkey").patch_all(**options)
        return lambda work: library.spawn(work).get
    library.monkey_patch(**options)
    return lambda work: library.spawn(work).wait


def connect(*other_nodes):
    client = importlib.import_module("highwater").Client([*other_nodes, os.environ["HIGHWATER_URL"]], deadline=20)
    return client.sequence("photos")


def yield_to_others():
    for _ in range(10):
        time.sleep(0.001)


def take_concurrently(spawn, photos):
    """The node is paused until the main green thread runs again, so a client that blocks the process times out."""
    os.kill(NODE_PID, signal.SIGSTOP)
    jobs = [spawn(lambda: [photos.next_id() for _ in range(150)]) for _ in range(4)]
    jobs += [spawn(lambda: list(photos.lease(2).ids)) for _ in range(4)]
    yield_to_others()
    os.kill(NODE_PID, signal.SIGCONT)
    results = [job() for job in jobs]
    assert all(ids == sorted(ids) for ids in results)
    assert len({value for ids in results for value in ids}) == 4 * 150 + 4 * 2


def patched_before_import():
    take_concurrently(patch(), connect())


def patched_after_import():
    photos = connect()
    take_concurrently(patch(), photos)


def patched_after_use():
    photos = connect()
    photos.next_id()
    take_concurrently(patch(), photos)


def patched_during_a_refill():
    photos = connect()
    photos.lease()
    os.kill(NODE_PID, signal.SIGSTOP)
    photos.try_next_id()
    take_concurrently(patch(), photos)


def threads_not_patched():
    spawn = patch(thread=False)
    photos = connect()
    jobs = [spawn(lambda: photos.next_ids(300) + list(photos.lease().ids)) for _ in range(4)]
    assert len({value for job in jobs for value in job()}) == 4 * 301


def native_threads_run_no_greenlets():
    """The process can crash if it exits while a daemon thread runs greenlets."""
    patch(thread=False)
    hub_calls = set()

    def record_hub_call(frame, *_):
        if frame.f_globals.get("__name__", "").startswith(f"{LIBRARY}.hub"):
            hub_calls.add(frame.f_code.co_name)

    importlib.import_module("threading").setprofile(record_hub_call)  # applies only to new threads
    photos = connect()
    for _ in range(3):
        photos.next_id()
        photos.discard()
    assert not hub_calls, hub_calls


def native_threads_call_no_log_handlers():
    """A handler may use a green socket, so the caller logs the messages of a native refill thread."""
    patch(thread=False)
    logging = importlib.import_module("logging")
    threading = importlib.import_module("threading")
    threads = set()
    handler = logging.Handler()
    handler.emit = lambda _record: threads.add(threading.get_native_id())
    logging.basicConfig(level=logging.DEBUG, handlers=[handler])
    photos = connect()
    photos.next_id()
    photos.close()
    assert threads == {threading.get_native_id()}, threads


def native_threads_verify_certificates():
    """The node's certificate is valid only for 127.0.0.1."""
    patch(thread=False)
    highwater = importlib.import_module("highwater")
    url = os.environ["HIGHWATER_URL"]
    photos = highwater.Client([url.replace("127.0.0.1", "localhost")], deadline=20).sequence("photos")
    if url.startswith("http:"):
        photos.next_id()
        return
    client = photos._client
    runtime = highwater._runtime
    request = highwater._protocol.Request("GET", "/v1/cluster")
    attempt = runtime.Attempt(client._router.nodes[0], request, None, runtime.now() + 20)
    task = client._scheduler.create_task(lambda: client._router.send(attempt))
    task.start("attempt")
    assert "CERTIFICATE_VERIFY_FAILED" in task.result().text, task.result()


def exits_while_a_native_refill_hangs():
    """The client's deadline exceeds the test's timeout, so an exit that waits for the refill fails the test."""
    patch(thread=False)
    photos = importlib.import_module("highwater").Client(deadline=60).sequence("photos")
    photos.lease()
    os.kill(NODE_PID, signal.SIGSTOP)
    assert photos.try_next_id() is None


def token_file_hangs():
    """Opening a FIFO blocks its OS thread, so a read in a green thread would stop the process."""
    spawn = patch()
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "token")
        with open(path, "w", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write("revoked")
        client = importlib.import_module("highwater").Client(token_file=path, deadline=20)
        os.remove(path)
        os.mkfifo(path, 0o600)
        job = spawn(lambda: client.lease("photos"))
        until = time.monotonic() + 20
        while not client._router.token._reread._runs:
            assert time.monotonic() < until, "the client does not read the token file"
            time.sleep(0.001)
        with open(os.environ["HIGHWATER_TOKEN_FILE"]) as valid, open(path, "w") as fifo:
            fifo.write(valid.read())
        job()


def first_node_hangs():
    patch()
    with importlib.import_module("socket").create_server(("127.0.0.1", 0)) as hung:
        scheme = os.environ["HIGHWATER_URL"].partition(":")[0]
        connect(f"{scheme}://127.0.0.1:{hung.getsockname()[1]}").next_id()


def hedges_past_a_hung_node(**options):
    """The refill's thread waits for two sockets."""
    patch(**options)
    importlib.import_module("highwater._constants").FIRST_SHARE = 0.05
    with importlib.import_module("socket").create_server(("127.0.0.1", 0)) as hung:
        scheme = os.environ["HIGHWATER_URL"].partition(":")[0]
        photos = connect(f"{scheme}://127.0.0.1:{hung.getsockname()[1]}")
        photos._client._discovery.is_checked = True  # the node list check would reorder the nodes
        photos.next_id()


def native_thread_hedges_past_a_hung_node():
    hedges_past_a_hung_node(thread=False)


def select_not_patched():
    options = {"socket": True, "thread": True, "time": True}  # eventlet patches only the modules that are named
    take_concurrently(patch(select=False, **options), connect())


def forked_during_requests():
    """Green threads survive a fork, so the child inherits a refill and a lease that wait for their responses."""
    spawn = patch()
    photos = connect()
    highwater = importlib.import_module("highwater")

    def lease():
        try:
            return list(photos.lease(3).ids)
        except highwater.UnknownOutcome:
            return []

    photos.lease()
    os.kill(NODE_PID, signal.SIGSTOP)
    jobs = [spawn(lambda: photos.next_ids(3)), spawn(lease)]
    yield_to_others()
    reader, writer = os.pipe()
    if os.fork() == 0:
        try:
            os.kill(NODE_PID, signal.SIGCONT)
            os.write(writer, json.dumps([job() for job in jobs]).encode())
        finally:
            os._exit(0)
    os.close(writer)
    # This read blocks the whole parent, so the child has every chance to read the parent's responses.
    child_ids, child_lease = json.loads(os.read(reader, 4096))
    parent_ids, parent_lease = (job() for job in jobs)
    assert child_lease == [], child_lease
    assert len({*child_ids, *parent_ids, *parent_lease}) == 9, (child_ids, parent_ids, parent_lease)


def forked_while_a_refill_starts():
    """A call that starts a refill yields after it has taken its id."""
    spawn = patch()
    photos = connect()
    for take in (photos.next_id, photos.try_next_id):
        photos.discard()
        photos.next_ids(79)
        job = spawn(take)
        reader, writer = os.pipe()
        if spawn(os.fork)() == 0:
            try:
                os.write(writer, json.dumps(job()).encode())
            finally:
                os._exit(0)
        os.close(writer)
        in_child = json.loads(os.read(reader, 4096))
        in_parent = job()
        assert in_child != in_parent, in_child


def forked_while_connecting():
    """A connection that is still being opened at the fork belongs to the parent."""
    patch()
    highwater = importlib.import_module("highwater")
    photos = connect()
    parent = os.getpid()
    photos.lease()
    photos._client._transport._idle.pop().close()

    class Connection(highwater._http.Connection):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.pid = os.getpid()
            if self.pid == parent and os.fork():
                assert os.wait()[1] == 0, "the child used the parent's connection"

        def exchange(self, *arguments):
            if os.getpid() != parent:
                os._exit(self.pid == parent)
            return super().exchange(*arguments)

    highwater._http.Connection = Connection
    photos.lease()


def forked_during_a_native_log_write() -> None:
    """The fork waits for the write, but runs no other green thread, because other fork hooks may hold locks."""
    logging = importlib.import_module("logging")
    hub_calls = []

    def record_hub_call(frame: FrameType, *_: object) -> None:
        if frame.f_globals.get("__name__", "").startswith(f"{LIBRARY}.hub") and frame.f_code.co_name in ("sleep", "switch"):
            hub_calls.append(frame.f_code.co_name)

    importlib.import_module("held_log").start_write()
    patch()
    sys.setprofile(record_hub_call)
    if os.fork() == 0:
        signal.alarm(20)
        logging.warning("in the child")
        os._exit(0)
    sys.setprofile(None)
    assert os.wait()[1] == 0, "the child hung"
    assert not hub_calls, hub_calls


def forked_during_a_green_log_write() -> None:
    """The handler cannot continue during the fork, so the fork must not wait for it."""
    patch()
    logging = importlib.import_module("logging")
    queue = importlib.import_module("queue")
    module = importlib.import_module("highwater._log")
    module._HANDLERS_WAIT_MAX = 600
    arrived = queue.Queue()
    allowed = queue.Queue()
    handler = logging.Handler()
    handler.emit = lambda record: (arrived.put(record.msg), arrived.put(allowed.get(timeout=20)))
    logging.basicConfig(handlers=[handler])
    module.log(logging.WARNING, "first")
    module.log(logging.WARNING, "second")
    assert arrived.get(timeout=20) == "first"
    if os.fork() == 0:
        os._exit(0)
    assert os.wait()[1] == 0
    allowed.put("resumed")
    allowed.put("resumed")
    assert arrived.get(timeout=20) == "resumed", "the fork waited until the handler gave up"
    assert arrived.get(timeout=20) == "second"


globals()[SCENARIO]()
