"""Looks up host names in the background, and falls back to their last addresses.

The rules are those of "Host names" in docs/internals/clients.md.
"""

from __future__ import annotations

import _socket
import ipaddress
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ._addresses import Endpoint
from ._fence import Fence
from ._jobs import CooperativeJob, Run
from ._runtime import Address, Attempt, Instant, Resolution, Scheduler, instant, must_bypass_patch, now, seconds_until
from ._timing import Deadline

# A client that knows no cluster has none to name, so it uses last addresses only up to this age in seconds.
_UNVERIFIED_AGE_MAX = 60.0


class _Answer(NamedTuple):
    addresses: list[Address]
    arrived: Instant


class _Name:
    """The lookups of one node's host name."""

    def __init__(self, node: str) -> None:
        self._endpoint = Endpoint.of(node)
        self.lookup = CooperativeJob("highwater-lookup", self._look_up)
        self.last: _Answer | None = None
        self.has_failed = False  # whether the latest lookup that has ended was a failure

    def answer_after(self, time: Instant) -> list[Address]:
        """Returns the addresses of the latest answer if it arrived after that time, or else an empty list."""
        last = self.last
        return last.addresses if last is not None and last.arrived > time else []

    def resolves(self) -> bool:
        """Whether the latest lookup has ended with success."""
        return self.last is not None and not self.has_failed and not self.lookup.is_running()

    def _look_up(self) -> _Answer:
        try:
            self.last = answer = _Answer(self._query(), instant())
        except Exception:
            self.has_failed = True
            raise
        self.has_failed = False
        return answer

    def _query(self) -> list[Address]:
        # gevent and eventlet do not patch the C module.
        getaddrinfo = _socket.getaddrinfo if must_bypass_patch() else socket.getaddrinfo
        found: Sequence[Any] = getaddrinfo(self._endpoint.host, self._endpoint.port, 0, socket.SOCK_STREAM)
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "the host name has no address")
        # A link-local IPv6 address needs its scope id.
        return [(f"{ip}%{ipv6[1]}" if any(ipv6[1:]) else ip, port) for *_, (ip, port, *ipv6) in found]


class Resolver:
    """Finds the addresses for new connections. Each change is atomic, so it needs no lock and survives a fork."""

    def __init__(self, scheduler: Scheduler, fence: Fence, nodes: Callable[[], list[str]]) -> None:
        self._scheduler = scheduler
        self._fence = fence
        self._nodes = nodes
        self._names: dict[str, _Name] = {}
        self._refusals: dict[str, Instant] = {}  # the time of each URL's first refusal that DNS has not confirmed
        #: The URLs at which a call has started because their names resolve. Each refresh of the members clears them.
        self.tried: set[str] = set()

    def look_up(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            if not _is_numeric(node):
                self._name(node).lookup.start()

    async def resolve(self, attempt: Attempt) -> Resolution:
        """Returns the addresses that the attempt may use, or raises `OSError`."""
        if _is_numeric(attempt.node):
            return Resolution([Endpoint.of(attempt.node)[:2]])
        name = self._name(attempt.node)
        attempt.dns_error = timeout = _timeout()
        lookup = await self._refresh(name, attempt.until)
        if self._usable_last(name) is None:
            await lookup.wait(self._scheduler, now() + seconds_until(attempt.until) * 0.9)  # leaves time for the request

        if lookup.value is not None:
            attempt.dns_error = None
            return Resolution(lookup.value.addresses)
        attempt.dns_error = error = lookup.error or timeout
        last = self._usable_last(name)
        if last is None:
            raise error
        return Resolution(last.addresses, error, partial(name.answer_after, last.arrived))

    def take_refusal(self, node: str) -> Instant | None:
        """Returns and forgets when the URL's unconfirmed refusals began. Only another refusal restores that time."""
        return self._refusals.pop(node, None)

    def record_refusal(self, node: str, since: Instant | None) -> Instant:
        """Records a refusal at a last address, and returns when the URL's refusals began. That is now by default."""
        since = since or instant()
        self._refusals[node] = min(since, self._refusals.get(node, since))
        return since

    def is_confirmed(self, node: str, since: Instant | None) -> bool:
        """Whether the URL has refusals that began at `since`, and a lookup has succeeded after that."""
        return since is not None and bool(self._name(node).answer_after(since))

    async def confirm(self, refused: Attempt, since: Instant | None) -> Exception | None:
        """Returns None if a lookup has succeeded since the URL's refusals began, and otherwise the reason."""
        node = refused.node
        since = self.record_refusal(node, since)
        if not self.is_confirmed(node, since):
            lookup = await self._refresh(self._name(node), refused.until)
            if not self.is_confirmed(node, since):
                return lookup.error or _timeout()
        self._refusals.pop(node, None)
        return None

    def first_node(self, nodes: list[str], listed: list[str]) -> str:
        """Returns the node at which a call starts. That is the first of `nodes`, unless DNS points to another."""
        if self._refusals:
            for node in listed:
                if node in nodes and self.is_confirmed(node, self._refusals.get(node)):
                    return node
        name = self._names.get(nodes[0])
        if name is not None and name.has_failed and nodes[0] not in listed:
            for node in listed + nodes:
                name = self._names.get(node)
                if name is not None and node in nodes and node not in self.tried and name.resolves():
                    self.tried.add(node)
                    return node
        return nodes[0]

    async def _refresh(self, name: _Name, until: float) -> Run[_Answer]:
        """Starts a lookup unless one is in flight, and gives it the refresh wait of an attempt that ends at `until`."""
        lookup = name.lookup.start_or_run()
        await lookup.wait(self._scheduler, lookup.started + Deadline(until).refresh_wait)
        return lookup

    def _usable_last(self, name: _Name) -> _Answer | None:
        last = name.last
        if last is None or self._fence.cluster() is not None:
            return last
        return last if now() - last.arrived[0] <= _UNVERIFIED_AGE_MAX else None

    def _name(self, node: str) -> _Name:
        name = self._names.get(node)
        if name is not None:
            return name
        # Only a new name needs more memory, so this is the time to forget former members.
        for former in self._names.copy().keys() - self._nodes():
            self._names.pop(former, None)
            self._refusals.pop(former, None)
        return self._names.setdefault(node, _Name(node))


def _timeout() -> OSError:
    return socket.gaierror(socket.EAI_AGAIN, "the DNS lookup timed out")


def _is_numeric(node: str) -> bool:
    with suppress(ValueError):
        return bool(ipaddress.ip_address(Endpoint.of(node).host))
    return False
