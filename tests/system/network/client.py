"""Sends HTTP requests to the nodes: the background load, and single calls."""

from __future__ import annotations

import http.client
import itertools
import json
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from topology import API_PORT, address

# A long name gives a large entry for little CPU time.
SEQUENCE = "photos".ljust(100, "x")
# The default time that a node gives a lease.
LEASE_TIMEOUT = 5
REQUEST_INTERVAL = 0.5


class Size(Enum):
    """The number of leases in one request. The log entry of a large batch needs several packets."""

    SINGLE = 1
    LARGE = 40


IDLE: tuple[Size, ...] = ()
MIXED = (Size.SINGLE, Size.LARGE)


@dataclass(frozen=True)
class Grant:
    node: int
    size: Size
    sent: float
    received: float
    # The first and the last id of each range.
    ranges: list[tuple[int, int]]


def call(node: int, method: str, path: str, body: object = None, timeout: float = LEASE_TIMEOUT + 1) -> tuple[int, str]:
    """Returns the status and the body of the response, or 0 and the error if no response arrives."""
    connection = http.client.HTTPConnection(address(node), API_PORT, timeout=timeout)
    try:
        connection.request(method, path, None if body is None else json.dumps(body).encode())
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        connection.close()


def metrics(node: int) -> dict[str, float]:
    """Returns a node's metrics, or none if the node does not respond."""
    status, text = call(node, "GET", "/metrics", timeout=2)
    if status != 200:
        return {}
    samples = (line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("highwater_"))
    return {name: float(value) for name, value in samples}


def repeated_id(grants: Sequence[Grant]) -> int | None:
    ranges = sorted(each for grant in grants for each in grant.ranges)
    return next((first for (_, last), (first, _) in zip(ranges, ranges[1:]) if first <= last), None)


class Load:
    """Requests to every node at a fixed rate, so a request that hangs does not delay the next."""

    def __init__(self, nodes: Sequence[int]) -> None:
        self.nodes = nodes
        # The sizes that each node receives in turn.
        self.sizes = IDLE
        # The time between two requests to a node.
        self.interval = REQUEST_INTERVAL
        self.grants: list[Grant] = []
        self.last_errors: dict[int, str] = {}
        threading.Thread(target=self.send, daemon=True).start()

    def send(self) -> None:
        """Sends requests until the trial's process exits."""
        for turn in itertools.count():
            for node in self.nodes:
                if sizes := self.sizes:
                    threading.Thread(target=self.lease, args=[node, sizes[turn % len(sizes)]], daemon=True).start()
                time.sleep(self.interval / len(self.nodes))

    def lease(self, node: int, size: Size) -> None:
        sent = time.monotonic()
        status, text = call(node, "POST", "/v1/leases", [{"sequence": SEQUENCE}] * size.value)
        if status not in (200, 201):
            self.last_errors[node] = f"{status} {text}"
            return
        ranges = [(int(grant["first"]), int(grant["last"])) for grant in json.loads(text)["grants"]]
        self.grants.append(Grant(node, size, sent, time.monotonic(), ranges))
        self.last_errors.pop(node, None)

    def has_grant(self, nodes: Sequence[int], size: Size, since: float, deadline: float) -> bool:
        """Returns whether one of `nodes` has granted a request that began and ended in this period."""
        timely = (grant for grant in self.grants if grant.sent >= since and grant.received <= deadline)
        return any(grant.node in nodes and grant.size == size for grant in timely)
