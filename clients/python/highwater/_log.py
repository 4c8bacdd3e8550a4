"""Writes to the `highwater` logger.

A handler may block, so a thread of its own passes the messages on. Only a process that cannot use such a thread runs
the handlers in its callers.

A call here can switch to another green thread, which may fork. A handler may also take an id, and wait for a refill
while it holds its own lock. Never log while holding a lock, or between taking ids and returning them. Never log a token.
"""

from __future__ import annotations

import atexit
import logging
import os
from collections import deque
from contextlib import suppress
from contextvars import ContextVar

from ._jobs import CooperativeJob, Run
from ._polling import Pause
from ._runtime import Scheduler, green_library, green_threads, must_bypass_patch, now

# An error, a close and the process's exit wait for the handlers until their thread has run for this many seconds.
_HANDLERS_WAIT_MAX = 0.25
_EXIT_POLL_SECONDS = 0.005

_logger = logging.getLogger("highwater")
_logger.addHandler(logging.NullHandler())

# The process id, level, format and arguments of each message that no handler has received yet.
# While a handler blocks, each message beyond the limit replaces the oldest.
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
    """Passes the pending messages on, unless the calling thread must leave that to another."""
    if not _pending or is_awaited.get() or must_bypass_patch():
        return
    # A handler may use a green socket, which a native background thread must not.
    needs_caller = green_library() is not None and green_threads() is None
    if needs_caller or not _writer.wake():
        _run_handlers()


async def wait_for_handlers(scheduler: Scheduler, until: float) -> None:
    """Lets the messages that explain a result precede it, unless a handler blocks."""
    flush_deferred()
    run = _writer.latest
    if run is not None and not in_handler.get():
        await run.wait(scheduler, min(run.started + _HANDLERS_WAIT_MAX, until))


def _run_handlers() -> None:
    while _pending and not must_bypass_patch():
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


class _Writer(CooperativeJob[None]):
    """The thread that runs the handlers. It exists only while there are messages."""

    latest: Run[None] | None = None

    def wake(self) -> bool:
        """Returns False if this process cannot use a thread."""
        run = self.latest = self.start()
        return run is not None

    def _after_run(self) -> None:
        flush_deferred()  # a handler has raised an error, or a message arrived as the run ended


_writer = _Writer("highwater-log", _run_handlers)


@atexit.register
def _wait_at_exit() -> None:
    run = _writer.latest
    with suppress(Exception):  # the event loop of green threads may be gone
        while run is not None and not run.is_over and now() < run.started + _HANDLERS_WAIT_MAX:
            Pause(now() + _EXIT_POLL_SECONDS).block()
