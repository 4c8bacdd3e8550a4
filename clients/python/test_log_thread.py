"""A record loses nothing by passing through the thread that runs the log handlers."""

import asyncio
import contextvars
import logging
import multiprocessing
import subprocess
import sys
import tempfile
import textwrap
import threading
import unittest
from pathlib import Path
from unittest import mock

import highwater
from highwater._log import log
from highwater.testing import FakeCluster
from test_highwater import PATIENCE, wait_for_client_threads

request_id = contextvars.ContextVar("request_id", default=None)


class Records(unittest.TestCase):
    def setUp(self):
        self.records = []
        self.gate = threading.Event()
        self.logger = logging.getLogger("highwater")
        handler = logging.Handler()
        handler.emit = self.emit
        self.addCleanup(self.logger.setLevel, self.logger.level)
        self.addCleanup(self.logger.removeHandler, handler)
        self.addCleanup(self.handled)
        self.logger.setLevel(logging.DEBUG)
        self.logger.addHandler(handler)

    def emit(self, record):
        self.gate.wait(PATIENCE)
        record.request_id = request_id.get()
        self.records.append(record)

    def handled(self):
        self.gate.set()
        wait_for_client_threads()
        return self.records

    def add_field(self, read):
        original = logging.getLogRecordFactory()

        def factory(*arguments, **options):
            record = original(*arguments, **options)
            record.field = read()
            return record

        self.addCleanup(logging.setLogRecordFactory, original)
        logging.setLogRecordFactory(factory)

    def test_handler_sees_the_context_of_each_asyncio_task(self):
        client = FakeCluster().async_client()

        async def serve(name):
            request_id.set(name)
            with self.assertRaises(highwater.Refused):
                await client.sequence(name).next_id()

        async def main():
            await asyncio.gather(serve("first"), serve("second"))

        asyncio.run(main())

        warnings = {(record.args[0], record.request_id) for record in self.handled() if record.levelname == "WARNING"}
        self.assertEqual(warnings, {("first", "first"), ("second", "second")})

    def test_record_is_created_in_the_calling_thread(self):
        local = threading.local()
        local.user = "ann"
        self.add_field(lambda: getattr(local, "user", None))
        self.addCleanup(request_id.reset, request_id.set("first"))

        self.assertRaises(highwater.Refused, FakeCluster().client().lease, "missing")

        [record] = self.handled()
        self.assertEqual((record.request_id, record.field, record.thread), ("first", "ann", threading.get_ident()))

    def test_record_of_a_refill_has_its_thread_although_the_factory_runs_later(self):
        self.add_field(lambda: threading.current_thread().name)
        client = FakeCluster().client()
        client.create_sequence("photos")

        client.sequence("photos").next_id()

        [record] = self.handled()
        self.assertEqual((record.threadName, record.field), ("highwater-photos", "highwater-log"))

    def test_level_at_the_time_of_the_call_decides(self):
        self.addCleanup(logging.disable, logging.NOTSET)
        log(logging.INFO, "first")
        log(logging.INFO, "second")
        logging.disable(logging.INFO)
        log(logging.INFO, "disabled")
        logging.disable(logging.NOTSET)
        self.logger.setLevel(logging.ERROR)

        self.assertEqual([record.msg for record in self.handled()], ["first", "second"])

    def test_exit_waits_for_each_message_and_not_for_later_ones(self):
        clock = mock.Mock(return_value=highwater._runtime.now())
        handled = threading.Semaphore(0)
        allowed = threading.Semaphore(0)

        def pause(_pause):
            """Lets the handler finish 1 message, which takes most of the wait for it."""
            clock.return_value += 0.2
            log(logging.INFO, "later")
            allowed.release()
            handled.acquire(timeout=PATIENCE)

        def wait_for_turn(_record):
            handled.release()
            return self.gate.is_set() or allowed.acquire(timeout=PATIENCE)

        def open_gate():
            self.logger.removeFilter(wait_for_turn)
            allowed.release()

        self.logger.handlers[-1].emit = self.records.append
        self.logger.addFilter(wait_for_turn)
        self.addCleanup(open_gate)
        with mock.patch.object(highwater._log, "now", clock), mock.patch.object(highwater._log.Pause, "block", pause):
            for _ in range(10):
                log(logging.INFO, "earlier")
            handled.acquire(timeout=PATIENCE)
            highwater._log._writer.drain()

        self.assertEqual([record.msg for record in self.records], ["earlier"] * 10)


