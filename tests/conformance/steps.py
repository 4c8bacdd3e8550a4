"""Runs one scenario. Each `do_NAME` method is a step, and README.md describes them."""

import http.client
import json
import math
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import cached_property, partial

import demand
import order
from addresses import Addresses
from clients import Driver, DriverExited
from cluster import Member
from cluster_steps import ClusterSteps
from dns_steps import ALIVE, DnsSteps
from ledger import Ledger
from names import Names
from nodes import PATIENCE, cli, wait_until
from proxy import Fault, Network
from scheme_steps import SchemeSteps

DEADLINES_MS = {"endless": 60_000, "long": 30_000, "medium": 2_500, "short": 500}
OUTCOMES = {"refused": "not_applied", "unavailable": "not_applied", "unknown": "unknown", "fenced": "unknown"}
TIMEOUTS = ("unavailable", "unknown")
# More than any scenario leaves in a buffer.
DRAIN_CALLS = 1000
# The lowest retry budget of any client, which also allows a burst of 1 second's worth.
RETRIES_PER_SECOND = 50


def flags(options):
    return [text for name, value in options.items() for text in (f"--{name.replace('_', '-')}", value)]


def error_name(reply):
    """Returns the reply's error as a scenario writes it, or None. Checks the error's outcome."""
    error = reply.get("error")
    if not error:
        return None
    assert error["outcome"] == OUTCOMES.get(error["kind"]), f"the outcome does not match the kind: {error}"
    return f"refused:{error['code']}" if error["kind"] == "refused" else error["kind"]


