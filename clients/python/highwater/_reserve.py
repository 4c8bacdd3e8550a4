"""Decides how many ids a handle keeps for an outage, and which refill it needs next.

This module does no I/O and reads no clock. The rules are those of docs/internals/clients.md.
"""

from __future__ import annotations

import enum
import math
from typing import NamedTuple

from . import _constants

# A shorter measurement would mistake a burst for a sustained rate.
_MEASUREMENT_SECONDS = 15.0
# The next check comes after the ids of the measurement so far, divided by this.
_CHECK_DIVISOR = 8
# Covers a rate that varies.
_MARGIN = 1.1
# The target is at most the remaining ids divided by this, so that restarts cannot exhaust a small key.
_REMAINING_DIVISOR = 10_000
# After this many top-ups in one measurement, the target falls to the ids left.
_TOP_UPS_MAX = 100
# No sequence has more ids. This keeps the target of an absurd reserve finite.
_IDS_MAX = 2**64


class Kind(enum.Enum):
    """The work of a refill."""

    NONE = "none"
    RANGE = "range"  # a lease of the usual size
    READ = "read"  # a read of the sequence, which sets the target
    TOP_UP = "top_up"  # a lease that builds the reserve


class Plan(NamedTuple):
    kind: Kind
    missing: int = 0  # the ids that a top-up should lease


class _Start(NamedTuple):
    """The start of a measurement."""

    time: float
    used: int


class Reserve:
    """Measures a handle's rate, and derives the number of ids that cover an outage of `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds - _constants.AHEAD_SECONDS  # the lead covers the rest
        #: The number of ids to keep beyond the lead.
        self.target = 0
        #: The target that the measured rate requires, before any limit.
        self.wanted = 0
        #: The total of used ids at which `check` is due.
        self.next_check: float = 0 if self._seconds > 0 else math.inf
        self.is_read_due = False
        self._start: _Start | None = None
        self._limit: int | None = None  # the largest target that the last successful read allows
        self._top_ups = 0  # in this measurement
        self._may_top_up = True

    @property
    def has_read(self) -> bool:
        """Whether any read has succeeded."""
        return self._limit is not None

    def check(self, time: float, used: int) -> None:
        """Begins, continues or ends a measurement. Callers have taken `used` ids so far."""
        if self._start is None:
            self._start = _Start(time, used)
        elif time - self._start.time >= _MEASUREMENT_SECONDS:
            rate = (used - self._start.used) / (time - self._start.time)
            self.wanted = math.ceil(min(rate * self._seconds * _MARGIN, _IDS_MAX))
            self.is_read_due = True
            self._top_ups = 0
            self._start = _Start(time, used)
        self.next_check = used + max((used - self._start.used) // _CHECK_DIVISOR, 1)

    def plan(self, left: int, lead: int) -> Plan:
        """Returns the refill for a buffer of `left` ids, for which no caller waits."""
        # Callers come before the reserve.
        if left <= lead:
            return Plan(Kind.RANGE)
        if self.is_read_due:
            return Plan(Kind.READ)
        if left < self.target and self._may_top_up:
            return Plan(Kind.TOP_UP, self.target + lead - left)
        if left <= self.target + lead:
            return Plan(Kind.RANGE)
        return Plan(Kind.NONE)

    def record_read(self, remaining: int, is_time_based: bool) -> None:
        # The reserved ids of a time-based sequence would carry an old time.
        self._limit = 0 if is_time_based else remaining // _REMAINING_DIVISOR
        self._set_target()

    def record_failed_read(self) -> None:
        """Sets the target within the limit from the previous read."""
        self._set_target()

    def record_top_up(self, left: int) -> None:
        """Counts a granted top-up. `left` includes its ids."""
        self._top_ups += 1
        if self._top_ups >= _TOP_UPS_MAX:
            self._end_top_ups(left)

    def record_rejection(self, left: int) -> None:
        """Records that the cluster rejected a top-up."""
        self._end_top_ups(left)

    def record_failure(self) -> None:
        """Drops the measurement after a failed lease, because use during an outage may not reflect demand."""
        if self._start is not None:
            self._start = None
            self.next_check = 0

    def _set_target(self) -> None:
        self.target = min(self.wanted, self._limit or 0)
        self.is_read_due = False
        self._may_top_up = True

    def _end_top_ups(self, left: int) -> None:
        self.target = min(self.target, left)
        # The next call leaves less than this target. Without the flag, each call would repeat a rejected top-up.
        self._may_top_up = False
