"""Injects the faults of links, with nftables and tc."""

from __future__ import annotations

from collections.abc import Sequence

from faults import BlackHole, Fault, LinkFault, Loss, LostConnections, NoNewConnections, SlowLink, of_kind
from topology import address, interface, run

SYN = "tcp flags & (syn | ack) == syn"


class Router:
    """The router's rules. It marks each connection with the number of the change during which it was opened."""

    def __init__(self) -> None:
        self.change = 0
        # The change with which each fault began.
        self.began: dict[Fault, int] = {}
        self.slow_nodes: set[int] = set()
        self.apply([])

    def apply(self, faults: Sequence[Fault]) -> None:
        """Replaces the active faults."""
        self.change += 1
        self.began = {fault: self.began.get(fault, self.change) for fault in faults}
        rules = [f"{SYN} ct mark set {self.change}", *map(self.rule, of_kind(LinkFault, faults))]
        # nft applies its whole input atomically.
        script = [
            "add table ip trial",
            "add chain ip trial faults { type filter hook forward priority 0; }",
            "flush chain ip trial faults",
            *(f"add rule ip trial faults {rule}" for rule in rules),
        ]
        run("nft", "--file", "-", lines=script)
        self.limit_bandwidth(of_kind(SlowLink, faults))

    def rule(self, fault: LinkFault) -> str:
        pairs = ", ".join(f"{address(source)} . {address(target)}" for source, target in sorted(fault.pairs))
        packets = f"ip saddr . ip daddr {{ {pairs} }}"
        if isinstance(fault, BlackHole):
            return f"{packets} ip length > {fault.mtu} drop"
        if isinstance(fault, Loss):
            return f"{packets} numgen random mod 100 <= {fault.percent - 1} drop"
        if isinstance(fault, NoNewConnections):
            return f"{packets} {SYN} {fault.verdict.value}"
        if isinstance(fault, LostConnections):
            connections = f"ct original ip saddr . ct original ip daddr {{ {pairs} }}"
            return f"ip protocol tcp {connections} ct mark < {self.began[fault]} {fault.verdict.value}"
        raise TypeError(fault)

    def limit_bandwidth(self, faults: Sequence[SlowLink]) -> None:
        rates = {node: fault.kbit_per_second for fault in faults for node in fault.nodes}
        for node in self.slow_nodes - rates.keys():
            run("tc", "qdisc", "delete", "dev", interface(node), "root")
        for node, rate in rates.items():
            run(*f"tc qdisc replace dev {interface(node)} root tbf rate {rate}kbit burst 4kb latency 100ms".split())
        self.slow_nodes = set(rates)
