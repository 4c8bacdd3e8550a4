"""Keeps an ORM from starting an unused sequence below the ids that its table stores.

Only a sequence that has never granted an id or been advanced is rejected. A table may store higher ids on purpose,
such as imported rows, and a worker's restart must not fail because of them.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Callable
from weakref import WeakSet

from . import HighwaterError, SequenceInfo
from ._base_sequence import BaseSequence

# The most that the check delays an insert during an outage, in seconds.
_SHOW_TIMEOUT = 1.0
# The handles that have returned an id, so their sequences are in use.
_used: WeakSet[BaseSequence] = WeakSet()


def take_id(
    handle: BaseSequence,
    take: Callable[[], int],
    show: Callable[[Any, float], SequenceInfo],
    read_highest: Callable[[], tuple[str, object]],
) -> int:
    """Returns the result of `take`, unless that would start the sequence at or below a stored id.

    `show` reads the sequence with a client and a deadline. `read_highest` returns the name of the table and its highest
    id, or None if that is unknown.
    """
    if handle in _used:
        return take()
    first = _first_id(handle, show)
    if first is not None:
        _reject_below_stored(handle.name, first, *read_highest())
    value = take()
    # A failure leaves the check in force, because the operator may yet create the sequence.
    _used.add(handle)
    return value


def _first_id(handle: BaseSequence, show: Callable[[Any, float], SequenceInfo]) -> int | None:
    """Returns the id with which a counter would start, or None if it is not known to be unused."""
    client: Any = handle._client
    # Each test run has a new fake, and its fixtures may have any ids.
    if client._is_fake:
        return None
    try:
        info = show(client, min(client.deadline, _SHOW_TIMEOUT))
    except HighwaterError:
        return None  # the lease reports the cause, or an agent still has ids
    # The clock chooses the first id of a time-based sequence.
    if "time" in info:
        return None
    return info["next"] if info["high"] is None else None


def _reject_below_stored(name: str, first: int, table: str, highest: object) -> None:
    if isinstance(highest, (int, Decimal)) and highest >= first:
        raise HighwaterError(
            f"sequence {name} would start at {first}, but {table} has ids up to {highest}: run "
            f"`highwater sequence advance {name} ID --yes` with the highest id of all databases, or with {first} "
            "if the sequence must stay below imported rows"
        )
