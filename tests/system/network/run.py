#!/usr/bin/env python3
"""Runs seeds and scenarios of network faults against a Highwater binary.

It needs root, iproute2, nftables, a C compiler and /dev/net/tun.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

sys.dont_write_bytecode = True

from delay_line import TUN_PATH  # noqa: E402
from priority import HIGH_PRIORITY  # noqa: E402
from scenarios import BY_NAME, SCENARIOS  # noqa: E402
from topology import ISOLATE  # noqa: E402

TOOLS = ("cc", "ip", "tc", "nft", "mount", "nsenter", "setpriv", "setsid", "unshare")
PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
CASE_TIMEOUT = 600


@dataclass(frozen=True)
class Case:
    # A seed, or the name of a scenario.
    name: str
    size: int

    def __str__(self) -> str:
        return f"{'' if self.name in BY_NAME else 'seed '}{self.name} on {self.size} nodes"


@dataclass(frozen=True)
class Result:
    case: Case
    has_passed: bool
    seconds: float
    output: str

    def __str__(self) -> str:
        last_line = self.output.rstrip().rpartition("\n")[2]
        return f"{'ok' if self.has_passed else 'FAILED':6} {self.case}, {self.seconds:.0f} s: {last_line}"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--program", default=os.environ.get("HIGHWATER_TEST_PROGRAM"), help="the binary [default: $HIGHWATER_TEST_PROGRAM]")
    add("--seeds", type=int, default=0, metavar="N", help="the number of seeds to run on each size")
    add("--first", type=int, default=1, metavar="SEED", help="the first seed [default: 1]")
    add("--phase", default="all", choices=["all", "harmless", "harmful"], help="the phase of each seed [default: all]")
    add("--scenarios", nargs="+", default=[], choices=["all", *BY_NAME], metavar="NAME", help=f"all, {', '.join(BY_NAME)}")
    add("--sizes", nargs="+", type=int, default=[3, 5], choices=[3, 5], help="the numbers of nodes [default: both]")
    add(
        "--jobs",
        type=int,
        default=2 * len(os.sched_getaffinity(0)),
        metavar="N",
        help="concurrent cases [default: 2 per CPU]",
    )
    add("--log", default="", metavar="FILTER", help="the nodes' HIGHWATER_LOG")
    add("--verbose", action="store_true", help="also print the schedule and the trace of each case that passes")
    arguments = parser.parse_args()

    if not arguments.program or not os.access(arguments.program, os.X_OK):
        parser.error("pass the path of a Highwater binary in --program or HIGHWATER_TEST_PROGRAM")
    if not select_cases(arguments):
        parser.error("no case is selected: pass --seeds, or --scenarios that support one of the sizes")
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    if missing := [tool for tool in TOOLS if not shutil.which(tool, path=PATH)]:
        parser.error(f"{', '.join(missing)} not found: install gcc, iproute2, nftables, mount and util-linux")
    try:
        os.close(os.open(TUN_PATH, os.O_RDWR))
    except OSError as error:
        parser.error(
            f"packet delay needs {TUN_PATH}: {error.strerror}; run `modprobe tun`, or give the container that device"
        )
    return arguments


def select_cases(arguments: argparse.Namespace) -> list[Case]:
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    cases = [Case(str(seed), size) for seed in seeds for size in arguments.sizes]
    for name in BY_NAME if "all" in arguments.scenarios else arguments.scenarios:
        cases += [Case(name, size) for size in SCENARIOS[BY_NAME[name]] if size in arguments.sizes]
    return cases


def run_case(case: Case, arguments: argparse.Namespace, directory: Path) -> Result:
    script = Path(__file__).with_name("case.py")
    program = os.path.abspath(arguments.program)
    command = [
        *HIGH_PRIORITY,
        *ISOLATE,
        sys.executable,
        "-B",
        "-u",
        str(script),
        program,
        str(case.size),
        case.name,
        arguments.phase,
        str(directory),
    ]
    # The user's variables could configure the nodes, the resolver or a proxy.
    environment = {"PATH": PATH, "HIGHWATER_LOG": arguments.log}
    began = time.monotonic()
    process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        output = process.communicate(timeout=CASE_TIMEOUT)[0]
    except subprocess.TimeoutExpired:
        process.kill()
        output = f"{process.communicate()[0]}killed after {CASE_TIMEOUT} s\n"
    result = Result(case, process.returncode == 0, time.monotonic() - began, output)
    if not result.has_passed:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "trace.txt").write_text(output)
    return result


def main() -> int:
    # Ctrl-C must not wait for the running cases. They end with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    arguments = parse_arguments()
    cases = select_cases(arguments)
    # Only a failure creates this directory.
    logs = Path(tempfile.gettempdir()) / f"highwater-network-{os.urandom(4).hex()}"
    directories = {case: logs / f"{case.name}-on-{case.size}" for case in cases}
    failures = []
    with ThreadPoolExecutor(arguments.jobs) as pool:
        for future in as_completed([pool.submit(run_case, case, arguments, directories[case]) for case in cases]):
            result = future.result()
            if arguments.verbose or not result.has_passed:
                print(f"\n=== {result.case}\n{result.output}", end="")
            if not result.has_passed:
                print(f"The trace and the nodes' logs are in {directories[result.case]}")
                failures.append(result)
            print(result, flush=True)

    print(f"\n{len(cases) - len(failures)} of {len(cases)} cases passed")
    for result in failures:
        print(f"  {result}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
