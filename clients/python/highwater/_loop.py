"""Runs the asyncio client's work as tasks of the running event loop."""

from __future__ import annotations

import asyncio
import io
import math
import os
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

from ._protocol import Result
from ._runtime import Attempt, Interrupted, Race, T, Task, Work, now, seconds_until

# A caller stops waiting for a task of another event loop if that loop runs no callback for this many seconds.
_STALL_SECONDS = 0.25


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class LoopTask(Task[T]):
    """Work that runs in the event loop that created it. Callers in any event loop can wait for it."""

    task: asyncio.Task[None] | None = None

    def __init__(self, work: Work[T]) -> None:
        self._coroutine = self.run()
        super().__init__(work)
        self.loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        self._is_stalled = False

    def __del__(self) -> None:
        self._coroutine.close()  # prevents a "never awaited" warning if the event loop ended first

    def start(self, name: str) -> None:
        self.task = self.loop.create_task(self._coroutine, name=name)
        self.task.add_done_callback(lambda _: self.fail(Interrupted()))  # has no effect if `run` has set a result
        # The application may close the loop at any time. That loses at most a range, so it needs no error message.
        with suppress(AttributeError):
            self.task._log_destroy_pending = False  # type: ignore[attr-defined]

    def has_ended(self) -> bool:
        """Whether the work will never run again. A task whose result was set early may still be running."""
        return self.loop.is_closed() or (self.task is not None and self.task.done())

    def can_be_awaited(self) -> bool:
        return self.loop is running_loop() or (self.loop.is_running() and not self._is_stalled)

    async def wait(self, timeout: float) -> None:
        if self.loop is asyncio.get_running_loop():
            await self._wait(timeout)
            return
        until = now() + timeout
        while not self.done() and self.can_be_awaited() and now() < until:
            heartbeats: list[None] = []
            self.call_in(self.loop, partial(heartbeats.append, None))
            await self._wait(_STALL_SECONDS)
            self._is_stalled = self._is_stalled or not heartbeats

    async def _wait(self, timeout: float) -> None:
        if self.done():
            return
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()
        timer = loop.call_later(timeout, woken.set)
        self.add_done_callback(lambda _: self.call_in(loop, woken.set))
        try:
            await woken.wait()
        finally:
            timer.cancel()

    def call_in(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
        """Runs the callback in `loop`, unless the loop is closed or belongs to the parent process."""
        if loop is running_loop():
            callback()
        elif self._pid == os.getpid():
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(callback)


async def _stop(tasks: Collection[LoopTask[Any]]) -> None:
    """Cancels the tasks, and waits for those of the running event loop."""
    local = []
    for task in tasks:
        if task.task is not None and not task.has_ended():
            task.call_in(task.loop, task.task.cancel)
            if task.loop is running_loop():
                local.append(task.task)
    if local:
        await asyncio.wait(local)


async def _within(timeout: float, work: Work[T]) -> T:
    """Like `asyncio.wait_for`, which can swallow the caller's cancellation before Python 3.12."""
    task = LoopTask(work)
    task.start("highwater-socket")
    try:
        await task.wait(timeout)
    except asyncio.CancelledError:
        await _stop([task])  # the event loop must stop watching the socket before the caller closes it
        raise
    await _stop([task])
    if not task.done() or task.was_interrupted():
        raise TimeoutError("timed out")
    return task.result()


class LoopRace:
    """Runs each attempt in its own task."""

    def __init__(self) -> None:
        self._tasks: dict[Attempt, LoopTask[Result]] = {}
        self._woken = asyncio.Event()

    def start(self, attempt: Attempt, work: Work[Result]) -> None:
        task = self._tasks[attempt] = LoopTask(work)
        task.add_done_callback(lambda _: task.call_in(task.loop, self._woken.set))
        task.start("highwater-attempt")

    async def wait(self, until: float) -> tuple[Attempt, Result] | None:
        ended = self._pop_ended()
        if ended is not None or now() >= until:
            return ended
        self._woken.clear()
        timer = None if until == math.inf else asyncio.get_running_loop().call_later(until - now(), self._woken.set)
        try:
            await self._woken.wait()
        finally:
            if timer is not None:
                timer.cancel()
        return self._pop_ended()

    async def close(self) -> None:
        await _stop(self._tasks.values())

    def _pop_ended(self) -> tuple[Attempt, Result] | None:
        for attempt, task in self._tasks.items():
            if task.done():
                del self._tasks[attempt]
                return attempt, attempt.unanswered() if task.was_interrupted() else task.result()
        return None


class LoopScheduler:
    def __init__(self) -> None:
        self._tasks: set[LoopTask[Any]] = set()  # an event loop keeps only weak references to its tasks

    def create_task(self, work: Work[T]) -> Task[T]:
        task = LoopTask(work)
        self._tasks.difference_update([old for old in self._tasks.copy() if old.has_ended()])
        self._tasks.add(task)
        return task

    def create_race(self) -> Race:
        return LoopRace()

    async def stop_tasks(self) -> None:
        await _stop(self._tasks.copy())

    def is_available(self) -> bool:
        return running_loop() is not None

    def socket_owner(self) -> object:
        return asyncio.get_running_loop()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def connect(self, ip: str, port: int, timeout: float) -> socket.socket:
        family, *_, address = socket.getaddrinfo(ip, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]
        sock = socket.socket(family)
        try:
            sock.setblocking(False)
            await _within(timeout, lambda: asyncio.get_running_loop().sock_connect(sock, address))
        except BaseException:
            sock.close()
            raise
        return sock

    async def send(self, sock: socket.socket, data: bytes, until: float) -> None:
        with suppress(BlockingIOError):
            data = data[sock.send(data) :]  # a request usually fits into the socket's buffer, which saves a task
        if data:
            await _within(seconds_until(until), lambda: asyncio.get_running_loop().sock_sendall(sock, data))

    async def receive(self, sock: socket.socket, until: float) -> bytes:
        loop = asyncio.get_running_loop()
        return await _within(seconds_until(until), lambda: loop.sock_recv(sock, io.DEFAULT_BUFFER_SIZE))
