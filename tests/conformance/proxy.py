"""HTTP proxies that stand between a client and its nodes, inject faults and record the responses."""

import http.client
import json
import socket
import ssl
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from typing import NamedTuple, Optional

from cluster import claim_port

# A client whose URLs have a path prefix does not use the members' own addresses.
PREFIX = "/proxied"
REQUEST_FAULTS = ("hang", "drop_request", "proxy_error")
REPLY_FAULTS = ("drop_reply", "hold_reply", "kill_leader")
# These hold the first reply back until a later request has reached a certain point.
RACES = ("only_first_replies", "first_replies_last", "later_requests_are_new")
# The first byte that a TLS client sends.
TLS_HANDSHAKE = b"\x16"


class Arrival(NamedTuple):
    port: int
    seconds: float


class Page(NamedTuple):
    status: int
    content_type: str
    body: bytes


NOT_FOUND = Page(404, "text/html", b"<h1>Not Found</h1>")


@dataclass
class Fault:
    """A fault and how often it has fired. README.md describes the kinds."""

    kind: str
    times: Optional[int] = None
    on: str = "leases"
    one_node: bool = False
    after: Optional[str] = None
    status: int = 502
    retry_after: int = 0
    location: Optional[str] = None
    first_node_hangs: bool = False
    fired: int = 0
    victim: Optional["Proxy"] = None
    healed: threading.Event = field(default_factory=threading.Event)
    first_may_reply: threading.Event = field(default_factory=threading.Event)

    def __post_init__(self):
        assert self.kind in ("refuse", *REQUEST_FAULTS, *REPLY_FAULTS, *RACES), f"{self.kind} is not a kind of fault"

    def has_fired(self):
        if self.kind in RACES:
            return self.first_may_reply.is_set()
        return self.fired >= (self.times or 1)

    def release(self):
        self.healed.set()
        self.first_may_reply.set()


