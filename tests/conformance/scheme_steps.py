"""Checks where a client uses TLS. Each `do_NAME` method is a step, and README.md describes them."""

from urllib.parse import urlsplit

from addresses import host_name
from cluster import claim_port
from nodes import wait_until
from proxy import Network, Proxy


class SchemeSteps:
    """The addresses without a scheme of a `Run`."""

    def __init__(self, run) -> None:
        self.run = run
        self.network = run.network

    def without_schemes(self, urls: list[str]) -> list[str]:
        """Returns HOST:PORT for each URL. Without a path prefix a client learns the members, so they get these too."""
        bare = self.run.scenario.bare
        addresses = [f"{url.hostname if bare is True else bare}:{url.port}" for url in map(urlsplit, urls)]
        if not self.network.advertised:
            self.network.advertised = {proxy.target: address for proxy, address in zip(self.network.proxies, addresses)}
        return addresses

    def do_await_handshake(self) -> None:
        # A JVM loads its trust store for the first handshake. On a busy machine, that outlasts a short deadline.
        def has_begun() -> bool:
            self.run.do_lease(count=1, error="unavailable")
            return self.network.rejected_handshakes > 0

        wait_until(has_begun)

    def do_tried_only_tls(self) -> None:
        def plain_requests() -> list[str]:
            return [host for host in self.network.hosts if host.startswith(host_name(1))]

        wait_until(lambda: self.network.rejected_handshakes or plain_requests())
        assert not plain_requests(), "the client sent a request without TLS"

    def do_redirect_is_ignored(self) -> None:
        run = self.run
        node = self.network.proxies[0]
        plain = Proxy(run.case, Network(run.case, [], None, None), node.target, node.host, claim_port(run.case))
        location = f"http://{host_name(1)}:{plain.port}/v1/sequences/{run.name}/leases"
        run.do_fault("proxy_error", status=307, location=location, times=1)
        # A library may retry at the same URL, or fail the call.
        run.driver.call("lease", count=1, key=None)
        run.do_heal()
        assert not plain.network.accepted, "the client followed the redirect"
