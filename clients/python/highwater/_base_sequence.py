"""The buffering and refill logic that the blocking and asyncio sequence handles share."""

from __future__ import annotations

import logging
import operator
import os
import time
from collections.abc import Callable
from typing import Any, NamedTuple, Optional

from . import _base_client, _constants
from ._buffer import Buffer
from ._errors import MAY_PASS, Closed, Fenced, HighwaterError, Refused, Unavailable
from ._locking import OwnedLock, locked
from ._log import flush_deferred, in_handler, log
from ._protocol import TIMEOUT_HINT, quota_limit, sequence_path
from ._results import Grant
from ._router import jitter
from ._runtime import Interrupted, Task
from ._shared import Shared
from ._sizing import Bounds, Plan, Sizer

# After this many ids, a call takes the slow path, which checks on the refill and yields to the event loop.
_FAST_PATH_IDS_MAX = 512
# A refill that begins within this many seconds of a warning fails silently. A log handler may have started it.
_WARNING_INTERVAL = 10.0


class _Step(NamedTuple):
    """The result of one attempt to take ids."""

    taken: list[int]
    created: Task[None] | None = None  # a refill that the caller must start
    joined: Task[None] | None = None  # another caller's refill
    failure: Exception | None = None


class BaseSequence(Shared):
    """Serves ids from a buffer, which one background task at a time refills.

    Ids leave the buffer only under the lock, and a coroutine never suspends between taking ids and returning them.
    A cancelled caller therefore loses no ids.
    """

    # The error of a refill that repeated ids, until a caller receives it. It stops refills: each rejected grant raises
    # the cluster's mark, so a silent retry would soon pass the fence with ids that other workers hold.
    _unreported: Optional[Fenced]

    def __init__(
        self,
        client: _base_client.BaseClient[Any],
        name: str,
        *,
        range_min: Optional[int] = None,
        range_max: Optional[int] = None,
    ) -> None:
        sequence_path(name)  # validates the name
        self.name = name
        self._client = client
        self._bounds = Bounds(range_min, range_max).validated().with_defaults(client._bounds)
        self._fork_marker = client._fork.marker
        self._closed = False
        self._warn_after = 0.0
        self._after_fork()
        client._fork.check()
        client._handles.add(self)

    def try_next_id(self) -> Optional[int]:
        """Returns the next id without waiting. If the buffer is empty, it starts a refill and returns None."""
        value = self._take_fast()
        if value is not None:
            return value
        flush_deferred()
        step = self._run_step(self._take_or_poll, 1)
        if step.failure:
            self._note_raised(step.failure)
            raise step.failure.with_traceback(None)
        return step.taken[0] if step.taken else None

    def discard(self) -> list[range]:
        """Drops the buffered ids and returns them. They become a gap, and so does a refill that is in flight.

        Later ids come from a new lease. Call this after another client has advanced, altered or retired the sequence.
        """
        return self._client.discard(self.name)

    @property
    def _lock(self) -> OwnedLock:
        return self._buffer.lock

    def _take_fast(self) -> int | None:
        """Returns the next id if taking it needs no other work."""
        return self._buffer.take_fast() if self._fork_marker[0] else None

    async def _next_ids(self, count: int) -> list[int]:
        if not 1 <= operator.index(count) <= _constants.RANGE_MAX:
            raise ValueError(f"count {count} is out of range: use 1 to {_constants.RANGE_MAX}, or call lease()")
        flush_deferred()
        until, error = time.monotonic() + self._client.deadline, None
        while error is None and time.monotonic() < until:
            step = self._run_step(self._take_or_request, count)
            if step.taken:
                return step.taken
            error = step.failure or await _wait_for_refill(step, until)
        if error is None:
            taken = self._run_step(self._take_buffered, count).taken  # ids may have arrived as the deadline expired
            if taken:
                return taken
            error = self._failure or Unavailable(f"timed out waiting for ids of {self.name}; {TIMEOUT_HINT}")
        flush_deferred()
        self._note_raised(error)
        raise error

    def _note_raised(self, error: BaseException) -> None:
        self._failure_raised = True
        # An error that a log handler receives never reaches the application.
        if error is self._unreported and not in_handler.get():
            self._unreported = None

    def _run_step(self, take: Callable[[int], _Step], count: int) -> _Step:
        """Calls one of the three methods below, and starts the refill that it creates."""
        self._client._fork.check()
        earlier = self._refill
        try:
            step = take(count)
            return step if step.created is None or self._start(step.created) else _Step([])
        except BaseException:
            refill = self._refill
            if refill is not None and refill is not earlier:
                refill.fail(Interrupted())  # it may never start, so no caller must wait for it
            raise

    @locked
    def _take_buffered(self, count: int) -> _Step:
        return _Step(self._take(count))

    @locked
    def _take_or_poll(self, count: int) -> _Step:
        """Takes ids, or reports an error of the last refill that a retry would not fix."""
        taken, created = self._take(count), self._refill_ahead()
        failure = self._unreported or self._failure
        return _Step(taken, created, failure=None if taken or isinstance(failure, MAY_PASS) else failure)

    @locked
    def _take_or_request(self, count: int) -> _Step:
        """Takes ids, or returns the refill to wait for."""
        taken = self._take(count)
        if taken:
            return _Step(taken, self._refill_ahead())
        if self._unreported:
            return _Step([], failure=self._unreported)
        joined = self._live_refill()
        created = None if joined else self._create_refill(count - self._buffer.left)
        self._demand += count
        return _Step([], created, joined)

    async def _close(self) -> list[range]:
        self._client._fork.check()
        refill = self._mark_closed()
        if refill is not None:
            await refill.wait(self._client.deadline)  # its range is part of the result
        flush_deferred()
        self._client._fork.check()
        return self._clear()

    @locked
    def _mark_closed(self) -> Task[None] | None:
        """Returns the refill in flight."""
        self._buffer.close_cursor()
        self._closed = True
        return self._live_refill()

    @locked
    def _clear(self) -> list[range]:
        return self._buffer.clear()

    def _after_fork(self) -> None:
        self._buffer = Buffer()
        self._unreported = None
        self._reset_refills()

    def _reset_refills(self) -> None:
        self._sizer = Sizer(self._bounds)
        self._refill: Task[None] | None = None
        self._refill_expires = 0.0
        self._refill_after = 0.0
        self._demand = 0  # the ids that callers of the current refill wait for
        self._backlog = 0  # the part of the demand that the last refill did not cover
        self._failure: Exception | None = None  # of the last refill
        self._failure_raised = False

    def _discard(self) -> list[range]:
        unused, refill = self._reset()
        if refill is not None:
            refill.finish(None)  # its waiters start a new refill
        return unused

    @locked
    def _reset(self) -> tuple[list[range], Task[None] | None]:
        """Returns the dropped ids and the dropped refill."""
        unused, refill = self._buffer.clear(), self._live_refill()
        self._reset_refills()  # the size starts small again, or frequent discards would double it each time
        return unused, refill

    @locked
    def _forget_failure(self) -> None:
        self._failure, self._refill_after = None, 0.0

    def _take(self, count: int) -> list[int]:
        """Returns `count` ids, or none. Requires the lock."""
        if self._closed:
            raise Closed(f"sequence {self.name} is closed: call Client.sequence() for a new handle")
        return self._buffer.take(count)

    def _live_refill(self) -> Task[None] | None:
        """Returns the refill in flight, if the caller can wait for it. Requires the lock."""
        refill = self._refill
        # An overdue refill may never finish: a green thread runs only while the event loop of its OS thread does.
        if refill is None or refill.is_over or time.monotonic() >= self._refill_expires:
            return None
        return refill if refill.can_be_awaited() else None

    def _refill_ahead(self) -> Task[None] | None:
        """Creates a refill if one is due, and opens the fast path until the next one may be. Requires the lock."""
        buffer, refill = self._buffer, None
        surplus = buffer.left - self._sizer.threshold
        if surplus > 0:
            buffer.open_cursor(min(surplus - 1, _FAST_PATH_IDS_MAX))
        elif buffer.has_spare_range or self._unreported or self._live_refill():
            buffer.open_cursor(_FAST_PATH_IDS_MAX)
        elif time.monotonic() >= self._refill_after and self._client._scheduler.is_available():
            refill = self._create_refill(0)
        return refill

    def _create_refill(self, needed: int) -> Task[None]:
        """Requires the lock. The caller passes the result to `_start` after it has released the lock."""
        sizer = self._sizer
        plan = sizer.plan(self._buffer.position, max(needed, self._backlog))
        # The refill gives up before its waiters do, so that they receive its error.
        until = plan.time + self._client.deadline * 0.9

        async def run() -> None:
            try:
                grant = await self._lease_within_limits(plan.lease_count, until, sizer)
            except Exception as error:
                self._fail(refill, error, plan.time)
            else:
                self._store(refill, plan, grant)

        refill: Task[None] = self._client._scheduler.create_task(run)
        self._refill, self._refill_expires = refill, plan.time + self._client.deadline
        self._demand = self._backlog = 0
        if self._failure_raised:
            self._failure = None  # its cause may be gone, and this refill finds out
        return refill

    def _start(self, refill: Task[None]) -> bool:
        """Returns False in a child that another green thread forked meanwhile. The parent then owns the taken ids."""
        pid = os.getpid()
        try:
            refill.start(f"highwater-{self.name}")
        except RuntimeError as error:  # the interpreter is shutting down, or the process has too many threads
            text = f"cannot start the refill thread ({error}); use lease(), which needs no thread"
            self._fail(refill, Unavailable(text), time.monotonic())
        refill.join_before_fork()
        return pid == os.getpid()

    def _store(self, refill: Task[None], plan: Plan, grant: Grant) -> None:
        self._client._fork.check()
        if self._record_grant(refill, plan, grant):
            log(logging.DEBUG, "leased %d ids of %s: %d to %d", grant.count, self.name, grant.first, grant.last)

    @locked
    def _record_grant(self, refill: Task[None], plan: Plan, grant: Grant) -> bool:
        """Returns False if the refill was discarded, replaced, or inherited from the parent process."""
        if self._refill is not refill:
            return False
        if self._unreported:  # a discarded refill has repeated ids while this one was in flight
            self._refill = None
            return False
        self._buffer.add(grant.ids)
        self._sizer.record(plan, grant.count)
        self._backlog = self._demand - self._buffer.left
        self._refill = self._failure = None
        return True

    def _fail(self, refill: Task[None], error: Exception, began: float) -> None:
        self._client._fork.check()
        left = self._record_failure(refill, error)
        if left is None:
            return
        if began >= self._warn_after:
            self._warn_after = time.monotonic() + _WARNING_INTERVAL
            # A background thread holds this message back until the waiters have woken.
            log(logging.WARNING, "cannot refill %s, %d buffered ids left: %s", self.name, left, str(error))
        refill.fail(error)

    @locked
    def _record_failure(self, refill: Task[None], error: Exception) -> int | None:
        """Returns the number of buffered ids, or None if the refill is no longer the current one."""
        if isinstance(error, Fenced) and error._repeats_ids:
            self._unreported = error
            if self._refill is not refill:
                self._buffer.clear()  # a later refill may have passed the fence only because this one raised the mark
        if self._refill is not refill:
            return None
        self._refill_after = time.monotonic() + jitter(_constants.REFILL_PAUSE)
        self._failure, self._failure_raised, self._refill = error, False, None
        self._buffer.close_cursor()
        if isinstance(error, HighwaterError) and error.code == "retired":
            self._buffer.clear()
        return self._buffer.left

    async def _lease_within_limits(self, count: int, until: float, sizer: Sizer) -> Grant:
        """Leases `count` ids, or as many as the quotas, `max_lease` and the rest of the sequence allow."""
        while True:
            try:
                return await self._client._lease_range(self.name, count, until - time.monotonic())
            except Refused as refused:
                if refused.code in ("invalid_count", "exhausted"):
                    info = await self._client._show(self.name, until - time.monotonic())
                    if info["max_lease"] < count:
                        sizer.limit(info["max_lease"])
                    # The last ids of a cached sequence are reserved, so `remaining` does not include them.
                    left = info["remaining"] or (count // 2 if info["cache"] else 0)
                    allowed = min(info["max_lease"], left)
                    # If the count fits now, the sequence changed after the rejection. Halving ends the loop.
                    count = allowed if allowed < count else count // 2
                else:
                    count = quota_limit(refused.problem, count)
                    if count:
                        sizer.limit(count)
                if not count:
                    raise
                log(logging.INFO, "reducing the range of %s to %d ids (%s)", self.name, count, refused.code)


async def _wait_for_refill(step: _Step, until: float) -> BaseException | None:
    """Returns the error that ends the call, or None if the caller should try the buffer again."""
    refill = step.created or step.joined
    if refill is None:
        return None
    await refill.wait(until - time.monotonic())
    if not refill.done() or refill.was_interrupted():
        return None
    error = refill.exception()
    # A refill that another caller started may have had less time than this caller has left.
    return None if step.joined and isinstance(error, MAY_PASS) else error