def is_open(connection):
    """Whether the client has yet to close the connection."""
    try:
        return bool(connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    except OSError as error:
        return isinstance(error, BlockingIOError)


class Network:
    """One proxy per node. They share one fault at a time."""

    def __init__(self, case, addresses, kill_leader, host):
        self.lock = threading.Lock()
        self.kill_leader = kill_leader
        self.fault = None
        self.advertised: dict[str, str] = {}  # replacements for the nodes' addresses in the cluster's status
        self.served_routes: set[str] = set()  # the routes at which a node has returned a success
        self.header_ignored = False  # whether the proxies remove Highwater-Cluster, which an agent ignores
        self.leases_only = False  # whether the proxies respond to other requests with 404
        self.keeps_connections = False  # whether a connection to a node stays open as long as the client's
        self.tls: ssl.SSLContext | None = None
        self.routes: Counter[str] = Counter()  # the last path segment of each request
        self.hosts: list[str] = []  # the Host header of each request
        self.rejected_handshakes = 0  # attempts to use TLS at a proxy without it
        self.leases = []  # the key of each request, whether or not it was forwarded
        self.sequence_read = threading.Event()  # set by the first read of the sequence
        self.last_advance_key: str | None = None
        self.hedged = Counter()  # the values of the Highwater-Hedged header in leases
        self.lone: list[Arrival] = []  # the leases that were not hedges
        self.delivered = []  # the ranges in the responses that were passed on
        self.delivered_by_name = defaultdict(list)
        self.optional_rejections = 0  # reads and top-ups that exceeded a quota
        self.hanging = {}  # the sequence of each connection on which a client waits for a request that hangs
        self.most_hanging = 0  # the highest number of different sequences in `hanging`
        self.accepted = 0  # connections
        self.last_lease_connection = None  # the number of the connection that delivered the latest range
        self.problems = Counter()  # the nodes' error codes
        self.proxies = [Proxy(case, self, address, host, claim_port(case)) for address in addresses]
        self.urls = [f"http://{host}:{proxy.port}{PREFIX}" for proxy in self.proxies]
        case.addCleanup(lambda: self.fault and self.fault.release())

    def inject(self, fault):
        assert not self.fault, "the previous fault was not healed"
        self.fault = fault
        if fault.kind == "refuse":
            for proxy in self.proxies:
                proxy.stop()
            # Only the kernel sees the client's attempts, so make one here.
            for proxy in self.proxies:
                with socket.socket() as probe:
                    assert probe.connect_ex((proxy.host, proxy.port)), "the proxy still accepts connections"
            fault.fired = 1

    def heal(self):
        with self.lock:
            fault, self.fault = self.fault, None
        fault.release()
        if fault.kind == "refuse":
            for proxy in self.proxies:
                proxy.start()

    def fire(self, kinds, proxy, route):
        """Returns the current fault if it applies to this request, and counts it."""
        # The lock also holds back other requests until a leader is dead.
        with self.lock:
            fault = self.fault
            if not fault or fault.kind not in kinds or fault.on not in (route, "all") or fault.fired == fault.times:
                return None
            if fault.after and not self.problems[fault.after]:
                return None
            if fault.one_node and fault.victim not in (None, proxy):
                return None
            if fault.kind == "kill_leader":
                self.kill_leader()
            fault.victim = fault.victim or proxy
            fault.fired += 1
            return fault

    def hang_if_first_node(self, proxy: "Proxy", route: str) -> None:
        with self.lock:
            fault = self.fault
            if not fault or not fault.first_node_hangs or fault.on != route:
                return
            fault.victim = fault.victim or proxy
        if fault.victim is proxy:
            fault.healed.wait()
            raise ConnectionAbortedError

    def record_hang(self, connection, path):
        with self.lock:
            self.hanging = {other: name for other, name in self.hanging.items() if is_open(other)}
            self.hanging[connection] = path.partition("?")[0].removesuffix("/leases").rpartition("/")[2]
            self.most_hanging = max(self.most_hanging, len(set(self.hanging.values())))

    def join_race(self, route):
        """Returns the current race if this request takes part in it, and whether the request is the first."""
        with self.lock:
            fault = self.fault
            if not fault or fault.kind not in RACES or fault.on != route:
                return None, False
            fault.fired += 1
            return fault, fault.fired == 1

    def record(self, route, response, body, connection, is_optional):
        with self.lock:
            if response.status < 300:
                self.served_routes.add(route)
            if response.headers.get_content_type() == "application/problem+json":
                code = json.loads(body)["code"]
                self.problems[code] += 1
                self.optional_rejections += is_optional and code == "quota"
            elif route == "leases" and response.status < 300:
                grant = json.loads(body)
                self.delivered.append(range(int(grant["first"]), int(grant["last"]) + 1, int(grant["increment"])))
                self.delivered_by_name[grant["sequence"]].append(self.delivered[-1])
                self.last_lease_connection = connection


class Proxy:
    """Forwards the requests at one port to the node at `target`."""

    def __init__(self, case, network, target, host, port):
        self.network = network
        self.target = target
        self.host = host
        self.port = port
        self.connections = []
        self.start()
        case.addCleanup(self.stop)

    def start(self):
        self.listener = socket.create_server((self.host, self.port))
        self.acceptor = threading.Thread(target=self.accept, daemon=True)
        self.acceptor.start()

    def stop(self):
        with suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.acceptor.join()
        self.listener.close()
        self.disconnect()

    def disconnect(self) -> None:
        while self.connections:
            with suppress(OSError):
                self.connections.pop().shutdown(socket.SHUT_RDWR)

    def accept(self):
        with suppress(OSError):
            while True:
                connection, address = self.listener.accept()
                self.connections.append(connection)
                threading.Thread(target=self.serve, args=(connection, address), daemon=True).start()

    def serve(self, connection, address):
        # If the node is down or the client has left, the connection closes without a response.
        with connection, suppress(OSError, http.client.HTTPException):
            if tls := self.network.tls:
                # The original stays usable for `disconnect`.
                with tls.wrap_socket(connection.dup(), server_side=True) as secured:
                    Handler(secured, address, self)
            else:
                Handler(connection, address, self)

    def own_page(self, route: str) -> Page | None:
        """Returns the response to a request that the proxy does not forward."""
        return NOT_FOUND if self.network.leases_only and route != "leases" else None

    def next_target(self) -> str:
        return self.target


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self):
        super().setup()
        network = self.server.network
        with network.lock:
            network.accepted += 1
            self.number = network.accepted
        self.node: http.client.HTTPConnection | None = None

    def handle(self):
        if self.rfile.peek(1).startswith(TLS_HANDSHAKE):
            self.server.network.rejected_handshakes += 1
            # A node without TLS responds in this way.
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")
        else:
            super().handle()

    def finish(self):
        if self.node:
            self.node.close()
        super().finish()

    def query_node(self, request: bytes) -> tuple[http.client.HTTPResponse, bytes]:
        node = self.node = self.node or http.client.HTTPConnection(self.server.next_target())
        node.request(self.command, self.path.removeprefix(PREFIX), request or None, dict(self.headers))
        response = node.getresponse()
        body = response.read()
        if not self.server.network.keeps_connections:
            node.close()
            self.node = None
        return response, body

    def forward(self):
        proxy = self.server
        network = self.server.network
        assert "Transfer-Encoding" not in self.headers, "the proxy needs a Content-Length"
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        route = self.path.partition("?")[0].rpartition("/")[2]
        with network.lock:
            network.routes[route] += 1
            network.hosts.append(self.headers["Host"])
            if self.command == "GET" and "/v1/sequences/" in self.path:
                network.sequence_read.set()
            if route == "advance":
                network.last_advance_key = self.headers["Idempotency-Key"]
            if route == "leases":
                network.leases.append(self.headers["Idempotency-Key"])
                network.hedged[self.headers["Highwater-Hedged"]] += 1
                if self.headers["Highwater-Hedged"] == "false":
                    network.lone.append(Arrival(proxy.port, time.monotonic()))
        if page := proxy.own_page(route):
            self.respond(page.status, [("Content-Type", page.content_type)], page.body)
            return
        if network.header_ignored:
            del self.headers["Highwater-Cluster"]
        network.hang_if_first_node(proxy, route)
        race, is_first = network.join_race(route)
        if race and not is_first and race.kind == "only_first_replies":
            race.first_may_reply.set()
            race.healed.wait()
            raise ConnectionAbortedError
        if race and not is_first and race.kind == "later_requests_are_new":
            del self.headers["Idempotency-Key"]
        if fault := network.fire(REQUEST_FAULTS, proxy, route):
            if fault.kind == "proxy_error":
                header = ("Location", fault.location) if fault.location else ("Retry-After", str(fault.retry_after))
                self.respond(fault.status, [header], b"")
                return
            if fault.kind == "hang":
                network.record_hang(self.connection, self.path)
                fault.healed.wait()
            raise ConnectionAbortedError
        response, body = self.query_node(request)
        if route == "cluster":
            for address, replacement in network.advertised.items():
                body = body.replace(address.encode(), replacement.encode())
        if response.status < 300 and (fault := network.fire(REPLY_FAULTS, proxy, route)):
            if fault.kind != "hold_reply":
                raise ConnectionAbortedError
            fault.healed.wait()
        if is_first:
            race.first_may_reply.wait()
        network.record(route, response, body, self.number, "Highwater-Optional" in self.headers)
        self.respond(response.status, response.getheaders(), body)
        if race:
            race.first_may_reply.set()

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_DELETE = forward
