"""Simulates demand and outages on a real handle with a reserve, with the fake cluster and a virtual clock.

tests/conformance/reserves.txt records the decisions, and the other libraries replay them. After a deliberate change to
the rules, run this file as a script to rewrite the record.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import itertools
import logging
import math
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import highwater
from highwater._addresses import Endpoint
from highwater._http import _encode
from highwater._protocol import Failure
from highwater._reserve import Kind, Reserve
from highwater._runtime import Interrupted, Task, run_blocking
from highwater.testing import FakeCluster

RECORD = Path(__file__).resolve().parents[2] / "tests/conformance/reserves.txt"
HEADER = """\
# Written by clients/python/test_reserve.py. Every library replays these decisions. Times are in microseconds.
# The expected results follow the equals sign.
# case NAME RESERVE
# check TIME IDS_USED = NEXT_CHECK IS_READ_DUE
# read REMAINING IS_TIME_BASED = TARGET
# read_failed = TARGET
# plan LEFT LEAD = KIND COUNT (of a top-up, before any size limit)
# topped_up LEFT = TARGET
# rejected LEFT = TARGET
# failed
"""
SECOND = 1_000_000
# These values are not round, so that no result depends on how a language rounds a quotient.
REQUEST_TIME = 5_003
CALL_TIME = 13
JITTER = 1.1237
HOUR = 3600

#: The pause in seconds before each call.
Demand = Iterator[float]


def steady(rate: float) -> Demand:
    return itertools.repeat(1 / rate)


def bursts(size: int, pause: float) -> Demand:
    return itertools.cycle([pause, *[0] * (size - 1)])


def error_response(code: str, retryable: bool = False, **facts: int) -> Failure:
    problem = {"code": code, "detail": f"the node returned {code}", "retryable": retryable, **facts}
    return Failure(code, unknown=False, final=not retryable, problem=problem)


class SimulatedTask(Task):
    """A refill that runs when the virtual clock reaches `arrival`. In an outage, it hangs until its deadline."""

    def __init__(self, worker: Worker, work: Any) -> None:
        super().__init__(work)
        self.worker = worker

    def start(self, name: str) -> None:
        worker = self.worker
        self.arrival = worker.time + (int(worker.client.deadline * SECOND) if worker.is_down else REQUEST_TIME)
        worker.tasks.append(self)

    async def wait(self, timeout: float) -> None:
        self.worker.waits += 1
        self.worker.pass_time(min(self.arrival - self.worker.time, math.ceil(timeout * SECOND)))

    def can_be_awaited(self) -> bool:
        return True


class Worker(contextlib.ExitStack):
    """Takes one id at a time from the sequence `photos`. Leaving its context restores the real clock."""

    def __init__(self, reserve: float, range_max: int | None = None, **settings: Any) -> None:
        super().__init__()
        self.time = 0
        self.is_down = False
        self.waits = 0
        self.last_id = 0
        self.tasks: list[SimulatedTask] = []
        self.warnings: list[str] = []  # about the reserve
        self.requests: list[int | str] = []  # the count of each lease, or "read"
        #: Returns the error response to a request, if any.
        self.reject: Callable[[Any], Failure | None] = lambda _: None
        self.is_recording = True
        self.lines: list[str] = []
        self._patch()
        self.cluster = FakeCluster()
        self.client = self.cluster.client()
        self.client._discovery.is_checked = True
        self.client._discovery.refresh_after = math.inf
        self.client._scheduler.create_task = lambda work: SimulatedTask(self, work)
        self.client.create_sequence("photos", **settings)
        self._send_to_cluster = self.client._transport.send
        self.client._transport.send = self._send
        self.photos = self.client.sequence("photos", reserve=reserve, range_max=range_max)

    def _patch(self) -> None:
        def sleep(seconds: float) -> None:
            self.time += math.ceil(seconds * SECOND)

        def seconds(_clock: int = 0) -> float:
            return self.time / SECOND

        clock = SimpleNamespace(CLOCK_MONOTONIC=0, clock_gettime=seconds, monotonic=seconds, sleep=sleep)
        clock.time_ns = lambda: 1_800_000_000 * 10**9 + self.time * 1000
        for module in ("_runtime", "_sizing", "_polling", "_fake_node"):
            self.enter_context(mock.patch(f"highwater.{module}.time", clock))
        self.enter_context(mock.patch("highwater._supply.jitter", lambda pause: pause * JITTER))
        self.enter_context(mock.patch("highwater._supply.Reserve", lambda length: RecordingReserve(length, self)))
        logger = logging.getLogger("highwater")
        logger.addFilter(self._collect_warning)
        self.enter_context(mock.patch.object(highwater._log._writer, "wake", return_value=False))  # logs without a thread
        self.callback(logger.removeFilter, self._collect_warning)

    def _collect_warning(self, record: logging.LogRecord) -> bool:
        if record.levelno == logging.WARNING and not record.getMessage().startswith("cannot refill"):
            self.warnings.append(record.getMessage())
        return False

    async def _send(self, attempt: Any) -> Any:
        request = attempt.request
        if request.is_local:
            self.requests.append("read")
        elif request.path.endswith("/leases"):
            self.requests.append(request.body["count"])
        return self.reject(request) or await self._send_to_cluster(attempt)

    @property
    def left(self) -> int:
        return self.photos._supply.buffer.left

    def pass_time(self, microseconds: int) -> None:
        until = self.time + microseconds
        while self.tasks and self.tasks[0].arrival <= until:
            task = self.tasks.pop(0)
            self.time = max(self.time, task.arrival)
            run_blocking(task.run())
        self.time = max(self.time, until)

    def call(self, pause: float = 0) -> None:
        self.pass_time(int(pause * SECOND) + CALL_TIME)
        value = self.photos.next_id()
        assert value > self.last_id, "the ids must ascend"
        self.last_id = value

    def run_batches(self, size: int, period: float, seconds: float) -> None:
        for _ in range(math.ceil(seconds / period)):
            self.photos.next_ids(size)
            self.pass_time(int(period * SECOND) + CALL_TIME)

    def run(self, demand: Demand, seconds: float) -> None:
        until = self.time + seconds * SECOND
        while self.time < until:
            self.call(next(demand))

    def survive(self, demand: Demand, seconds: float) -> None:
        """Runs through an outage in which no call may wait. The record omits all but its start and its end."""
        waits = self.waits
        self.is_down = True
        end = self.time + seconds * SECOND
        self.run(demand, min(seconds, 10))
        # A failure drops the measurement, so the record can skip from one to another.
        self.is_recording = False
        self.run(demand, (end - self.time) / SECOND)
        self.is_down = False
        assert self.waits == waits, "a call waited during the outage"


class RecordingReserve(Reserve):
    """Adds its inputs and results to the worker's lines. After a pause, it resumes at the next failure."""

    def __init__(self, seconds: float, worker: Worker) -> None:
        super().__init__(seconds)
        self._worker = worker

    def _write(self, line: str) -> None:
        lines = self._worker.lines
        if self._worker.is_recording and lines[-1:] != [line]:
            lines.append(line)

    def check(self, time: float, used: int) -> None:
        super().check(time, used)
        self._write(f"check {self._worker.time} {used} = {self.next_check} {self.is_read_due:d}")

    def plan(self, left: int, lead: int) -> Any:
        plan = super().plan(left, lead)
        # The record also has the other side of each boundary, which the fast path would skip.
        neighbor = super().plan(left + 1, lead)
        if plan.kind is not Kind.NONE and not self._repeats(plan):
            self._write_plan(left, lead, plan)
            if neighbor.kind is not plan.kind:
                self._write_plan(left + 1, lead, neighbor)
        return plan

    def _repeats(self, plan: Any) -> bool:
        """Whether the last line has the same kind of plan, as it does for each call while a refill cannot start."""
        return any(line.startswith("plan") and plan.kind.value in line for line in self._worker.lines[-1:])

    def _write_plan(self, left: int, lead: int, plan: Any) -> None:
        self._write(f"plan {left} {lead} = {plan.kind.value} {plan.missing}")

    def record_read(self, remaining: int, is_time_based: bool) -> None:
        super().record_read(remaining, is_time_based)
        self._write(f"read {remaining} {is_time_based:d} = {self.target}")

    def record_failed_read(self) -> None:
        super().record_failed_read()
        self._write(f"read_failed = {self.target}")

    def record_top_up(self, left: int) -> None:
        super().record_top_up(left)
        self._write(f"topped_up {left} = {self.target}")

    def record_rejection(self, left: int) -> None:
        super().record_rejection(left)
        self._write(f"rejected {left} = {self.target}")

    def record_failure(self) -> None:
        super().record_failure()
        self._worker.is_recording = not self._worker.is_down or self._worker.is_recording
        self._write("failed")


