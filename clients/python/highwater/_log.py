"""Writes to the `highwater` logger.

A handler may block, so a thread of its own passes the messages on. Only a process that cannot use such a thread runs
the handlers in its callers. Filters and handlers still see the time, thread, task and context variables of the code that
logged.

A call here can switch to another green thread, which may fork. A handler may also take an id, and wait for a refill
while it holds its own lock. Never log while holding a lock, or between taking ids and returning them. Never log a token.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from types import FrameType
from typing import Any

from ._jobs import CooperativeJob, Run
from ._polling import Pause
from ._runtime import Scheduler, green_library, green_threads, must_bypass_patch, now, unpatched

# An error, a close and a call in a child of `multiprocessing` wait for the handlers until their thread has run for this many
# seconds. The process's exit waits this long for each message. A fork waits until the message in progress is this old.
_HANDLERS_WAIT_MAX = 0.25
_POLL_SECONDS = 0.005
# A finalizer of `multiprocessing` with a higher priority runs earlier. A queue, which a handler may use, closes at 10.
_EXIT_PRIORITY = 100
# The attributes that a record takes from the time, thread and task of its creation.
_ORIGIN = ("created", "msecs", "relativeCreated", "thread", "threadName", "taskName")

# Green threads share the id of their OS thread. Some systems have no native ids.
_os_thread = getattr(threading, "get_native_id", threading.get_ident)

_logger = logging.getLogger("highwater")
_logger.addHandler(logging.NullHandler())

# The messages that no handler has received yet. While a handler blocks, each beyond the limit replaces the oldest.
_pending: deque[_Message] = deque(maxlen=1000)
#: True in a background thread while a caller may wait for it. That caller may hold a handler's lock.
is_awaited: ContextVar[bool] = ContextVar("highwater_is_awaited", default=False)
#: True while a handler processes a message of this package, and in the background work that the handler starts.
in_handler: ContextVar[bool] = ContextVar("highwater_in_handler", default=False)


class _Message:
    """A call of `log`, with all that its record needs from the calling thread."""

    def __init__(self, caller: FrameType, level: int, text: str, arguments: tuple[object, ...]) -> None:
        code = caller.f_code
        self._fields = (_logger.name, level, code.co_filename, caller.f_lineno, text, arguments, None, code.co_name)
        self._pid = os.getpid()
        self._context = copy_context()
        self._context.run(in_handler.set, True)
        self._context.run(is_awaited.set, False)
        self._record: logging.LogRecord | None = None
        self._origin: dict[str, Any] = {}
        if must_bypass_patch():
            return  # a record would look up the current green thread
        if is_awaited.get():
            # The application's record factory must wait, because like a handler it may take an id or a lock.
            plain = vars(logging.LogRecord(*self._fields))
            self._origin = {name: plain[name] for name in _ORIGIN if name in plain}
            return
        with suppress(Exception):  # a faulty record factory must not fail the call
            self._record = self._context.run(_logger.makeRecord, *self._fields)

    def handle(self) -> None:
        """Runs the filters and handlers, unless the message belongs to the parent process."""
        if self._pid == os.getpid():
            record = self._record or self._context.run(_logger.makeRecord, *self._fields)
            vars(record).update(self._origin)
            self._context.run(_logger.handle, record)


def log(level: int, message: str, *arguments: object) -> None:
    # Unlike isEnabledFor, this check takes no lock. In a handler, each minor message would cause the next one.
    lowest = max(_logger.getEffectiveLevel(), _logger.manager.disable + 1, logging.WARNING if in_handler.get() else 0)
    if level >= lowest and not _logger.disabled:
        _pending.append(_Message(sys._getframe(1), level, message, arguments))
        _exit.watch_multiprocessing()
        flush_deferred()


def flush_deferred() -> None:
    """Passes the pending messages on, unless the calling thread must leave that to another."""
    if not _pending or is_awaited.get() or must_bypass_patch():
        return
    if not _writer.wake():
        _writer.run_handlers()
    elif _exit.has_begun() and not in_handler.get():
        _writer.drain()  # no exit hook is left to do so


async def wait_for_handlers(scheduler: Scheduler, until: float) -> None:
    """Lets the messages that explain a result precede it, unless a handler blocks."""
    flush_deferred()
    run = _writer.latest
    if run is not None and not in_handler.get():
        await run.wait(scheduler, min(run.started + _HANDLERS_WAIT_MAX, until))


async def wait_in_child(scheduler: Scheduler, until: float) -> None:
    """Waits for the handlers in a child of `multiprocessing`, because a pool terminates it without exit hooks.

    The call keeps half of its time left, so that a blocked handler cannot fail it.
    """
    parent_process = getattr(sys.modules.get("multiprocessing.process"), "parent_process", None)
    if parent_process is None or parent_process() is None or is_awaited.get():
        return
    if _pending or _writer.is_running():
        await wait_for_handlers(scheduler, (now() + until) / 2)


class _Writer(CooperativeJob[None]):
    """The thread that runs the handlers. It exists only while there are messages."""

    def __init__(self) -> None:
        super().__init__("highwater-log", self._run_between_forks)
        self.latest: Run[None] | None = None
        self._handled = 0  # the number of messages
        self._handled_at = 0.0

    def wake(self) -> bool:
        """Returns False if this process cannot use a thread."""
        # A handler may use a green socket, which a native background thread must not.
        if green_library() is not None and green_threads() is None:
            return False
        run = self.latest = self.start()
        return run is not None

    def run_handlers(self) -> None:
        """Runs the handlers in the caller. It must not wait for a fork, which may need a lock that the caller holds."""
        while _pending and not must_bypass_patch():
            self._handle_next()

    def drain(self) -> None:
        """Waits until the handlers have processed the messages so far, or until one of them blocks."""
        goal = self._handled + len(_pending) + 1  # includes the message in progress
        with suppress(Exception):  # the event loop of green threads may be gone
            while self._handled < goal and (self.wake() if _pending else self.is_running()):
                run = self.latest
                if run is None or now() >= max(run.started, self._handled_at) + _HANDLERS_WAIT_MAX:
                    return
                Pause(now() + _POLL_SECONDS).block()

    def _run_between_forks(self) -> None:
        while _pending and not must_bypass_patch():
            _fork_guard.run_or_pause(self._handle_next)

    def _handle_next(self) -> None:
        try:
            message = _pending.popleft()
        except IndexError:  # another thread took the last message
            return
        try:
            message.handle()
        finally:
            self._handled += 1
            self._handled_at = now()

    def _after_run(self) -> None:
        flush_deferred()  # a handler has raised an error, or a message arrived as the run ended


class _ForkGuard:
    """Keeps a fork from copying a lock that the writer holds, such as a file's. No thread of the child would release it.

    A fork and the writer each announce themselves before they check for the other, so at least one of them waits.
    """

    def __init__(self) -> None:
        self._forks: list[int] = []  # the process id, once for each fork in progress
        self._writes: dict[int, float] = {}  # the start of the message in progress, by OS thread
        if hasattr(os, "register_at_fork"):
            # This `before` hook precedes that of `logging`, which takes a lock that a handler may need.
            # A signal cannot interrupt the built-in `pop`, so it cannot leave the writer paused.
            os.register_at_fork(before=self._before_fork, after_in_parent=self._forks.pop, after_in_child=self._reset)

    def run_or_pause(self, write: Callable[[], None]) -> None:
        """Calls `write`, unless a fork is in progress. In that case, returns after the fork."""
        thread = _os_thread()
        self._writes[thread] = now()
        try:
            if not self._is_forking():
                write()
        finally:
            self._writes.pop(thread, None)
        while _pending and self._is_forking():
            Pause(now() + _POLL_SECONDS).block()

    def _is_forking(self) -> bool:
        return os.getpid() in self._forks  # a fork from C does not reset the list

    def _before_fork(self) -> None:
        self._forks.append(os.getpid())
        for thread, started in self._writes.copy().items():
            # A handler that forks cannot finish first, and neither can a green thread of the forking OS thread.
            if thread == _os_thread():
                continue
            while self._writes.get(thread) == started and now() < started + _HANDLERS_WAIT_MAX:
                # Other hooks may already hold locks, so no other green thread may run.
                unpatched(green_library(), "time", "sleep")(_POLL_SECONDS)

    def _reset(self) -> None:
        self._forks.clear()
        self._writes.clear()


class _Exit:
    """Drains the writer when the process exits. A child of `multiprocessing` skips `atexit`, but runs finalizers."""

    def __init__(self) -> None:
        self._has_run = False
        self._finalizer: Any = None
        atexit.register(self._run)

    def watch_multiprocessing(self) -> None:
        """Registers the finalizer, which each child drops when it starts. Imports nothing, because that takes a lock."""
        finalize = getattr(sys.modules.get("multiprocessing.util"), "Finalize", None)
        if finalize is not None and not (self._finalizer and self._finalizer.still_active()):
            self._finalizer = finalize(None, _writer.drain, exitpriority=_EXIT_PRIORITY)

    def has_begun(self) -> bool:
        """Whether it is too late for the hooks. Other hooks, and a child's other threads, can still log."""
        is_exiting = getattr(sys.modules.get("multiprocessing.util"), "is_exiting", None)
        return self._has_run or (is_exiting is not None and is_exiting())

    def _run(self) -> None:
        self._has_run = True
        _writer.drain()


_writer = _Writer()
_fork_guard = _ForkGuard()
_exit = _Exit()
