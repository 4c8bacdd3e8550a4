"""Holds the state that all calls of a client share, and turns a call's failure into an error."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from . import Refused, UnknownOutcome, _constants
from ._credentials import Token
from ._hedging import HedgedCall
from ._protocol import Failure, Request, Response, Result
from ._runtime import Attempt, Race, now
from ._timing import Deadline

if TYPE_CHECKING:
    from ._base_client import BaseClient


class Router:
    """A client's node order, token and retry budget. The client's lock guards the changes."""

    def __init__(self, client: BaseClient[Any], nodes: list[str], token: Token) -> None:
        self._client = client
        self.nodes = nodes  # in the order in which the next call tries them
        self.skipped: set[str] = set()  # listed nodes that are not in the pinned cluster, or whose restore is waiting
        self.token = token
        self._retry_slot = 0.0

    async def call(self, request: Request, deadline: Deadline, failures: list[Failure]) -> Response:
        """Appends each attempt that does not succeed to `failures`."""
        nodes = [node for node in self.nodes if node not in self.skipped] or self.nodes
        call = HedgedCall(self, request, nodes, deadline, failures)
        result = await call.run()
        if isinstance(result, Response):
            self._prefer(call.winner)
            return result
        if result.unknown and request.method != "GET":
            text = f"the request may have been applied: {result.text}; {request.retry_hint}"
            raise UnknownOutcome(text, result.problem)
        if result.final:
            raise self.rejection(result.problem, request.path)
        raise result.to_error()

    def create_race(self) -> Race:
        return self._client._scheduler.create_race()

    async def send(self, attempt: Attempt) -> Result:
        self._client._fork.check()  # a green thread survives a fork, and must not take the parent's connection
        return await self._client._transport.send(attempt)

    def avoid(self, attempt: Attempt) -> None:
        """Steers later attempts away from the node and address of one that has no response."""
        self.demote(attempt.node)
        self._client._transport.avoid(attempt)

    def demote(self, node: str) -> None:
        with self._client._lock:
            self.nodes = sorted(self.nodes, key=lambda other: other == node)

    def _prefer(self, node: str | None) -> None:
        if self.nodes[0] != node:
            with self._client._lock:
                self.nodes = sorted(self.nodes, key=lambda other: other != node)

    def reserve_retry(self) -> float:
        """Returns the time at which the next retry may be sent. The budget allows a burst of one second's worth."""
        with self._client._lock:
            self._retry_slot = max(self._retry_slot, now() - 1.0) + 1 / _constants.RETRIES_PER_SECOND_MAX
            return self._retry_slot

    def refund_retry(self) -> None:
        """Returns an unused reservation. It takes no lock, because the garbage collector may end a call."""
        self._retry_slot -= 1 / _constants.RETRIES_PER_SECOND_MAX

    def rejection(self, problem: Mapping[str, Any], path: str = "") -> Refused:
        """Builds the error for a rejected request, with the node's hint or this client's own."""
        hint = problem.get("hint")
        if problem.get("code") == "unauthenticated" and self.token.value:
            hint = "check that the token belongs to this cluster and has not expired or been revoked"
        elif problem.get("code") == "unauthenticated":
            hint = "this client has no token: pass token= or token_file=, or set HIGHWATER_TOKEN_FILE"
        elif problem.get("code") == "unknown_sequence" and path.startswith("/v1/sequences/"):
            name = path.split("/")[3]
            command = f"highwater sequence create {name}"
            hint = f"check the name; only if it has never issued ids, here or in another system, run `{command}`"
            if self._client._fence.highest(name) is not None:  # creating it again would repeat a counter's ids
                hint = f"it existed before, so creating it again could repeat ids; {_constants.FENCED_HINT}"
        return Refused(f"{problem.get('detail')}; {hint}" if hint else str(problem.get("detail")), problem)
