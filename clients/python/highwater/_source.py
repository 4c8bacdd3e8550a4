"""Leases ids from a client for a supply."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from . import Grant, Refused, Unavailable, UnknownOutcome
from ._fence import Fence
from ._fork import ForkDetector
from ._log import log
from ._protocol import Refill, quota_limit
from ._results import SequenceInfo
from ._runtime import Scheduler, now
from ._sizing import Sizer
from ._slots import Slots


class Source(NamedTuple):
    """The parts of a client that a supply uses. Each copy of a client has its own, and they share one supply."""

    fork: ForkDetector
    fence: Fence
    scheduler: Scheduler
    slots: Slots
    deadline: Callable[[], float]  # returns the seconds that a call may take, which the application may change
    # These take the sequence's name, and the seconds until they must end.
    lease: Callable[[str, int, float, Refill], Awaitable[Grant]]
    show: Callable[[str, float], Awaitable[SequenceInfo]]
    show_local: Callable[[str, float, Refill], Awaitable[SequenceInfo]]


async def lease_within_limits(source: Source, name: str, refill: Refill, count: int, until: float, sizer: Sizer) -> Grant:
    """Leases `count` ids, or as many as the quotas, `max_lease` and the rest of the sequence allow."""
    unknown: list[UnknownOutcome] = []
    try:
        return await _shrink_until_granted(source, name, refill, count, until, sizer, unknown)
    except (Refused, Unavailable) as error:
        if not unknown:
            raise
        raise UnknownOutcome(str(unknown[-1]), error.problem or unknown[-1].problem) from error


async def _shrink_until_granted(
    source: Source, name: str, refill: Refill, count: int, until: float, sizer: Sizer, unknown: list[UnknownOutcome]
) -> Grant:
    """Appends to `unknown` each rejected lease of which another attempt may have been applied."""
    while True:
        try:
            return await source.lease(name, count, until - now(), refill)
        except (Refused, UnknownOutcome) as refused:
            if isinstance(refused, UnknownOutcome):
                if refused.problem.get("retryable", True):
                    raise
                unknown.append(refused)
            if refused.code in ("invalid_count", "exhausted"):
                if refill.waits_for_quota:
                    info = await source.show(name, until - now())
                else:  # the read of a top-up is optional too
                    info = await source.show_local(name, until - now(), refill)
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
            log(logging.INFO, "reducing the range of %s to %d ids (%s)", name, count, refused.code)
