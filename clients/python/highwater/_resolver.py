"""Looks up host names in the background, and falls back to their last addresses.

The rules are those of "Host names" in docs/internals/clients.md.
"""

from __future__ import annotations

import _socket
import ipaddress
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ._addresses import Endpoint
from ._fence import Fence
from ._jobs import CooperativeJob
from ._runtime import Address, Attempt, Scheduler, must_bypass_patch, now, seconds_until
from ._timing import Deadline

# A client that knows no cluster cannot probe, so it uses last addresses only up to this age in seconds.
_UNVERIFIED_AGE_MAX = 60.0
# An answer that follows a dispute counts as fresh for this many seconds, which outlasts a pause between calls.
_CONFIRMED_AGE_MAX = 60.0

#: Returns one of the last addresses that the attempt may use, or raises `OSError`. It calls its third argument if a
#: probe disputes an address.
Verify = Callable[[Attempt, list[Address], Callable[[], None]], Awaitable[Address]]


class _Answer(NamedTuple):
    addresses: list[Address]
    arrived: float


class _Name:
    """The lookups of one node's host name."""

    def __init__(self, node: str) -> None:
        self._endpoint = Endpoint.of(node)
        self.lookup = CooperativeJob("highwater-lookup", self._look_up)
        self.last: _Answer | None = None
        self.disputed_since: float | None = None  # the start of the first probe of the current dispute

    def dispute(self, probe_started: float) -> None:
        """Records that a probe has found another cluster, or a node that rejects the token."""
        if self.disputed_since is None:
            self.disputed_since = probe_started

    def confirmed(self) -> _Answer | None:
        """Returns a recent answer that followed a dispute. It lets slow lookups lead to a restored cluster."""
        last = self.last
        since = self.disputed_since
        if last is None or since is None or last.arrived <= since:
            return None
        return last if now() - last.arrived <= _CONFIRMED_AGE_MAX else None

    def _look_up(self) -> _Answer:
        # gevent and eventlet do not patch the C module.
        getaddrinfo = _socket.getaddrinfo if must_bypass_patch() else socket.getaddrinfo
        found: Sequence[Any] = getaddrinfo(self._endpoint.host, self._endpoint.port, 0, socket.SOCK_STREAM)
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "the host name has no address")
        # A link-local IPv6 address needs its scope id.
        addresses = [(f"{ip}%{ipv6[1]}" if any(ipv6[1:]) else ip, port) for *_, (ip, port, *ipv6) in found]
        self.last = answer = _Answer(addresses, now())
        return answer


class Resolver:
    """Finds the addresses for new connections. Each change is atomic, so it needs no lock and survives a fork."""

    def __init__(self, scheduler: Scheduler, fence: Fence, nodes: Callable[[], list[str]]) -> None:
        self._scheduler = scheduler
        self._fence = fence
        self._nodes = nodes
        self._names: dict[str, _Name] = {}

    def look_up(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            if not _is_numeric(node):
                self._name(node).lookup.start()

    async def resolve(self, attempt: Attempt, verify: Verify) -> list[Address]:
        """Returns the addresses that the attempt may use, or raises `OSError`."""
        if _is_numeric(attempt.node):
            return [Endpoint.of(attempt.node)[:2]]
        name = self._name(attempt.node)
        lookup = name.lookup.start_or_run()
        attempt.dns_error = socket.gaierror(socket.EAI_AGAIN, "the DNS lookup timed out")
        await lookup.wait(self._scheduler, lookup.started + Deadline(attempt.until).refresh_wait)
        if self._usable_last(name) is None:
            await lookup.wait(self._scheduler, now() + seconds_until(attempt.until) * 0.9)  # leaves time for the request

        if lookup.value is not None:
            name.disputed_since = None
        fresh = lookup.value or name.confirmed()
        if fresh is not None:
            attempt.dns_error = None
            return fresh.addresses
        attempt.dns_error = lookup.error or attempt.dns_error
        last = self._usable_last(name)
        if last is None:
            raise attempt.dns_error
        if self._fence.cluster() is None:
            return last.addresses
        passed = await verify(attempt, last.addresses, partial(name.dispute, now()))
        name.disputed_since = None
        return [passed]

    def _usable_last(self, name: _Name) -> _Answer | None:
        last = name.last
        if last is None or self._fence.cluster() is not None:
            return last
        return last if now() - last.arrived <= _UNVERIFIED_AGE_MAX else None

    def _name(self, node: str) -> _Name:
        name = self._names.get(node)
        if name is not None:
            return name
        # Only a new name needs more memory, so this is the time to forget former members.
        for former in self._names.copy().keys() - self._nodes():
            self._names.pop(former, None)
        return self._names.setdefault(node, _Name(node))


def _is_numeric(node: str) -> bool:
    with suppress(ValueError):
        return bool(ipaddress.ip_address(Endpoint.of(node).host))
    return False
