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
# The remaining ids divided by this cost nothing. A larger target must be earned by use, or each short job would waste it.
_FREE_DIVISOR = 1_000_000
# Such a target is at most this multiple of the ids that the handle has used.
_USED_FACTOR = 4
# The limits of a sequence rarely change, so a reading is reused for this long.
_READING_SECONDS = 3600.0
# A reading that limits the target is reused only for this long, because an operator may widen the sequence.
_LIMITING_READING_SECONDS = 30.0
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


_NO_REFILL = Plan(Kind.NONE)


class _Start(NamedTuple):
    """The start of a measurement."""

    time: float
    used: int


class Reserve:
    """Measures a handle's rate, and derives the number of ids that cover an outage of `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds - _constants.AHEAD_SECONDS  # the lead covers the rest
        #: Whether the reserve is longer than the default, which the lead covers.
        self.exceeds_lead = self._seconds > 0
        #: The number of ids to keep beyond the lead.
        self.target = 0
        #: The ids beyond the lead at which a refill is due. Until a read, that is the target without a limit.
        self.threshold = 0
        #: The target that the measured rate requires, before any limit.
        self.wanted = 0
        #: The total of used ids at which `check` is due.
        self.next_check: float = 0 if self.exceeds_lead else math.inf
        self.is_read_due = False
        self._start: _Start | None = None
        self._checked_at = 0.0
        self._measured_at = 0.0  # the end of the last measurement
        self._used = 0  # the total at that time
        self._read_at: float | None = None  # the end of the measurement that led to the last successful read
        self._remaining = 0  # according to that read
        self.is_time_based = False
        self._top_ups = 0  # in this measurement
        self._may_top_up = True

    @property
    def has_read(self) -> bool:
        """Whether any read has succeeded."""
        return self._read_at is not None

    @property
    def limit(self) -> int:
        """The largest target that the last successful read allows, however many ids the handle uses."""
        # The reserved ids of a time-based sequence would carry an old time.
        return 0 if self.is_time_based else self._remaining // _REMAINING_DIVISOR

    def check(self, time: float, used: int) -> None:
        """Begins, continues or ends a measurement. Callers have taken `used` ids so far."""
        if self._start is None:
            self._start = _Start(time, used)
        elif time - self._start.time >= _MEASUREMENT_SECONDS:
            rate = (used - self._start.used) / (time - self._start.time)
            # An outage can begin just before a batch, and then includes one more of them.
            pause = min(time - self._checked_at, self._seconds)
            self.wanted = math.ceil(min(rate * (self._seconds + pause) * _MARGIN, _IDS_MAX))
            self._top_ups = 0
            self._start = _Start(time, used)
            self._measured_at = time
            self._used = used
            self._set_target(is_read_due=self._is_reading_outdated(time))
        self._checked_at = time
        self.next_check = used + max((used - self._start.used) // _CHECK_DIVISOR, 1)

    def plan(self, left: int, lead: int) -> Plan:
        """Returns the refill for a buffer of `left` ids, for which no caller waits."""
        # Callers come before the reserve.
        if left <= lead:
            return Plan(Kind.RANGE)
        if left > self.threshold + lead:
            return _NO_REFILL
        if self.is_read_due:
            return Plan(Kind.READ)
        if left < self.target and self._may_top_up:
            return Plan(Kind.TOP_UP, self.target + lead - left)
        return Plan(Kind.RANGE)

    def record_read(self, remaining: int, is_time_based: bool) -> None:
        self._read_at = self._measured_at
        self._remaining = remaining
        self.is_time_based = is_time_based
        self._set_target(is_read_due=False)

    def record_failed_read(self) -> None:
        """Sets the target within the limit from the previous read."""
        self._set_target(is_read_due=False)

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

    def _is_reading_outdated(self, time: float) -> bool:
        if self._read_at is None:
            return True
        # Widening gives a time-based sequence no reserve.
        is_limiting = not self.is_time_based and self._allowed_target() < self.wanted
        return time - self._read_at >= (_LIMITING_READING_SECONDS if is_limiting else _READING_SECONDS)

    def _allowed_target(self) -> int:
        earned = max(self._remaining // _FREE_DIVISOR, self._used * _USED_FACTOR)
        return min(self.wanted, self.limit, earned)

    def _set_target(self, is_read_due: bool) -> None:
        self.target = self._allowed_target()
        self.threshold = self.wanted if is_read_due else self.target
        self.is_read_due = is_read_due
        self._may_top_up = True

    def _end_top_ups(self, left: int) -> None:
        self.target = min(self.target, left)
        if not self.is_read_due:
            self.threshold = self.target
        # The next call leaves less than this target. Without the flag, each call would repeat a rejected top-up.
        self._may_top_up = False
