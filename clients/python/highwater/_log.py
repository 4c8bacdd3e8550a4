"""Writes to the `highwater` logger.

A handler may do I/O, so a call here can switch to another green thread, which may fork. A handler may also take an id,
and wait for a refill while it holds its own lock. Never log while holding a lock, or between taking ids and returning
them. Never log a token.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from contextvars import ContextVar

from ._runtime import must_bypass_patch

_logger = logging.getLogger("highwater")
_logger.addHandler(logging.NullHandler())

# The process id, level, format and arguments of each message that no handler has received yet.
_pending: deque[tuple[int, int, str, tuple[object, ...]]] = deque(maxlen=1000)
#: True in a background thread while a caller may wait for it. That caller may hold a handler's lock.
is_awaited: ContextVar[bool] = ContextVar("highwater_is_awaited", default=False)
#: True while a handler processes a message of this package, and in the background work that the handler starts.
in_handler: ContextVar[bool] = ContextVar("highwater_in_handler", default=False)


def log(level: int, message: str, *arguments: object) -> None:
    # Unlike isEnabledFor, getEffectiveLevel takes no lock. In a handler, each minor message would cause the next one.
    if level >= max(_logger.getEffectiveLevel(), logging.WARNING if in_handler.get() else 0):
        _pending.append((os.getpid(), level, message, arguments))
        flush_deferred()


def flush_deferred() -> None:
    """Logs the pending messages of this process, unless the calling thread must not run a handler."""
    while _pending and not is_awaited.get() and not must_bypass_patch():
        try:
            pid, level, message, arguments = _pending.popleft()
        except IndexError:  # another thread took the last message
            return
        previous = in_handler.get()
        try:
            in_handler.set(True)
            if pid == os.getpid():
                _logger.log(level, message, *arguments)
        finally:
            in_handler.set(previous)
