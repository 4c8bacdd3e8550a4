"""The results of calls."""

from dataclasses import dataclass
from typing import Optional, TypedDict


@dataclass(frozen=True)
class Grant:
    """A leased range. No other caller ever receives one of its ids."""

    sequence: str
    first: int
    last: int
    count: int
    increment: int
    epoch: int  # increases when the cluster is restored from a backup
    cluster: str
    term: int  # the Raft term of the leader that granted the range
    index: int  # the position in the Raft log
    cached: bool  # whether the sequence has a cache
    node: Optional[int]  # the id of the node that responded

    @property
    def ids(self) -> range:
        """The ids in ascending order."""
        return range(self.first, self.last + 1, self.increment)


class _Usage(TypedDict, total=False):
    ids_per_second: float
    exhausted_in_seconds: int


class SequenceInfo(_Usage):
    """A sequence's settings and state. `ids_per_second` and `exhausted_in_seconds` are present only after use."""

    sequence: str
    start: int
    increment: int
    max_value: int
    cache: int
    max_lease: int
    high: Optional[int]  # the high-water mark, or None before the first lease or advance
    next: Optional[int]  # None if the sequence is exhausted
    remaining: int
    used_ratio: float
    retired: bool
    index: Optional[int]  # the log position of the latest grant


class AdvanceResult(TypedDict):
    """The high-water mark before and after an advance."""

    sequence: str
    previous: Optional[int]
    high: Optional[int]
    changed: bool
