"""Injects the faults of links, with nftables, tc and the delay line."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from delay_line import DelayLine
from faults import (
    BlackHole,
    Delay,
    Fault,
    LinkFault,
    Loss,
    LostConnections,
    NoNewConnections,
    OccasionalLoss,
    Pair,
    SlowLink,
    of_kind,
)
from tolerance import PACKET_LOSS_SECONDS
from topology import address, interface, run

SYN = "tcp flags & (syn | ack) == syn"
# The share of packets that an occasional loss selects. Its limit then spares most of them.
SELECTED_PERCENT = 5


def between(pairs: Iterable[Pair]) -> str:
    """Returns the set of the addresses of these pairs."""
    elements = ", ".join(f"{address(source)} . {address(target)}" for source, target in sorted(pairs))
    return f"{{ {elements} }}"


class Router:
    """The router's rules. It marks each connection with the number of the change during which it was opened."""

    def __init__(self) -> None:
        self.change = 0
        # The change with which each fault began.
        self.began: dict[Fault, int] = {}
        self.slow_nodes: set[int] = set()
        self.delay_line = DelayLine()
        self.apply([])

    def apply(self, faults: Sequence[Fault]) -> None:
        """Replaces the active faults."""
        self.change += 1
        self.began = {fault: self.began.get(fault, self.change) for fault in faults}
        rules = [f"{SYN} ct mark set {self.change}"]
        for fault in of_kind(LinkFault, faults):
            rules += self.rules(fault)
        # nft applies its whole input atomically.
        script = [
            "add table ip trial",
            "add chain ip trial faults { type filter hook forward priority 0; }",
            "flush chain ip trial faults",
            *(f"add rule ip trial faults {rule}" for rule in rules),
        ]
        run("nft", "--file", "-", lines=script)
        self.limit_bandwidth(of_kind(SlowLink, faults))
        self.delay_line.apply(next(iter(of_kind(Delay, faults)), None))

    def rules(self, fault: LinkFault) -> list[str]:
        if isinstance(fault, Delay):
            return []
        if isinstance(fault, OccasionalLoss):
            # Each link has its own limit, which both directions share. Every change of faults resets the limits.
            links = {fault.pairs & {(source, target), (target, source)} for source, target in fault.pairs}
            selection = f"numgen random mod 100 <= {SELECTED_PERCENT - 1}"
            limit = f"limit rate {60 // PACKET_LOSS_SECONDS}/minute burst 1 packets"
            return [f"ip saddr . ip daddr {between(link)} {selection} {limit} drop" for link in links]
        return [self.rule(fault)]

    def rule(self, fault: LinkFault) -> str:
        packets = f"ip saddr . ip daddr {between(fault.pairs)}"
        if isinstance(fault, BlackHole):
            return f"{packets} ip length > {fault.mtu} drop"
        if isinstance(fault, Loss):
            return f"{packets} numgen random mod 100 <= {fault.percent - 1} drop"
        if isinstance(fault, NoNewConnections):
            return f"{packets} {SYN} {fault.verdict.value}"
        if isinstance(fault, LostConnections):
            connections = f"ct original ip saddr . ct original ip daddr {between(fault.pairs)}"
            return f"ip protocol tcp {connections} ct mark < {self.began[fault]} {fault.verdict.value}"
        raise TypeError(fault)

    def limit_bandwidth(self, faults: Sequence[SlowLink]) -> None:
        rates = {node: fault.kbit_per_second for fault in faults for node in fault.nodes}
        for node in self.slow_nodes - rates.keys():
            run("tc", "qdisc", "delete", "dev", interface(node), "root")
        for node, rate in rates.items():
            run(*f"tc qdisc replace dev {interface(node)} root tbf rate {rate}kbit burst 4kb latency 100ms".split())
        self.slow_nodes = set(rates)