class Run:
    """A scenario's own sequence, token, proxies and driver, on a cluster that it shares."""

    def __init__(self, case, scenario, cluster, command, client, owner=None):
        """Uses the sequence and token of `owner`, if that is given."""
        self.case = case
        self.scenario = scenario
        self.command = command
        self.client = client
        self.name = owner.name if owner else f"{scenario.name}{scenario.variant_number or ''}"
        self.directory = case.directory()
        self.cluster = cluster
        self.restored = None
        self.urls = cluster.urls
        self.token_file = (owner or self).directory / "token"
        self.log = self.directory / "driver.log"
        self.increment = int(scenario.sequence.get("increment", 1))
        if not owner:
            self.cli("sequence", "create", self.name, *flags(scenario.sequence))
            self.create_token()
        case.addCleanup(self.restart_killed_nodes)
        case.addCleanup(cluster.disks.repair)
        addresses = [member.api for member in cluster.members]
        host = ALIVE if scenario.dns else "127.0.0.1"
        self.network = Network(case, addresses, lambda: cluster.leader().kill(), host)
        self.addresses = Addresses(case, self.network, scenario)
        self.cluster_steps = ClusterSteps(self)
        self.scheme_steps = SchemeSteps(self)
        self.dns = DnsSteps(self, DEADLINES_MS[scenario.deadline]) if scenario.dns else None
        self.ledger = Ledger(self.network.delivered)
        self.calls = []
        self.workers = [
            Run(case, each, cluster, command, client, self if each.shares_sequence else None) for each in scenario.workers
        ]

    def create_token(self):
        token = {"scope": f"lease:{self.name}", **self.scenario.token}
        token["scope"] = token["scope"].format(name=self.name)
        self.cli("token", "create", self.name, "--out", self.token_file, *flags(token))

    def cli(self, *arguments):
        return self.cluster.cli_at(self.urls, *arguments)

    @cached_property
    def driver(self):
        """The driver, which starts at the first step that needs it."""
        return self.start_driver()

    @cached_property
    def three_drivers(self):
        return [self.driver, self.start_driver(), self.start_driver()]

    def start_driver(self):
        scenario = self.scenario
        command = self.command
        urls = self.network.urls
        pinned = json.loads(self.cluster.cli("status", "--json"))["cluster"] if scenario.pinned else None
        if scenario.pinned == "variable":
            command = ["env", f"HIGHWATER_CLUSTER_ID={pinned}", *command]
            pinned = None
        if scenario.reserve_variable:
            command = ["env", f"HIGHWATER_RESERVE={scenario.reserve_variable}", *command]
        if self.dns:
            command = [*self.dns.wrapper, *command]
            urls = self.dns.urls
        if scenario.bare:
            urls = self.scheme_steps.without_schemes(urls)
        driver = Driver(self.case, command, self.log)
        token_file = str(self.token_file) if scenario.sends_token else None
        settings = {"deadline_ms": DEADLINES_MS[scenario.deadline], "token_file": token_file}
        if scenario.max_age_ms is not None:
            settings["max_age_ms"] = scenario.max_age_ms
        if scenario.reserve_ms is not None:
            settings["reserve_ms"] = scenario.reserve_ms
        reply = driver.call("open", urls=urls, sequence=self.name, cluster_id=pinned, **settings)
        assert reply == {}, reply
        return driver

    def read_log(self):
        return self.log.read_text() if self.log.exists() else ""

    def step(self, do, **arguments):
        method = f"do_{do}"
        owner = next((steps for steps in (self.dns, self.cluster_steps, self.scheme_steps) if hasattr(steps, method)), self)
        getattr(owner, method)(**arguments)

    def finish(self):
        assert not self.network.fault, "the scenario must heal its fault, which checks that it fired"
        assert not self.cluster.disks.control.exists(), "the scenario must repair its disks"
        runs = [self, *self.workers]
        for index, run in enumerate(runs):
            for other in runs[:index]:
                if run.name == other.name:
                    run.ledger.assert_shares_no_grant(other.ledger)

    def expect(self, call, error=None, eventually=False):
        """Makes a call, and returns its reply if that is the expected success or error.

        On a busy machine, a short deadline can expire at any point of a call. Such a timeout proves nothing, so the
        call is repeated. A success never is.
        """
        expected = error if isinstance(error, list) else [error]
        fault = self.network.fault
        give_up = time.monotonic() + PATIENCE
        may_time_out = self.scenario.deadline in ("medium", "short") and (error or not fault)
        while True:
            reply = call()
            found = error_name(reply)
            if found in expected and (not found or not fault or fault.has_fired()):
                return reply
            repeats = found and (eventually or (may_time_out and found in TIMEOUTS))
            summary = reply.get("error") or f"success: {str(reply)[:200]}"
            assert repeats and time.monotonic() < give_up, f"expected {error or 'success'}, got {summary}"

    def take(self, calls, batch=1, callers=1):
        reply = self.driver.call("next", calls=calls, batch=batch, callers=callers)
        return {**reply, "ids": self.ledger.add_from_handle(reply["ids"])}

    def do_next(self, count=1, first=None, above=None, batch=1, callers=1, error=None, eventually=False, says=None):
        assert count % (batch * callers) == 0, "count must be a multiple of batch times callers"

        def call():
            reply = self.take(count // (batch * callers), batch, callers)
            assert not (error and reply["ids"]), f"expected {error}, got the id {reply['ids'][0]}"
            return reply

        reply = self.expect(call, error, eventually)
        assert not says or says in reply["error"]["text"].lower(), reply
        ids = reply["ids"]
        assert error or len(ids) == count, f"got {len(ids)} ids"
        if above == "workers":
            above = max(grant[-1] for worker in self.workers for grant in worker.network.delivered)
        assert above is None or int(above) < ids[0], f"expected an id above {above}, got {ids[0]}"
        if first is not None:
            for index, id in enumerate(ids):
                wanted = int(first) + index * self.increment
                assert id == wanted, f"expected {wanted}, got {id}"

    def do_quiet(self, pause_ms, settle, count):
        ids = []
        for _ in range(settle + count):
            ids += self.expect(lambda: self.take(1))["ids"]
            time.sleep(pause_ms / 1000)
        assert ids[-1] - ids[settle] == count - 1, f"the handle dropped ids: {ids}"

    def do_drain(self, error, highest=None):
        self.expect(lambda: self.take(DRAIN_CALLS), error)
        assert highest is None or self.ledger.highest <= highest, f"the handle returned {self.ledger.highest}"

    def do_stays_fenced(self) -> None:
        keys = set(self.network.leases)
        single = {"calls": 1, "batch": 1, "callers": 1}
        for op, fields in [
            ("next", single),
            ("next", {**single, "batch": 10}),
            ("next", {**single, "sequence": self.name}),
            ("lease", {"count": 1, "key": None}),
            ("lease", {"count": 1, "key": f"{self.name}-after-the-repeat"}),
            ("next", single),
        ]:
            reply = self.driver.call(op, **fields)
            assert error_name(reply) == "fenced" and not any(reply.get("ids", ())), f"{op} with {fields} got {reply}"
            text = reply["error"]["text"].lower()
            assert "restart" in text and "docs/guide/clients.md#fenced-refills" in text, text
        assert set(self.network.leases) == keys, "the client sent another lease"

    def do_lease_elsewhere(self, count: int, key: str) -> None:
        options = ["--url", ",".join(self.urls), "--token-file", self.token_file, "--timeout", f"{PATIENCE:.0f}s"]
        cli("lease", self.name, count, "--key", f"{self.name}-{key}", *options)

    def do_lease(self, count, first=None, key=None, error=None, attempts=None, says=None):
        key = key and f"{self.name}-{key}"

        def call():
            before = len(self.network.leases)
            reply = self.driver.call("lease", count=count, key=key)
            keys = self.network.leases[before:]
            if error == "unknown" and keys:
                assert error_name(reply) == "unknown", f"the lease was sent and not answered, but got {reply}"
            sent = max(map(keys.count, keys), default=0)
            assert sent <= (attempts or sent), f"the lease was sent {sent} times"
            return reply

        reply = self.expect(call, error)
        assert not says or says in reply["error"]["text"].lower(), reply
        if not error:
            lease = range(int(reply["first"]), int(reply["last"]) + 1, self.increment)
            self.ledger.add_lease(lease, key)
            assert len(lease) == count and (first is None or lease[0] == int(first)), f"got {lease}"

    def do_order(self, age_ms, rounds=1, holds=True):
        for _ in range(rounds):
            for call in order.run(self.three_drivers, age_ms / 1000):
                self.ledger.add(call.ids)
                self.calls.append(call)
        found = order.violations(self.calls, age_ms / 1000)
        assert holds == (not found), f"{len(found)} pairs of calls are out of order: {found[:1]}"

    def do_open_fails(self, matches):
        with suppress(DriverExited):
            self.start_driver()
            raise AssertionError("the client accepted its settings")
        assert re.search(matches, self.read_log(), re.IGNORECASE), f"the error does not match {matches}"

    def do_workers(self, stage):
        def work(worker):
            for step in getattr(worker.scenario, stage):
                try:
                    worker.step(**step)
                except Exception as error:
                    error.add_note(f"in {worker.scenario}, at {step}")
                    raise

        # A driver dies with the thread that started it, so this thread starts them all.
        for worker in self.workers:
            assert worker.driver
        with ThreadPoolExecutor(len(self.workers)) as pool:
            list(pool.map(work, self.workers))

    def do_use(self, count, every_ms, batch=1, growth=0, without_read_ms=None):
        read = self.network.sequence_read
        read.clear()
        period = every_ms / 1000
        seconds = without_read_ms / 1000 if without_read_ms else PATIENCE + period
        self.rounds = demand.run(partial(self.do_next, batch=batch), count, growth, period, seconds, read)
        if without_read_ms:
            self.do_has_not_read()
        else:
            assert read.wait(PATIENCE), "the handle never read its sequence, so it has no reserve"

    def do_has_not_read(self):
        assert not self.network.sequence_read.is_set(), "the handle read its sequence"

    def use_until(self, condition, calls=True):
        """Takes single ids, because only a call retries a failed refill. Returns whether the condition became true."""
        give_up = time.monotonic() + PATIENCE
        while not condition():
            if time.monotonic() > give_up:
                return False
            if calls:
                self.do_next()
            time.sleep(0.1)
        return True

    def do_await_reserve(self, seconds=None, ids=None, calls=True):
        self.reserve = ids or math.ceil(demand.lowest_rate(self.rounds) * seconds)
        is_buffered = self.use_until(lambda: self.ledger.unused() >= self.reserve, calls)
        assert is_buffered, f"the handle holds {self.ledger.unused()} ids instead of {self.reserve}"

    def do_take_reserve(self, within_ms=0, batch=1):
        leases = self.network.leases
        leases_before = len(leases)
        began = time.monotonic()
        parts = 20
        for part in range(parts):
            # No lease succeeds, so a call that waits for a refill fails.
            reply = self.take(len(range(part, self.reserve // batch, parts)), batch)
            assert not error_name(reply), f"the reserve of {self.reserve} ids ran out: {reply['error']}"
            time.sleep(within_ms / 1000 / parts)
        wait_until(lambda: len(leases) > leases_before)
        attempts = len(leases) - leases_before
        seconds = time.monotonic() - began
        assert attempts <= RETRIES_PER_SECOND * (1 + seconds), f"the client sent {attempts} leases in {seconds:.1f} s"

    def do_warned(self, says=None):
        def warnings():
            return re.findall(f"the reserve of {self.name} is limited.*", self.read_log())

        if says:
            self.use_until(warnings)
            assert len(warnings()) == 1 and says in warnings()[0], f"the client logged {warnings()}"
        else:
            assert not warnings(), f"the client logged {warnings()}"

    def do_leased(self, times_used_max):
        used = len(self.ledger.ids)
        leased = used + self.ledger.unused()
        assert leased <= times_used_max * used, f"the handle leased {leased} ids, and returned {used}"

    def do_logged_outage(self, event):
        if not self.client.outage_words:
            return
        start, end = (re.escape(words.format(name=self.name)) for words in self.client.outage_words)

        def events():
            return [found.lastgroup for found in re.finditer(f"(?P<start>{start})|(?P<end>{end})", self.read_log())]

        assert self.use_until(lambda: events()[-1:] == [event], calls=event == "end"), f"the client logged {events()}"
        # On a busy machine, a refill can also time out while the nodes run. That is another outage.
        logged = events()
        assert set(logged[::2]) == {"start"} and "start" not in logged[1::2], f"the client logged {logged}"

    def do_open_names(self, count):
        self.names = Names(self, count)

    def do_await_reserves_of_names(self, rounds_max):
        self.names.await_reserves(rounds_max)

    def do_take_from_names(self, batch):
        self.names.take_from_each(batch)

    def do_hung(self, at_most):
        assert 0 < self.network.most_hanging <= at_most, f"{self.network.most_hanging} refills hung concurrently"

    def do_idle(self, ms):
        time.sleep(ms / 1000)

    def do_granted(self, at_most):
        assert len(set(self.network.delivered)) <= at_most, f"the client got {self.network.delivered}"

    def do_restart(self):
        self.driver = self.start_driver()

    def do_fork(self, count, error=None):
        (texts,) = self.expect(lambda: self.driver.call("fork", calls=count), error)["ids"]
        assert len(self.ledger.add(texts)) == (0 if error else count), f"got {len(texts)} ids"

    def do_hedged(self):
        values = set(self.network.hedged)
        assert values == {"false", "true"}, f"Highwater-Hedged must be false in a lone attempt, true in a hedge: {values}"

    def do_sent(self, count: int, nodes: int = 1, pauses_ms: tuple[int, ...] = ()) -> None:
        lone = self.network.lone
        assert len(lone) == count and len({arrival.port for arrival in lone}) == nodes, f"the client sent {lone}"
        # A busy machine can only lengthen a pause. The margin is for clocks that count milliseconds.
        for index, pause_ms in enumerate(pauses_ms):
            assert lone[index + 1].seconds - lone[index].seconds > 0.8 * pause_ms / 1000, f"the client sent {lone}"

    def do_advance(self, to, changed=True):
        reply = self.expect(lambda: self.driver.call("advance", to=str(to)))
        assert reply == {"changed": changed}, reply
        assert self.network.last_advance_key, "the advance has no idempotency key"

    def do_retire(self):
        self.expect(lambda: self.driver.call("retire"))

    def do_change(self) -> None:
        if "changes" in self.client.capabilities:
            self.do_retire()
            assert json.loads(self.cli("sequence", "show", self.name, "--json"))["retired"], "the sequence is active"
        else:
            name = f"{self.name}_"
            self.expect(lambda: self.driver.call("create", sequence=name))
            self.cli("sequence", "show", name)

    def do_discard(self):
        self.accepted_at_discard = self.network.accepted
        self.expect(lambda: self.driver.call("discard"))

    def do_reconnected(self):
        assert self.accepted_at_discard < self.network.last_lease_connection, "the connection predates the discard"

    def do_cli(self, command):
        self.cli(*(word.format(name=self.name, token_file=self.token_file) for word in command.split()))

    def do_fault(self, kind, **options):
        self.network.inject(Fault(kind, **options))

    def do_slow_disks(self, ms):
        self.cluster.disks.delay(self.cluster.directory, ms)

    def do_hang_disk(self):
        self.cluster.disks.delay(self.cluster.leader().data, 0)

    def do_repair_disks(self):
        wait_until(self.cluster.disks.hit.exists)
        self.cluster.disks.repair()
        self.cluster.wait_until_ready()

    def do_await_fault(self):
        wait_until(self.network.fault.has_fired)

    def do_heal(self):
        self.do_await_fault()
        self.network.heal()
        self.restart_killed_nodes()

    def do_saw(self, code, at_most=None):
        seen = self.network.problems
        assert 0 < seen[code] <= (at_most or seen[code]), f"the nodes returned {dict(seen)}"

    def do_kill_nodes(self):
        for member in self.cluster.members:
            member.kill()

    def do_start_nodes(self):
        self.restart_killed_nodes()

    def do_snapshot_disk(self) -> None:
        (node,) = self.cluster.members
        node.kill()
        shutil.copytree(node.data, self.directory / "snapshot")
        self.restart_killed_nodes()

    def do_roll_back(self) -> None:
        (node,) = self.cluster.members
        node.kill()
        shutil.rmtree(node.data)
        shutil.move(self.directory / "snapshot", node.data)
        self.restart_killed_nodes()

    def do_backup(self):
        self.cli("backup", self.directory / "backup")

    def do_restore(self, advance_by=None):
        self.restored = self.start_restored_node(advance_by)
        self.do_route("restored")

    def start_restored_node(self, advance_by: int | None = None) -> Member:
        node = Member(self.case, 1, self.case.directory())
        options = ["--data-dir", node.data, "--listen", node.api, "--peer-listen", node.peer]
        advance = {None: ["--advance-suggested"], 0: ["--no-advance"]}.get(advance_by, ["--advance-by", advance_by])
        # The backup also has the small sequences of other scenarios, whose estimates are low.
        cli("restore", self.directory / "backup", *options, *advance, "--old-cluster-is-stopped", "--yes")
        node.start(*options[2:], *self.cluster.arguments)
        node.wait_until_ready()
        return node

    def do_restore_on_one_host(self):
        self.restored = self.start_waiting_node()
        self.network.proxies[0].target = self.restored.api

    def start_waiting_node(self) -> Member:
        node = Member(self.case, 1, self.case.directory())
        options = ["--data-dir", node.data, "--listen", node.api, "--peer-listen", node.peer]
        cli("restore", self.directory / "backup", *options, "--advance-by", 1000, "--old-cluster-is-stopped")
        hosts = [node.url, *self.cluster.urls[1:]]
        node.start(*options[2:], "--join", ",".join(hosts), *self.cluster.arguments)

        def is_waiting():
            with suppress(OSError), closing(http.client.HTTPConnection(node.api)) as connection:
                token = self.cluster.admin_token.read_text().strip()
                connection.request("GET", "/v1/cluster", headers={"Authorization": f"Bearer {token}"})
                return "restore_wait" in json.load(connection.getresponse())

        wait_until(is_waiting)
        return node

    def do_replace(self):
        self.restored = node = Member(self.case, 1, self.directory)
        node.start("--listen", node.api, "--peer-listen", node.peer, *self.cluster.arguments)
        node.wait_until_ready()
        self.do_route("restored")
        self.token_file.unlink()
        self.create_token()

    def do_route(self, to):
        (node,) = {"original": self.cluster.members, "restored": [self.restored]}[to]
        for run in [self, *self.workers]:
            (proxy,) = run.network.proxies
            proxy.target = node.api
        self.urls = [node.url]

    def restart_killed_nodes(self):
        killed = [member for member in self.cluster.members if not member.process]
        for member in killed:
            self.cluster.start(member)
        if killed:
            self.cluster.wait_until_ready()
