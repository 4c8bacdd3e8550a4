"""Warns that a handle's reserve does not cover its outage."""

from __future__ import annotations

import enum
import logging
from typing import NamedTuple

from ._log import log


class Limit(enum.Enum):
    """A cause that limits a reserve. Its value continues the message."""

    TIME_BASED = (
        ": a time-based sequence has no reserve, because its ids would carry an old time; "
        "set a minimum range size to cover an outage"
    )
    FEW_REMAINING = (
        " to {target} ids, which is 0.01% of those that remain; raise the sequence's max_value if its key allows that"
    )
    SMALL_LEASES = (
        " to {target} ids for now, because leases are small; "
        "raise the sequence's max_lease, the quota or the handle's maximum"
    )
    REJECTED = " to {target} ids for now, because the cluster rejected a lease: {error}"
    UNREADABLE = ", because the sequence cannot be read: {error}"


class Shortfall(NamedTuple):
    """A target that is lower than the measured rate requires."""

    limit: Limit
    target: int


class ReserveLog:
    """Logs each limit once."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._logged: set[Limit] = set()

    def report(self, shortfall: Shortfall | None, error: Exception | None = None) -> None:
        """The caller must not hold a lock."""
        if shortfall is None or shortfall.limit in self._logged:
            return
        self._logged.add(shortfall.limit)
        cause = shortfall.limit.value.format(target=shortfall.target, error=error)
        log(logging.WARNING, "the reserve of %s is limited%s", self._name, cause)
