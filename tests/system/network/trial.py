"""Runs one cluster under changing faults, and checks its properties. Seeds and scenarios both use it."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from functools import partial

import topology
from client import LEASE_TIMEOUT, MIXED, SEQUENCE, Load, Size, call, metrics, repeated_id
from disks import Disks
from faults import Down, Fault, Loss, lasting, of_kind
from model import Model
from name_servers import NameServers
from processes import Processes
from router import Router
from violation import Property, Violation

GRANT_TIMEOUT = 10
# The age of a state from which `status` must be true.
STATUS_SECONDS = 10
# The time for a grant that `status` has promised, while packets are lost at random. No report can predict a single lease then.
RANDOM_LOSS_TIMEOUT = 30
RECOVERY_TIMEOUT = 30
# A `status` command that takes longer has claimed nothing.
STATUS_TIMEOUT = 6
POLL_INTERVAL = 0.1


def note(text: str) -> None:
    """Prints a line of the trace, with the time in the format of the nodes' logs."""
    now = f"{datetime.now(timezone.utc):%H:%M:%S.%f}"[:-3]
    # A single write keeps the lines of several threads apart.
    print(f"{now} {text}\n", end="", flush=True)


class Trial:
    def __init__(self, program: str, size: int) -> None:
        self.program = program
        self.nodes = list(range(1, size + 1))
        topology.build(self.nodes)
        self.router = Router()
        self.name_servers = NameServers(self.nodes)
        self.disks = Disks()
        self.model = Model(self.nodes)
        self.load = Load(self.nodes)
        self.faults: list[Fault] = []
        self.state_began = time.monotonic()

    def start(self, options: Callable[[int], Sequence[str]] = lambda node: ()) -> None:
        """Starts the nodes, each with its further options of `serve`, and then the load."""
        self.processes = Processes(self.program, {node: options(node) for node in self.nodes})
        self.processes.apply([])
        self.expect_healthy()
        self.submit("PUT", f"/v1/sequences/{SEQUENCE}", {})
        self.expect_grants()

    def change(self, add: Sequence[Fault] = (), heal: Sequence[Fault] = ()) -> None:
        """Begins a new state. The faults of the network take effect before processes stop or start."""
        self.model.leave(time.monotonic())
        self.faults = [fault for fault in lasting(self.faults) if fault not in heal] + list(add)
        note(f"faults: {', '.join(map(str, self.faults)) or 'none'}")
        self.router.apply(self.faults)
        self.name_servers.apply(self.faults)
        self.disks.apply(self.faults)
        self.processes.apply(self.faults)
        self.state_began = time.monotonic()
        self.model.enter(self.faults, self.state_began)

    def freeze(self, node: int, milliseconds: int) -> None:
        """Pauses a node within the current state. Two calls of `change` would take too long for a short pause."""
        began = time.monotonic()
        self.processes.nodes[node].send(signal.SIGSTOP)
        time.sleep(milliseconds / 1000)
        self.processes.nodes[node].send(signal.SIGCONT)
        note(f"node {node} was frozen for {(time.monotonic() - began) * 1000:.0f} ms")

    def hold(self, seconds: float) -> None:
        """Returns once the state has lasted this long."""
        self.wait_until(lambda: False, self.state_began + seconds)

    def wait_until(self, condition: Callable[[], bool], deadline: float) -> bool:
        while time.monotonic() < deadline:
            self.processes.check_alive()
            if condition():
                return True
            time.sleep(POLL_INTERVAL)
        return condition()

    def by_role(self) -> list[int]:
        """Returns all nodes by id, except that the leader comes first. Without faults, it waits for a leader."""
        if not self.faults:
            self.wait_until(lambda: self.leader() is not None, time.monotonic() + GRANT_TIMEOUT)
        leader = self.leader()
        note(f"leader: {leader}")
        return sorted(self.nodes, key=lambda node: node != leader)

    def leader(self) -> int | None:
        """Returns the running node that leads in the highest term."""
        with ThreadPoolExecutor() as pool:
            reports = dict(zip(self.model.running(), pool.map(metrics, self.model.running())))
        terms = {node: report["highwater_term"] for node, report in reports.items() if report.get("highwater_leads")}
        return max(terms, key=lambda node: terms[node], default=None)

    def term(self) -> int:
        return int(max(metrics(node).get("highwater_term", 0) for node in self.model.running()))

    def status(self, node: int, *options: str) -> tuple[bool, str]:
        """Runs `highwater status` against a node, and returns whether it succeeded, and its output."""
        command = [self.program, "status", "--url", f"http://{topology.address(node)}:{topology.API_PORT}", *options]
        try:
            done = subprocess.run(
                command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=STATUS_TIMEOUT
            )
        except subprocess.TimeoutExpired:
            return False, f"no result after {STATUS_TIMEOUT} s"
        return done.returncode == 0, done.stdout.strip()

    def expect_grant(self, violated: Property, nodes: Sequence[int], size: Size, since: float, deadline: float) -> None:
        if not self.wait_until(lambda: self.load.has_grant(nodes, size, since, deadline), deadline):
            raise Violation(
                violated, f"no {size.name.lower()} lease succeeded at nodes {nodes} for {deadline - since:.0f} s"
            )

    def expect_grants(self) -> None:
        """Checks that the cluster grants requests of both sizes from now on, if the model demands it."""
        now = time.monotonic()
        self.load.sizes = MIXED
        majority_from = self.model.majority_linked_from()
        if majority_from is None:
            note("no majority has working links")
            return
        for size in Size:
            self.expect_grant(Property.GRANT, self.nodes, size, now, max(now, majority_from) + GRANT_TIMEOUT)
        note(f"a majority has working links, and granted after {time.monotonic() - now:.1f} s")

        all_from = self.model.linked_from(self.model.running())
        if all_from is None:
            return
        for node in self.model.running():
            for size in Size:
                self.expect_grant(Property.EVERY_NODE, [node], size, now, max(now, all_from) + GRANT_TIMEOUT)

    def expect_promised_grant(self, violated: Property, groups: Sequence[Sequence[int]], timeout: float) -> None:
        """Checks that some node in each group grants requests of both sizes from now on."""
        now = time.monotonic()
        self.load.sizes = MIXED
        if any(fault.percent < 100 for fault in of_kind(Loss, self.faults)):
            timeout = RANDOM_LOSS_TIMEOUT
        for group in groups:
            for size in Size:
                self.expect_grant(violated, group, size, now, now + timeout)

    def check_health_report(self) -> None:
        """Checks that every node grants if any node reports a healthy cluster."""
        self.hold(STATUS_SECONDS)
        with ThreadPoolExecutor() as pool:
            reports = list(pool.map(lambda node: self.status(node, "--check"), self.model.running()))
        for node, (_, text) in zip(self.model.running(), reports):
            note(f"status --check at node {node}: {text}")
        if any(is_healthy for is_healthy, _ in reports):
            self.expect_promised_grant(Property.HEALTHY, [[node] for node in self.nodes], LEASE_TIMEOUT)

    def stop_approved_node(self, candidates: Sequence[int], by: signal.Signals) -> list[Fault]:
        """Stops the first running candidate that `--can-stop` approves, and checks that the cluster still grants.

        Returns the faults that it has added.
        """
        self.hold(STATUS_SECONDS)
        running = self.model.running()
        candidates = [node for node in candidates if node in running]
        # An operator runs the command on the host that is about to stop.
        with ThreadPoolExecutor() as pool:
            reports = list(pool.map(lambda node: self.status(node, "--can-stop", str(node)), candidates))
        for node, (is_approved, text) in zip(candidates, reports):
            note(f"status --can-stop {node}: {text}")
            if is_approved:
                stop = Down(frozenset([node]), by)
                self.change(add=[stop])
                self.expect_promised_grant(Property.CAN_STOP, [self.nodes], GRANT_TIMEOUT)
                return [stop]
        return []

    def expect_healthy(self) -> None:
        deadline = time.monotonic() + RECOVERY_TIMEOUT
        for node in self.nodes:
            if not self.wait_until(partial(self.reports_healthy, node), deadline):
                raise Violation(Property.RECOVERY, f"node {node} reports no healthy cluster after {RECOVERY_TIMEOUT} s")

    def reports_healthy(self, node: int) -> bool:
        # Readiness is much cheaper to poll than the command.
        return call(node, "GET", "/readyz")[0] == 200 and self.status(node, "--check")[0]

    def submit(self, method: str, path: str, body: object) -> None:
        """Applies an idempotent change at any running node."""

        def is_applied() -> bool:
            return any(call(node, method, path, body)[0] in (200, 201) for node in self.model.running())

        if not self.wait_until(is_applied, time.monotonic() + RECOVERY_TIMEOUT):
            raise Violation(Property.GRANT, f"{method} {path} failed for {RECOVERY_TIMEOUT} s")

    def finish(self) -> None:
        """Heals all faults, and checks that the cluster recovers."""
        self.change(heal=self.faults)
        self.expect_grants()
        self.expect_healthy()

    def check_uniqueness(self) -> None:
        repeated = repeated_id(self.load.grants)
        if repeated is not None:
            raise Violation(Property.UNIQUE, f"id {repeated} was granted twice")

    def print_diagnosis(self) -> None:
        note(f"working connections in the model: {' '.join(f'{a}>{b}' for a, b in sorted(self.model.working))}")
        for node, error in sorted(self.load.last_errors.copy().items()):
            note(f"last error of node {node}: {error[:200]}")
        with ThreadPoolExecutor() as pool:
            reports = list(pool.map(lambda node: self.status(node)[1], self.model.running()))
        for node, text in zip(self.model.running(), reports):
            note(f"status at node {node}:\n{text}")
