"""A child can log although its parent forked while the log thread had work, and no handler blocks a fork.

Each case runs in a process of its own, because a fork hook cannot be removed.
"""

import os
import subprocess
import sys
import textwrap
import unittest
from pathlib import Path

from test_highwater import PATIENCE

# A write proceeds only once a fork waits for it or is over, so a fork that does not wait copies the file's lock.
PRELUDE = """
import io, logging, os, signal, sys, threading, time

PATIENCE = float(sys.argv[1])
signal.alarm(int(PATIENCE))
earlier_hooks = []  # these run after the client's hook, and before that of `logging`
os.register_at_fork(before=lambda: [hook() for hook in earlier_hooks])

import highwater._log as module

module._HANDLERS_WAIT_MAX = 10 * PATIENCE
is_writing = threading.Event()
may_write = threading.Event()
waiters = set()  # the names of the threads that have paused
written = []
sleep = time.sleep

def on_pause():
    if threading.current_thread().name != "highwater-log":
        may_write.set()

def pause(seconds):
    waiters.add(threading.current_thread().name)
    on_pause()
    sleep(seconds)

time.sleep = pause

def wait_until(condition):
    while not condition():  # the alarm limits every wait
        sleep(0.001)

class SlowFile(io.RawIOBase):
    def writable(self):
        return True

    def write(self, data):
        if threading.current_thread().name == "highwater-log":
            is_writing.set()
            may_write.wait()
        written.extend(bytes(data).decode().split())
        return len(data)

handler = logging.StreamHandler(io.TextIOWrapper(io.BufferedWriter(SlowFile())))
logging.root.addHandler(handler)

def log(text):
    module.log(logging.WARNING, text)

def start_write():
    log("first")
    is_writing.wait()

def finish():
    may_write.set()
    wait_until(lambda: not module._pending and not module._writer.is_running())
    return written

def limit_child():
    signal.alarm(int(PATIENCE / 2))

def log_in_child():
    limit_child()
    logging.warning("child")
    assert written[-1] == "child", written

def fork(work=log_in_child):
    child = os.fork()
    if child == 0:
        try:
            limit_child()
            work()
            os._exit(0)
        finally:
            os._exit(1)
    status = os.waitpid(child, 0)[1]
    assert status == 0, f"the child hung or failed with status {status}"

def do_nothing():
    pass
"""


@unittest.skipUnless(hasattr(os, "fork"), "this system has no fork")
class ForkCase(unittest.TestCase):
    def check(self, script: str) -> None:
        """Runs the script. Python only prints the error of a hook or a thread, so any such output is a failure."""
        source = PRELUDE + textwrap.dedent(script)
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", source, str(PATIENCE)]
        done = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True, timeout=2 * PATIENCE)
        self.assertEqual((done.returncode, done.stderr), (0, ""))


class HarmlessForks(ForkCase):
    def test_fork_does_not_wait_for_an_idle_writer(self) -> None:
        self.check("""
            start_write()
            finish()
            fork()
            assert not waiters
            log("second")
            assert finish() == ["first", "second"]
        """)

    def test_fork_works_without_configured_logging(self) -> None:
        self.check("""
            logging.root.removeHandler(handler)
            fork(do_nothing)
            assert not waiters and threading.active_count() == 1
            log("first")
            fork(do_nothing)
            assert finish() == []
        """)

    def test_subprocess_without_preexec_fn_does_not_wait(self) -> None:
        self.check("""
            import subprocess
            start_write()
            subprocess.run(["true"], check=True)
            assert not waiters
            assert finish() == ["first"]
        """)

    def test_handler_that_forks_does_not_wait_for_itself(self) -> None:
        self.check("""
            may_write.set()
            handler.addFilter(lambda record: record.msg == "child" or not fork(do_nothing))
            log("first")
            log("second")
            assert finish() == ["first", "second"]
            assert not waiters
        """)

    def test_hook_can_log_in_a_process_that_cannot_use_a_thread(self) -> None:
        self.check("""
            module._writer.wake = lambda: False
            earlier_hooks.append(lambda: log("hook"))
            fork()
            assert written == ["hook"] and not waiters
        """)

    def test_child_of_a_fork_without_hooks_does_not_wait_for_a_fork_of_its_parent(self) -> None:
        self.check("""
            def act_as_child():
                os.getpid = lambda: 0
                log("first")
                assert finish() == ["first"]

            earlier_hooks.append(act_as_child)
            fork()
        """)


