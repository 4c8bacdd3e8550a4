"""Gives a scenario's proxies host names. Each `do_NAME` method is a step, and README.md describes them."""

import ipaddress
import time

from addresses import host_name
from nodes import PATIENCE, wait_until
from proxy import PREFIX
from resolver import Mode, Resolver

# Resolvers sort addresses by their similarity to the source address, so this order holds.
FIRST, ALIVE = "127.0.0.1", "127.0.0.3"
DEFAULT_TIMEOUT_SECONDS = 5


class DnsSteps:
    """The name server of a `Run`, and the client's URLs."""

    def __init__(self, run, deadline_ms: int) -> None:
        self.run = run
        self.addresses = run.addresses
        scenario = run.scenario
        proxies = self.addresses.nodes
        self.records = {host_name(node): [ALIVE] for node in proxies}
        if scenario.dead_address:
            self.do_add_address(1, "dropping")
        # As with the defaults of both, a silent name server must outlast the deadline.
        timeout_seconds = max(DEFAULT_TIMEOUT_SECONDS, deadline_ms // 1000)
        self.resolver = Resolver(run.case, proxies[1].port, Mode(scenario.dns), self.addresses_of, timeout_seconds)
        self.wrapper = self.resolver.wrapper
        if authority := self.addresses.authority:
            # The Rust library reads no variable of its own, so its driver gets the CA as the platform's trust store.
            self.wrapper = [*self.wrapper, "env", f"HIGHWATER_CA_CERT={authority.file}", f"SSL_CERT_FILE={authority.file}"]
        scheme = "https" if scenario.tls else "http"
        named = {proxy.target: f"{host_name(node)}:{proxy.port}" for node, proxy in proxies.items()}
        if scenario.discovery:
            run.network.advertised = named
            self.urls = [f"{scheme}://{named[proxies[1].target]}"]
        else:
            self.urls = [f"{scheme}://{address}{PREFIX}" for address in named.values()]

    def addresses_of(self, name: str) -> list[str]:
        return self.records.get(name, [])

    def do_dns(self, mode: str, **options: int) -> None:
        self.resolver.switch(Mode(mode, **options))

    def do_await_lookups(self) -> None:
        wait_until(lambda: self.resolver.mode.queried >= self.records.keys())

    def do_reconnect(self) -> None:
        give_up = time.monotonic() + PATIENCE
        # A connection can use a lookup from the previous mode, so a round may cause no query.
        while time.monotonic() < give_up:
            self.addresses.disconnect()
            self.run.do_lease(count=1)
            if self.resolver.mode.queried:
                return
            time.sleep(0.1)
        raise AssertionError("new connections caused no lookup")

    def do_move(self, nodes: list[int], to: str = "original", leaving: str = "refusing") -> None:
        hosts = self.addresses.hosts
        for node in nodes:
            if leaving != "original":
                self.addresses.occupy(node, leaving)
            hosts[node] = str(ipaddress.ip_address(hosts[node]) + 1)
            self.addresses.occupy(node, to)
            self.records[host_name(node)] = [hosts[node]]

    def do_add_address(self, node: int, by: str) -> None:
        self.addresses.occupy(node, by, FIRST)
        self.records[host_name(node)] = [FIRST, self.addresses.hosts[node]]

    def do_delete_names(self, nodes: list[int]) -> None:
        for node in nodes:
            del self.records[host_name(node)]
