"""The unused ids of a sequence handle."""

from __future__ import annotations

import functools
import threading
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any, NamedTuple, TypeVar, cast

from ._runtime import Instant

_Method = TypeVar("_Method", bound=Callable[..., Any])
_CLOSED_CURSOR = (0, 0, 0)


def locked(method: _Method) -> _Method:
    """Runs the method with `self.buffer.lock` held. It rejects a reentrant call, which could repeat an id."""

    @functools.wraps(method)
    def run(self: Any, *arguments: object) -> object:
        lock = self.buffer.lock
        if lock._is_owned():
            raise RuntimeError("a signal handler or finalizer cannot use a sequence handle whose call it interrupted")
        try:
            with lock:
                return method(self, *arguments)
        except BaseException:
            _release_if_owned(lock)
            raise

    return cast(_Method, run)


def _release_if_owned(lock: Any) -> None:
    """A `with` statement leaves its lock held if a signal handler raises just before its exit, as it can in Python 3.9."""
    if lock._is_owned():
        lock.release()


class _Range(NamedTuple):
    """The ids of one grant."""

    start: int  # the position of the first id
    ids: range
    expires: Instant


class Buffer:
    """Leased ranges in the order of their grants. Every method except `take_fast` requires `lock`.

    Each added id gets the next position, counted from 0, and `position` is the only record of which ids are used. It
    only increases, and one assignment advances it before any id is returned. An exception from a signal handler can
    therefore lose ids, but cannot repeat one.
    """

    # Slots also keep eventlet from replacing `lock` with a green one while a native thread uses it.
    __slots__ = ("_cleared", "_cursor", "_ranges", "lock", "position")

    def __init__(self) -> None:
        self.position = 0
        self._cleared = 0  # the ids that `clear` has dropped
        self.lock: Any = threading.RLock()  # `threading.Condition` also relies on its `_is_owned`
        self._ranges: deque[_Range] = deque()
        self._cursor = _CLOSED_CURSOR  # (stop, base, step): the id at a position below stop is base + position * step

    @property
    def left(self) -> int:
        """The number of unused ids."""
        if not self._ranges:
            return 0
        start, ids, _ = self._ranges[-1]
        return start + len(ids) - self.position

    @property
    def used(self) -> int:
        """The number of ids that have left the buffer, except through `clear`."""
        return self.position - self._cleared

    @property
    def is_cursor_open(self) -> bool:
        return self.position < self._cursor[0]

    @property
    def next_expiry(self) -> float:
        """The time at which the oldest range expires, or 0 if there is none."""
        if not self._ranges:
            return 0.0
        seconds, _serial = self._ranges[0].expires
        return seconds

    def take_fast(self) -> int | None:
        """Returns the next id if the cursor allows it. This is `locked`, written out for speed."""
        lock = self.lock
        if lock._is_owned():
            return None
        try:
            # This block calls no function, so CPython rarely switches threads while the lock is held.
            with lock:
                stop, base, step = self._cursor
                position = self.position
                if position >= stop:
                    return None
                self.position = position + 1
        except BaseException:
            _release_if_owned(lock)
            raise
        return base + position * step

    def open_cursor(self, count: int) -> None:
        """Allows `take_fast` to return up to `count` ids, but never the last id of a range."""
        ids = next(self._unused(), None)
        if ids:
            self._cursor = (self.position + min(count, len(ids) - 1), ids.start - self.position * ids.step, ids.step)

    def close_cursor(self) -> None:
        self._cursor = _CLOSED_CURSOR

    def add(self, ids: range, expires: Instant) -> None:
        self.close_cursor()
        self._ranges.append(_Range(self.position + self.left, ids, expires))

    def take(self, count: int) -> list[int]:
        """Returns `count` ids, or none if there are fewer."""
        if self._ranges:
            start, ids, _ = self._ranges[0]
            offset = self.position - start
            if offset + count < len(ids):  # most batches end within the oldest range
                self.position += count
                return list(ids[offset : offset + count])
        if count > self.left:
            return []
        taken = list(islice(chain.from_iterable(self._unused()), count))
        self._advance(len(taken))
        return taken

    def drop_expired(self, moment: Instant) -> int:
        """Drops the ranges that expired before `moment`, and returns the number of their unused ids."""
        before = self.position
        while self._ranges and self._ranges[0].expires < moment:
            start, ids, _ = self._ranges[0]
            self._advance(max(start + len(ids) - self.position, 0))
        return self.position - before

    def clear(self) -> list[range]:
        """Drops all ids and returns them."""
        unused = list(self._unused())
        left = self.left
        self._advance(left)
        self._cleared += left
        return unused

    def _unused(self) -> Iterator[range]:
        return filter(None, (ids[max(self.position - start, 0) :] for start, ids, _ in self._ranges))

    def _advance(self, count: int) -> None:
        self.position += count
        while self._ranges and self._ranges[0].start + len(self._ranges[0].ids) <= self.position:
            self._ranges.popleft()
