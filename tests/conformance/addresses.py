"""Decides what listens at each address that a client may know. README.md describes the occupants."""

import itertools
import socket
import ssl
import threading
from contextlib import ExitStack
from pathlib import Path

from nodes import cli
from proxy import NOT_FOUND, Network, Page, Proxy

PAGES = {
    "web_404": NOT_FOUND,
    "web_html": Page(200, "text/html", b"<h1>Welcome</h1>"),
    "web_json": Page(200, "application/json", b'{"status": "ok"}'),
}


def host_name(node: int) -> str:
    return f"node{node}.ids.test"


class WebServer(Proxy):
    """Responds to every request with the page that `target` names."""

    def own_page(self, route: str) -> Page:
        return PAGES[self.target]


class Frozen(Proxy):
    """Reads each request, and responds to none. `target` is an event that releases them."""

    def own_page(self, route: str) -> Page:
        self.target.wait()
        raise ConnectionAbortedError

    def stop(self) -> None:
        self.target.set()
        super().stop()


class Balancer(Proxy):
    """Forwards each request to the next address of the iterator `target`."""

    def next_target(self) -> str:
        return next(self.target)


class Authority:
    """A certificate authority (CA) for the proxies."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / "ca.crt"
        cli("cert", "ca", "--dir", directory)

    def server_context(self, *names: str) -> ssl.SSLContext:
        """Returns a context whose certificate is valid for these names, and for no IP address."""
        cli("cert", "node", *names, "--dir", self.directory, "--name", names[0])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.directory / f"{names[0]}.crt", self.directory / f"{names[0]}.key")
        return context


class Addresses:
    """The listeners at the ports of a `Run`'s proxies. Nodes are numbered from 1."""

    def __init__(self, case, network: Network, scenario) -> None:
        self.case = case
        self.network = network
        self.nodes = dict(enumerate(network.proxies, 1))
        self.hosts = {node: proxy.host for node, proxy in self.nodes.items()}  # each node's latest address
        self.other_api: str | None = None
        # The scenario's faults do not affect this network.
        self.foreign = Network(case, [], None, None)
        self.foreign.delivered = network.delivered
        self.authority = Authority(case.directory()) if scenario.tls else None
        tls = self.authority and self.authority.server_context(*map(host_name, self.nodes))
        for each in (network, self.foreign):
            each.header_ignored = scenario.header_ignored
            each.leases_only = scenario.leases_only
            each.keeps_connections = "connections" in scenario.token
            each.tls = tls
        self.proxies = list(network.proxies)
        self.listeners: dict[tuple[str, int], ExitStack] = {}
        for proxy in self.proxies:
            self.vacate(proxy.host, proxy.port).callback(proxy.stop)

    def vacate(self, host: str, port: int) -> ExitStack:
        """Closes the listener at this address and its connections. Returns the stack for the next listener."""
        if (host, port) not in self.listeners:
            self.listeners[host, port] = self.case.enter_context(ExitStack())
        self.listeners[host, port].close()
        return self.listeners[host, port]

    def occupy(self, node: int, occupant: str | list[str], host: str | None = None) -> None:
        """Replaces the listener at the node's port on `host`, which defaults to the node's latest address."""
        address = (host or self.hosts[node], self.nodes[node].port)
        listener = self.vacate(*address)
        if occupant == "dropping":
            # The kernel drops the packets of further connections while the backlog is full.
            listener.enter_context(socket.create_server(address, backlog=0))
            listener.enter_context(socket.create_connection(address))
        elif occupant == "hanging":
            listener.enter_context(socket.create_server(address))
        elif occupant != "refusing":
            self.proxies.append(self.start_proxy(node, occupant, address))
            listener.callback(self.proxies[-1].stop)

    def start_proxy(self, node: int, occupant: str | list[str], address: tuple[str, int]) -> Proxy:
        targets = {"original": self.nodes[node].target, "other": self.other_api}
        if isinstance(occupant, list):
            return Balancer(self.case, self.foreign, itertools.cycle([targets[each] for each in occupant]), *address)
        if occupant in PAGES:
            return WebServer(self.case, self.foreign, occupant, *address)
        if occupant == "frozen":
            return Frozen(self.case, self.foreign, threading.Event(), *address)
        if occupant == "wrong_certificate":
            network = Network(self.case, [], None, None)
            network.tls = self.authority.server_context("elsewhere.test")
            return Proxy(self.case, network, targets["original"], *address)
        return Proxy(self.case, self.network if occupant == "original" else self.foreign, targets[occupant], *address)

    def disconnect(self) -> None:
        for proxy in self.proxies:
            proxy.disconnect()
