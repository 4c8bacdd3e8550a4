"""Limits the age of the ids that a handle returns.

A call takes ids only from a range that had not expired when the call began. Waiting calls are served in order of
arrival, and only the first of them drops ranges, so later calls cannot starve one that needs several leases.
"""

from __future__ import annotations

import math

from ._buffer import Buffer
from ._reserve import Kind, Plan
from ._runtime import Instant, Task, instant, now
from ._sizing import USABLE_AGE_PART
from ._source import Source
from ._supply import Call, Supply


def parse_max_age(max_age: float | None, default: float = math.inf) -> float:
    if max_age is None:
        return default
    if isinstance(max_age, bool) or not isinstance(max_age, (int, float)):
        raise TypeError(f"max_age must be a number of seconds or None, not {max_age!r}")
    if math.isnan(max_age) or max_age < 0:
        raise ValueError(f"max_age {max_age} is out of range: use 0 or more seconds")
    return max_age


class _ExpiringBuffer(Buffer):
    """A buffer whose fast path closes at `fast_until`, which is never later than the expiry of any of its ranges."""

    __slots__ = ("fast_until",)

    def __init__(self) -> None:
        super().__init__()
        self.fast_until = 0.0

    def take_fast(self) -> int | None:
        return Buffer.take_fast(self) if now() < self.fast_until else None


class ExpiringSupply(Supply):
    """A supply with a `max_age`. Its methods require the lock.

    It assigns ids to the waiting calls when a range arrives, so a stalled thread or event loop delays no other caller.
    The ids of a call that is cancelled afterward become a gap.
    """

    _buffer_type = _ExpiringBuffer
    buffer: _ExpiringBuffer

    def _reset_refills(self) -> None:
        super()._reset_refills()
        self._waiting: dict[Call, None] = {}  # a call removes itself without the lock, so iterate over a copy
        self._expired = 0  # the number of dropped ids, which do not count as usage
        self._renew_at = math.inf  # when the newest range is old enough to need a successor
        self._arrived_expired = False  # if so, a prefetched range would probably expire too

    def _take(self, call: Call, waits: bool) -> list[int]:
        if call.queue is not self._waiting:  # the call is new, or a discard or fork has revoked its ids
            call.began = instant()
            call.assigned = []
            call.queue = self._waiting
        if not call.assigned:
            self._waiting[call] = None
            self._assign()
        if not waits:
            call.leave()
        return call.assigned

    def _assign(self) -> None:
        self.buffer.close_cursor()
        for call in self._waiting.copy() if self.buffer.left else ():
            self._expired += self.buffer.drop_expired(call.began)
            call.assigned = self.buffer.take(call.count)
            if not call.assigned and now() < call.until:  # an overdue call may belong to a stopped event loop
                return
            call.leave()

    def _add(self, ids: range, expires: Instant) -> None:
        super()._add(ids, expires)
        self._renew_at = expires[0] - self.max_age * (1 - USABLE_AGE_PART)
        self._arrived_expired = now() >= expires[0]
        if self._arrived_expired:
            self._sizer.bursts.forget()
        self._assign()

    def _lease_count(self, needed: int) -> int:
        demand = sum(call.count for call in self._waiting.copy())
        reserved = min(demand, self.buffer.left)  # for the batch of a waiting caller
        return self._sizer.next_count(self.buffer.position - self._expired + reserved, max(demand - reserved, 1))

    def _refill_ahead(self, source: Source, call: Call) -> Task[None] | None:
        if self._waiting or not self.max_age:
            return None
        # A prefetched range would expire unused. A poll that got no id still needs one, or it would never succeed.
        if call.assigned and (self._arrived_expired or self._sizer.is_quiet):
            return None
        is_old = now() >= self._renew_at
        if is_old and not self._live_refill():
            return self._prefetch(source, Plan(Kind.RANGE))
        self.buffer.fast_until = min(self.buffer.next_expiry, math.inf if is_old else self._renew_at)
        return super()._refill_ahead(source, call)
