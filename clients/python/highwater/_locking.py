"""Locking that survives an exception from a signal handler.

A `with` statement leaves its lock held if the exception arrives between its body and its exit, as it can in Python
3.9. Only an `RLock` records its owner, so only an `RLock` can be released safely afterwards.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import Any, Protocol, TypeVar, cast

_Method = TypeVar("_Method", bound=Callable[..., Any])


class OwnedLock(Protocol):
    """An `RLock`, native or green. `threading.Condition` relies on the same `_is_owned` method."""

    def __enter__(self) -> object: ...

    def __exit__(self, *_: object) -> None: ...

    def release(self) -> None: ...

    def _is_owned(self) -> bool: ...


def create_lock() -> OwnedLock:
    return cast(OwnedLock, threading.RLock())


def release_if_owned(lock: OwnedLock) -> None:
    if lock._is_owned():
        lock.release()


def locked(method: _Method) -> _Method:
    """Runs the method with `self._lock` held. It rejects a reentrant call, which could repeat an id."""

    @functools.wraps(method)
    def run(self: Any, *arguments: object) -> object:
        lock = self._lock
        if lock._is_owned():
            raise RuntimeError("a signal handler or finalizer cannot use a sequence handle whose call it interrupted")
        try:
            with lock:
                return method(self, *arguments)
        except BaseException:
            release_if_owned(lock)
            raise

    return cast(_Method, run)
