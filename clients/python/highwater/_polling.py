"""Lets one thread, which may be green, wait for several sockets. A hedged call therefore needs no other thread."""

from __future__ import annotations

import math
import select
import socket
import time
from collections import deque
from collections.abc import Collection, Coroutine, Generator
from importlib import import_module
from typing import Any, cast

from ._protocol import Result
from ._runtime import Attempt, Work, background, green_library, must_bypass_patch, now, unpatched

Sockets = Collection[socket.socket]

_BLOCK_SECONDS_MAX = 60.0  # a deadline may be infinite


class Pause:
    """Suspends a coroutine of the blocking client until a socket is ready, or until a time.

    Awaiting it returns the ready sockets. It may end early, so await it in a loop.
    """

    def __init__(self, until: float, readers: Sockets = (), writers: Sockets = ()) -> None:
        self.until = until
        self.readers = readers
        self.writers = writers

    def __await__(self) -> Generator[Pause, Sockets, Sockets]:
        return (yield self)

    def block(self) -> Sockets:
        """Waits in the calling thread. A closed socket is ready, so that its next operation reports the error."""
        seconds = min(max(self.until - now(), 0.0), _BLOCK_SECONDS_MAX)
        if not self.readers and not self.writers:
            _sleep(seconds)
            return ()
        try:
            return self._closed() or self._poll(seconds) or self._closed()
        except OSError:
            if closed := self._closed():  # a green thread survives a fork, which closes its sockets
                return closed
            raise

    def _closed(self) -> Sockets:
        return [sock for sock in (*self.readers, *self.writers) if sock.fileno() < 0]

    def _poll(self, seconds: float) -> Sockets:
        try:
            poller = _select_function("poll")()  # unlike `select`, it accepts descriptors above 1023
        except AttributeError:  # Windows and eventlet have no `poll`
            # Windows reports a failed connection attempt in the third list.
            ready = _select_function("select")(self.readers, self.writers, self.writers, seconds)
            return [sock for sockets in ready for sock in sockets]
        by_descriptor = {sock.fileno(): sock for sock in (*self.readers, *self.writers)}
        for descriptor, sock in by_descriptor.items():
            poller.register(descriptor, select.POLLIN if sock in self.readers else select.POLLOUT)
        return [by_descriptor[descriptor] for descriptor, _ in poller.poll(math.ceil(seconds * 1000))]


def _sleep(seconds: float) -> None:
    if must_bypass_patch():
        background.timer.acquire(timeout=seconds)
    else:
        time.sleep(seconds)


def _select_function(name: str) -> Any:
    """Returns the function of `select` that suits the calling thread. An application may patch only some modules."""
    library = green_library()
    if library is None:
        return getattr(select, name)
    if not must_bypass_patch():
        return getattr(import_module("gevent.select" if library == "gevent" else "eventlet.green.select"), name)
    return unpatched(library, "select", name)


class PollingRace:
    """Runs attempts in the calling thread, and switches between them whenever one pauses."""

    def __init__(self) -> None:
        self._running: dict[Attempt, Coroutine[Any, Any, Result]] = {}
        self._pauses: dict[Attempt, Pause] = {}
        self._ended: deque[tuple[Attempt, Result]] = deque()

    def start(self, attempt: Attempt, work: Work[Result]) -> None:
        self._running[attempt] = work()
        self._resume(attempt, None)

    async def wait(self, until: float) -> tuple[Attempt, Result] | None:
        while not self._ended and now() < until:
            pauses = self._pauses.values()
            ready = await Pause(
                min([until, *(pause.until for pause in pauses)]),
                [sock for pause in pauses for sock in pause.readers],
                [sock for pause in pauses for sock in pause.writers],
            )
            for attempt in list(self._running):
                self._resume(attempt, ready)
        return self._ended.popleft() if self._ended else None

    async def close(self) -> None:
        for coroutine in self._running.values():
            coroutine.close()

    def _resume(self, attempt: Attempt, ready: Sockets | None) -> None:
        self._pauses.pop(attempt, None)
        try:
            self._pauses[attempt] = self._running[attempt].send(ready)
        except StopIteration as stop:
            del self._running[attempt]
            self._ended.append((attempt, cast(Result, stop.value)))
