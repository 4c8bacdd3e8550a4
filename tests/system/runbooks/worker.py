"""The oracle: a worker that leases ids over HTTPS at every address, and knows nothing else about the cluster."""

from __future__ import annotations

import contextlib
import http.client
import json
import random
import ssl
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from failure import Failure
from tracing import trace

# The longest time without a grant. It is far above any failover, so that a busy machine does not reach it.
GRANT_TIMEOUT = 45
REQUEST_TIMEOUT = 6
# The longest time between two requests to one address, and that time while a check waits for a grant.
REQUEST_INTERVAL_MAX = 4
HURRIED_INTERVAL = 0.3


class Worker:
    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self.changed = threading.Condition()
        self.hurry = {address: threading.Event() for address in addresses}
        self.ranges: list[tuple[int, int]] = []
        self.last_errors: dict[str, str] = {}
        # The time at which the latest granted request was sent.
        self.granted_at = 0.0
        self.longest_pause = 0.0
        self.expects_grants = False

    def start(self, ca_certificate: Path, token: str) -> None:
        context = ssl.create_default_context(cafile=ca_certificate)
        for address in self.addresses:
            threading.Thread(target=self.lease_forever, args=[address, context, token], daemon=True).start()
        self.resume()

    def lease_forever(self, address: str, context: ssl.SSLContext, token: str) -> None:
        connection = http.client.HTTPSConnection(address, 7101, timeout=REQUEST_TIMEOUT, context=context)
        while True:
            self.hurry[address].clear()
            sent = time.monotonic()
            try:
                connection.request(
                    "POST", "/v1/sequences/photos/leases", b'{"count":10}', {"Authorization": f"Bearer {token}"}
                )
                response = connection.getresponse()
                body = json.loads(response.read())
                if response.status == 201:
                    self.record(int(body["first"]), int(body["last"]), sent)
                    self.last_errors.pop(address, None)
                else:
                    self.last_errors[address] = f"{response.status} {body.get('code')}"
            except (OSError, http.client.HTTPException) as error:
                self.last_errors[address] = type(error).__name__
                connection.close()
            self.hurry[address].wait(random.uniform(0, REQUEST_INTERVAL_MAX))

    def record(self, first: int, last: int, sent: float) -> None:
        with self.changed:
            self.ranges.append((first, last))
            if self.expects_grants:
                self.longest_pause = max(self.longest_pause, sent - self.granted_at)
            self.granted_at = max(self.granted_at, sent)
            self.changed.notify_all()

    def require_grant(self, occasion: str) -> None:
        """Waits until a request that is sent from now on is granted. Does nothing during a planned outage."""
        if not self.expects_grants:
            return
        now = time.monotonic()
        while self.granted_at < now:
            if time.monotonic() > now + GRANT_TIMEOUT:
                trace(f"the worker's last errors: {sorted(self.last_errors.items())}")
                raise Failure(f"no grant for {GRANT_TIMEOUT} s {occasion}")
            for event in self.hurry.values():
                event.set()
            with self.changed:
                self.changed.wait_for(lambda: self.granted_at >= now, HURRIED_INTERVAL)
        if self.longest_pause > GRANT_TIMEOUT:
            raise Failure(f"the grants paused for {self.longest_pause:.0f} s")

    def resume(self) -> None:
        with self.changed:
            self.granted_at = time.monotonic()
            self.expects_grants = True

    @contextlib.contextmanager
    def planned_outage(self) -> Iterator[None]:
        self.require_grant("before a planned outage")
        self.expects_grants = False
        yield
        self.resume()

    def check_uniqueness(self) -> None:
        ranges = sorted(self.ranges)
        for (_, last), (first, _) in zip(ranges, ranges[1:]):
            if first <= last:
                raise Failure(f"id {first} was granted twice")
