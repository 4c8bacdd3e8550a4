"""The unused ids of a sequence handle."""

from __future__ import annotations

from collections import deque


class Buffer:
    """Leased ranges in the order of their grants. The handle's lock guards every access.

    While the cursor is open, the handle takes an id by reading `next` and adding `step` to it, as long as `next` is
    below `stop`. `left` and `used` include those ids only after `close_cursor`.
    """

    __slots__ = ("left", "next", "ranges", "step", "stop", "used")

    def __init__(self) -> None:
        self.ranges: deque[range] = deque()
        self.left = 0
        self.used = 0
        self.next = self.stop = self.step = 0

    def open_cursor(self, count: int) -> None:
        """Allows up to `count` ids to be taken through the cursor, but never the last id of a range."""
        self.close_cursor()
        if self.ranges:
            head = self.ranges[0]
            self.next, self.step = head.start, head.step
            self.stop = head[min(count, len(head) - 1)]

    def close_cursor(self) -> None:
        if self.step:
            self.stop = self.next
            head = self.ranges[0]
            self._consume((self.next - head.start) // head.step)
            self.next = self.stop = self.step = 0

    def add(self, ids: range) -> None:
        self.close_cursor()
        self.ranges.append(ids)
        self.left += len(ids)

    def take(self, count: int) -> list[int]:
        """Returns `count` ids, or none if there are fewer."""
        self.close_cursor()
        taken: list[int] = []
        if count <= self.left:
            while len(taken) < count:
                part = self.ranges[0][: count - len(taken)]
                taken.extend(part)
                self._consume(len(part))
        return taken

    def clear(self) -> list[range]:
        """Drops all ids and returns them."""
        self.close_cursor()
        unused, self.ranges, self.left = list(self.ranges), deque(), 0
        return unused

    def _consume(self, count: int) -> None:
        """Removes `count` ids from the first range."""
        rest = self.ranges[0][count:]
        self.left -= count
        self.used += count
        if rest:
            self.ranges[0] = rest
        else:
            self.ranges.popleft()
