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
_BIGINT_MAX = 2**63 - 1
# The handles that have returned an id, so their sequences are in use.
_used: WeakSet[BaseSequence] = WeakSet()


def take_id(
    handle: BaseSequence,
    take: Callable[[], int],
    show: Callable[[Any, float], SequenceInfo],
    read_highest: Callable[[int], tuple[str, object]],
    may_share_ids: Callable[[], bool] = lambda: False,
) -> int:
    """Returns the result of `take`, unless that would start the sequence at or below a stored id.

    `show` reads the sequence with a client and a deadline. `read_highest` returns the name of the table and its highest
    id up to a limit, or None if that is unknown.

    `may_share_ids` returns whether other sequences may store the same ids in the column, which skips the check. With
    the key (shop, number) and a sequence per shop, each new sequence starts below the numbers of other shops.
    """
    if handle in _used:
        return take()
    client: Any = handle._client
    info = None if may_share_ids() else _unused_counter(client, show)
    if info is not None and info["next"] is not None:
        # The sequence cannot reach higher ids, such as those in the bands of a MySQL migration.
        limit = min(info["max_value"], _BIGINT_MAX)
        table, highest = read_highest(limit)
        is_below = isinstance(highest, (int, Decimal)) and highest >= info["next"]
        # Another worker may have stored the sequence's first ids since the first read.
        if is_below and show(client, client.deadline)["high"] is None:
            raise _below_stored(handle.name, info["next"], table, highest)
    value = take()
    # A failure leaves the check in force, because the operator may yet create the sequence.
    _used.add(handle)
    return value


def _unused_counter(client: Any, show: Callable[[Any, float], SequenceInfo]) -> SequenceInfo | None:
    """Returns the state of the sequence, or None if it is not known to be an unused counter."""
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
    return info if info["high"] is None else None


def _below_stored(name: str, first: int, table: str, highest: object) -> HighwaterError:
    return HighwaterError(
        f"sequence {name} would start at {first}, but {table} has ids up to {highest}: run "
        f"`highwater sequence advance {name} ID --yes` with the highest id of all databases, or with {first} "
        "if the sequence must stay below imported rows"
    )
