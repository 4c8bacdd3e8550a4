"""Holds the state that all calls of a client share, and turns a rejection into an error."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from . import Refused, _constants
from ._credentials import Token
from ._fence import Fence
from ._fork import ForkDetector
from ._protocol import Result
from ._resolver import Resolver
from ._runtime import Attempt, Race, Scheduler, Transport, now


class Router:
    """A client's node order, token and retry budget. The lock of `fork` guards the changes."""

    def __init__(
        self,
        listed: list[str],
        token: Token,
        transport: Transport,
        resolver: Resolver,
        scheduler: Scheduler,
        fence: Fence,
        fork: ForkDetector,
    ) -> None:
        self.listed = listed
        self.nodes = listed  # also the learned members, in the order of preference
        self.skipped: set[str] = set()  # listed nodes that are not in the pinned cluster, or whose restore is waiting
        self.token = token
        self.transport = transport
        self._resolver = resolver
        self._scheduler = scheduler
        self._fence = fence
        self._fork = fork
        self._retry_slot = 0.0

    def nodes_for_call(self) -> tuple[list[str], str | None]:
        """Returns the nodes in the order in which a new call tries them, and the first one if DNS has chosen it."""
        nodes = [node for node in self.nodes if node not in self.skipped] or self.nodes
        first = self._resolver.first_node(nodes, self.listed)
        return (nodes, None) if first == nodes[0] else (sorted(nodes, key=lambda node: node != first), first)

    def retry_resolving_names(self) -> None:
        """Lets DNS move another call to each node."""
        self._resolver.tried.clear()

    def create_race(self) -> Race:
        return self._scheduler.create_race()

    async def send(self, attempt: Attempt) -> Result:
        self._fork.check()  # a green thread survives a fork, and must not take the parent's connection
        return await self.transport.send(attempt)

    async def has_new_token(self, rejected: Attempt) -> bool:
        """Whether the attempt's token has been replaced. It waits for the token file until the attempt's deadline."""
        return await self.token.reload(rejected.token, self._scheduler, rejected.until)

    def avoid(self, attempt: Attempt) -> None:
        """Steers later attempts away from the node and address of one that has no response."""
        self.demote(attempt.node)
        self.transport.avoid(attempt)

    def demote(self, node: str) -> None:
        with self._fork.lock:
            self.nodes = sorted(self.nodes, key=lambda other: other == node)

    def prefer(self, node: str | None) -> None:
        if self.nodes[0] != node:
            with self._fork.lock:
                self.nodes = sorted(self.nodes, key=lambda other: other != node)

    def reserve_retry(self) -> float:
        """Returns the time at which the next retry may be sent. The budget allows a burst of one second's worth."""
        with self._fork.lock:
            self._retry_slot = max(self._retry_slot, now() - 1.0) + 1 / _constants.RETRIES_PER_SECOND_MAX
            return self._retry_slot

    def refund_retry(self) -> None:
        """Returns an unused reservation. It takes no lock, because the garbage collector may end a call."""
        self._retry_slot -= 1 / _constants.RETRIES_PER_SECOND_MAX

    def rejection(self, problem: Mapping[str, Any], sequence: str | None = None) -> Refused:
        """Builds the error for a rejected request, with the node's hint or this client's own."""
        hint = problem.get("hint")
        if problem.get("code") == "unauthenticated" and self.token.value:
            hint = "check that the token belongs to this cluster and has not expired or been revoked"
        elif problem.get("code") == "unauthenticated":
            hint = "this client has no token: pass token= or token_file=, or set HIGHWATER_TOKEN_FILE to a file's path"
        elif problem.get("code") == "unknown_sequence" and sequence is not None:
            command = f"highwater sequence create {sequence}"
            hint = f"check the name; only if it has never issued ids, here or in another system, run `{command}`"
            if self._fence.highest(sequence) is not None:  # creating it again would repeat a counter's ids
                hint = f"it existed before, so creating it again could repeat ids; {_constants.FENCED_HINT}"
        return Refused(f"{problem.get('detail')}; {hint}" if hint else str(problem.get("detail")), problem)