class Simulation(unittest.TestCase):
    def worker(self, reserve: float, **options: Any) -> Worker:
        self.doCleanups()  # only one worker at a time can patch the clock
        worker = Worker(reserve, **options)
        self.addCleanup(worker.close)
        return worker


class Cases(Simulation):
    """Each `case_` method also checks the handle's behavior, and returns the worker whose decisions the record holds."""

    def assert_covers(self, reserve: int, demand: Demand, warm_up: int = 30, **settings: Any) -> Worker:
        worker = self.worker(reserve, **settings)
        worker.run(demand, warm_up)
        worker.pass_time(2 * REQUEST_TIME)  # for a read and a top-up
        worker.survive(demand, reserve)
        self.assertEqual(worker.warnings, [])
        return worker

    def assert_warns_once(self, worker: Worker, pattern: str) -> None:
        self.assertEqual(len(worker.warnings), 1, worker.warnings)
        self.assertRegex(worker.warnings[0], f"^the reserve of photos is limited{pattern}$")

    def case_default(self) -> Worker:
        worker = self.worker(0)
        worker.run(steady(20), 60)
        self.assertNotIn("read", worker.requests)
        return worker

    def test_reserve_covers_its_outage_at_any_steady_rate(self) -> None:
        for reserve, rate in itertools.product((3, 10, 60), (1, 30, 1000)):
            with self.subTest(reserve=reserve, rate=rate):
                self.assert_covers(reserve, steady(rate))

    def case_steady_for_1_minute(self) -> Worker:
        return self.assert_covers(60, steady(50))

    def case_steady_for_1_hour(self) -> Worker:
        worker = self.assert_covers(HOUR, steady(10))
        self.assertLess(worker.left, 10 * HOUR / 5)
        worker.run(steady(10), 7)  # the last refill still hangs, and a pause follows it
        self.assertGreater(worker.left, 10 * HOUR)
        worker.run(steady(10), 16)
        return worker

    def case_slow(self) -> Worker:
        return self.assert_covers(900, steady(0.5))

    def case_quiet(self) -> Worker:
        return self.assert_covers(HOUR, steady(1 / 20), warm_up=40)

    def case_bursts(self) -> Worker:
        return self.assert_covers(900, bursts(20, pause=2))

    def case_growing(self) -> Worker:
        worker = self.worker(300)
        for rate in (1, 4, 16):
            worker.run(steady(rate), 10)
        worker.run(steady(64), 35)  # the last measurement must not include a lower rate
        worker.survive(steady(64), 300)
        return worker

    def case_shrinking(self) -> Worker:
        worker = self.worker(60)
        worker.run(steady(20), 20)
        worker.run(steady(1), 60)
        worker.requests.clear()
        worker.run(steady(1), 30)
        self.assertEqual(worker.requests, [])
        return worker

    def assert_covers_batches(self, period: float) -> Worker:
        worker = self.worker(900)
        worker.run_batches(500, period, max(30, 2 * period))
        waits = worker.waits
        worker.is_down = True
        worker.is_recording = False
        worker.run_batches(500, period, 900)
        self.assertEqual((worker.waits, worker.warnings), (waits, []))
        return worker

    def test_reserve_covers_batches_at_any_period(self) -> None:
        for period in (1, 2, 7, 14, 16, 20, 100, 280, 300, 800):
            with self.subTest(period=period):
                self.assert_covers_batches(period)

    def case_frequent_batches(self) -> Worker:
        return self.assert_covers_batches(2)

    def case_rare_batches(self) -> Worker:
        return self.assert_covers_batches(280)

    def test_batches_stop_waiting_for_leases_without_a_reserve(self) -> None:
        worker = self.worker(0)
        worker.run_batches(500, 2, 10)
        waits = worker.waits

        worker.run_batches(500, 2, 60)

        self.assertEqual(worker.waits, waits)

    def case_reading_is_reused_for_an_hour(self) -> Worker:
        worker = self.worker(HOUR)
        worker.run(steady(1 / 50), HOUR + 100)
        self.assertEqual(worker.requests.count("read"), 1)
        worker.run(steady(1 / 50), HOUR / 2)
        self.assertEqual(worker.requests.count("read"), 2)
        return worker

    def case_buffer_that_covers_the_reserve_needs_no_read(self) -> Worker:
        worker = self.worker(900)
        worker.run(steady(1 / 20), 200)
        self.assertEqual(worker.requests, [100])
        return worker

    def case_narrow_key_grows_with_use(self) -> Worker:
        worker = self.worker(900, max_value=2**31 - 1)
        worker.run(steady(20), 20)
        self.assertLess(worker.left, 3_000)
        worker.run(steady(20), 240)
        worker.survive(steady(20), 900)
        self.assertEqual(worker.warnings, [])
        return worker

    def test_short_burst_leases_no_reserve(self) -> None:
        worker = self.worker(HOUR)
        worker.run(steady(100), 14)
        self.assertNotIn("read", worker.requests)
        self.assertLess(worker.left, 100 * 12)

    def case_remaining_above_63_bits(self) -> Worker:
        return self.assert_covers(60, steady(2), max_value=2**64 - 1)

    def test_top_ups_keep_the_maximum_of_the_handle(self) -> None:
        worker = self.assert_covers(300, steady(10), range_max=500)
        self.assertEqual(max(count for count in worker.requests if count != "read"), 500)

    def case_small_max_lease(self) -> Worker:
        worker = self.worker(HOUR, max_lease=50)
        worker.run(steady(10), 44)
        self.assert_warns_once(worker, r" to \d+ ids for now, because leases are small; raise .* maximum")
        self.assertTrue(2 * 100 * 45 < worker.left < 2 * 100 * 55, worker.left)
        return worker

    def case_nearly_exhausted(self) -> Worker:
        worker = self.worker(HOUR, max_value=12_345_678)
        worker.run(steady(5), 80)
        self.assert_warns_once(worker, " to 1234 ids, which is 0.01% of those that remain; raise .* allows that")
        self.assertTrue(1234 <= worker.left < 1400, worker.left)
        return worker

    def case_widened(self) -> Worker:
        worker = self.worker(900, max_value=999_999)
        worker.run(steady(5), 120)
        self.assertLess(worker.left, 200)
        self.assertLessEqual(worker.requests.count("read"), 120 / 30)
        sequence = worker.cluster._node._sequences["photos"]
        sequence.settings = dataclasses.replace(sequence.settings, max_value=2**53 - 1)
        worker.run(steady(5), 35)
        self.assertGreater(worker.left, 5 * 900)
        worker.requests.clear()
        worker.run(steady(5), 60)
        self.assertNotIn("read", worker.requests)
        return worker

    def case_time_based(self) -> Worker:
        worker = self.worker(HOUR, time="js")
        worker.run(steady(5), 65)
        self.assertEqual(worker.requests.count("read"), 1)
        self.assert_warns_once(worker, ": a time-based sequence has no reserve, because .* cover an outage")
        self.assertLess(worker.left, 150)
        return worker

    def case_rate_quota(self) -> Worker:
        worker = self.worker(HOUR)
        allowed_at = 0

        def enforce_quota(request: Any) -> Failure | None:
            nonlocal allowed_at
            count = request.body["count"] if request.body else 0
            if count > 500 or (count == 500 and worker.time < allowed_at):
                return error_response("quota", retryable=True, ids_per_second=500)
            allowed_at = worker.time + SECOND
            return None

        worker.run(steady(10), 10)
        worker.reject = lambda request: enforce_quota(request) if request.body else None
        worker.run(steady(10), 30)
        self.assert_warns_once(worker, r" to \d+ ids for now, because the cluster rejected a lease: .* quota")
        self.assertEqual(worker.waits, 1)
        self.assertLess(len(worker.requests), 20, worker.requests)
        self.assertLess(worker.left, 4 * 500)
        return worker

    def case_rejected_top_ups(self) -> Worker:
        worker = self.worker(HOUR)
        worker.run(steady(5), 20)
        worker.reject = lambda request: error_response("denied") if request.body else None
        worker.requests.clear()
        worker.run(steady(5), 30)
        self.assert_warns_once(worker, r" to \d+ ids for now, because the cluster rejected a lease: .* denied")
        self.assertLess(len(worker.requests), 35, "rejected leases must keep the pause of 1 s")
        return worker

    def case_failed_reads(self) -> Worker:
        worker = self.worker(HOUR, max_value=87_654_321)

        def reject_reads(request: Any) -> Failure | None:
            return error_response("denied") if request.is_local else None

        worker.reject = reject_reads
        worker.run(steady(1), 35)
        self.assertLess(worker.left, 150)
        self.assert_warns_once(worker, ", because the sequence cannot be read: .* denied")
        worker.reject = lambda _: None
        worker.run(steady(1), 15)
        worker.reject = reject_reads
        worker.pass_time(HOUR * SECOND)
        worker.run(steady(100), 50)
        self.assertTrue(8765 <= worker.left < 10_500, worker.left)
        return worker

    def case_failure_while_a_read_is_due(self) -> Worker:
        worker = self.worker(60)
        worker.run(steady(10), 7)
        worker.is_down = True
        worker.pass_time(10 * SECOND)
        worker.photos.next_ids(worker.left - 1)
        worker.pass_time(7 * SECOND)
        worker.is_down = False
        worker.run(steady(10), 1)
        self.assertGreater(worker.left, 300)
        return worker

    def sections(self) -> Iterator[tuple[str, Callable[[], str]]]:
        """Yields the name of each case, and a function that runs it and returns its section of the record."""
        for name, case in vars(Cases).items():
            if name.startswith("case_"):
                yield name, lambda name=name, case=case: section(name.removeprefix("case_"), case(self))

    def test_cases_match_the_record(self) -> None:
        recorded = RECORD.read_text().removesuffix("\n").split("\n\n")[1:]
        for (name, run), expected in itertools.zip_longest(self.sections(), recorded):
            with self.subTest(name):
                self.assertEqual(run(), expected)


