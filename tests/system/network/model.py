"""Decides which nodes have working links. It reads only the faults and their times, and never observes a node.

Two nodes have a working link if each has a working connection to the other. The model errs on one side: it counts a
connection only if a correct node is certain to have it. Disks always work.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

from faults import (
    BlackHole,
    DnsFailure,
    Down,
    Fault,
    Frozen,
    Loss,
    LostConnections,
    NoNewConnections,
    Pair,
    Restart,
    all_pairs,
    dns_failures,
    nodes_with,
    pairs_with,
)
from name_servers import RESOLVER_TIMEOUT, SLOW_RESPONSE_SECONDS

# A connection that has been possible for this long counts as established.
ESTABLISH_SECONDS = 5
# The number of consecutive lookups that a node may need to find a peer for the first time.
LOOKUPS = 2


def lookup_seconds(failures: set[DnsFailure]) -> float | None:
    """Returns the duration of a lookup, or None if it fails."""
    if DnsFailure.BOTH_SILENT in failures or DnsFailure.SERVFAIL in failures:
        return None
    seconds = 0.0
    if DnsFailure.FIRST_SILENT in failures:
        seconds += RESOLVER_TIMEOUT
    if DnsFailure.SLOW in failures:
        seconds += SLOW_RESPONSE_SECONDS
    return seconds


class Model:
    """The connections of a cluster that starts fully connected. Call `leave` and `enter` around each change of faults."""

    def __init__(self, nodes: Sequence[int]) -> None:
        self.nodes = nodes
        self.faults: list[Fault] = []
        # The connections that work, each with the time from which it is possible.
        self.working: dict[Pair, float] = dict.fromkeys(all_pairs(nodes), -ESTABLISH_SECONDS)
        # The connections that were established when the previous state ended.
        self.established: set[Pair] = set()
        # The pairs whose dialer has reached the listener since the dialer started, and so has its address.
        self.resolved: set[Pair] = set()
        # The time until which each node may wait for a query that an earlier fault has dropped.
        self.resolver_busy_until = dict.fromkeys(nodes, 0.0)

    def leave(self, now: float) -> None:
        """Ends the current state."""
        self.established = {pair for pair, since in self.working.items() if now >= since + ESTABLISH_SECONDS}
        self.resolved |= self.established
        for node in self.nodes:
            if dns_failures(node, self.faults):
                self.resolver_busy_until[node] = now + RESOLVER_TIMEOUT

    def enter(self, faults: Sequence[Fault], now: float) -> None:
        """Begins the state in which exactly these faults are active."""
        new_faults = [fault for fault in faults if fault not in self.faults]
        self.faults = list(faults)

        # A process that exits loses its connections and the addresses that it has looked up.
        exited = nodes_with(Down, faults) | nodes_with(Restart, new_faults)
        self.established = {pair for pair in self.established if exited.isdisjoint(pair)}
        self.resolved = {pair for pair in self.resolved if pair[0] not in exited}
        self.established -= pairs_with(LostConnections, new_faults)

        times = {pair: self.works_from(pair, now) for pair in all_pairs(self.nodes)}
        self.working = {pair: since for pair, since in times.items() if since is not None}

    def works_from(self, pair: Pair, now: float) -> float | None:
        """Returns the time from which a connection works in the new state, or None if it may not work."""
        dialer, listener = pair
        # A connection needs both processes.
        if dialer not in self.running() or listener not in self.running():
            return None
        # TCP needs packets in both directions, and log entries need packets of every size.
        damaged = pairs_with(Loss, self.faults) | pairs_with(BlackHole, self.faults)
        if (dialer, listener) in damaged or (listener, dialer) in damaged:
            return None
        # An established connection needs neither the firewall's consent nor DNS.
        if pair in self.established:
            return self.working[pair]
        # Any other connection must be opened.
        if pair in pairs_with(NoNewConnections, self.faults):
            return None
        # Addresses never change here, so a node that has reached a peer needs no lookup.
        if pair in self.resolved:
            return now
        lookup = lookup_seconds(dns_failures(dialer, self.faults))
        if lookup is None:
            return None
        return max(now, self.resolver_busy_until[dialer]) + LOOKUPS * lookup

    def running(self) -> list[int]:
        halted = nodes_with(Down, self.faults) | nodes_with(Frozen, self.faults)
        return [node for node in self.nodes if node not in halted]

    def linked_from(self, group: Sequence[int]) -> float | None:
        """Returns the time from which `group` is a majority with working links among all its nodes, or None."""
        if len(group) <= len(self.nodes) // 2:
            return None
        pairs = all_pairs(group)
        if not pairs <= self.working.keys():
            return None
        return max(self.working[pair] for pair in pairs)

    def majority_linked_from(self) -> float | None:
        """Returns the time from which some majority has working links among itself, or None."""
        times = map(self.linked_from, combinations(self.nodes, len(self.nodes) // 2 + 1))
        return min((since for since in times if since is not None), default=None)
