"""Runs the blocking client's work in threads, which may be green."""

from __future__ import annotations

import _socket
import concurrent.futures
import io
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, cast

from . import _constants
from ._fork import is_uwsgi_master
from ._log import flush_deferred, in_handler, is_awaited
from ._runtime import T, Task, Work, background, is_green, must_bypass_patch, run_blocking, seconds_until


class ThreadTask(Task[T]):
    """Work that runs in its own daemon thread."""

    def __init__(self, work: Work[T]) -> None:
        super().__init__(work)
        self._lock_type = threading.Lock
        self._thread: threading.Thread | None = None

    def start(self, name: str) -> None:
        timer, is_in_handler = threading.Lock(), in_handler.get()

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

    def is_available(self) -> bool:
        return True

    async def sleep(self, seconds: float) -> None:
        if must_bypass_patch():
            background.timer.acquire(timeout=seconds)
        else:
            time.sleep(seconds)

    def socket_owner(self) -> object:
        if must_bypass_patch():
            return None  # even closing an idle green socket may create an event loop
        # A green socket works only in the OS thread that created it.
        return socket.socket, threading.get_native_id() if is_green(socket.socket) else 0

    async def getaddrinfo(self, host: str, port: int) -> Sequence[Any]:
        # gevent and eventlet do not patch the C module.
        look_up = _socket.getaddrinfo if must_bypass_patch() else socket.getaddrinfo
        return look_up(host, port, 0, socket.SOCK_STREAM)

    async def connect(self, ip: str, port: int, timeout: float) -> socket.socket:
        if not must_bypass_patch():
            return socket.create_connection((ip, port), timeout)
        family, kind, protocol, _, address = (await self.getaddrinfo(ip, port))[0]
        sock = _socket.socket(family, kind, protocol)
        try:
            sock.settimeout(timeout)
            sock.connect(address)
        except OSError:
            sock.close()
            raise
        return cast(socket.socket, sock)

    async def send(self, sock: socket.socket, data: bytes, until: float) -> None:
        sock.settimeout(seconds_until(until))
        sock.sendall(data)

    async def receive(self, sock: socket.socket, until: float) -> bytes:
        sock.settimeout(seconds_until(until))
        return sock.recv(io.DEFAULT_BUFFER_SIZE)
