"""Limits the refills that only the reserves of a client need, so that many names cannot crowd out its callers."""

from __future__ import annotations

import weakref
from collections.abc import Callable

from ._runtime import now

_SLOTS = 4


class Slots:
    """The running refills, and the handles that wait for their turn.

    It takes no lock, because its callers hold that of their own handle. Concurrent threads can therefore exceed the
    limit by a few refills, which is harmless.
    """

    def __init__(self) -> None:
        self.after_fork()

    def after_fork(self) -> None:
        self._expiries: dict[object, float] = {}  # a task that never runs must not keep its slot
        self._waiting: dict[weakref.WeakMethod[Callable[[], None]], None] = {}

    def acquire(self, expires: float, resume: Callable[[], None]) -> object | None:
        """Returns a slot, or queues the method `resume` until one is free."""
        if len(self._expiries) >= _SLOTS:
            moment = now()
            for slot, expiry in self._expiries.copy().items():
                if expiry <= moment:
                    self.release(slot)
        if len(self._expiries) >= _SLOTS:
            self._waiting[weakref.WeakMethod(resume)] = None
            # Other threads may have released their slots just before, and then found the queue empty.
            if len(self._expiries) >= _SLOTS:
                return None
        slot = object()
        self._expiries[slot] = expires
        return slot

    def release(self, slot: object) -> None:
        self._expiries.pop(slot, None)

    def resume_waiting(self) -> None:
        """Lets the handles that have waited longest use the free slots. The caller must not hold a lock."""
        while len(self._expiries) < _SLOTS:
            try:
                reference = next(iter(self._waiting))
                del self._waiting[reference]
            except StopIteration:
                return
            except (KeyError, RuntimeError):  # another thread has changed the queue
                continue
            resume = reference()
            if resume is not None:
                resume()
