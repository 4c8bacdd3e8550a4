"""An in-memory cluster for testing code that uses a client.

Example:

    client = highwater.testing.FakeCluster().client()
    client.create_sequence("photos")
    assert client.sequence("photos").next_id() == 1
"""

from __future__ import annotations

import enum
import json
import threading
import uuid
from collections.abc import Sequence
from email.message import Message
from typing import Any, TypeVar, Union

from . import aio
from ._base_client import BaseClient
from ._blocking import Client
from ._fake_node import FakeNode
from ._protocol import Failure, Result, parse_response
from ._runtime import Attempt, Scheduler, seconds_until

__all__ = ["FakeCluster", "FakeFault"]

_ClientType = TypeVar("_ClientType", bound=BaseClient[Any])
_FAULT_HINT = "call set_fault(None) to restore service"


class FakeFault(enum.Enum):
    """A fault that a `FakeCluster` applies to every request."""

    #: Connections fail, so requests are not applied.
    UNREACHABLE = "unreachable"
    #: Requests are applied, but their responses are lost.
    ANSWERS_LOST = "answers_lost"
    #: Requests hang until their deadline and are never applied.
    NOT_ANSWERED = "not_answered"


class FakeCluster:
    """A cluster in the memory of this process. All its clients share its sequences.

    It replaces only the network. Buffering, retries, idempotency keys and fencing run as they do in production.
    """

    def __init__(self) -> None:
        #: The id in this cluster's grants.
        self.cluster_id = uuid.uuid4().hex
        self._node = FakeNode(self.cluster_id)
        self._lock = threading.Lock()
        self._fault: FakeFault | None = None

    def client(self, **options: Any) -> Client:
        """Returns a blocking client. It takes the options of `highwater.Client`, but ignores those for connecting."""
        return self._connect(Client, options)

    def async_client(self, **options: Any) -> aio.Client:
        """Returns an asyncio client. It takes the same options as `client`."""
        return self._connect(aio.Client, options)

    def set_fault(self, fault: Union[FakeFault, str, None]) -> None:
        """Applies a fault, or the fault with that value, to all later requests. None restores normal service."""
        self._fault = None if fault is None else FakeFault(fault)

    @property
    def leases(self) -> int:
        """The number of granted leases, excluding replays of an idempotency key."""
        return self._node.leases

    def _connect(self, client_type: type[_ClientType], options: dict[str, Any]) -> _ClientType:
        # A token keeps the client from reading HIGHWATER_TOKEN_FILE.
        connection: dict[str, Any] = {"nodes": "http://fake.invalid", "token": "unused", "token_file": None}
        if options.get("cluster_id") is None:
            connection["cluster_id"] = self.cluster_id  # overrides HIGHWATER_CLUSTER_ID
        if options.get("reserve") is None:
            connection["reserve"] = 0  # overrides HIGHWATER_RESERVE
        client = client_type(**{**options, **connection})
        client._transport = _FakeTransport(self, client._scheduler)
        client._is_fake = True
        return client


class _FakeTransport:
    def __init__(self, cluster: FakeCluster, scheduler: Scheduler) -> None:
        self._cluster = cluster
        self._scheduler = scheduler

    async def send(self, attempt: Attempt) -> Result:
        request = attempt.request
        fault = self._cluster._fault
        if fault is FakeFault.UNREACHABLE:
            return Failure("the fake cluster is unreachable", unknown=False, hint=_FAULT_HINT)
        if request.path == "/v1/cluster":
            fault = None  # a new client passes its node check, so a fault has the same effect on every client
        attempt.was_sent = True
        if fault is FakeFault.NOT_ANSWERED:
            await self._scheduler.sleep(seconds_until(attempt.until))
            return Failure("the fake cluster did not respond", hint=_FAULT_HINT)
        body = json.loads(request.content() or b"{}")
        with self._cluster._lock:
            reply = self._cluster._node.handle(request.method, request.path, body, request.key)
        if fault is FakeFault.ANSWERS_LOST:
            return Failure("the fake cluster dropped its response", hint=_FAULT_HINT)
        headers = Message()
        headers["Highwater-Node"] = "1"
        if reply.is_replay:
            headers["Idempotency-Replayed"] = "true"
        return parse_response(attempt.node, reply.status, headers, json.dumps(reply.body).encode())

    def avoid(self, attempt: Attempt) -> None:
        pass

    def abandon(self, attempt: Attempt) -> None:
        pass

    def look_up(self, nodes: Sequence[str]) -> None:
        pass

    def close_idle(self) -> None:
        pass

    def after_fork(self) -> None:
        self._cluster._lock = threading.Lock()
