"""Checks that an address from an earlier lookup still belongs to the client's cluster.

A probe bypasses the fence and the node list check, because another cluster at an old address is no fault of this one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from . import _constants
from ._credentials import Token
from ._fence import Fence
from ._jobs import poll
from ._protocol import STATUS_PATH, Failure, Request, Response, Result
from ._runtime import Address, Attempt, Scheduler, now
from ._timing import Deadline

# A probe that has passed serves other connections for this many seconds.
_PASS_AGE_MAX = 1.0

Send = Callable[[Attempt, Address], Awaitable[Result]]


class _Question(NamedTuple):
    """Which of a node's addresses is in the cluster. Their order changes when one fails, which calls for a new probe."""

    node: str
    addresses: tuple[Address, ...]
    cluster: str | None


class _Pass(NamedTuple):
    question: _Question
    address: Address
    expires: float


class AddressCheck:
    """Probes last addresses. Each change is atomic, so it needs no lock."""

    def __init__(self, scheduler: Scheduler, fence: Fence, token: Token) -> None:
        self._scheduler = scheduler
        self._fence = fence
        self._token = token
        self._passes: deque[_Pass] = deque(maxlen=_constants.NODES_MAX)
        self._probing: dict[_Question, float] = {}  # the start of each probe in flight

    async def choose(
        self, attempt: Attempt, addresses: list[Address], send: Send, on_dispute: Callable[[], None]
    ) -> Address:
        """Returns an address that passes, or raises `OSError`. Calls `on_dispute` for each probe that disputes one."""
        question = _Question(attempt.node, tuple(addresses), self._fence.cluster())
        refresh_wait = Deadline(attempt.until).refresh_wait
        # A burst of calls shares one probe. The wait is short, because that probe's connection may be dead.
        shared_until = self._probing.get(question, 0.0) + refresh_wait
        await poll(self._scheduler, lambda: question not in self._probing, shared_until)
        for passed in self._passes.copy():
            if passed.question == question and now() < passed.expires:
                return passed.address
        try:
            self._probing[question] = now()
            address = await self._race(attempt, question, refresh_wait / 4, send, on_dispute)
            self._passes.append(_Pass(question, address, now() + _PASS_AGE_MAX))
            return address
        finally:
            self._probing.pop(question, None)

    async def _race(
        self, attempt: Attempt, question: _Question, head_start: float, send: Send, on_dispute: Callable[[], None]
    ) -> Address:
        """Probes the addresses concurrently. Each has a head start over the next, so the transport's order counts."""
        request = Request("GET", STATUS_PATH, node_timeout_max=_constants.NODE_TIMEOUT_MIN)
        request = request._replace(connect_timeout_max=attempt.request.connect_timeout_max)
        untried = deque(question.addresses)
        in_flight: dict[Attempt, Address] = {}
        reason = "timed out"
        race = self._scheduler.create_race()
        try:
            while (untried or in_flight) and now() < attempt.until:
                if untried:
                    probe = Attempt(attempt.node, request, attempt.token, attempt.until)
                    in_flight[probe] = untried.popleft()
                    race.start(probe, partial(self._probe, probe, in_flight[probe], send))
                ended = await race.wait(now() + head_start if untried else attempt.until)
                if ended is None:
                    continue
                address = in_flight.pop(ended[0])
                objection = _objection(ended[1], question.cluster)
                if objection is None:
                    return address
                if _is_dispute(ended[1], question.cluster):
                    on_dispute()
                reason = objection
        finally:
            await race.close()
        raise OSError(reason)

    async def _probe(self, probe: Attempt, address: Address, send: Send) -> Result:
        result = await send(probe, address)
        if not (isinstance(result, Failure) and result.is_unauthenticated):
            return result
        # An attempt without a token must not reveal one.
        if probe.token is None or not await self._token.reload(probe.token, self._scheduler, probe.until):
            return result
        return await send(Attempt(probe.node, probe.request, self._token.value, probe.until), address)


def _is_dispute(result: Result, cluster: str | None) -> bool:
    """Returns whether the probe has found another cluster, or a node that rejects the token."""
    if isinstance(result, Failure):
        return result.is_unauthenticated
    reported = result.body.get("cluster")
    return isinstance(reported, str) and reported != cluster


def _objection(result: Result, cluster: str | None) -> str | None:
    """Returns why the address does not pass, or None if it does. A proxy that forwards only leases passes."""
    if isinstance(result, Response):
        reported = result.body.get("cluster")
        if not isinstance(reported, str):
            return "it belongs to another service"
        return None if reported == cluster else f"it belongs to the cluster {reported}"
    # Every node has the route, so this error comes from an agent, which forwards only leases too.
    if result.problem.get("code") == "unknown_path":
        return None
    return None if 300 <= result.status < 500 else result.text
