"""A signal handler may raise an exception, or call the handle, at any bytecode of a handle's operation."""

import contextlib
import itertools
import os
import sys
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor

import highwater
from highwater._runtime import Task, run_blocking
from highwater.testing import FakeCluster
from test_highwater import PATIENCE

MODULES = ("_buffer", "_base_sequence", "_blocking", "_bursts", "_max_age", "_sizing", "_source", "_supply")
TRACED = {os.path.join(os.path.dirname(highwater.__file__), f"{name}.py") for name in MODULES}
START = 1000
INCREMENT = 3
RANGE = 10


class InlineTask(Task):
    """Runs a refill in the caller's thread, as asyncio does, so that the refill is interrupted too."""

    def start(self, name):
        run_blocking(self.run())

    async def wait(self, timeout):
        assert self.done(), "the call waits for a refill that never started"

    def can_be_awaited(self):
        return True


def run_with_signal(operation, index, handler):
    """Calls `handler` before the bytecode with this index. Returns False if the operation has fewer."""
    counter = itertools.count()

    def trace(frame, event, _argument):
        if frame.f_code.co_filename not in TRACED:
            return None
        frame.f_trace = trace  # Python 3.13 and later report opcodes only if this is set first
        frame.f_trace_opcodes = True
        if event == "opcode" and next(counter) == index:
            handler()
        return trace

    sys._getframe().f_trace_opcodes = True  # Python 3.12 checks for this in settrace
    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        with contextlib.suppress(KeyboardInterrupt):
            operation()
    finally:
        sys.settrace(previous)
    return next(counter) > index


def interrupt(_photos, _seen):
    raise KeyboardInterrupt


def reenter(photos, seen):
    with contextlib.suppress(RuntimeError, highwater.Closed):
        seen.append(photos.next_id())


def flatten(ranges):
    return [value for ids in ranges for value in ids]


# Each has the number of ids that are taken first, and an operation that returns ids.
OPERATIONS = {
    "first call": (0, lambda photos: [photos.next_id()]),
    "fast path": (2, lambda photos: [photos.next_id()]),
    "refill ahead": (7, lambda photos: [photos.next_id()]),
    "last id of a range": (9, lambda photos: [photos.next_id()]),
    "poll": (7, lambda photos: list(filter(None, [photos.try_next_id()]))),
    "within a range": (2, lambda photos: photos.next_ids(2)),
    "across ranges": (2, lambda photos: photos.next_ids(12)),
    "discard": (9, lambda photos: flatten(photos.discard())),
    "close": (9, lambda photos: flatten(photos.close())),
}


class Interrupts(unittest.TestCase):
    max_age = None

    def setUp(self):
        self.client = FakeCluster().client(deadline=PATIENCE, range_max=RANGE)
        self.client._scheduler.create_task = InlineTask
        self.client._lease_range = self.lease_range
        self.other_thread = ThreadPoolExecutor(1)
        self.addCleanup(self.other_thread.shutdown)

    async def lease_range(self, _name, count, _deadline, _refill):
        first = START + len(self.granted) * INCREMENT
        last = first + (count - 1) * INCREMENT
        grant = highwater.Grant("photos", first, last, count, INCREMENT, 1, "c", 1, 1, cached=False, node=1)
        self.granted.extend(grant.ids)
        return grant

    def is_unlocked(self, photos):
        def probe():
            return photos._supply.buffer.lock.acquire(blocking=False) and not photos._supply.buffer.lock.release()

        return self.other_thread.submit(probe).result(PATIENCE)

    def check(self, handler, taken_first, operation, index):
        """Returns False if `index` is past the end of the operation."""
        self.granted = []
        self.client._supplies.clear()  # or `discard` would also visit the uncollected buffers of earlier checks
        photos = self.client._sequences["photos"] = highwater.Sequence(self.client, "photos", max_age=self.max_age)
        seen = [photos.next_id() for _ in range(taken_first)]

        was_signalled = run_with_signal(lambda: seen.extend(operation(photos)), index, lambda: handler(photos, seen))

        self.assertTrue(self.is_unlocked(photos), f"bytecode {index}")
        later = []
        with contextlib.suppress(highwater.Closed) if photos._closed else contextlib.nullcontext():
            for count in (1, 2, RANGE):
                later += [photos.next_id(), *photos.next_ids(count)]
        later += flatten(photos.close())
        self.assertEqual(later, sorted(later), f"bytecode {index}")
        self.assertEqual(sorted(seen + later), sorted({*seen, *later} & {*self.granted}), f"bytecode {index}")
        return was_signalled

    def check_every_bytecode(self, handler, names):
        for name in names:
            taken_first, operation = OPERATIONS[name]
            with self.subTest(name), warnings.catch_warnings():
                warnings.filterwarnings("ignore", "coroutine .* was never awaited")
                count = next(n for n in itertools.count() if not self.check(handler, taken_first, operation, n))

                self.assertGreater(count, 20, "the trace function saw too few bytecodes")

    def test_exception_at_any_bytecode_repeats_no_id_and_leaves_the_handle_usable(self):
        self.check_every_bytecode(interrupt, OPERATIONS)

    def test_exception_at_any_bytecode_leaves_a_handle_with_max_age_usable(self):
        self.max_age = PATIENCE
        self.check_every_bytecode(interrupt, ("first call",))

    def test_reentrant_call_at_any_bytecode_repeats_no_id(self):
        self.check_every_bytecode(reenter, ("fast path", "within a range", "discard"))