def section(name: str, worker: Worker) -> str:
    return "\n".join([f"case {name} {worker.photos._supply.reserve_seconds * SECOND}", *worker.lines])


def replay(reserve: Reserve, event: str, inputs: list[int]) -> list[object]:
    """Returns the results of one line of the record."""
    if event == "check":
        assert inputs[1] >= reserve.next_check, "the check is not due"
        reserve.check(inputs[0] / SECOND, inputs[1])
        return [reserve.next_check, int(reserve.is_read_due)]
    if event == "plan":
        kind, missing = reserve.plan(*inputs)
        return [kind.value, missing]
    if event == "failed":
        reserve.record_failure()
        return []
    methods = {"read": "read", "read_failed": "failed_read", "topped_up": "top_up", "rejected": "rejection"}
    getattr(reserve, f"record_{methods[event]}")(*inputs)
    return [reserve.target]


class Record(unittest.TestCase):
    def test_record_can_be_replayed_despite_its_omissions(self) -> None:
        for text in RECORD.read_text().split("\n\n")[1:]:
            case, *lines = text.splitlines()
            reserve = Reserve(int(case.split()[2]) / SECOND)
            for line in lines:
                given, _, expected = line.partition("=")
                event, *inputs = given.split()
                results = replay(reserve, event, [int(value) for value in inputs])

                self.assertEqual([str(result) for result in results], expected.split(), f"{case}: {line}")


