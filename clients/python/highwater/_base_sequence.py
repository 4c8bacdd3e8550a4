"""The operations that the blocking and asyncio sequence handles share."""

from __future__ import annotations

import operator
from contextlib import suppress
from typing import NoReturn, Optional, Protocol, TypeVar

from . import _constants
from ._protocol import sequence_path
from ._sizing import Bounds
from ._source import Source
from ._supply import Supply

_Handle = TypeVar("_Handle", bound="BaseSequence")


def public_name(item: object) -> str:
    """Returns the name under which an application imports the item's class."""
    return f"{type(item).__module__.removesuffix('._blocking')}.{type(item).__qualname__}"


class Owner(Protocol):
    """The client of a handle. The underscores keep these methods out of its public interface."""

    def discard(self, name: str) -> list[range]: ...

    def _create_source(self) -> Source: ...

    def _create_supply(self, name: str, bounds: Bounds, max_age: float | None, reserve: float | None) -> Supply: ...

    def _release(self, handle: object, supply: Supply) -> bool: ...


class BaseSequence:
    """One client's access to a `Supply`."""

    def __init__(
        self,
        client: Owner,
        name: str,
        *,
        range_min: Optional[int] = None,
        range_max: Optional[int] = None,
        max_age: Optional[float] = None,
        reserve: Optional[float] = None,
    ) -> None:
        sequence_path(name)  # validates the name
        self.name = name
        self._client = client
        self._source = client._create_source()
        self._fork_marker = self._source.fork.marker
        self._closed = False
        self._supply = client._create_supply(name, Bounds(range_min, range_max), max_age, reserve)

    def __repr__(self) -> str:
        self._source.fork.check()
        state = "closed" if self._closed else "buffered=0"
        with suppress(IndexError):  # another thread may empty the buffer, because this takes no lock
            state = state if self._closed else f"buffered={self._supply.buffer.left}"
        return f"<{public_name(self)} {self.name!r} {state}>"

    def __copy__(self: _Handle, _memo: object = None) -> _Handle:
        """A handle is its own copy, because a copy of its buffer would repeat ids."""
        return self

    __deepcopy__ = __copy__

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle a Highwater Sequence: create a client in each process")

    def try_next_id(self) -> Optional[int]:
        """Returns the next id without waiting. If the buffer is empty, it starts a refill and returns None.

        With a `max_age` of 0, it never returns an id and starts no refill.
        """
        value = self._take_fast()
        return self._supply.poll(self._source, self._is_closed) if value is None else value

    def discard(self) -> list[range]:
        """Drops the buffered ids and returns them. They become a gap, and so does a refill that is in flight.

        Later ids come from a new lease on a new connection. Call this after another client has advanced, altered or
        retired the sequence, or after this process was restored from a memory snapshot.
        """
        return self._client.discard(self.name)

    def _is_closed(self) -> bool:
        return self._closed

    def _take_fast(self) -> int | None:
        """Returns the next id if taking it needs no other work."""
        return self._supply.buffer.take_fast() if self._fork_marker[0] and not self._closed else None

    async def _next_ids(self, count: int) -> list[int]:
        count = operator.index(count)
        if not 1 <= count <= _constants.RANGE_MAX:
            raise ValueError(f"count {count} is out of range: use 1 to {_constants.RANGE_MAX}, or call lease()")
        return await self._supply.take(self._source, count, self._is_closed)

    async def _close(self) -> list[range]:
        self._closed = True
        return await self._supply.drain(self._source) if self._client._release(self, self._supply) else []
