"""The buffering and refill logic that the blocking and asyncio sequence handles share."""

from __future__ import annotations

import logging
import operator
import os
import threading
import time
from typing import TYPE_CHECKING, Any

from . import _constants
from ._buffer import Buffer
from ._errors import MAY_PASS, Closed, HighwaterError, Refused, Unavailable
from ._log import flush_deferred, log
from ._protocol import TIMEOUT_HINT, quota_limit, sequence_path
from ._results import Grant
from ._router import jitter
from ._runtime import Task
from ._sizing import Bounds, Plan, Sizer

if TYPE_CHECKING:
    from ._base_client import BaseClient

# After this many ids, a call takes the slow path, which checks on the refill and yields to the event loop.
_FAST_PATH_IDS_MAX = 512


class BaseSequence:
    """Serves ids from a buffer, which one background task at a time refills.

    Ids leave the buffer only under the lock, and a coroutine never suspends between taking ids and returning them.
    A cancelled caller therefore loses no ids.
    """

    def __init__(
        self, client: BaseClient[Any], name: str, *, range_min: int | None = None, range_max: int | None = None
    ) -> None:
        sequence_path(name)  # validates the name
        self.name = name
        self._client = client
        self._bounds = Bounds(range_min, range_max).validated().with_defaults(client._bounds)
        self._fork_marker = client._fork.marker
        self._closed = False
        self._after_fork()
        client._fork.check()
        client._handles.add(self)

    def try_next_id(self) -> int | None:
        """Returns the next id without waiting. If the buffer is empty, it starts a refill and returns None."""
        value = self._take_fast()
        if value is not None:
            return value
        flush_deferred()
        self._client._fork.check()
        with self._lock:
            taken = self._take(1)
            refill = self._refill_ahead()
            failure = None if taken or isinstance(self._failure, MAY_PASS) else self._failure
            if failure:
                self._failure_raised = True
        if refill is not None and not self._start(refill):
            return None
        if failure:
            raise failure.with_traceback(None)
        return taken[0] if taken else None

    def discard(self) -> list[range]:
        """Drops the buffered ids and returns them. They become a gap, and so does a refill that is in flight.

        Later ids come from a new lease. Call this after another client has advanced, altered or retired the sequence.
        """
        return self._client.discard(self.name)

    def _take_fast(self) -> int | None:
        """Returns the next id if taking it needs no other work."""
        if self._fork_marker[0]:
            # This block calls no function, so CPython rarely switches threads while the lock is held.
            with self._lock:
                buffer = self._buffer
                value = buffer.next
                if value < buffer.stop:
                    buffer.next = value + buffer.step
                    return value
        return None

    async def _next_ids(self, count: int) -> list[int]:
        if not 1 <= operator.index(count) <= _constants.RANGE_MAX:
            raise ValueError(f"count {count} is out of range: use 1 to {_constants.RANGE_MAX}, or call lease()")
        flush_deferred()
        until: float | None = None
        while True:
            self._client._fork.check()
            with self._lock:
                taken = self._take(count)
                if taken:
                    refill, joined = self._refill_ahead(), None
                else:
                    joined = self._live_refill()
                    refill = joined or self._create_refill(count - self._buffer.left)
                    self._demand += count
            if refill is None:
                return taken
            if not joined and not self._start(refill):
                continue
            if taken:
                return taken
            until = until or time.monotonic() + self._client.deadline
            await refill.wait(until - time.monotonic())
            if refill.done() and not refill.was_interrupted():
                error = refill.exception()
                # A refill that another caller started may have had less time than this caller has left.
                if error is None or (joined and isinstance(error, MAY_PASS)):
                    continue
            elif time.monotonic() < until:
                continue  # the refill was interrupted or has stalled
            else:
                error = self._failure or Unavailable(f"timed out waiting for ids of {self.name}; {TIMEOUT_HINT}")
            self._failure_raised = True
            flush_deferred()
            raise error

    async def _close(self) -> list[range]:
        self._client._fork.check()
        with self._lock:
            self._closed = True
            self._buffer.close_cursor()
            refill = self._live_refill()
        if refill is not None:
            await refill.wait(self._client.deadline)  # its range is part of the result
        flush_deferred()
        self._client._fork.check()
        with self._lock:
            return self._buffer.clear()

    def _after_fork(self) -> None:
        self._lock = threading.Lock()
        self._buffer = Buffer()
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
        with self._lock:
            unused, refill = self._buffer.clear(), self._live_refill()
            self._reset_refills()  # the size starts small again, or frequent discards would double it each time
        if refill is not None:
            refill.finish(None)  # its waiters start a new refill
        return unused

    def _forget_failure(self) -> None:
        with self._lock:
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
        elif len(buffer.ranges) > 1 or self._live_refill():
            buffer.open_cursor(_FAST_PATH_IDS_MAX)
        elif time.monotonic() >= self._refill_after and self._client._scheduler.is_available():
            refill = self._create_refill(0)
        return refill

    def _create_refill(self, needed: int) -> Task[None]:
        """Requires the lock. The caller passes the result to `_start` after it has released the lock."""
        sizer = self._sizer
        plan = sizer.plan(self._buffer.used, max(needed, self._backlog))
        # The refill gives up before its waiters do, so that they receive its error.
        until = plan.time + self._client.deadline * 0.9

        async def run() -> None:
            try:
                grant = await self._lease_within_limits(plan.lease_count, until, sizer)
            except Exception as error:
                self._fail(refill, error)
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
            self._fail(refill, Unavailable(text))
        refill.join_before_fork()
        return pid == os.getpid()

    def _store(self, refill: Task[None], plan: Plan, grant: Grant) -> None:
        self._client._fork.check()
        with self._lock:
            if self._refill is not refill:
                return  # it was discarded, replaced, or inherited from the parent process
            self._buffer.add(grant.ids)
            self._sizer.record(plan, grant.count)
            self._backlog = self._demand - self._buffer.left
            self._refill = self._failure = None
        log(logging.DEBUG, "leased %d ids of %s: %d to %d", grant.count, self.name, grant.first, grant.last)

    def _fail(self, refill: Task[None], error: Exception) -> None:
        self._client._fork.check()
        with self._lock:
            if self._refill is not refill:
                return
            self._refill_after = time.monotonic() + jitter(_constants.REFILL_PAUSE)
            self._failure, self._failure_raised, self._refill = error, False, None
            self._buffer.close_cursor()
            if isinstance(error, HighwaterError) and error.code == "retired":
                self._buffer.clear()
            left = self._buffer.left
        log(logging.WARNING, "cannot refill %s, %d buffered ids left: %s", self.name, left, str(error))
        refill.fail(error)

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
