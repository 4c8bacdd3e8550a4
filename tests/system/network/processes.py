"""Runs the process of each node, and injects the faults of processes and of their output."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from disks import preload_variables
from faults import BlockedOutput, Down, Fault, Frozen, Restart, nodes_with, of_kind
from topology import API_PORT, PEER_PORT, SCRATCH, address, at_node, host_name
from violation import Property, Violation

CLUSTER_FILE = SCRATCH / "cluster.toml"
EXIT_TIMEOUT = 30
FILLER = b"\0"


class LogPipe:
    """The pipe on a node's standard error. A thread copies it to the log file, unless it is blocked."""

    def __init__(self, node: int) -> None:
        self.path = SCRATCH / f"node{node}.pipe"
        os.mkfifo(self.path)
        self.pipe = os.open(self.path, os.O_RDWR | os.O_NONBLOCK)
        self.file = open(SCRATCH / f"node{node}.log", "ab", buffering=0)
        self.unblocked = threading.Event()
        self.unblocked.set()
        self.reading = threading.Lock()
        threading.Thread(target=self.copy, daemon=True).start()

    def copy(self) -> None:
        """Copies the output until the trial's process exits."""
        while self.unblocked.wait():
            select.select([self.pipe], [], [])
            with self.reading:
                if self.unblocked.is_set():
                    self.file.write(os.read(self.pipe, 1 << 16).replace(FILLER, b""))

    def block(self) -> None:
        with self.reading:
            self.unblocked.clear()
        # A pipe has a fixed capacity, and nothing reads it now.
        for size in (select.PIPE_BUF, 1):
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(self.pipe, FILLER * size)

    def unblock(self) -> None:
        self.unblocked.set()


class Node:
    def __init__(self, program: str, node: int, options: Sequence[str]) -> None:
        self.id = node
        self.log = LogPipe(node)
        self.process: subprocess.Popen[bytes] | None = None
        self.command = [*at_node(node), program, "serve", "--insecure", *options]
        self.command += ["--cluster", str(CLUSTER_FILE), "--node", str(node), "--data-dir", str(SCRATCH / f"data{node}")]
        self.command += ["--peer-listen", f"0.0.0.0:{PEER_PORT}"]

    def start(self) -> None:
        if self.process is not None:
            return
        environment = {**os.environ, "HIGHWATER_REQUIRE_INIT": "false", **preload_variables(self.id)}
        with open(self.log.path, "wb") as pipe:
            self.process = subprocess.Popen(
                self.command, env=environment, stdin=subprocess.DEVNULL, stdout=self.log.file, stderr=pipe
            )

    def send(self, number: signal.Signals) -> None:
        if self.process is not None:
            self.process.send_signal(number)

    def stop(self, by: signal.Signals) -> None:
        if self.process is None:
            return
        self.send(by)
        self.send(signal.SIGCONT)
        try:
            self.process.wait(EXIT_TIMEOUT)
        except subprocess.TimeoutExpired:
            raise Violation(Property.EXIT, f"node {self.id} still runs {EXIT_TIMEOUT} s after {by.name}") from None
        self.process = None


class Processes:
    def __init__(self, program: str, options: dict[int, Sequence[str]]) -> None:
        """Prepares a node for each key of `options`. The first call of `apply` starts the nodes."""
        self.nodes = {node: Node(program, node, options[node]) for node in options}
        self.faults: list[Fault] = []
        entries = (
            f'[[node]]\nid = {node}\napi = "{address(node)}:{API_PORT}"\npeer = "{host_name(node)}:{PEER_PORT}"\n'
            for node in self.nodes
        )
        CLUSTER_FILE.write_text('[cluster]\nname = "network"\n' + "".join(entries))

    def apply(self, faults: Sequence[Fault]) -> None:
        """Replaces the active faults, and returns once the stopped nodes have exited."""
        self.check_alive()
        new_faults = [fault for fault in faults if fault not in self.faults]
        self.faults = list(faults)
        for node in self.nodes.values():
            if node.id in nodes_with(BlockedOutput, faults):
                node.log.block()
            else:
                node.log.unblock()
        stops: list[Down | Restart] = [*of_kind(Down, new_faults), *of_kind(Restart, new_faults)]
        for fault in stops:
            for stopped in sorted(fault.nodes):
                self.nodes[stopped].stop(fault.by)
        for node in self.nodes.values():
            if node.id not in nodes_with(Down, faults):
                node.start()
            node.send(signal.SIGSTOP if node.id in nodes_with(Frozen, faults) else signal.SIGCONT)

    def cpu_wait_percent(self) -> int:
        """Returns the largest share of a second that a thread of a node spends waiting for a CPU."""
        before = self.cpu_wait_nanoseconds()
        time.sleep(1)
        after = self.cpu_wait_nanoseconds()
        return max((after[thread] - before[thread] for thread in before.keys() & after.keys()), default=0) // 10**7

    def cpu_wait_nanoseconds(self) -> dict[Path, int]:
        waits = {}
        for process in filter(None, (node.process for node in self.nodes.values())):
            # A thread can exit at any moment.
            with contextlib.suppress(OSError):
                for thread in Path(f"/proc/{process.pid}/task").iterdir():
                    waits[thread] = int((thread / "schedstat").read_text().split()[1])
        return waits

    def check_alive(self) -> None:
        for node in self.nodes.values():
            if node.process is not None and node.process.poll() is not None:
                raise Violation(Property.EXIT, f"node {node.id} exited with code {node.process.returncode}")
