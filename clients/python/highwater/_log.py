"""Writes to the `highwater` logger.

A handler may do I/O, so a call here can switch to another green thread, which may fork. Never log while holding a
lock, or between taking ids and returning them. Never log a token.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from contextlib import suppress

from ._green import must_bypass_patch

_logger = logging.getLogger("highwater")
_logger.addHandler(logging.NullHandler())

# Messages from native threads of a patched process, in which a handler could start an event loop.
_deferred: deque[tuple[int, int, str, tuple[object, ...]]] = deque(maxlen=100)


def log(level: int, message: str, *arguments: object) -> None:
    if not must_bypass_patch():
        _logger.log(level, message, *arguments, stacklevel=2)
    elif level >= _logger.getEffectiveLevel():  # unlike isEnabledFor, this takes no lock
        _deferred.append((os.getpid(), level, message, arguments))


def flush_deferred() -> None:
    """Logs the messages that background threads of this process could not log themselves."""
    while _deferred and not must_bypass_patch():
        with suppress(IndexError):  # another thread took the last message
            pid, level, message, arguments = _deferred.popleft()
            if pid == os.getpid():
                _logger.log(level, message, *arguments)
