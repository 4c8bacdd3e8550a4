"""Plays the steps of a history. A step picks its hosts at random, and follows its runbooks without a pause."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random

from failure import CommandFailed, Failure
from machines import ADDRESSES, Machines
from manual import Manual
from plan import Plan
from runbooks import Runbooks
from tracing import trace
from worker import Worker
from workstation import CLONE, HOME, PRODUCTION, Workstation

# Under these settings, a busy machine causes no election and no timeout. Fewer heartbeats also save CPU time.
PATIENT_NODE = ["HIGHWATER_HEARTBEAT_MS=250", "HIGHWATER_ELECTION_TIMEOUT_MS=1000"]
PATIENT_COMMAND_TIMEOUT = "60s"


class History:
    def __init__(self, program: str, manual: Manual, plan: Plan, timing: str) -> None:
        self.plan = plan
        self.random = Random(plan.seed)
        self.hosts = ADDRESSES[: plan.size]
        self.worker = Worker(ADDRESSES)
        node_variables = PATIENT_NODE if timing == "patient" else []
        self.machines = Machines(program, plan.fsync_ms, node_variables, self.worker.require_grant)
        self.workstation = Workstation(program, PATIENT_COMMAND_TIMEOUT if timing == "patient" else "")
        self.runbooks = Runbooks(manual, self.workstation, self.machines)

    def play(self) -> None:
        self.deploy()
        for step in self.plan.steps:
            trace(f"=== {step} on {' '.join(self.hosts)}")
            getattr(self, step)()
        # The last gate has passed, so the cluster must survive the loss of any minority.
        for host in self.pick(len(self.hosts) // 2):
            self.machines.turn_off(host)
        self.worker.require_grant("after the last step and the loss of a minority")
        self.machines.check_slow_disks()

    def deploy(self) -> None:
        self.runbooks.deploy(self.hosts)
        self.worker.start(PRODUCTION / "ca.crt", (CLONE / "web.token").read_text().strip())

    def pick(self, count: int) -> list[str]:
        return self.random.sample(self.hosts, count)

    def in_turn(self) -> list[str]:
        return self.pick(len(self.hosts))

    def other_than(self, *excluded: str) -> str:
        return self.random.choice([host for host in self.hosts if host not in excluded])

    def unused_addresses(self, count: int) -> list[str]:
        return self.random.sample([address for address in ADDRESSES if address not in self.hosts], count)

    def restart(self) -> None:
        for host in self.in_turn():
            self.runbooks.restart(host)

    def renew(self) -> None:
        for host in self.in_turn():
            self.runbooks.renew(host)

    def replace_running(self) -> None:
        """Replaces the machine or only the data of every host."""
        for host in self.in_turn():
            self.runbooks.stop_old_host(host)
            if self.random.random() < 0.5:
                self.runbooks.install_new_host(host, self.other_than(host))
            self.runbooks.start_new_host(host)
            self.runbooks.finish_replacements()

    def replace_lost(self) -> None:
        """Loses every host, one or two at a time, as soon as the previous replacement has finished."""
        remaining = self.in_turn()
        while remaining:
            count = self.random.randint(1, len(self.hosts) // 2)
            lost = remaining[:count]
            del remaining[:count]
            for host in lost:
                self.machines.turn_off(host)
            for host in lost:
                self.runbooks.install_new_host(host, self.other_than(*lost))
                self.runbooks.start_new_host(host)
            self.runbooks.finish_replacements()

    def replace_at_new_address(self, old: str | None = None) -> None:
        old = old or self.other_than()
        (new,) = self.unused_addresses(1)
        self.runbooks.stop_old_host(old)
        self.machines.turn_off(old)
        self.runbooks.install_new_host(new, self.other_than(old))
        self.runbooks.start_new_host_at_another_address(old, new)
        self.runbooks.finish_replacements()
        self.hosts[self.hosts.index(old)] = new
        self.runbooks.update_cluster_file(self.hosts, [old])

    def replace_with_learner(self) -> None:
        """Replaces a host at a new address while another host is demoted."""
        learner, old = self.pick(2)
        self.runbooks.demote(learner)
        self.replace_at_new_address(old)
        self.runbooks.promote(learner)

    def move(self) -> None:
        old = self.other_than()
        (new,) = self.unused_addresses(1)
        self.runbooks.move(old, new, self.other_than(old))
        self.hosts[self.hosts.index(old)] = new
        self.runbooks.update_cluster_file(self.hosts)

    def demote(self) -> None:
        """Demotes and promotes every host, with or without a downtime in between."""
        for host in self.in_turn():
            self.runbooks.demote(host)
            if self.random.random() < 0.5:
                self.workstation.shell(f"ssh root@{host} systemctl restart highwater")
            self.runbooks.promote(host)

    def grow(self) -> None:
        new = self.unused_addresses(2)
        self.runbooks.grow(new, self.other_than())
        self.hosts += new
        self.runbooks.update_cluster_file(self.hosts)

    def shrink(self) -> None:
        removed = self.pick(2)
        self.hosts = [host for host in self.hosts if host not in removed]
        self.runbooks.shrink(self.hosts, removed)
        self.runbooks.update_cluster_file(self.hosts, removed)

    def restore(self) -> None:
        """Loses a majority: one disk is empty, one is corrupt, and a cluster of 5 also loses a machine."""
        directory = Path(tempfile.mkdtemp(dir=HOME))
        self.runbooks.back_up(directory)
        damaged = self.pick(len(self.hosts) // 2 + 1)
        with self.worker.planned_outage():
            self.machines[damaged[0]].lose_disk()
            self.machines[damaged[1]].corrupt_disk(self.random)
            for host in damaged[2:]:
                self.runbooks.install_new_host(host, self.other_than(host))
            self.runbooks.restore(self.hosts, self.other_than(), directory)
        for host in damaged:
            if (directory / f"{host}.backup").stat().st_size:
                raise Failure(f"the lost or corrupt disk of {host} gave a backup")
        self.runbooks.finish_restore(len(self.hosts), directory)

    def stop_one_too_many(self) -> None:
        """Stops a minority, and then tries each runbook that stops another host."""
        host, *stopped = self.pick(len(self.hosts) // 2 + 1)
        for each in stopped:
            self.runbooks.stop_old_host(each)
        for runbook in (self.runbooks.restart, self.runbooks.stop_old_host, self.runbooks.renew):
            self.require_rejection(runbook, host)
        for each in stopped:
            self.workstation.shell(f"ssh root@{each} systemctl start highwater")
        self.runbooks.finish_replacements()

    def require_rejection(self, runbook: Callable[[str], None], host: str) -> None:
        process = self.machines[host].service.process
        # A gate that waits would otherwise take its whole timeout.
        with self.workstation.timeout("2s"), contextlib.suppress(CommandFailed):
            runbook(host)
        self.worker.require_grant(f"after {runbook.__name__} of {host}")
        if self.machines[host].service.process is not process:
            raise Failure(f"{runbook.__name__} stopped {host}, which the quorum needed")
