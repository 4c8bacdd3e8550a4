"""Decides when the attempts of a call start."""

from __future__ import annotations

import random
from collections.abc import Sequence

from . import _constants
from ._runtime import now

# Has no state, so forked workers do not retry in lockstep.
_random = random.SystemRandom()


def jitter(seconds: float) -> float:
    """Lengthens a pause by up to 25%, so that workers that failed together do not retry together."""
    return seconds * _random.uniform(1.0, 1.25)


def backoff(failures: int) -> float:
    return min(_constants.BACKOFF_FIRST * 2.0 ** min(failures, 10), _constants.BACKOFF_MAX)


class Deadline:
    """The time limit of a call that begins now. Each of its attempts may run until then."""

    def __init__(self, until: float) -> None:
        seconds = until - now()
        self.until = until
        self.hedge_delay = min(_constants.FIRST_SHARE, seconds / 3)
        self._shortest_retry = min(seconds / 50, 0.1)

    def hedge_time(self, starts: Sequence[float]) -> float:
        """Returns when another attempt may join those in flight, which began at `starts`.

        The intervals double, which limits the load on a slow cluster.
        """
        newest = max(starts)
        return newest + max(self.hedge_delay, newest - min(starts))

    def is_too_late(self, start: float, is_retry: bool = True) -> bool:
        """Whether an attempt that begins at `start` has too little time to succeed."""
        return self.until - start < max(2 * _constants.NODE_TIMEOUT_MIN, self._shortest_retry if is_retry else 0.0)
