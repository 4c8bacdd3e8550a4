"""Predicts the size of a burst of calls from earlier bursts. docs/internals/clients.md explains the rules."""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

_BURSTS_MAX = 16


class _Start(NamedTuple):
    """The start of a burst."""

    time: float
    used: int  # the total number of ids that precede the burst


class Bursts:
    """The recent bursts of a handle. A burst begins with a refill after all ranges have expired."""

    def __init__(self, max_age: float, usable_age: float) -> None:
        self._max_age = max_age
        self._usable_age = usable_age
        self._sizes: deque[int] = deque(maxlen=_BURSTS_MAX)
        self._start: _Start | None = None
        self._last_refill = -math.inf

    def record_refill(self, moment: float, used: int, missing: int) -> None:
        """`used` is the total number of ids taken so far. `missing` is the number that waiting callers lack."""
        if moment - self._last_refill >= self._max_age:
            if self._start and used > self._start.used:
                self._sizes.append(used - self._start.used)
            # The waiting callers count as 1 id, because their demand needs no prediction.
            self._start = _Start(moment, used + max(missing - 1, 0))
        elif self._start and moment - self._start.time >= self._usable_age:
            self.forget()  # the demand is sustained, so the rate describes it
        self._last_refill = moment

    def forget(self) -> None:
        self._start = None
        self._sizes.clear()

    def expected(self, used: int) -> int:
        """Returns how many more ids the current burst will probably take."""
        if not self._start or len(self._sizes) < 2:
            return 0  # one burst may be a spike
        size = self._large_size() if used > self._start.used else self._usual_size()
        return max(self._start.used + size - used, 0) if size > 1 else 0  # a single call is not a burst

    def _usual_size(self) -> int:
        """Returns the largest size that is at most twice each of the last 2."""
        limit = 2 * min(list(self._sizes)[-2:])
        return max(size for size in self._sizes if size <= limit)

    def _large_size(self) -> int:
        """Returns the second largest size, which ignores a single spike."""
        return min(sorted(self._sizes)[-2:])
