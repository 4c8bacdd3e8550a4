"""Chooses the size of each range from the recent usage rate."""

from __future__ import annotations

import math
import time
from typing import NamedTuple

from . import _constants
from ._bursts import Bursts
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


class _Mark(NamedTuple):
    """The start of a measurement of the rate."""

    time: float
    used: int


class Sizer:
    """Aims for ranges that last `RANGE_SECONDS`. With a `max_age`, they hold only ids that can be used in time."""

    def __init__(self, bounds: Bounds, max_age: float) -> None:
        self._bounds = bounds
        self._usable_age = max_age * USABLE_AGE_PART
        self._size = max(_constants.RANGE_FIRST, bounds.resolve()[0])
        self._mark: _Mark | None = None
        self._rate: float | None = None  # in ids per second
        self.bursts = Bursts(max_age, self._usable_age)
        self._burst_count = 0  # the ids that complete the current burst, or 0 if the rate decides
        self._limit = (0, 0.0)  # the largest lease that the cluster allows, and when that knowledge expires
        self._granted = 0  # the size of the last range
        self.threshold = 0  # the ids that last until the next range arrives

    @property
    def lead(self) -> int:
        """The number of ids left at which a prefetch starts. It never starts before the last range is in use."""
        return min(self.threshold, self._granted)

    @property
    def is_quiet(self) -> bool:
        """Whether a prefetched range would expire unused at the last measured rate."""
        return self._rate is not None and self._rate * self._usable_age < 1

    def next_count(self, used: int, missing: int) -> int:
        """Returns the number of ids to lease. `used` ids were taken so far, and waiting callers lack `missing`."""
        # The rate follows the application's clock, which its tests may patch.
        moment = time.monotonic()
        smallest, largest = self._bounds.resolve()
        if self._mark:
            self._rate = max(used - self._mark.used, 0) / max(moment - self._mark.time, 1e-6)
            # The size at most doubles, so that a burst is not mistaken for a sustained rate.
            self._size = int(min(self._target_size(self._rate, smallest), self._size * 2))
        self._mark = _Mark(moment, used)
        self._size = min(max(self._size, smallest if self._usable_age == math.inf else 1), largest)
        self.bursts.record_refill(moment, used, missing)
        self._cover_burst(self.bursts.expected(used))
        return self.within_limits(max(self._size, self._burst_count, missing) if self._usable_age else missing)

    def within_limits(self, count: int) -> int:
        """Reduces `count` to the handle's maximum and the cluster's limit."""
        count = min(count, self._bounds.resolve()[1])
        limit, expires = self._limit
        return min(count, limit) if now() < expires else count

    def _target_size(self, rate: float, smallest: int) -> float:
        wanted = rate * _constants.RANGE_SECONDS
        if self._usable_age == math.inf:
            return max(wanted, self._size // 2)
        # Ids beyond those that callers use in time would expire, so the minimum does not apply to them.
        return min(max(wanted, smallest), rate * self._usable_age)

    def _cover_burst(self, expected: int) -> None:
        spare = 0 if self.is_quiet else 1  # only a longer burst takes this id, which starts a refill
        self._burst_count = expected + spare if expected > self._size + spare else 0
        self._size = max(self._size, expected // 2)

    def record(self, granted: int) -> None:
        """Sets the threshold for a range of `granted` ids."""
        self._granted = granted
        self._size = min(self._size, granted)
        if 0 < self._burst_count <= granted:
            self.threshold = 0
            return
        lead_time = min(_constants.AHEAD_SECONDS, self._usable_age / 5)
        self.threshold = int(max(granted * _constants.AHEAD_PART, (self._rate or 0.0) * lead_time))

    def skip_measurement(self) -> None:
        """Drops the current measurement, because the usage during an outage does not reflect demand."""
        self._mark = None

    def limit(self, count: int) -> None:
        """Records the largest lease that the cluster allows. It takes precedence over the bounds."""
        self._limit = (count, now() + _constants.LIMIT_SECONDS)
