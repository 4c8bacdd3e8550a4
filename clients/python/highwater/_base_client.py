"""The configuration and operations that the blocking and asyncio clients share."""

from __future__ import annotations

import os
import threading
import time
import uuid
import weakref
from collections.abc import Iterable, Mapping
from typing import Any, Generic, Optional, TypeVar, cast

from . import _constants
from ._addresses import parse_nodes
from ._base_sequence import BaseSequence
from ._credentials import Token, TrustStore
from ._discovery import Discovery
from ._errors import HighwaterError, UnknownOutcome
from ._fence import Fence
from ._fork import ForkDetector
from ._log import flush_deferred
from ._protocol import Failure, Request, Response, parse_grant, sequence_path
from ._results import AdvanceResult, Grant, SequenceInfo
from ._router import Router
from ._runtime import Scheduler, Transport
from ._shared import Shared
from ._sizing import Bounds

Handle = TypeVar("Handle", bound=BaseSequence)
_Client = TypeVar("_Client", bound="BaseClient[Any]")


class BaseClient(Shared, Generic[Handle]):
    """A subclass supplies the handle type, the scheduler and the transport, and wraps the private coroutines."""

    _handle_type: type[Handle]

    def __init__(
        self,
        nodes: Optional[Iterable[str]] = None,
        *,
        deadline: float = 5.0,
        token: Optional[str] = None,
        token_file: Optional[str] = None,
        ca_file: Optional[str] = None,
        cluster_id: Optional[str] = None,
        range_min: Optional[int] = None,
        range_max: Optional[int] = None,
    ) -> None:
        """Creates a client without connecting. Its first call raises `Fenced` if `nodes` spans several clusters.

        Args:
            nodes: Node URLs. The default is the comma-separated list in HIGHWATER_URL, or http://127.0.0.1:7101.
            deadline: The seconds that a call may take, including all retries.
            token: The bearer token, if the cluster requires one.
            token_file: A file with the token, which is read again when a node rejects the token. The default is
                HIGHWATER_TOKEN_FILE, unless `token` is given.
            ca_file: A PEM file with the CA certificates for https:// nodes, which is read again when it changes. The
                default is HIGHWATER_CA_CERT, or the system's trust store.
            cluster_id: The only cluster that the client accepts, as `highwater cluster status` prints it.
            range_min: The smallest range that a sequence handle leases. The default is 10.
            range_max: The largest range that a sequence handle leases. The default is 1,000,000.
        """
        listed = parse_nodes(nodes)
        if not _constants.DEADLINE_MIN <= deadline <= _constants.DEADLINE_MAX:
            rule = f"use {_constants.DEADLINE_MIN} to {_constants.DEADLINE_MAX} s"
            raise ValueError(f"deadline {deadline} s is out of range: {rule}")
        self.deadline = deadline
        self._bounds = Bounds(range_min, range_max).validated()
        self._fence = Fence(cluster_id)
        self._router = Router(self, listed, Token(token, token_file))
        self._discovery = Discovery(self, listed)
        self._sequences: dict[str, Handle] = {}
        self._handles: weakref.WeakSet[BaseSequence] = weakref.WeakSet()  # includes those that were replaced
        trust = TrustStore(ca_file)
        if any(node.startswith("https:") for node in listed):
            trust.context()  # reports an unusable file now
        self._scheduler, self._transport = self._create_runtime(trust)
        self._fork = ForkDetector(self._after_fork)

    def __copy__(self: _Client) -> _Client:
        """Returns a client that has its own `deadline` and shares everything else, including the handles."""
        copy = object.__new__(type(self))
        vars(copy).update(vars(self))
        return copy

    @property
    def _lock(self) -> threading.Lock:
        return self._fork.lock

    def _create_runtime(self, trust: TrustStore) -> tuple[Scheduler, Transport]:
        raise NotImplementedError

    def sequence(self, name: str, *, range_min: Optional[int] = None, range_max: Optional[int] = None) -> Handle:
        """Returns the handle that buffers the sequence's ids. It is the same one for each call until it is closed.

        `range_min` and `range_max` override the client's bounds. They raise `ValueError` if the handle is already open
        with other bounds.
        """
        self._fork.check()
        handle = self._sequences.get(name)
        if handle is None or handle._closed:
            handle = self._open(name, range_min, range_max)
        if range_min is not None or range_max is not None:
            Bounds(range_min, range_max).validated()
            smallest, largest = handle._bounds.resolve()
            if range_min not in (None, smallest) or range_max not in (None, largest):
                found = f"sequence {name} is already open with range_min={smallest} and range_max={largest}"
                raise ValueError(f"{found}: pass the same bounds or none, or close the handle first")
        return handle

    def _open(self, name: str, range_min: int | None, range_max: int | None) -> Handle:
        """Creates the handle, unless another thread has just done so."""
        with self._lock:
            handle = self._sequences.get(name)
            if handle is None or handle._closed:
                handle = self._sequences[name] = self._handle_type(self, name, range_min=range_min, range_max=range_max)
            return handle

    def discard(self, name: str) -> list[range]:
        """Drops this client's buffered ids of the sequence and returns them. See `Sequence.discard`."""
        sequence_path(name)  # validates the name
        self._fork.check()
        self._fence.forget_cache(name)
        handle = self._sequences.get(name)
        return [] if handle is None else handle._discard()

    async def _lease(self, sequence: str, count: int, key: str | None, deadline: float | None) -> Grant:
        if key is not None and not _constants.KEY.fullmatch(key):
            rule = "use 1 to 255 printable ASCII characters, no outer spaces"
            raise ValueError(f"{key!r} is not a valid idempotency key: {rule}")
        return await self._send_lease(sequence, _lease_request(sequence, count, key), deadline)

    async def _lease_range(self, sequence: str, count: int, deadline: float) -> Grant:
        """Leases ids for a buffer. It raises `Refused` instead of waiting if a smaller lease would pass a quota."""
        return await self._send_lease(sequence, _lease_request(sequence, count, None)._replace(shrinks=True), deadline)

    async def _send_lease(self, sequence: str, request: Request, deadline: float | None) -> Grant:
        pid, floor, has_callers_key = os.getpid(), self._fence.highest(sequence), request.key is not None
        if not has_callers_key:
            # The grants of a cached sequence are not in the log, so a key could not replay them.
            key = None if self._fence.is_cached(sequence) else str(uuid.uuid4())
            hint = "retry the lease, which returns new ids and at worst leaves a gap"
            request = request._replace(key=key, retry_hint=hint)
        response = await self._call(request, deadline)
        if pid != os.getpid():
            # A green thread survives a fork, and both copies receive the same grant.
            text = "the process forked during this lease, so the parent owns the range"
            raise UnknownOutcome(f"{text}; {request.retry_hint}")
        grant = parse_grant(response)
        if grant is None or grant.sequence != sequence or request.body != {"count": grant.count}:
            text = f"the response does not match the lease request: {response.body}"
            raise UnknownOutcome(f"{text}; {request.retry_hint}")
        # The caller's key may replay a range that is older than the client's latest grant.
        is_replay = has_callers_key and "Idempotency-Replayed" in response.headers
        self._fence.admit(grant, None if is_replay else floor)
        return grant

    async def _show(self, sequence: str, deadline: float | None) -> SequenceInfo:
        return cast(SequenceInfo, (await self._call(Request("GET", sequence_path(sequence)), deadline)).body)

    async def _create_sequence(self, sequence: str, settings: Mapping[str, int | str]) -> SequenceInfo:
        return cast(SequenceInfo, await self._change(sequence, Request("PUT", sequence_path(sequence), settings)))

    async def _advance(self, sequence: str, to: int) -> AdvanceResult:
        request = Request("POST", sequence_path(sequence) + "/advance", {"to": to})
        return cast(AdvanceResult, await self._change(sequence, request))

    async def _retire(self, sequence: str) -> SequenceInfo:
        return cast(SequenceInfo, await self._change(sequence, Request("DELETE", sequence_path(sequence))))

    async def _close(self) -> dict[str, list[range]]:
        self._fork.check()
        unused = {handle.name: await handle._close() for handle in list(self._sequences.values())}
        await self._transport.close_idle()
        return unused

    async def _change(self, name: str, request: Request) -> dict[str, Any]:
        """Sends a change, then discards the sequence's buffered ids unless the sequence is certainly unchanged."""
        unknown_attempts: list[Failure] = []
        changed = True
        try:
            response = await self._call(request, unknown_attempts=unknown_attempts)
            changed = request.method != "PUT" or response.status == 201
        except HighwaterError:
            changed = False
            raise
        finally:
            if changed or unknown_attempts:
                self.discard(name)
        handle = self._sequences.get(name)
        if handle is not None:
            handle._forget_failure()  # another client may have just created the sequence
        return response.body

    async def _call(
        self, request: Request, deadline: float | None = None, unknown_attempts: list[Failure] | None = None
    ) -> Response:
        until = time.monotonic() + (self.deadline if deadline is None else deadline)
        flush_deferred()
        self._fork.check()
        if not self._discovery.is_checked:
            await self._discovery.check(until)
        response = await self._router.call(request, until, [] if unknown_attempts is None else unknown_attempts)
        self._discovery.refresh_if_due()
        return response

    def _after_fork(self) -> None:
        """Abandons the parent's ids and connections, and every lock that one of its threads may have held."""
        self._fence.lock = threading.Lock()
        for handle in self._handles:
            handle._after_fork()
        self._transport.after_fork()
        self._discovery.after_fork()


def _lease_request(sequence: str, count: int, key: str | None) -> Request:
    return Request("POST", sequence_path(sequence) + "/leases", {"count": count}, key)
