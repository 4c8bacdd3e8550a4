"""The faults that a trial can inject. They are plain data, which the model and the injectors both read.

Faults compare by identity, so two equal faults can overlap and heal separately.
"""

from __future__ import annotations

import signal
from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from enum import Enum
from itertools import permutations
from typing import TypeVar

# An ordered pair of nodes: the sender and the receiver of a packet, or the dialer and the listener of a connection.
Pair = tuple[int, int]


def one_way(sources: Iterable[int], targets: Iterable[int]) -> frozenset[Pair]:
    ends = list(targets)
    return frozenset((source, target) for source in sources for target in ends if source != target)


def both_ways(side: Iterable[int], other_side: Iterable[int]) -> frozenset[Pair]:
    pairs = one_way(side, other_side)
    return pairs | {(target, source) for source, target in pairs}


def all_pairs(nodes: Iterable[int]) -> frozenset[Pair]:
    return frozenset(permutations(nodes, 2))


class Verdict(Enum):
    """The router's treatment of a packet that it does not forward."""

    DROP = "drop"
    RESET = "reject with tcp reset"


class DnsFailure(Enum):
    FIRST_SILENT = "the first name server is silent"
    BOTH_SILENT = "both name servers are silent"
    SERVFAIL = "both name servers return SERVFAIL"
    SLOW = "both name servers are slow"


@dataclass(frozen=True, eq=False)
class Fault:
    def renumbered(self, ids: dict[int, int]) -> Fault:
        """Returns this fault with each node replaced by its entry in `ids`."""
        raise NotImplementedError

    def __str__(self) -> str:
        values = (describe(getattr(self, field.name)) for field in fields(self))
        return f"{type(self).__name__}({', '.join(values)})"


def describe(value: object) -> str:
    if isinstance(value, frozenset):
        return " ".join(map(describe, sorted(value)))
    if isinstance(value, tuple):
        return f"{value[0]}>{value[1]}"
    if isinstance(value, Enum):
        return value.name
    return str(value)


@dataclass(frozen=True, eq=False)
class LinkFault(Fault):
    pairs: frozenset[Pair]

    def renumbered(self, ids: dict[int, int]) -> Fault:
        return replace(self, pairs=frozenset((ids[source], ids[target]) for source, target in self.pairs))


@dataclass(frozen=True, eq=False)
class NodeFault(Fault):
    nodes: frozenset[int]

    def renumbered(self, ids: dict[int, int]) -> Fault:
        return replace(self, nodes=frozenset(ids[node] for node in self.nodes))


@dataclass(frozen=True, eq=False)
class BlackHole(LinkFault):
    """The loss of all packets above `mtu` bytes, without an ICMP error."""

    mtu: int


@dataclass(frozen=True, eq=False)
class Loss(LinkFault):
    """The loss of a random share of all packets."""

    percent: int


@dataclass(frozen=True, eq=False)
class NoNewConnections(LinkFault):
    """A block on new connections that spares the established connections, as with a full connection table."""

    verdict: Verdict


@dataclass(frozen=True, eq=False)
class LostConnections(LinkFault):
    """A block on the connections that exist when the fault begins, as after the restart of a firewall."""

    verdict: Verdict


@dataclass(frozen=True, eq=False)
class Dns(NodeFault):
    """A failure of the lookups of these nodes."""

    failure: DnsFailure


@dataclass(frozen=True, eq=False)
class BlockedOutput(NodeFault):
    """A full pipe on standard error."""


@dataclass(frozen=True, eq=False)
class Down(NodeFault):
    """A stop by a signal. The nodes start again when the fault heals."""

    by: signal.Signals


@dataclass(frozen=True, eq=False)
class Restart(NodeFault):
    """A stop by a signal when the fault begins, and an immediate start."""

    by: signal.Signals


@dataclass(frozen=True, eq=False)
class Frozen(NodeFault):
    """A pause by SIGSTOP."""


@dataclass(frozen=True, eq=False)
class SlowLink(NodeFault):
    """A limit on the bandwidth toward these nodes. It is harmless, so the model ignores it."""

    kbit_per_second: int


@dataclass(frozen=True, eq=False)
class Delay(LinkFault):
    """A delay of each packet by 50% of the round trip. Only one delay can be active. The model ignores it."""

    round_trip_ms: int


@dataclass(frozen=True, eq=False)
class OccasionalLoss(LinkFault):
    """The loss of single packets, at least `PACKET_LOSS_SECONDS` apart on each link. The model ignores it."""


@dataclass(frozen=True, eq=False)
class OccasionalQueryLoss(NodeFault):
    """The loss of each node's next DNS query, and of others at least `QUERY_LOSS_SECONDS` apart. The model ignores it."""


@dataclass(frozen=True, eq=False)
class SlowDisk(NodeFault):
    """A delay of every fsync. The model ignores it."""

    fsync_ms: int


Kind = TypeVar("Kind", bound=Fault)


def of_kind(kind: type[Kind], faults: Iterable[Fault]) -> list[Kind]:
    return [fault for fault in faults if isinstance(fault, kind)]


def lasting(faults: Iterable[Fault]) -> list[Fault]:
    """Returns the faults that stay active until they heal."""
    return [fault for fault in faults if not isinstance(fault, Restart)]


def pairs_with(kind: type[LinkFault], faults: Iterable[Fault]) -> set[Pair]:
    return {pair for fault in of_kind(kind, faults) for pair in fault.pairs}


def nodes_with(kind: type[NodeFault], faults: Iterable[Fault]) -> set[int]:
    return {node for fault in of_kind(kind, faults) for node in fault.nodes}


def dns_failures(node: int, faults: Iterable[Fault]) -> set[DnsFailure]:
    return {fault.failure for fault in of_kind(Dns, faults) if node in fault.nodes}
