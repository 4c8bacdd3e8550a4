"""Runs the conformance scenarios against one client. See README.md."""

import argparse
import os
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import tomllib

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE.parent / "system/clients/packages"))
os.environ.setdefault("HIGHWATER_TEST_PROGRAM", str(HERE.parents[1] / "target/debug/highwater"))
# The user's own settings must reach neither the nodes nor the clients.
for variable in list(os.environ):
    if variable.startswith("HIGHWATER_") and not variable.startswith(("HIGHWATER_TEST_", "HIGHWATER_LOG")):
        del os.environ[variable]

from clients import CAPABILITIES, CLIENTS  # noqa: E402
from cluster import Cluster  # noqa: E402
from disks import Disks  # noqa: E402
from nodes import PATIENCE, cli  # noqa: E402
from steps import Run  # noqa: E402
from variants import expand  # noqa: E402

# The scenarios of these files test availability and error reports, so they run with the long ones.
LONG_FILES = {"disks", "limits", "networks", "outages", "outcomes", "retries"}


@dataclass
class Scenario:
    file: str
    name: str
    steps: list
    needs: list = field(default_factory=list)
    nodes: int = 1
    serve: list = field(default_factory=list)
    sequence: dict = field(default_factory=dict)
    token: dict = field(default_factory=dict)
    deadline: str = "long"
    pinned: bool | str = False
    max_age_ms: int | None = None
    reserve_ms: int | None = None
    reserve_variable: str | None = None
    dns: str | None = None
    dead_address: bool = False
    discovery: bool = False
    tls: bool = False
    bare: bool | str = False
    sends_token: bool = True
    header_ignored: bool = False
    leases_only: bool = False
    only: str | None = None
    long: bool = False
    workers: list = field(default_factory=list)
    variant: str = ""
    variant_number: int = 0

    def __post_init__(self):
        assert set(self.needs) <= CAPABILITIES, f"{self.name} needs an unknown capability"
        assert self.only in (None, *CLIENTS), f"{self.name} names an unknown client"
        assert self.dns or not (self.tls or self.discovery), f"{self.name} needs host names"

    def __str__(self):
        return f"{self.file}.{self.name}{self.variant}"


@dataclass
class Worker(Scenario):
    """A client that runs alongside the others of its scenario, one stage at a time."""

    shares_sequence: bool = False
    before: list = field(default_factory=list)
    during: list = field(default_factory=list)
    after: list = field(default_factory=list)


class Case(ExitStack):
    """Collects cleanups, as a unittest case does."""

    addCleanup = ExitStack.callback

    def directory(self):
        return Path(self.enter_context(tempfile.TemporaryDirectory()))


class ClusterWithTokens(Cluster):
    def __init__(self, case, size, arguments):
        self.admin_token = case.directory() / "admin.token"
        cli("token", "generate", "--out", self.admin_token)
        self.disks = Disks(case.directory())
        super().__init__(case, size, ["--admin-token-file", self.admin_token, *arguments], self.disks.wrapper)

    def cli(self, *arguments):
        return self.cli_at(self.urls, *arguments)

    def cli_at(self, urls, *arguments):
        options = ["--url", ",".join(urls), "--token-file", self.admin_token, "--timeout", f"{PATIENCE:.0f}s"]
        return cli(*arguments, *options)


def load_workers(file, scenario, tables, capabilities):
    for name, fields in tables.items():
        for copy in range(fields.pop("copies", 1)):
            worker = Worker(file, f"{scenario}_{name}{copy or ''}", steps=[], **fields)
            if set(worker.needs) <= capabilities:
                yield worker


def load_scenarios(capabilities):
    for file in sorted(HERE.glob("scenarios/*.toml")):
        for name, fields in tomllib.loads(file.read_text()).items():
            workers = load_workers(file.stem, name, fields.pop("workers", {}), capabilities)
            fields["workers"] = list(workers)
            fields.setdefault("long", file.stem in LONG_FILES)
            for variant in expand(fields):
                yield Scenario(file.stem, name, **variant)


def passes(scenario, cluster, command, client):
    """Runs the scenario and prints its result."""
    started = time.monotonic()
    with Case() as case:
        run = Run(case, scenario, cluster, command, client)
        place = "the start"
        try:
            for number, step in enumerate(scenario.steps, 1):
                place = f"step {number}, {step}"
                run.step(**step)
            run.finish()
        except Exception:
            logs = "".join(f"The driver's log of {each.scenario}:\n{each.read_log()}" for each in [run, *run.workers])
            print(f"FAIL {scenario} at {place}\n{traceback.format_exc()}{logs}", flush=True)
            return False
    print(f"ok   {scenario} ({time.monotonic() - started:.1f} s)", flush=True)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=CLIENTS)
    parser.add_argument("filter", nargs="?", default="", help="run only scenarios whose FILE.NAME contains this")
    parser.add_argument("--part", default="1/1", metavar="K/N", help="run every Nth scenario, from the Kth on")
    parser.add_argument("--long", action="store_true", help="run the long scenarios instead of the others")
    arguments = parser.parse_args()
    part, parts = map(int, arguments.part.split("/"))
    client = CLIENTS[arguments.client]
    scenarios = [scenario for scenario in load_scenarios(client.capabilities) if arguments.filter in str(scenario)]
    scenarios = [scenario for scenario in scenarios if scenario.long == arguments.long][part - 1 :: parts]
    if not scenarios:
        parser.error(f"no scenario matches {arguments.filter!r}")
    results = []
    with Case() as case:
        command = client.prepare(case.directory())
        by_cluster = defaultdict(list)
        for scenario in scenarios:
            if missing := set(scenario.needs) - client.capabilities:
                print(f"n/a  {scenario} needs {', '.join(sorted(missing))}")
            elif scenario.only not in (None, arguments.client):
                print(f"n/a  {scenario} runs only with {scenario.only}")
            else:
                by_cluster[scenario.nodes, tuple(scenario.serve)].append(scenario)
        # Idle nodes use CPU time too, so only one of these clusters runs at a time.
        for (size, serve), group in by_cluster.items():
            with Case() as cluster_case:
                cluster = ClusterWithTokens(cluster_case, size, serve)
                results += [passes(scenario, cluster, command, client) for scenario in group]
    print(f"{arguments.client}: {sum(results)} of {len(results)} scenarios passed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