class ForksDuringAWrite(ForkCase):
    def test_child_can_log(self) -> None:
        self.check("""
            start_write()
            fork()
            assert finish() == ["first"]
        """)

    def test_child_can_exit(self) -> None:
        self.check("""
            start_write()
            if os.fork() == 0:
                limit_child()
                sys.exit()  # `logging` flushes the file
            assert os.wait()[1] == 0
        """)

    def test_child_of_multiprocessing_can_log(self) -> None:
        self.check("""
            import multiprocessing
            child = multiprocessing.get_context("fork").Process(target=log_in_child)
            start_write()
            child.start()
            child.join()
            assert child.exitcode == 0
        """)

    def test_preexec_fn_can_log(self) -> None:
        self.check("""
            import subprocess
            start_write()
            subprocess.run(["true"], preexec_fn=log_in_child, check=True)
            log("second")
            assert finish() == ["first", "second"]
        """)

    def test_child_of_a_signal_handler_can_log(self) -> None:
        self.check("""
            signal.signal(signal.SIGUSR1, lambda *_: (fork(), log("second")))
            start_write()
            signal.raise_signal(signal.SIGUSR1)
            assert finish() == ["first", "second"]
        """)

    def test_child_can_use_its_own_writer_and_fork_again(self) -> None:
        self.check("""
            def work():
                is_writing.clear()
                may_write.clear()
                start_write()
                fork()
                assert finish() == ["first", "first"]

            start_write()
            fork(work)
        """)

    def test_concurrent_forks_all_wait(self) -> None:
        self.check("""
            on_pause = do_nothing
            threads = [threading.Thread(target=fork, name=name) for name in "abc"]
            start_write()
            for thread in threads:
                thread.start()
            wait_until(lambda: all(thread.name in waiters or not thread.is_alive() for thread in threads))
            may_write.set()
            for thread in threads:
                thread.join()
            log("second")
            assert finish() == ["first", "second"]
        """)

    def test_fork_does_not_wait_for_queued_messages_and_only_the_parent_writes_them(self) -> None:
        self.check("""
            def work():
                log("child")
                assert finish() == ["first", "child"]

            start_write()
            log("second")
            log("third")
            fork(work)
            assert finish() == ["first", "second", "third"]
        """)

    def test_message_that_arrives_during_a_fork_is_written_after_it(self) -> None:
        self.check("""
            def log_late():
                log("late")
                wait_until(lambda: is_writing.is_set() or "highwater-log" in waiters)

            earlier_hooks.append(log_late)
            fork()
            assert finish() == ["late"]
        """)

    def test_writer_stays_paused_until_the_last_of_overlapping_forks_is_over(self) -> None:
        self.check("""
            def overlap():
                earlier_hooks.clear()
                other = threading.Thread(target=fork)
                other.start()
                other.join()
                log("late")
                wait_until(lambda: is_writing.is_set() or "highwater-log" in waiters)

            earlier_hooks.append(overlap)
            fork()
            assert finish() == ["late"]
        """)

    def test_handler_can_take_the_lock_of_logging_and_an_id_while_the_fork_waits(self) -> None:
        self.check("""
            import highwater.testing
            client = highwater.testing.FakeCluster().client()
            client.create_sequence("photos")
            photos = client.sequence("photos")
            taken = []

            def take_id(_record):
                is_writing.set()
                may_write.wait()
                logging.getLogger("new")
                taken.append(photos.next_id())
                return True

            def work():
                assert taken == [1] and photos.next_id() > 100

            handler.addFilter(take_id)
            start_write()
            fork(work)
            assert photos.next_id() == 2
        """)


class BlockedWriter(ForkCase):
    def check_with_clock(self, script: str) -> None:
        """Runs the script with a clock that only a pause advances, by 40% of the limit. A pause releases no write."""
        clock = """
            pauses = []
            start = module.now()
            module.now = lambda: start + len(pauses) * 0.4 * module._HANDLERS_WAIT_MAX
            on_pause = lambda: pauses.append(None)
        """
        self.check(textwrap.dedent(clock) + textwrap.dedent(script))

    def test_blocked_handler_delays_only_the_first_fork(self) -> None:
        self.check_with_clock("""
            start_write()
            log("second")
            for _ in range(3):
                fork(do_nothing)
                assert len(pauses) <= 3
            assert finish() == ["first", "second"]
        """)

    def test_thread_that_holds_a_lock_that_the_writer_needs_can_fork(self) -> None:
        self.check_with_clock("""
            may_write.set()
            arrived = threading.Semaphore(0)
            handler.addFilter(lambda _: (arrived.release(), logging.getLogger("new")))
            for lock in (handler.lock, logging._lock):
                pauses.clear()
                with lock:
                    log("line")
                    arrived.acquire()
                    fork(do_nothing)
                assert len(pauses) <= 3
                finish()
            assert written == ["line", "line"]
        """)

    def test_child_does_not_wait_for_the_blocked_writer_of_its_parent(self) -> None:
        self.check_with_clock("""
            def work():
                pauses.clear()
                fork(do_nothing)
                assert not pauses

            start_write()
            fork(work)
            finish()
        """)

    def test_writer_continues_after_a_signal_has_interrupted_the_wait(self) -> None:
        self.check("""
            sys.unraisablehook = lambda _: None
            signal.signal(signal.SIGINT, signal.default_int_handler)
            on_pause = lambda: signal.raise_signal(signal.SIGINT)
            start_write()
            fork(do_nothing)
            on_pause = do_nothing
            log("second")
            assert finish() == ["first", "second"]
        """)
