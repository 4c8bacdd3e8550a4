"""The clients under test, and the runner's side of the driver protocol."""

import json
import os
import queue
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Callable, NamedTuple

import node_package
from nodes import DIES_WITH_TEST, PATIENCE

ROOT = Path(__file__).resolve().parents[2]
DRIVERS = ROOT / "tests/conformance/drivers"
PYTHON_PACKAGE = ROOT / "clients/python/highwater"
# A short-lived JVM gains nothing from the optimizing compiler.
QUICK_JVM = "-XX:TieredStopAtLevel=1"

# The JVM's cache would hide the name server's faults for 30 s, and its recovery for 10 s.
NO_DNS_CACHE = "networkaddress.cache.ttl=0\nnetworkaddress.cache.negative.ttl=0\n"


class OutageWords(NamedTuple):
    """Parts of the messages about an outage that a reserve covers. `{name}` stands for the sequence."""

    start: str
    end: str


class Client(NamedTuple):
    prepare: Callable  # takes a temporary directory, and returns the driver's command
    capabilities: set
    outage_words: OutageWords | None = None


def python(driver):
    def prepare(directory):
        # The copies keep their bytecode between scenarios, and the source tree gets none.
        shutil.copytree(DRIVERS, directory, dirs_exist_ok=True)
        shutil.copytree(PYTHON_PACKAGE, directory / "highwater")
        return [sys.executable, "-E", directory / driver]

    return prepare


def node(directory):
    node_package.build(directory)
    return ["node", shutil.copy(DRIVERS / "node.mjs", directory)]


def go(directory):
    environment = {**os.environ, "GOCACHE": str(ROOT / "target/tools/go-cache"), "GOFLAGS": "-buildvcs=false"}
    # Without a module cache, Go takes every directory for a part of it, and never notices a new or deleted file.
    environment["GOMODCACHE"] = str(ROOT / "target/tools/go-modules")
    subprocess.run(["go", "build", "-o", directory / "driver"], cwd=DRIVERS / "go", env=environment, check=True)
    return [directory / "driver"]


def java(directory):
    sources = [file for file in (ROOT / "clients/java/src/main/java").rglob("*.java") if file.stem != "module-info"]
    subprocess.run(["javac", f"-J{QUICK_JVM}", "-d", directory, DRIVERS / "Driver.java", *sources], check=True)
    security = directory / "java.security"
    security.write_text(NO_DNS_CACHE)
    return ["java", QUICK_JVM, f"-Djava.security.properties={security}", "-classpath", directory, "Driver"]


def rust(_directory):
    built = [file for file in ROOT.glob("target/debug/deps/system-*") if not file.suffix]
    binary = os.environ.get("HIGHWATER_TEST_RUST_DRIVER") or max(built, key=os.path.getmtime, default=None)
    assert binary, "the Rust driver is not built: run `cargo test --no-run --test system`"
    test = "clients::conformance::rust::passes_odd_scenarios"
    return ["env", "HIGHWATER_TEST_IS_DRIVER=1", binary, "--exact", test, "--nocapture", "--quiet"]


CAPABILITIES = {"fork", "atomic_batches", "any_change", "changes", "fenced_without_grant", "unsigned_ids", "variables"}
AGENT_OUTAGE = OutageWords("the reserve of {name} covers", "the refill of {name} works again")
NODE_OUTAGE = OutageWords("cannot refill sequence {name}; its reserve has", "refills of sequence {name} succeed again")
CLIENTS = {
    "rust": Client(rust, {"fork", "any_change", "changes", "unsigned_ids"}),
    "agent": Client(python("agent.py"), {"unsigned_ids", "variables"}, AGENT_OUTAGE),
    "python_blocking": Client(python("python_blocking.py"), CAPABILITIES),
    "python_asyncio": Client(python("python_asyncio.py"), CAPABILITIES),
    "node": Client(node, CAPABILITIES - {"fork"}, NODE_OUTAGE),
    "go": Client(go, CAPABILITIES - {"fork", "changes"}),
    "java": Client(java, {"atomic_batches", "any_change", "fenced_without_grant", "variables"}),
}


class DriverExited(Exception):
    pass


class Driver:
    """A driver process, which the case's cleanup kills together with its children."""

    def __init__(self, case, command, log):
        with log.open("a") as errors:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": errors}
            self.process = subprocess.Popen([*DIES_WITH_TEST, *command], **pipes, text=True, start_new_session=True)
        self.replies = queue.SimpleQueue()
        threading.Thread(target=self.read, daemon=True).start()
        case.addCleanup(self.kill)

    def read(self):
        with self.process.stdout as lines:
            for line in lines:
                if line.startswith("{"):
                    self.replies.put(line)
        self.replies.put(None)

    def call(self, op, **fields):
        print(json.dumps({"op": op, **fields}), file=self.process.stdin, flush=True)
        try:
            line = self.replies.get(timeout=PATIENCE)
        except queue.Empty:
            raise AssertionError(f"the driver did not reply to {op}") from None
        if not line:
            raise DriverExited
        return json.loads(line)

    def kill(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
