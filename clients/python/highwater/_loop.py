"""Runs the asyncio client's background work as tasks of the running event loop."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from ._runtime import Interrupted, T, Task, Work

# A caller stops waiting for a task of another event loop if that loop runs no callback for this many seconds.
_STALL_SECONDS = 0.25


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class LoopTask(Task[T]):
    """Work that runs in the event loop that created it. Callers in any event loop can wait for it."""

    def __init__(self, work: Work[T]) -> None:
        super().__init__(work)
        self.loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        self.task: asyncio.Task[None] | None = None
        self._is_stalled = False

    def start(self, name: str) -> None:
        main = self._main()
        # Once a coroutine has started, it sees every cancellation and causes no "never awaited" warning.
        main.send(None)
        self.task = self.loop.create_task(main, name=name)
        # The application may close the loop at any time. That loses at most a range, so it needs no error message.
        with suppress(AttributeError):
            self.task._log_destroy_pending = False  # type: ignore[attr-defined]

    async def _main(self) -> None:
        try:
            await asyncio.sleep(0)
            await self.run()
        finally:
            self.fail(Interrupted())  # has no effect if `run` has set a result

    def interrupt(self) -> None:
        """Cancels the work. Any thread may call this."""
        if self.task is not None and not self.task.done():
            self._call_in(self.loop, self.task.cancel)

    def has_ended(self) -> bool:
        """Whether the work will never run again. A task whose result was set early may still be running."""
        return self.loop.is_closed() or (self.task is not None and self.task.done())

    def can_be_awaited(self) -> bool:
        return self.loop is running_loop() or (self.loop.is_running() and not self._is_stalled)

    async def wait(self, timeout: float) -> None:
        if self.loop is asyncio.get_running_loop():
            await self._wait(timeout)
            return
        until = time.monotonic() + timeout
        while not self.done() and self.can_be_awaited() and time.monotonic() < until:
            heartbeats: list[None] = []
            self._call_in(self.loop, partial(heartbeats.append, None))
            await self._wait(min(until - time.monotonic(), _STALL_SECONDS))
            if not heartbeats and time.monotonic() < until:
                self._is_stalled = True

    async def _wait(self, timeout: float) -> None:
        if self.done():
            return
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()

        def wake() -> None:
            if not waiter.done():
                waiter.set_result(None)

        timer = loop.call_later(timeout, wake)
        self.add_done_callback(lambda _: self._call_in(loop, wake))
        try:
            await waiter
        finally:
            timer.cancel()

    def _call_in(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
        """Runs the callback in `loop`, unless the loop is closed or belongs to the parent process."""
        if loop is running_loop():
            callback()
        elif self._pid == os.getpid():
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(callback)


async def stop_all(tasks: Iterable[LoopTask[Any]]) -> None:
    """Cancels the tasks, and waits for those of the running event loop."""
    local = []
    for task in tasks:
        task.interrupt()
        if task.task is not None and task.loop is running_loop():
            local.append(task.task)
    if local:
        await asyncio.wait(local)
    await asyncio.sleep(0)  # asyncio closes their sockets in its next iteration


class LoopScheduler:
    def __init__(self) -> None:
        self._tasks: set[LoopTask[Any]] = set()  # an event loop keeps only weak references to its tasks

    def create_task(self, work: Work[T]) -> Task[T]:
        task = LoopTask(work)
        self._tasks.difference_update([old for old in self._tasks.copy() if old.has_ended()])
        self._tasks.add(task)
        return task

    def is_available(self) -> bool:
        return running_loop() is not None

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def stop_tasks(self) -> None:
        await stop_all(self._tasks.copy())