# The handler proceeds only while the exit waits for it, so a missing wait loses every line.
PRELUDE = """
import atexit, logging, logging.handlers, multiprocessing, os, sys, threading
atexit.register(lambda: late_hook())
late_hook = lambda: None
import highwater._log as module
is_waiting = threading.Event()
block = module.Pause.block
module.Pause.block = lambda pause: (is_waiting.set(), block(pause))[1]
module._HANDLERS_WAIT_MAX = 60

def write_lines(handler=None):
    handler = handler or logging.StreamHandler(sys.stdout)
    handler.addFilter(lambda _: is_waiting.wait(60))
    logging.getLogger("highwater").handlers = [handler]
    for _ in range(3):
        module.log(logging.WARNING, "line")

def in_child(target, *arguments, method="fork"):
    child = multiprocessing.get_context(method).Process(target=target, args=arguments)
    child.start()
    child.join()
"""


@unittest.skipUnless("fork" in multiprocessing.get_all_start_methods(), "this system has no fork")
class Exit(unittest.TestCase):
    def lines(self, script):
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "main.py")
            package = f"import sys; sys.path.insert(0, {str(Path(__file__).resolve().parent)!r})"
            path.write_text(package + PRELUDE + textwrap.dedent(script))
            done = subprocess.run([sys.executable, path], capture_output=True, text=True, check=True, timeout=PATIENCE)
        return done.stdout.count("line\n")

    def test_child_writes_its_lines_with_each_start_method(self):
        script = """
            if __name__ == "__main__":
                for method in ("fork", "forkserver", "spawn"):
                    in_child(write_lines, method=method)
        """
        self.assertEqual(self.lines(script), 9)

    def test_child_of_a_process_that_has_logged_writes_to_a_queue_before_it_closes(self):
        script = """
            queue = multiprocessing.get_context("fork").Queue()
            module.log(logging.WARNING, "in the parent")
            in_child(lambda: (queue.put("first"), write_lines(logging.handlers.QueueHandler(queue))))
            queue.put(None)
            print(*(getattr(record, "msg", "") for record in iter(queue.get, None)), "", sep="\\n")
        """
        self.assertEqual(self.lines(script), 3)

    def test_thread_that_outlives_the_target_of_a_child_writes_its_lines(self):
        script = """
            in_child(lambda: threading.Thread(target=lambda: (threading.main_thread().join(), write_lines())).start())
        """
        self.assertEqual(self.lines(script), 3)

    def test_later_exit_hook_writes_its_lines(self):
        self.assertEqual(self.lines("late_hook = write_lines"), 3)

    def test_blocked_handler_does_not_keep_a_child_from_exiting(self):
        script = """
            module._HANDLERS_WAIT_MAX = 0.01
            handler = logging.Handler()
            handler.emit = lambda _: threading.Event().wait()
            in_child(write_lines, handler)
        """
        self.assertEqual(self.lines(script), 0)

    def test_terminated_worker_of_a_pool_has_written_the_lines_of_its_calls(self):
        script = """
            import asyncio, contextlib, highwater, highwater.testing

            def work(kind):
                handler = logging.StreamHandler(sys.stdout)
                handler.format = lambda _: "line"
                handler.addFilter(lambda _: is_waiting.wait(60))
                logging.getLogger("highwater").handlers = [handler]
                logging.getLogger("highwater").setLevel(logging.DEBUG)
                wait = module.wait_for_handlers
                module.wait_for_handlers = lambda *arguments: (is_waiting.set(), wait(*arguments))[1]
                cluster = highwater.testing.FakeCluster()
                cluster.client().create_sequence("photos")
                if kind == "error":
                    with contextlib.suppress(highwater.Refused):
                        cluster.client().lease("missing")
                elif kind == "lease":
                    module.log(logging.WARNING, "queued")
                    cluster.client().lease("photos")
                elif kind == "refill":
                    cluster.client().sequence("photos", max_age=0).next_id()
                else:
                    asyncio.run(cluster.async_client().sequence("photos", max_age=0).next_id())

            for kind in ("error", "lease", "refill", "asyncio refill"):
                with multiprocessing.get_context("fork").Pool(1) as pool:
                    pool.apply(work, [kind])
        """
        self.assertEqual(self.lines(script), 4)

    def test_blocked_handler_fails_no_call_of_a_child(self):
        script = """
            import highwater.testing

            def work():
                handler = logging.Handler()
                handler.emit = lambda _: threading.Event().wait()
                write_lines(handler)
                client = highwater.testing.FakeCluster().client()
                client.create_sequence("photos")
                for _ in range(1000):
                    client.sequence("photos").next_ids(1)
                print("line", flush=True)

            module._HANDLERS_WAIT_MAX = 0.25
            in_child(work)
        """
        self.assertEqual(self.lines(script), 1)
