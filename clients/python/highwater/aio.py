"""The asyncio client. It has the arguments, methods and errors of `highwater.Client`.

Example:

    async with highwater.aio.Client() as client:
        photo_id = await client.sequence("photos").next_id()
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Optional, Union

from . import Closed, Fenced, Grant, HighwaterError, Refused, Unavailable, UnknownOutcome
from ._base_client import BaseClient
from ._base_sequence import BaseSequence
from ._loop import LoopScheduler
from ._results import AdvanceResult, SequenceInfo

__all__ = [
    "AdvanceResult",
    "Client",
    "Closed",
    "Fenced",
    "Grant",
    "HighwaterError",
    "Refused",
    "Sequence",
    "SequenceInfo",
    "Unavailable",
    "UnknownOutcome",
]


class Sequence(BaseSequence):
    """A handle that serves a sequence's ids from memory. `Client.sequence` returns it, and tasks can share it.

    A cancelled call takes no ids unless the handle has a `max_age`. The refill that it waited for continues.
    """

    _client: Client

    async def next_id(self) -> int:
        """Returns the next id. It waits only if the buffer is empty, and at most until the client's deadline."""
        value = self._take_fast()
        return (await self.next_ids(1))[0] if value is None else value

    async def next_ids(self, count: int) -> list[int]:
        """Returns the next `count` ids in ascending order. It waits like `next_id`, and takes no ids if it fails."""
        await asyncio.sleep(0)  # a caller that awaits nothing else would starve the refill and all other tasks
        return await self._next_ids(count)

    def ids(self) -> AsyncIterator[int]:
        """Yields ids until the handle is closed."""
        return _Ids(self)

    async def lease(self, count: int = 1, key: Optional[str] = None) -> Grant:
        """Leases a separate range, like `Client.lease`. It lies above the buffered ids, which remain available."""
        return await self._client.lease(self.name, count, key)

    async def close(self) -> list[range]:
        """Closes the handle and returns its unused ids, which become a gap. It waits for a refill in flight."""
        return await self._close()


class _Ids(AsyncIterator[int]):
    """Unlike an asynchronous generator, this iterator survives a cancellation and belongs to no event loop."""

    def __init__(self, sequence: Sequence) -> None:
        self._sequence = sequence

    async def __anext__(self) -> int:
        try:
            return await self._sequence.next_id()
        except Closed:
            raise StopAsyncIteration from None


class Client(BaseClient[Sequence]):
    """A client of one cluster. It belongs to no event loop, so it can be created at import time and used in several."""

    _handle_type = Sequence
    _scheduler_type = LoopScheduler
    _scheduler: LoopScheduler

    async def lease(
        self, sequence: str, count: int = 1, key: Optional[str] = None, deadline: Optional[float] = None
    ) -> Grant:
        """Leases `count` ids directly from the cluster.

        The same `key` returns the same range for up to 10 minutes, even in another process. `deadline` is in seconds
        and overrides the client's.
        """
        return await self._lease(sequence, count, key, deadline)

    async def create_sequence(self, sequence: str, **settings: Union[int, str]) -> SequenceInfo:
        """Creates a sequence, unless it exists with the same start, increment, max_value, cache, max_lease and time.

        `time` makes the ids time-based. It is "js", "snowflake", "tso" or "SINCE_MS:SHIFT".
        """
        return await self._create_sequence(sequence, settings)

    async def advance(self, sequence: str, to: int) -> AdvanceResult:
        """Raises the high-water mark to at least `to`. This client discards its buffered ids; others keep theirs."""
        return await self._advance(sequence, to)

    async def retire(self, sequence: str) -> SequenceInfo:
        """Stops all grants until the sequence is created again. This client discards its buffered ids."""
        return await self._retire(sequence)

    async def show(self, sequence: str, deadline: Optional[float] = None) -> SequenceInfo:
        """Returns the sequence's settings and state, which reflect every request that completed earlier."""
        return await self._show(sequence, deadline)

    async def close(self) -> dict[str, list[range]]:
        """Closes all handles and idle connections, and returns the unused ids of each sequence."""
        unused = await self._close()
        await self._scheduler.stop_tasks()
        return unused

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
