"""Uses many sequences through one client, whose token has a request limit."""

import http.client
import random
import time
from contextlib import closing

from demand import MEASUREMENT_SECONDS
from ledger import Ledger

# The slots of a client. Each stays unused for 1 s after a quota has rejected its request.
SLOTS = 4
# After this many calls, a round also requests a lease. A new name would exceed the agent's limit of 1,000.
CALLS_PER_LEASE = 100
# A pause of this length ends a measurement, even if the client's clock is coarse.
PAUSE_SECONDS = MEASUREMENT_SECONDS + 1


class Name:
    """A new sequence, and the client's handle for it."""

    def __init__(self, run, suffix):
        self.run = run
        self.name = f"{run.name}_{suffix}"
        self.ledger = Ledger(run.network.delivered_by_name[self.name])
        self.last_call = None  # the time at which it began
        self.longest_period = 0
        # The CLI would take too long for 1,000 names.
        headers = {"Authorization": f"Bearer {run.cluster.admin_token.read_text().strip()}"}
        with closing(http.client.HTTPConnection(run.cluster.members[0].api)) as node:
            node.request("PUT", f"/v1/sequences/{self.name}", "{}", {**headers, "Content-Type": "application/json"})
            response = node.getresponse()
            assert response.status == 201, response.read()

    def take(self, batch=1):
        began = time.monotonic()
        reply = self.run.driver.call("next", sequence=self.name, calls=1, batch=batch, callers=1)
        assert not reply.get("error"), f"a call for {self.name} failed: {reply['error']}"
        assert len(self.ledger.add_from_handle(reply["ids"])) == batch, reply
        self.longest_period = max(self.longest_period, time.monotonic() - (self.last_call or began))
        self.last_call = began

    def has_reserve(self):
        """Whether the unused ids cover the reserve at the lowest rate that the handle can have measured."""
        return self.ledger.unused() >= self.run.scenario.reserve_ms / 1000 / self.longest_period


class Names:
    def __init__(self, run, count):
        """Creates the sequences, and takes the first id of each."""
        self.run = run
        self.names = [Name(run, number) for number in range(count)]
        self.take_from_each(1)

    def take_from_each(self, batch):
        for name in self.names:
            name.take(batch)

    def await_reserves(self, rounds_max):
        """Takes one id per name and round. Each call ends a measurement, after which a rejected request is repeated."""
        began = time.monotonic()
        time.sleep(PAUSE_SECONDS)
        for round in range(rounds_max):
            # In a fixed order, the limit would be reached at the same names in each round.
            for number, name in enumerate(random.Random(round).sample(self.names, len(self.names)), 1):
                name.take()
                if number % CALLS_PER_LEASE == 0:
                    self.run.do_lease(count=1)
            time.sleep(PAUSE_SECONDS)
            lacking = sum(not name.has_reserve() for name in self.names)
            if not lacking:
                break
        assert not lacking, f"{lacking} names have no reserve after {rounds_max} rounds"
        rejections = self.run.network.optional_rejections
        seconds = time.monotonic() - began
        assert rejections <= SLOTS * (1 + seconds), f"the limit rejected {rejections} optional requests in {seconds:.0f} s"
