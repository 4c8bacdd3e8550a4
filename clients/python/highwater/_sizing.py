"""Chooses the size of each range from the recent usage rate."""

from __future__ import annotations

import math
import time
from typing import NamedTuple

from . import _constants
from ._runtime import now

_LEASE_COUNT_MAX = 2**32 - 1
#: A range should be used or replaced within this fraction of `max_age`.
USABLE_AGE_PART = 0.8


class Bounds(NamedTuple):
    """The smallest and largest range size. None stands for the default."""

    range_min: int | None = None
    range_max: int | None = None

    def validated(self) -> Bounds:
        for name, value in self._asdict().items():
            if value is not None and (isinstance(value, bool) or not isinstance(value, int)):
                raise TypeError(f"{name} must be an integer or None, not {value!r}")
            if value is not None and not 1 <= value <= _LEASE_COUNT_MAX:
                raise ValueError(f"{name} {value} is out of range: use 1 to {_LEASE_COUNT_MAX}")
        if self.range_min and self.range_max and self.range_min > self.range_max:
            raise ValueError(f"range_min {self.range_min} is greater than range_max {self.range_max}")
        return self

    def with_defaults(self, defaults: Bounds) -> Bounds:
        """Fills in the missing bounds. A default that conflicts with a given bound takes that bound's value."""
        smallest = self.range_min or defaults.range_min
        largest = self.range_max or defaults.range_max
        if smallest and largest and smallest > largest:
            smallest = largest = self.range_min or largest
        return Bounds(smallest, largest)

    def resolve(self) -> tuple[int, int]:
        """Returns the bounds that are in effect."""
        largest = self.range_max or max(_constants.RANGE_MAX, self.range_min or 1)
        return min(self.range_min or _constants.RANGE_MIN, largest), largest


class Plan(NamedTuple):
    """The size of one refill, and the measurement behind it."""

    lease_count: int  # the ids to lease: `size`, or more if callers are waiting for more
    size: int
    rate: float | None  # in ids per second, or None for the first range
    time: float
    used: int


class Sizer:
    """Aims for ranges that last `RANGE_SECONDS`. With a `max_age`, they hold only ids that can be used in time."""

    def __init__(self, bounds: Bounds, max_age: float) -> None:
        self._bounds = bounds
        self._usable_age = max_age * USABLE_AGE_PART
        self._size = _constants.RANGE_FIRST
        self._previous: Plan | None = None
        self._limit = (0, 0.0)  # the largest lease that the cluster allows, and when that knowledge expires
        self.threshold = 0  # a refill starts when no more than this many ids are left

    @property
    def is_quiet(self) -> bool:
        """Whether a prefetched range would expire unused at the last measured rate."""
        rate = self._previous and self._previous.rate
        return rate is not None and rate * self._usable_age < 1

    def plan(self, used: int, needed: int) -> Plan:
        """`used` is the total number of ids taken so far. `needed` is the number that waiting callers lack."""
        # The rate follows the application's clock, which its tests may patch.
        moment = time.monotonic()
        previous = self._previous
        rate = None if previous is None else (used - previous.used) / max(moment - previous.time, 1e-6)
        smallest, largest = self._bounds.resolve()
        has_max_age = self._usable_age < math.inf
        size = min(self._expiring_size(rate, smallest) if has_max_age else self._lasting_size(rate, smallest), largest)
        count = min(max(size, needed) if self._usable_age else needed, largest)
        limit, expires = self._limit
        return Plan(min(count, limit) if now() < expires else count, size, rate, moment, used)

    def _lasting_size(self, rate: float | None, smallest: int) -> int:
        """Returns between half and twice the previous size, and at least `smallest`."""
        if rate is None:
            return max(self._size, smallest)
        wanted = int(rate * _constants.RANGE_SECONDS)
        return max(min(wanted, self._size * 2), self._size // 2, smallest)

    def _expiring_size(self, rate: float | None, smallest: int) -> int:
        """Returns at most twice the previous size. `smallest` applies only as far as the ids would be used in time."""
        if rate is None:
            return self._size
        wanted = max(rate * _constants.RANGE_SECONDS, smallest)
        return max(int(min(wanted, rate * self._usable_age, self._size * 2)), 1)

    def record(self, plan: Plan, granted: int) -> None:
        self._size = min(plan.size, granted)
        self._previous = plan
        lead_time = min(_constants.AHEAD_SECONDS, self._usable_age / 5)
        self.threshold = int(max(granted * _constants.AHEAD_PART, (plan.rate or 0.0) * lead_time))

    def limit(self, count: int) -> None:
        """Records the largest lease that the cluster allows. It takes precedence over the bounds."""
        self._limit = (count, now() + _constants.LIMIT_SECONDS)
