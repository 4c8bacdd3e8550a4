"""Runs calls that the host may block indefinitely: name lookups, file reads and log handlers.

Such a call cannot be canceled, so it gets a daemon thread that neither a fork nor the process's exit waits for. That
rules out asyncio's default executor, which `asyncio.run` waits for and the application shares. Callers poll for the
result, because no lock or event works across native threads, green threads, event loops and forks.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Generic

from ._fork import is_uwsgi_master
from ._runtime import Scheduler, T, background, green_threads, must_bypass_patch, now, unpatched

# A poll pauses for 25% of the time that it has waited, within these bounds.
_POLL_PAUSE_MIN = 0.0005
POLL_PAUSE_MAX = 0.02


async def poll(scheduler: Scheduler, condition: Callable[[], bool], until: float) -> None:
    """Waits until the condition holds, or until that time. The call's other attempts continue meanwhile."""
    began = now()
    while not condition() and (moment := now()) < until:
        await scheduler.sleep(min(max((moment - began) / 4, _POLL_PAUSE_MIN), POLL_PAUSE_MAX, until - moment))


class Run(Generic[T]):
    """One execution of a job."""

    def __init__(self) -> None:
        self.started = now()
        self.value: T | None = None
        self.error: Exception | None = None
        self.is_over = False

    async def wait(self, scheduler: Scheduler, until: float) -> None:
        await poll(scheduler, lambda: self.is_over, until)


class Job(Generic[T]):
    """A function of which at most one run is in flight. Each change is atomic, so it needs no lock.

    It runs in a native thread, because a system call that hangs in a green thread stops the whole process.
    """

    def __init__(self, name: str, function: Callable[[], T]) -> None:
        self._name = name
        self._function = function
        self._runs: dict[tuple[int, int | None], Run[T]] = {}

    def start(self) -> Run[T] | None:
        """Returns the run in flight, which may be new. Returns None if this process cannot use a thread."""
        # A uWSGI worker can deadlock if it is forked while a Python thread runs.
        if is_uwsgi_master():
            return None
        # A child has none of its parent's threads, and a green thread runs only while its OS thread's event loop does.
        owner = (os.getpid(), threading.get_native_id() if self._is_green() else None)
        created: Run[T] = Run()

        def end() -> None:
            self._runs.pop(owner, None)
            created.is_over = True

        def main() -> None:
            try:
                self._execute(created)
            finally:
                end()
            self._after_run()

        try:
            run = self._runs.setdefault(owner, created)
            if run is created:
                self._start_thread(main)
        except BaseException as error:
            if self._runs.get(owner) is created:
                end()
            if isinstance(error, RuntimeError):  # the interpreter is shutting down, or the process has too many threads
                return None
            raise
        return run

    def start_or_run(self) -> Run[T]:
        """Like `start`, but falls back to the caller's thread."""
        run = self.start()
        if run is None:
            run = Run()
            self._execute(run)
            run.is_over = True
        return run

    def is_running(self) -> bool:
        """Whether a thread of this process has a run in flight."""
        return any(pid == os.getpid() for pid, _ in self._runs.copy())

    def _is_green(self) -> bool:
        return False

    def _after_run(self) -> None:
        """Runs in the job's thread, once another run can start."""

    def _execute(self, run: Run[T]) -> None:
        try:
            run.value = self._function()
        except Exception as error:
            run.error = error

    def _start_thread(self, main: Callable[[], None]) -> None:
        library = green_threads()
        if self._is_green():
            threading.Thread(target=main, name=self._name, daemon=True).start()
            return
        timer = unpatched(library, "_thread", "allocate_lock")()
        timer.acquire()

        def native_main() -> None:
            background.timer = timer
            main()

        if library is None:
            threading.Thread(target=native_main, name=self._name, daemon=True).start()
        else:
            unpatched(library, "_thread", "start_new_thread")(native_main, ())


class CooperativeJob(Job[T]):
    """A job whose function gevent and eventlet make cooperative. It runs in a green thread if threads are patched."""

    def _is_green(self) -> bool:
        return green_threads() is not None and not must_bypass_patch()
