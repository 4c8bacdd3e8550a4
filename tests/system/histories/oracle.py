"""Records the ids that are in use, and detects a repeat.

The oracle knows none of Highwater's rules. It sees only the ids that applications receive, and the marks and block
sizes that the operator declares.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass


class Violation(Exception):
    """A repeated id, a wrong replay, a server error or a crash of the binary."""


@dataclass(frozen=True)
class Use:
    """The ids from `first` to `last`, which an application may have stored."""

    first: int
    last: int
    source: str


class Oracle:
    def __init__(self) -> None:
        self._uses: dict[str, list[Use]] = defaultdict(list)
        self._chosen_next: dict[str, list[int]] = defaultdict(list)
        self._keyed_ranges: dict[tuple[str, str], tuple[int, int]] = {}

    def receive(self, name: str, first: int, last: int, block_size: int) -> None:
        """Records a range. Hibernate uses the `block_size` ids that end at each value, as far as they are positive."""
        lowest = min(first, max(1, first - block_size + 1))
        # A client that chooses the next value is responsible for the part of the block below it.
        lowest = max([lowest, *(value for value in self._chosen_next[name] if value <= first)])
        for use in self._uses[name]:
            if use.first <= last and lowest <= use.last:
                received = f"the block {lowest} to {first}" if use.last < first else f"the range {first} to {last}"
                raise Violation(f"{name}: {received} overlaps {use.first} to {use.last}, which {use.source}")
        self._uses[name].append(Use(lowest, last, "an application received"))

    def is_replay(self, name: str, key: str, granted: tuple[int, int] | None) -> bool:
        """Records the range that a keyed lease returned, or None if it was rejected. A retry must get the first range."""
        first = self._keyed_ranges.get((name, key))
        if first and granted != first:
            raise Violation(f"{name}: the retry of {key} got {granted or 'an error'} instead of {first}")
        if granted:
            self._keyed_ranges[name, key] = granted
        return first is not None

    def forget_keys(self) -> None:
        """Records that a new cluster has replaced the one that knew the idempotency keys."""
        self._keyed_ranges.clear()

    def declare(self, name: str, mark: int) -> None:
        """Records that every positive id up to `mark` is in use."""
        if mark > 0:
            self._uses[name].append(Use(1, mark, "a command declared as used"))

    def choose_next(self, name: str, value: int) -> None:
        """Records that a `setval(…, false)` has named the next value."""
        self._chosen_next[name].append(value)

    def highest(self, name: str) -> int:
        return max((use.last for use in self._uses[name]), default=0)
