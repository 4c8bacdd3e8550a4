"""Runs the blocking client's work in threads, which may be green."""

from __future__ import annotations

import _socket
import concurrent.futures
import io
import os
import socket
import threading
from contextlib import suppress
from typing import cast

from . import _constants
from ._fork import is_uwsgi_master
from ._log import flush_deferred, in_handler, is_awaited
from ._polling import Pause, PollingRace
from ._runtime import Race, T, Task, Work, background, is_green, must_bypass_patch, now, run_blocking


class ThreadTask(Task[T]):
    """Work that runs in its own daemon thread."""

    def __init__(self, work: Work[T]) -> None:
        super().__init__(work)
        self._lock_type = threading.Lock
        self._thread: threading.Thread | None = None

    def start(self, name: str) -> None:
        timer = threading.Lock()
        is_in_handler = in_handler.get()

        def main() -> None:
            if not is_green(type(timer)):
                timer.acquire()
                background.timer = timer
            in_handler.set(is_in_handler)
            is_awaited.set(True)
            with suppress(BaseException):  # `run` records an exception that kills a green thread
                run_blocking(self.run())
                is_awaited.set(is_uwsgi_master())  # its callers join the thread
                flush_deferred()

        thread = threading.Thread(target=main, name=name, daemon=True)
        thread.start()
        self._thread = thread

    async def wait(self, timeout: float) -> None:
        with suppress(concurrent.futures.TimeoutError):
            self.exception(timeout)
        if self._has_returned and self._thread is not None:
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

    def create_race(self) -> Race:
        return PollingRace()

    def is_available(self) -> bool:
        return True

    async def sleep(self, seconds: float) -> None:
        pause = Pause(now() + seconds)
        await pause
        while now() < pause.until:
            await pause

    def socket_owner(self) -> object:
        if must_bypass_patch():
            return None  # even closing an idle green socket may create an event loop
        # A green socket works only in the OS thread that created it.
        return socket.socket, threading.get_native_id() if is_green(socket.socket) else 0

    async def connect(self, ip: str, port: int, timeout: float) -> socket.socket:
        # gevent's function would queue behind the application's lookups, which hang during a DNS outage.
        found = _socket.getaddrinfo(ip, port, 0, socket.SOCK_STREAM, 0, socket.AI_NUMERICHOST)
        family, kind, protocol, _, address = found[0]
        socket_type = _socket.socket if must_bypass_patch() else socket.socket
        sock = cast(socket.socket, socket_type(family, kind, protocol))
        try:
            sock.setblocking(False)
            with suppress(BlockingIOError):
                sock.connect(address)
            await _wait_until_ready(sock, Pause(now() + timeout, writers=[sock]))
            if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))
        except BaseException:
            sock.close()
            raise
        return sock

    async def send(self, sock: socket.socket, data: bytes, until: float) -> None:
        while data:
            try:
                data = data[sock.send(data) :]
            except BlockingIOError:
                await _wait_until_ready(sock, Pause(until, writers=[sock]))

    async def receive(self, sock: socket.socket, until: float) -> bytes:
        while True:
            await _wait_until_ready(sock, Pause(until, readers=[sock]))
            with suppress(BlockingIOError):
                return sock.recv(io.DEFAULT_BUFFER_SIZE)


async def _wait_until_ready(sock: socket.socket, pause: Pause) -> None:
    while sock not in await pause:
        if now() >= pause.until:
            raise TimeoutError("timed out")
