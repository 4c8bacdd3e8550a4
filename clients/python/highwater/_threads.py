"""Runs the blocking client's background work in threads, which may be green."""

from __future__ import annotations

import concurrent.futures
import threading
from contextlib import suppress

from . import _constants, _green
from ._fork import is_uwsgi_master
from ._log import hold_messages, in_handler
from ._runtime import T, Task, Work, run_blocking


class ThreadTask(Task[T]):
    """Work that runs in its own daemon thread."""

    def __init__(self, work: Work[T]) -> None:
        async def work_then_exit() -> T:
            result = await work()
            self._is_exiting = True
            return result

        super().__init__(work_then_exit)
        self._lock_type = threading.Lock
        self._thread: threading.Thread | None = None
        self._is_exiting = False

    def start(self, name: str) -> None:
        timer, is_in_handler = threading.Lock(), in_handler.get()

        def main() -> None:
            _green.register_background_thread(timer)
            in_handler.set(is_in_handler)
            # `run` records an exception that kills a green thread.
            with suppress(BaseException), hold_messages():
                run_blocking(self.run())

        thread = threading.Thread(target=main, name=name, daemon=True)
        thread.start()
        self._thread = thread

    async def wait(self, timeout: float) -> None:
        with suppress(concurrent.futures.TimeoutError):
            self.exception(timeout)
        if self._is_exiting and self._thread is not None:
            # A fork from C may follow, and the child would deadlock if the thread still held the interpreter lock.
            self._thread.join(_constants.MARGIN_MAX)

    def can_be_awaited(self) -> bool:
        # If `threading` was patched after the task was created, its native thread cannot reliably wake a green one.
        return self._lock_type is threading.Lock

    def join_before_fork(self) -> None:
        # A uWSGI worker can deadlock if it is forked while a Python thread runs.
        if self._thread is not None and is_uwsgi_master():
            self._thread.join()


class ThreadScheduler:
    def create_task(self, work: Work[T]) -> Task[T]:
        return ThreadTask(work)

    def is_available(self) -> bool:
        return True

    async def sleep(self, seconds: float) -> None:
        _green.sleep(seconds)
