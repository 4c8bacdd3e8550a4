"""Starts real clusters whose nodes can be killed and restarted."""

import json
import os
import random
import signal
import socket
import subprocess
import tempfile
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from nodes import PATIENCE, cli, throwaway_environment, wait_until

# Below the ephemeral ports, so that an outgoing connection cannot take the port of a node that is down.
PORTS = range(22500, 23000)
# The arguments under which a busy machine causes no election.
STABLE_LEADER: tuple[str, ...] = ("--election-timeout-ms", "2000")


def claim_port(case):
    """Returns a free TCP port that no other test chooses until the case's cleanup.

    A node releases its TCP ports while it is down. Like `ClaimedPort` in crates/harness, the claim therefore holds
    the UDP port with the same number.
    """
    for port in random.sample(PORTS, len(PORTS)):
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind(("127.0.0.1", port))
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            claim.close()
        else:
            case.addCleanup(claim.close)
            return port
    raise AssertionError(f"no port is free in {PORTS}")


class Member:
    """One node with fixed ports and a stable leader."""

    def __init__(self, case, number, directory, wrapper=()):
        self.number = number
        self.wrapper = wrapper
        self.api, self.peer = (f"127.0.0.1:{claim_port(case)}" for _ in range(2))
        self.url = f"http://{self.api}"
        self.data = directory / f"data-{number}"
        self.log = directory / f"{number}.log"
        self.process = None
        case.addCleanup(self.kill)

    def start(self, *arguments):
        (self.data / "ready.json").unlink(missing_ok=True)
        # DIES_WITH_TEST would kill the node as soon as the thread that started it exits.
        command = [*self.wrapper, os.environ["HIGHWATER_TEST_PROGRAM"], "serve", *STABLE_LEADER, "--end-with-stdin"]
        command += ["--data-dir", self.data]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [*command, *arguments], env=throwaway_environment(), stdin=subprocess.PIPE, stdout=log, stderr=log
            )

    def wait_until_ready(self):
        ready = self.data / "ready.json"
        wait_until(lambda: ready.exists() or self.process.poll() is not None)
        assert ready.exists(), self.log.read_text()

    def is_serving(self):
        with closing(HTTPConnection(self.api, timeout=PATIENCE)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None


class Cluster:
    """A cluster without tokens, which the case's cleanup stops. Every node gets `arguments`, and runs under `wrapper`."""

    def __init__(self, case, size=3, arguments=(), wrapper=()):
        directory = tempfile.TemporaryDirectory()
        case.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.arguments = arguments
        self.members = [Member(case, number, self.directory, wrapper) for number in range(1, size + 1)]
        self.urls = [member.url for member in self.members]
        entries = [f'[[node]]\nid = {m.number}\napi = "{m.api}"\npeer = "{m.peer}"\n' for m in self.members]
        (self.directory / "cluster.toml").write_text('[cluster]\nname = "test"\n' + "".join(entries))
        for member in self.members:
            self.start(member)
        if size > 1:
            self.delay_first_election()
        self.wait_until_ready()

    def delay_first_election(self):
        """Pauses node 1 until the others can vote, like `bootstrap` in tests/support/cluster.rs."""
        first, *others = self.members
        wait_until(lambda: all("cluster formed" in member.log.read_text() for member in others))
        first.process.send_signal(signal.SIGSTOP)
        for member in others:
            member.wait_until_ready()
        first.process.send_signal(signal.SIGCONT)

    def cli(self, *arguments):
        return cli(*arguments, "--url", ",".join(self.urls), "--timeout", f"{PATIENCE:.0f}s")

    def start(self, member):
        member.start("--cluster", self.directory / "cluster.toml", "--node", str(member.number), *self.arguments)

    def wait_until_ready(self):
        for member in self.members:
            member.wait_until_ready()
        self.cli("wait", "--ready", "--members", len(self.members))
        # A node can report a leader just before it serves leases, and not every client retries until then.
        for member in self.members:
            wait_until(member.is_serving)

    def leader(self):
        """Waits until the cluster has a leader, and returns it."""
        found = []

        def has_leader():
            number = json.loads(self.cli("cluster", "status", "--json")).get("leader")
            found.extend(member for member in self.members if member.number == number and member.process)
            return found

        wait_until(has_leader)
        return found[0]

    def kill_leader(self):
        """Sends SIGKILL to the leader, waits for a new one, restarts the node and waits until all are ready."""
        leader = self.leader()
        leader.kill()
        if len(self.members) > 2:  # a smaller cluster has no quorum without the node
            self.leader()
        self.start(leader)
        self.wait_until_ready()
