"""Keeps the buffer of one sequence filled."""

from __future__ import annotations

import logging
import os
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from . import MAY_PASS, Closed, Fenced, HighwaterError, Refused, Unavailable, _constants
from ._buffer import Buffer, locked
from ._cause import Cause
from ._log import flush_deferred, log, wait_for_handlers, wait_in_child
from ._protocol import TIMEOUT_HINT, Refill
from ._reserve import Kind, Plan, Reserve
from ._reserve_log import Limit, ReserveLog, Shortfall
from ._results import SequenceInfo
from ._runtime import Instant, Interrupted, Task, instant, must_bypass_patch, now
from ._sizing import Bounds, Sizer
from ._source import Source, lease_within_limits
from ._timing import jitter

# After this many ids, a call takes the slow path, which checks on the refill and yields to the event loop.
_FAST_PATH_IDS_MAX = 512
# A refill that begins within this many seconds of a warning fails silently. A log handler may have started it.
_WARNING_INTERVAL = 10.0
# After a quota has rejected a refill for the reserve, its slot stays unused for this many seconds.
_QUOTA_PAUSE = 1.0


class _Step(NamedTuple):
    """The result of one attempt to take ids."""

    taken: list[int]
    created: Task[None] | None = None  # a refill that the caller must start
    joined: Task[None] | None = None  # another caller's refill
    failure: Exception | None = None


#: A refill's work. It receives its own task and the time at which it must end, and returns a rejection that it has handled.
_Work = Callable[["Task[None]", float], Awaitable["HighwaterError | None"]]


class Call:
    """One caller's request for ids. Only a supply with a `max_age` queues calls and assigns ids to them."""

    queue: dict[Call, None] | None = None
    began: Instant
    assigned: list[int]

    def __init__(self, count: int, until: float, is_closed: Callable[[], bool]) -> None:
        self.count = count
        self.until = until
        self.is_closed = is_closed  # returns True once the caller's handle is closed

    def leave(self) -> None:
        """Removes the call from its queue. It takes no lock, because the garbage collector may end a coroutine."""
        if self.queue:
            self.queue.pop(self, None)


