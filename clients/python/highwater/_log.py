"""Writes to the `highwater` logger.

A handler may do I/O, so a call here can switch to another green thread, which may fork. A handler may also take an id,
and wait for a refill while it holds its own lock. Never log while holding a lock, or between taking ids and returning
them. Never log a token.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar

from ._fork import is_uwsgi_master
from ._green import must_bypass_patch

_Message = tuple[int, int, str, tuple[object, ...]]  # the process id, level, format and arguments

_logger = logging.getLogger("highwater")
_logger.addHandler(logging.NullHandler())

# Messages from background threads that must never run a handler. In a native thread of a patched process, a handler
# could start an event loop. In the uWSGI master, the caller joins the thread and may hold the handler's lock.
_deferred: deque[_Message] = deque(maxlen=100)
# The messages of the current background thread, which it logs once nothing waits for its result.
_held: ContextVar[list[_Message] | None] = ContextVar("highwater_held", default=None)
#: True while a handler processes a message of this package, and in the background work that the handler starts.
in_handler: ContextVar[bool] = ContextVar("highwater_in_handler", default=False)


def log(level: int, message: str, *arguments: object) -> None:
    if level < _logger.getEffectiveLevel():  # unlike isEnabledFor, this takes no lock
        return
    if level < logging.WARNING and in_handler.get():
        return  # each message would cause the next one
    entry, held = (os.getpid(), level, message, arguments), _held.get()
    if must_bypass_patch() or (held is not None and is_uwsgi_master()):
        _deferred.append(entry)
    elif held is not None:
        held.append(entry)
    else:
        _emit(entry)


@contextmanager
def hold_messages() -> Iterator[None]:
    """Delays the messages of a background thread until the end of the block."""
    held: list[_Message] = []
    _held.set(held)
    try:
        yield
    finally:
        _held.set(None)
        for entry in held:
            _emit(entry)


def flush_deferred() -> None:
    """Logs the messages that background threads of this process could not log themselves."""
    while _deferred and _held.get() is None and not must_bypass_patch():
        with suppress(IndexError):  # another thread took the last message
            _emit(_deferred.popleft())


def _emit(entry: _Message) -> None:
    pid, level, message, arguments = entry
    if pid == os.getpid():
        previous = in_handler.get()
        try:
            in_handler.set(True)
            _logger.log(level, message, *arguments)
        finally:
            in_handler.set(previous)
