"""The interfaces through which the shared logic waits and does I/O.

Retries, the node check and refills are written once, as coroutines that await only these interfaces. The asyncio
implementations suspend. The blocking implementations block instead, so `run_blocking` needs no event loop.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Any, NamedTuple, Protocol, TypeVar

from ._protocol import Request, Result

T = TypeVar("T")
Work = Callable[[], Coroutine[Any, Any, T]]


class Interrupted(Exception):
    """The error of a task that was cancelled, or whose green thread was killed. It never reaches the application."""


class Task(Future[T], ABC):
    """Background work and its result. If several results are set, the first one wins."""

    def __init__(self, work: Work[T]) -> None:
        super().__init__()
        self._work = work
        #: Like `done()`, but takes no lock, so it is safe to read while holding one.
        self.is_over = False

    @abstractmethod
    def start(self, name: str) -> None:
        """Starts the work, or raises `RuntimeError`. The caller must not hold a lock."""

    @abstractmethod
    async def wait(self, timeout: float) -> None:
        """Waits until the task is done, the timeout expires or the task stalls. Never cancels the task."""

    @abstractmethod
    def can_be_awaited(self) -> bool:
        """False if a wait might not end when the work does, or if the work cannot make progress."""

    def join_before_fork(self) -> None:
        """Waits for the work if a fork is imminent that it would endanger."""

    async def run(self) -> None:
        """Does the work in the caller's thread or asyncio task."""
        try:
            self.finish(await self._work())
        except Exception as error:
            self.fail(error)
        except BaseException:
            self.fail(Interrupted())
            raise

    def finish(self, result: T) -> None:
        self.is_over = True
        with suppress(InvalidStateError):
            self.set_result(result)

    def fail(self, error: Exception) -> None:
        self.is_over = True
        with suppress(InvalidStateError):
            self.set_exception(error)

    def was_interrupted(self) -> bool:
        return self.done() and isinstance(self.exception(), Interrupted)


class Scheduler(Protocol):
    """Runs background work in threads or in asyncio tasks."""

    def create_task(self, work: Work[T]) -> Task[T]:
        """Returns a task that has not started. The caller may hold a lock."""

    def is_available(self) -> bool:
        """Whether the calling thread can create tasks."""

    async def sleep(self, seconds: float) -> None: ...


class Attempt(NamedTuple):
    """One request to one node."""

    node: str
    request: Request
    token: str | None
    timeout: float  # includes the time to connect
    connect_timeout: float  # for each address of the node, and for the TLS handshake

    def __repr__(self) -> str:
        """Omits the token, because error trackers record the local variables of a traceback."""
        return f"Attempt({self.node!r}, {self.request!r}, timeout={self.timeout})"


class Transport(Protocol):
    """Sends requests and pools connections."""

    async def send(self, attempt: Attempt) -> Result:
        """Returns within the attempt's timeout. A network error is returned as a `Failure`."""

    async def close_idle(self) -> None: ...

    def after_fork(self) -> None:
        """Abandons the parent's connections and locks without disturbing the parent."""


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("the blocking client awaited an operation that needs an event loop")