class Refills(Simulation):
    def worker_with_refill(self, kind: Kind) -> Worker:
        """Returns a worker whose first read or top-up is in flight."""
        worker = self.worker(HOUR)
        while not worker.photos._supply._reserve.is_read_due:
            self.assertLess(worker.last_id, 1_000, "no read becomes due")
            worker.call(0.1)
        if kind is Kind.TOP_UP:
            worker.pass_time(REQUEST_TIME)
        self.assertEqual(len(worker.tasks), 1)
        worker.requests.clear()
        return worker

    def test_one_id_leases_no_reserve(self) -> None:
        worker = self.worker(HOUR)

        worker.call()
        worker.pass_time(HOUR * SECOND)

        self.assertEqual(worker.requests, [100])

    def test_fast_path_stops_at_each_check_and_threshold(self) -> None:
        def decisions() -> list[str]:
            worker = self.worker(60)
            worker.run(steady(200), 50)
            return [line for line in worker.lines if not line.startswith("plan")] + worker.requests

        with mock.patch("highwater._supply._FAST_PATH_IDS_MAX", 0):
            expected = decisions()

        self.assertEqual(decisions(), expected)

    def test_single_id_after_a_batch_uses_the_fast_path(self) -> None:
        worker = self.worker(0)

        for _ in range(3):
            worker.photos.next_ids(10)

            self.assertIsNotNone(worker.photos._take_fast())

    def test_caller_that_waits_during_a_read_or_a_rejected_top_up_gets_a_range(self) -> None:
        for kind in (Kind.READ, Kind.TOP_UP):
            with self.subTest(kind):
                worker = self.worker_with_refill(kind)
                worker.reject = lambda _, seen=worker.requests: error_response("denied") if len(seen) == 1 else None
                count = worker.left + 1

                self.assertEqual(len(worker.photos.next_ids(count)), count)
                self.assertLess(worker.left, 200)

    def test_read_that_a_quota_rejects_is_not_retried(self) -> None:
        worker = self.worker_with_refill(Kind.READ)
        worker.reject = lambda _: error_response("quota", retryable=True)

        worker.pass_time(10 * SECOND)

        self.assertEqual(worker.requests, ["read"])

    def test_rare_calls_keep_their_reserve_while_reads_fail(self) -> None:
        worker = self.worker(HOUR)
        for _ in range(3):
            worker.call(20)
        worker.reject = lambda request: error_response("denied") if request.is_local else None

        # The first reading lasts for 180 calls. After that, each call starts a read.
        for _ in range(400):
            worker.call(20)

        self.assertGreater(worker.requests.count("read"), 10)
        self.assertGreater(worker.left, HOUR / 20)

    def worker_with_many_names(self) -> tuple[Worker, list[highwater.Sequence]]:
        """Returns a worker and its handles, of which 4 have a read in flight. The others wait for a slot."""
        worker = self.worker(HOUR)
        handles = [worker.photos]
        for number in range(30):
            worker.client.create_sequence(f"tenant{number}")
            handles.append(worker.client.sequence(f"tenant{number}", reserve=HOUR))
        for handle in handles:
            handle.next_ids(10)
        worker.pass_time(20 * SECOND)

        for handle in handles:
            handle.next_ids(10)
        self.assertEqual(len(worker.tasks), 4)
        return worker, handles

    def test_many_names_take_turns_and_never_delay_a_caller(self) -> None:
        worker, handles = self.worker_with_many_names()

        handles[-1].next_ids(100)
        worker.pass_time(SECOND)

        self.assertGreater(min(handle._supply.buffer.left for handle in handles), HOUR / 2)

    def test_handle_whose_refill_was_cancelled_gets_its_turn(self) -> None:
        worker, handles = self.worker_with_many_names()
        worker.tasks.pop(0).fail(Interrupted())

        handles[0].next_ids(10)
        worker.pass_time(SECOND)

        self.assertGreater(worker.left, HOUR / 2)

    def test_closing_copy_leaves_the_turns_of_the_original(self) -> None:
        worker, handles = self.worker_with_many_names()

        with copy.copy(worker.client) as duplicate:
            duplicate.sequence(handles[-1].name)
        worker.pass_time(SECOND)

        self.assertGreater(handles[-1]._supply.buffer.left, HOUR / 2)

    def test_closing_client_starts_no_refill_for_handles_that_wait_for_a_slot(self) -> None:
        worker, _ = self.worker_with_many_names()
        worker.pass_time(REQUEST_TIME)
        in_flight = len(worker.tasks)
        worker.requests.clear()

        worker.client.close()
        worker.pass_time(SECOND)

        self.assertEqual(len(worker.requests), in_flight)

    def test_only_reads_and_top_ups_are_optional_also_after_it_shrinks(self) -> None:
        worker = self.worker(HOUR, max_lease=2000)
        send = worker.client._transport.send
        seen = set()

        async def record(attempt: Any) -> Any:
            is_optional = attempt.request.method == "GET" or attempt.request.body["count"] > 1000
            seen.add((is_optional, b"\r\nHighwater-Optional: true\r\n" in _encode(Endpoint.of("http://a"), attempt)))
            return await send(attempt)

        worker.client._transport.send = record
        worker.run(steady(10), 20)

        self.assertIn(2000, worker.requests)
        self.assertEqual(seen, {(True, True), (False, False)})

    def test_top_up_follows_a_successful_refill_without_a_pause(self) -> None:
        worker = self.worker_with_refill(Kind.TOP_UP)
        worker.tasks[0].arrival += 5 * SECOND
        worker.pass_time(5 * SECOND + REQUEST_TIME)

        worker.photos.next_ids(worker.left + 1)
        worker.pass_time(REQUEST_TIME)

        self.assertGreater(worker.left, 10 * HOUR)

    def test_discard_and_fork_drop_the_measurement_and_the_target(self) -> None:
        for kind, event in itertools.product((Kind.READ, Kind.TOP_UP), ("discard", "fork")):
            with self.subTest(kind, event=event):
                worker = self.worker_with_refill(kind)

                (worker.photos.discard if event == "discard" else worker.client._fork.reset)()
                worker.run(steady(10), 14)
                self.assertLess(worker.left, 200)
                worker.run(steady(10), 4)
                self.assertGreater(worker.left, 10 * HOUR)

    def test_discarded_ids_do_not_enlarge_the_reserve_of_a_narrow_key(self) -> None:
        worker = self.worker(HOUR, max_value=2**31 - 1)

        for _ in range(3):
            worker.photos.discard()
            worker.run(steady(10), 20)

        self.assertLess(worker.left, 3_000)

    def test_log_handler_never_runs_between_taking_ids_and_returning_them(self) -> None:
        worker = self.worker(HOUR, max_value=12_345_678)
        unreturned = []  # a handler that forks would duplicate these ids

        def log(*_: object) -> None:
            unreturned.append(worker.photos._supply.buffer.position - worker.last_id)

        with mock.patch("highwater._reserve_log.log", log):
            worker.run(steady(5), 80)

        self.assertEqual(unreturned, [0])

    def test_close_waits_for_a_top_up_but_not_for_a_read(self) -> None:
        for kind, waits in ((Kind.READ, 0), (Kind.TOP_UP, 1)):
            with self.subTest(kind):
                worker = self.worker_with_refill(kind)
                worker.waits = 0

                unused = worker.photos.close()
                worker.pass_time(SECOND)

                self.assertEqual((worker.waits, worker.left), (waits, 0))
                self.assertEqual(unused[-1][-1], worker.client.show("photos")["high"])

    def test_repeated_id_drops_the_reserve_and_reaches_the_next_caller(self) -> None:
        worker = self.worker_with_refill(Kind.TOP_UP)
        worker.cluster._node._sequences["photos"].high = 10

        worker.pass_time(REQUEST_TIME)

        self.assertRaises(highwater.Fenced, worker.photos.next_id)

    def test_retirement_reaches_a_caller_although_it_rejects_a_top_up(self) -> None:
        worker = self.worker(HOUR)
        worker.run(steady(10), 20)
        worker.photos.next_ids(1000)
        worker.cluster._node._sequences["photos"].retired = True

        self.assertRaisesRegex(highwater.Refused, "retired", worker.run, steady(10), 1)

    def test_retirement_reaches_a_caller_whose_every_call_ends_a_measurement(self) -> None:
        worker = self.worker(HOUR)
        worker.run(steady(1 / 20), 100)
        worker.cluster._node._sequences["photos"].retired = True

        self.assertRaisesRegex(highwater.Refused, "retired", worker.run, steady(1 / 20), HOUR / 2)

    def test_no_lease_follows_a_read_that_outlasts_its_handle(self) -> None:
        worker = self.worker_with_refill(Kind.READ)

        worker.photos.close()
        worker.pass_time(SECOND)

        self.assertEqual(set(worker.requests) - {"read"}, set())


if __name__ == "__main__":
    cases = Cases()
    RECORD.write_text(HEADER + "".join(f"\n{run()}\n" for _, run in cases.sections()))