class Supply:
    """Serves ids from a buffer, which one background task at a time refills.

    A refill leases a range of the usual size. With a reserve, it may instead read the sequence or lease a top-up.

    Ids leave the buffer only under the lock, and a coroutine never suspends between taking ids and returning them.
    A cancelled caller therefore loses no ids.
    """

    _buffer_type = Buffer

    def __init__(self, name: str, bounds: Bounds, max_age: float, reserve_seconds: float) -> None:
        self.name = name
        self.bounds = bounds
        self.max_age = max_age
        self.reserve_seconds = reserve_seconds
        #: The open handles of a client and its copies.
        self.handles: weakref.WeakSet[object] = weakref.WeakSet()
        self._warn_after = 0.0
        self._reserve_log = ReserveLog(name)
        self.after_fork()

    def after_fork(self) -> None:
        self.buffer = self._buffer_type()
        self._reset_refills()

    def _reset_refills(self) -> None:
        self._sizer = Sizer(self.bounds, self.max_age)
        self._reserve = Reserve(self.reserve_seconds)
        self._refill: Task[None] | None = None
        self._last_read: Task[None] | None = None
        self._source: Source | None = None  # that of the latest refill, with which the next one starts without a call
        self._refill_expires = self._refill_after = 0.0
        self._demand = 0  # the ids that callers of the current refill wait for
        self._backlog = 0  # the part of the demand that the last refill did not cover
        self._failure: Exception | None = None  # of the last refill
        self._failure_raised = False
        self._cause = Cause()

    def poll(self, source: Source, is_closed: Callable[[], bool]) -> int | None:
        """Returns a buffered id, or raises an error of the last refill that a retry would not fix."""
        flush_deferred()
        step = self._run_step(source, Call(1, 0.0, is_closed), waits=False)
        # With a `max_age` of 0, a poll starts no refill, so it would repeat an outdated error indefinitely.
        if step.failure and self.max_age:
            raise self._note_raised(step.failure).with_traceback(None)
        return step.taken[0] if step.taken else None

    async def take(self, source: Source, count: int, is_closed: Callable[[], bool]) -> list[int]:
        flush_deferred()
        began = now()
        call = Call(count, began + source.deadline(), is_closed)
        error: BaseException | None = None
        try:
            while error is None:
                await wait_in_child(source.scheduler, call.until)  # before the step, which may take the ids
                waits = now() < call.until  # the last step takes ids that arrived as the deadline expired
                step = self._run_step(source, call, waits)
                if step.taken:
                    return step.taken
                if waits:
                    error = step.failure or await _wait_for_refill(step, call.until)
                else:
                    text = f"timed out waiting for ids of {self.name}; {TIMEOUT_HINT}"
                    error = step.failure or self._failure or Unavailable(text)
        finally:
            call.leave()
        await wait_for_handlers(source.scheduler, call.until)
        raise self._note_raised(self._cause.add_to(error, began))

    def stop_refills(self, source: Source) -> None:
        """Lets no further refill use `source`, until the next call. Another copy of the client keeps its turn."""
        if self._source is source:
            self._source = None

    async def drain(self, source: Source) -> list[range]:
        """Empties the buffer and returns its ids, including those of a refill in flight."""
        self._source = None
        refill = self._live_refill()
        if refill is not None and refill is not self._last_read:  # a read brings no ids
            await refill.wait(source.deadline())
        await wait_for_handlers(source.scheduler, now() + source.deadline())
        source.fork.check()
        return self.discard()

    def discard(self) -> list[range]:
        unused, refill = self._reset()
        if refill is not None:
            refill.finish(None)  # it stops retrying, and its waiters start a new refill
        return unused

    @locked
    def _reset(self) -> tuple[list[range], Task[None] | None]:
        """Returns the dropped ids and the dropped refill."""
        unused = self.buffer.clear()
        refill = self._refill
        self._reset_refills()  # the size starts small again, or frequent discards would double it each time
        return unused, refill

    @locked
    def forget_failure(self) -> None:
        self._failure = None
        self._refill_after = 0.0
        self._cause.resolve()

    def _note_raised(self, error: BaseException) -> BaseException:
        self._failure_raised = True
        return error

    def _run_step(self, source: Source, call: Call, waits: bool) -> _Step:
        """Tries to take ids, and starts the refill that this creates."""
        source.fork.check()
        earlier = self._refill
        try:
            step = self._step(source, call, waits)
            return step if step.created is None or self._start(source, step.created) else _Step([])
        except BaseException:
            refill = self._refill
            if refill is not None and refill is not earlier:
                refill.fail(Interrupted())  # it may never start, so no caller must wait for it
            raise

    @locked
    def _step(self, source: Source, call: Call, waits: bool) -> _Step:
        if call.is_closed():
            raise Closed(f"sequence {self.name} is closed: call Client.sequence() for a new handle")
        if source.fence.is_fenced(self.name):
            self.buffer.clear()  # the thread that found the repeat may not have dropped the ids yet
            source.fence.require_unfenced(self.name)
        taken = self._take(call, waits)
        if taken and self.buffer.used >= self._reserve.next_check:
            self._reserve.check(now(), self.buffer.used)
        if taken or not waits:
            created = self._refill_ahead(source, call)
            failure = self._failure
            return _Step(taken, created, None, None if taken or isinstance(failure, MAY_PASS) else failure)
        joined = self._live_refill()
        created = None if joined else self._create_range(source, call.count - self.buffer.left)
        self._demand += call.count
        return _Step([], created, joined)

    def _take(self, call: Call, waits: bool) -> list[int]:
        return self.buffer.take(call.count)

    def _add(self, ids: range, expires: Instant) -> None:
        self.buffer.add(ids, expires)

    def _lease_count(self, needed: int) -> int:
        # A waiting batch will take the ids that are left. Without them, its refill would measure a rate of 0.
        used = self.buffer.position + (self.buffer.left if needed else 0)
        return self._sizer.next_count(used, max(needed, self._backlog))

    def _live_refill(self) -> Task[None] | None:
        """Returns the refill in flight, if the caller can wait for it."""
        refill = self._refill
        # An overdue refill may never finish: a green thread runs only while the event loop of its OS thread does.
        if refill is None or refill.is_over or now() >= self._refill_expires:
            return None
        return refill if refill.can_be_awaited() else None

    def _refill_ahead(self, source: Source, call: Call) -> Task[None] | None:
        """Creates a refill if one is due, and opens the fast path until the next one may be. Requires the lock."""
        left = self.buffer.left
        lead = self._sizer.lead
        plan = self._reserve.plan(left, lead)
        if plan.kind is Kind.NONE:
            # A batch moves the position but not the cursor's stop, so an open cursor stays valid.
            if not self.buffer.is_cursor_open:
                self._open_fast_path(left - self._reserve.threshold - lead - 1)
        elif self._live_refill():
            self._open_fast_path(_FAST_PATH_IDS_MAX)
        else:
            return self._prefetch(source, plan)
        return None

    def _open_fast_path(self, count: int) -> None:
        """Opens it for up to `count` ids, but not for the id at which the reserve's next check is due."""
        before_check = self._reserve.next_check - self.buffer.used - 1
        self.buffer.open_cursor(int(min(count, before_check, _FAST_PATH_IDS_MAX)))

    def _prefetch(self, source: Source, plan: Plan) -> Task[None] | None:
        if now() < self._refill_after or not source.scheduler.is_available():
            return None
        if not self._reserve.exceeds_lead or self.buffer.left <= self._sizer.lead:
            return self._create_range(source, 0)

        self._source = source
        slot = source.slots.acquire(now() + source.deadline() + _QUOTA_PAUSE, self._refill_without_call)
        if slot is None:
            self._demand = 0  # this caller has its ids, so the demand must not cancel the handle's turn
            self._open_fast_path(self.buffer.left - self._sizer.lead - 1)
            return None
        if plan.kind is Kind.READ:
            self._last_read = self._create_refill(source, partial(self._read_sequence, source), slot)
            return self._last_read
        if plan.kind is Kind.TOP_UP:
            count = self._sizer.within_limits(plan.missing)
            return self._create_refill(source, partial(self._lease_top_up, source, self._sizer, count), slot)
        return self._create_range(source, 0, slot)

    def _create_range(self, source: Source, needed: int, slot: object = None) -> Task[None]:
        count = self._lease_count(needed)
        work = partial(self._lease_range, source, self._sizer, count, instant(self.max_age), self._cause)
        return self._create_refill(source, work, slot)

    def _create_refill(self, source: Source, work: _Work, slot: object) -> Task[None]:
        """Requires the lock. The caller passes the result to `_start` after it has released the lock."""
        began = now()
        # The refill gives up before its waiters do, so that they receive its error.
        until = began + source.deadline() - min(source.deadline() / 10, 0.1)

        async def run() -> None:
            may_continue = False
            try:
                rejection = await work(refill, until)
                # If calls are rare, each one starts a read, so none would start a lease after a failed read.
                may_continue = rejection is None or refill is self._last_read
                if rejection is not None and rejection.code == "quota":
                    refill.finish(None)  # no caller waits for the pause
                    await source.scheduler.sleep(_QUOTA_PAUSE)
            except Exception as error:
                self._fail(source, refill, error, began)
            finally:
                source.slots.release(slot)
            if self._reserve.exceeds_lead:
                self._continue_after(source, may_continue)

        refill: Task[None] = source.scheduler.create_task(run)
        # `drain` reads both fields without the lock, so nothing is computed between the assignments.
        refill_expires = began + source.deadline()
        self._refill = refill
        self._refill_expires = refill_expires
        self._source = source if self._reserve.exceeds_lead else None
        self._demand = self._backlog = 0
        if self._failure_raised:
            self._failure = None  # its cause may be gone, and this refill finds out
        return refill

    def _continue_after(self, source: Source, may_continue: bool) -> None:
        """Starts the next refills. If each call leaves the buffer low, calls would start only ranges, and no reserve."""
        source.fork.check()  # a log handler may have forked
        # The call that ends a measurement cannot log its limit, because that call has taken ids.
        self._reserve_log.report(self._limit_of_sequence())
        source.fork.check()
        if must_bypass_patch():
            return
        # This handle goes first, so that it has its top-up before another handle's read.
        if may_continue:
            self._refill_without_call()
        source.slots.resume_waiting()

    def _refill_without_call(self) -> None:
        planned = self._plan_without_call()
        if planned is not None:
            self._start(*planned)

    @locked
    def _plan_without_call(self) -> tuple[Source, Task[None]] | None:
        source = self._source  # a close, a discard or a fork drops it
        # A waiting caller plans the next refill when it has taken its ids.
        if source is None or self._live_refill() or self._demand:
            return None
        plan = self._reserve.plan(self.buffer.left, self._sizer.lead)
        refill = None if plan.kind is Kind.NONE else self._prefetch(source, plan)
        return None if refill is None else (source, refill)

    def _start(self, source: Source, refill: Task[None]) -> bool:
        """Returns False in a child that another green thread forked meanwhile. The parent then owns the taken ids."""
        pid = os.getpid()
        try:
            refill.start(f"highwater-{self.name}")
        except RuntimeError as error:  # the interpreter is shutting down, or the process has too many threads
            text = f"cannot start the refill thread ({error}); use lease(), which needs no thread"
            self._fail(source, refill, Unavailable(text), now())
        refill.join_before_fork()
        return pid == os.getpid()

    async def _lease_range(
        self, source: Source, sizer: Sizer, count: int, expires: Instant, cause: Cause, refill: Task[None], until: float
    ) -> None:
        link = Refill(lambda: refill.is_over, cause.record)
        ids = (await lease_within_limits(source, self.name, link, count, until, sizer)).ids
        source.fork.check()
        if self._record_range(refill, ids, expires):
            log(logging.DEBUG, "leased %d ids of %s: %d to %d", len(ids), self.name, ids[0], ids[-1])

    @locked
    def _record_range(self, refill: Task[None], ids: range, expires: Instant) -> bool:
        if not self._accept_grant(refill, ids, expires):
            return False
        self._sizer.record(len(ids))
        return True

    def _accept_grant(self, refill: Task[None], ids: range, expires: Instant) -> bool:
        """Returns False if the refill was discarded, replaced, or inherited from the parent process."""
        if self._refill is not refill:
            return False
        self._add(ids, expires)
        self._backlog = self._demand - self.buffer.left
        self._refill = self._failure = None
        self._cause.resolve()
        if self._reserve.target:
            self._refill_after = 0.0  # the reserve returns as soon as the cluster does
        return True

    async def _lease_top_up(
        self, source: Source, sizer: Sizer, count: int, refill: Task[None], until: float
    ) -> Refused | None:
        # A top-up must not compete for a quota with workers that need ids now.
        link = Refill(lambda: refill.is_over, _hide_from_callers, waits_for_quota=False)
        try:
            ids = (await lease_within_limits(source, self.name, link, count, until, sizer)).ids
        except Refused as error:
            source.fork.check()
            self._reserve_log.report(self._record_rejected_top_up(refill), error)
            return error
        source.fork.check()
        self._reserve_log.report(self._record_top_up(refill, ids))
        log(logging.DEBUG, "leased %d ids for the reserve of %s: %d to %d", len(ids), self.name, ids[0], ids[-1])
        return None

    @locked
    def _record_top_up(self, refill: Task[None], ids: range) -> Shortfall | None:
        if not self._accept_grant(refill, ids, instant(self.max_age)):
            return None
        before = self._reserve.target
        self._reserve.record_top_up(self.buffer.left)
        return self._shortfall(Limit.SMALL_LEASES) if self._reserve.target < before else None

    @locked
    def _record_rejected_top_up(self, refill: Task[None]) -> Shortfall | None:
        if not self._end_without_ids(refill):
            return None
        self._reserve.record_rejection(self.buffer.left)
        return self._shortfall(Limit.REJECTED)

    async def _read_sequence(self, source: Source, refill: Task[None], until: float) -> HighwaterError | None:
        link = Refill(lambda: refill.is_over, _hide_from_callers, waits_for_quota=False)
        try:
            info = await source.show_local(self.name, until - now(), link)
        except HighwaterError as error:
            source.fork.check()
            self._reserve_log.report(self._record_failed_read(refill), error)
            return error
        source.fork.check()
        self._record_read(refill, info)
        return None

    @locked
    def _record_read(self, refill: Task[None], info: SequenceInfo) -> None:
        if self._end_without_ids(refill):
            self._reserve.record_read(info["remaining"], info.get("time") is not None)

    @locked
    def _limit_of_sequence(self) -> Shortfall | None:
        """Returns the sequence's limit if the target has reached it. A target that still grows with use is no shortfall."""
        reserve = self._reserve
        if not reserve.has_read or reserve.target < reserve.limit:
            return None
        return self._shortfall(Limit.TIME_BASED if reserve.is_time_based else Limit.FEW_REMAINING)

    @locked
    def _record_failed_read(self, refill: Task[None]) -> Shortfall | None:
        if not self._end_without_ids(refill):
            return None
        self._reserve.record_failed_read()
        return None if self._reserve.has_read else self._shortfall(Limit.UNREADABLE)

    def _end_without_ids(self, refill: Task[None]) -> bool:
        """Lets the next call plan another refill. Returns False if this one is no longer the current one."""
        if self._refill is not refill:
            return False
        self._refill = None
        self.buffer.close_cursor()
        return True

    def _shortfall(self, limit: Limit) -> Shortfall | None:
        reserve = self._reserve
        return Shortfall(limit, reserve.target) if reserve.target < reserve.wanted else None

    def _fail(self, source: Source, refill: Task[None], error: Exception, began: float) -> None:
        source.fork.check()
        # A repeat has replaced this refill and emptied the buffer, but it must still be logged.
        is_repeat = isinstance(error, Fenced) and source.fence.is_fenced(self.name)
        left = 0 if is_repeat else self._record_failure(refill, error)
        if left is None:
            return
        if began >= self._warn_after:
            self._warn_after = now() + _WARNING_INTERVAL
            # A background thread holds this message back until the waiters have woken.
            log(logging.WARNING, "cannot refill %s, %d buffered ids left: %s", self.name, left, str(error))
        refill.fail(error)

    @locked
    def _record_failure(self, refill: Task[None], error: Exception) -> int | None:
        """Returns the number of buffered ids, or None if the refill is no longer the current one."""
        if not self._end_without_ids(refill):
            return None
        self._refill_after = now() + jitter(_constants.REFILL_PAUSE)
        self._sizer.skip_measurement()
        self._reserve.record_failure()
        self._failure = error
        self._failure_raised = False
        if isinstance(error, HighwaterError) and error.problem:
            self._cause.record(error.problem)  # it may come from the node list check, which reports to no refill
        if isinstance(error, HighwaterError) and error.code == "retired":
            self.buffer.clear()
        return self.buffer.left


def _hide_from_callers(_problem: object) -> None:
    """Drops an error response to a read or a top-up, which does not explain why a caller got no ids."""


async def _wait_for_refill(step: _Step, until: float) -> BaseException | None:
    """Returns the error that ends the call, or None if the caller should try the buffer again."""
    refill = step.created or step.joined
    if refill is None:
        return None
    await refill.wait(until - now())
    if not refill.done() or refill.was_interrupted():
        return None
    error = refill.exception()
    # A refill that another caller started may have had less time than this caller has left.
    return None if step.joined and isinstance(error, MAY_PASS) else error
