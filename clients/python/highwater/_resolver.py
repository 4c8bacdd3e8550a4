"""Looks up host names in background tasks, so that a lookup can outlive the attempt that started it."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable
from contextlib import suppress

from ._addresses import Endpoint
from ._runtime import Address, Interrupted, Scheduler, Task, now

# For this many seconds, the result of a lookup is the fallback if the next one is slow.
_FALLBACK_SECONDS = 10.0
# A lookup is slow after this many seconds, or after 25% of its timeout.
_SLOW_SECONDS = 0.25
_POLL_SECONDS = 0.02


class Resolver:
    """Runs one lookup at a time per node and event loop. Each change is atomic, so it needs no lock."""

    def __init__(self, scheduler: Scheduler, nodes: Callable[[], list[str]]) -> None:
        self._scheduler = scheduler
        self._nodes = nodes
        self._results: dict[str, tuple[float, list[Address]]] = {}  # each with its expiry
        self.after_fork()

    def after_fork(self) -> None:
        self._lookups: dict[tuple[str, object], Task[list[Address]]] = {}

    async def resolve(self, node: str, timeout: float) -> list[Address]:
        """Returns the node's addresses, or raises `OSError`."""
        if _is_numeric(node):
            return [Endpoint.of(node)[:2]]
        lookup = self._start(node)
        if lookup is None:
            return await self._look_up(node)
        until = now() + timeout
        if await self._completes(lookup, now() + min(timeout / 4, _SLOW_SECONDS)):
            return lookup.result()
        expires, fallback = self._results.get(node, (0.0, []))
        if now() < expires:
            return fallback
        # The next attempts go to other nodes, and consecutive slow lookups would exceed the deadline.
        for other in self._nodes():
            if other != node and not _is_numeric(other):
                self._start(other)
        if await self._completes(lookup, until):
            return lookup.result()
        raise socket.gaierror(socket.EAI_AGAIN, "the DNS lookup timed out")

    async def _completes(self, lookup: Task[list[Address]], until: float) -> bool:
        """Waits in short steps, because in the blocking client each one stops the call's other attempts."""
        while not lookup.done() and now() < until:
            await lookup.wait(min(until - now(), _POLL_SECONDS))
            await self._scheduler.sleep(0)
        return lookup.done() and not lookup.was_interrupted()

    def _start(self, node: str) -> Task[list[Address]] | None:
        """Returns the node's lookup in flight, or None if the caller cannot start a thread."""
        lookups = self._lookups
        owner = self._scheduler.socket_owner()
        lookup = lookups.get((node, owner))
        if lookup is not None or owner is None:
            return lookup
        created = self._scheduler.create_task(lambda: self._look_up(node))
        created.add_done_callback(lambda _: lookups.pop((node, owner), None))
        try:
            lookup = lookups.setdefault((node, owner), created)
            if lookup is created:
                created.start("highwater-lookup")
        except BaseException as error:
            created.fail(Interrupted())
            if isinstance(error, RuntimeError):
                return None
            raise
        lookup.join_before_fork()
        return lookup

    async def _look_up(self, node: str) -> list[Address]:
        found = await self._scheduler.getaddrinfo(*Endpoint.of(node)[:2])
        # A link-local IPv6 address needs its scope id.
        addresses = [(f"{ip}%{ipv6[1]}" if any(ipv6[1:]) else ip, port) for *_, (ip, port, *ipv6) in found]
        self._results[node] = (now() + _FALLBACK_SECONDS, addresses)
        return addresses


def _is_numeric(node: str) -> bool:
    with suppress(ValueError):
        return bool(ipaddress.ip_address(Endpoint.of(node).host))
    return False
