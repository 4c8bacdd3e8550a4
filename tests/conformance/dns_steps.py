"""Gives a scenario's proxies host names. Each `do_NAME` method is a step, and README.md describes them."""

import ipaddress
import socket
import time

from nodes import PATIENCE, wait_until
from proxy import PREFIX, Network, Proxy
from resolver import Mode, Resolver

# Resolvers sort addresses by their similarity to the source address, so the dead one stays first.
DEAD, ALIVE = "127.0.0.1", "127.0.0.3"
DEFAULT_TIMEOUT_SECONDS = 5
# A client may reuse a probe's result for this long. See "Host names" in docs/internals/clients.md.
PROBE_REUSE_SECONDS = 1.0


class DnsSteps:
    """The name server of a `Run`, and the client's URLs."""

    def __init__(self, run, deadline_ms: int) -> None:
        self.run = run
        scenario = run.scenario
        self.proxies: dict[str, Proxy] = {f"node{n}.ids.test": proxy for n, proxy in enumerate(run.network.proxies, 1)}
        self.first = run.network.proxies[0]
        self.dead_addresses = [self.open_dead_address()] if scenario.dead_address else []
        # As with the defaults of both, a silent name server must outlast the deadline.
        timeout_seconds = max(DEFAULT_TIMEOUT_SECONDS, deadline_ms // 1000)
        self.resolver = Resolver(run.case, self.first.port, Mode(scenario.dns), self.addresses_of, timeout_seconds)
        named = {proxy.target: f"{name}:{proxy.port}" for name, proxy in self.proxies.items()}
        if scenario.discovery:
            run.network.advertised = named
            self.urls = [f"http://{named[self.first.target]}"]
        else:
            self.urls = [f"http://{address}{PREFIX}" for address in named.values()]

    def open_dead_address(self) -> str:
        # The kernel drops the packets of further connections while the backlog is full.
        self.run.case.enter_context(socket.create_server((DEAD, self.first.port), backlog=0))
        self.run.case.enter_context(socket.create_connection((DEAD, self.first.port)))
        return DEAD

    def addresses_of(self, name: str) -> list[str]:
        return [*self.dead_addresses, self.proxies[name].host] if name in self.proxies else []

    def do_dns(self, mode: str, **options: int) -> None:
        self.resolver.switch(Mode(mode, **options))

    def do_await_lookups(self) -> None:
        wait_until(lambda: self.resolver.mode.queried >= self.proxies.keys())

    def do_reconnect(self) -> None:
        give_up = time.monotonic() + PATIENCE
        # A connection can use a lookup from the previous mode, so a round may cause no query.
        while time.monotonic() < give_up:
            for proxy in self.proxies.values():
                proxy.disconnect()
            self.run.do_lease(count=1)
            if self.resolver.mode.queried:
                return
            time.sleep(0.1)
        raise AssertionError("new connections caused no lookup")

    def do_move(self, nodes: list[int]) -> None:
        for number in nodes:
            proxy = self.run.network.proxies[number - 1]
            proxy.stop()
            proxy.host = str(ipaddress.ip_address(proxy.host) + 1)
            proxy.start()

    def do_reuse_address(self) -> None:
        usable_at = time.monotonic() + PROBE_REUSE_SECONDS
        node = self.run.start_restored_node()
        time.sleep(max(usable_at - time.monotonic(), 0))
        # The ledger accepts no grant of this network.
        self.foreign = Network(self.run.case, [], None, ALIVE)
        Proxy(self.run.case, self.foreign, node.api, self.first.port)

    def do_only_probed(self) -> None:
        wait_until(lambda: self.foreign.routes)
        assert set(self.foreign.routes) == {"cluster"}, f"the other cluster received {dict(self.foreign.routes)}"
