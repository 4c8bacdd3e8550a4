#!/usr/bin/env python3
"""Runs the manual's runbooks back to back against a Highwater binary, while a worker leases ids.

It needs root, iproute2, nftables and a C compiler. This command runs one kind of step:

    tests/system/runbooks/run.py --program target/debug/highwater --first 2 --steps replace_running --verbose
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
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The tests of network faults provide the namespaces and the slow disks.
NETWORK_TESTS = HERE.with_name("network")
sys.path.append(str(NETWORK_TESTS))
sys.dont_write_bytecode = True

from plan import STEPS, draw  # noqa: E402
from priority import HIGH_PRIORITY  # noqa: E402
from topology import ISOLATE  # noqa: E402

TOOLS = ("bash", "cc", "chroot", "ip", "mount", "nft", "setpriv", "setsid", "tar", "unshare")
PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
SEED_TIMEOUT = 600


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--program", default=os.environ.get("HIGHWATER_TEST_PROGRAM"), help="the binary [default: $HIGHWATER_TEST_PROGRAM]")
    add("--seeds", type=int, default=1, metavar="N", help="the number of seeds [default: 1]")
    add("--first", type=int, default=1, metavar="SEED", help="the first seed [default: 1]")
    add("--jobs", type=int, default=3 * len(os.sched_getaffinity(0)), help="concurrent seeds [default: 3 per CPU]")
    add("--steps", nargs="+", default=[], choices=STEPS, metavar="STEP", help=f"replaces the steps: {', '.join(STEPS)}")
    add("--manual", default=HERE.parents[2], metavar="TREE", help="the tree that has docs/operate [default: this one]")
    add(
        "--timing",
        default="patient",
        choices=["patient", "product"],
        help="`product` keeps the default timeouts of nodes and commands, and needs an idle machine [default: patient]",
    )
    add("--verbose", action="store_true", help="also print the trace of each seed that passes")
    arguments = parser.parse_args()

    if not arguments.program or not os.access(arguments.program, os.X_OK):
        parser.error("pass the path of a Highwater binary in --program or HIGHWATER_TEST_PROGRAM")
    if arguments.seeds < 1 or arguments.jobs < 1:
        parser.error("--seeds and --jobs must be at least 1")
    if os.geteuid() != 0:
        parser.error("namespaces need root")
    if missing := [tool for tool in TOOLS if not shutil.which(tool, path=PATH)]:
        parser.error(f"{', '.join(missing)} not found: install gcc, iproute2, nftables, mount and util-linux")
    return arguments


def run_seed(seed: int, arguments: argparse.Namespace, directory: Path) -> bool:
    """Prints the result of a seed, and returns whether it has passed."""
    command = [
        *HIGH_PRIORITY,
        *ISOLATE,
        sys.executable,
        "-B",
        "-u",
        str(HERE / "case.py"),
        os.path.realpath(arguments.program),
    ]
    command += [str(arguments.manual), arguments.timing, str(directory), str(seed), *arguments.steps]
    # The user's variables could configure the commands or a proxy.
    environment = {"PATH": PATH, "PYTHONPATH": str(NETWORK_TESTS)}
    began = time.monotonic()
    process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        output = process.communicate(timeout=SEED_TIMEOUT)[0]
    except subprocess.TimeoutExpired:
        process.kill()
        output = f"{process.communicate()[0]}killed after {SEED_TIMEOUT} s\n"
    has_passed = process.returncode == 0

    report = output if arguments.verbose or not has_passed else ""
    if not has_passed:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "trace.txt").write_text(output)
        report += f"The trace and the nodes' logs are in {directory}\n"
    verdict = "ok" if has_passed else "FAILED"
    result = output.rstrip().rpartition("\n")[2]
    report += f"{verdict:6} {draw(seed, arguments.steps)}, {time.monotonic() - began:.0f} s: {result}\n"
    print(report, end="", flush=True)
    return has_passed


def main() -> int:
    # Ctrl-C must not wait for the running seeds. They end with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    arguments = parse_arguments()
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    # Only a failure creates this directory.
    logs = Path(tempfile.gettempdir()) / f"highwater-runbooks-{os.urandom(4).hex()}"
    with ThreadPoolExecutor(arguments.jobs) as pool:
        futures = {seed: pool.submit(run_seed, seed, arguments, logs / str(seed)) for seed in seeds}
    failed = [seed for seed, future in futures.items() if not future.result()]
    print(f"\n{len(seeds) - len(failed)} of {len(seeds)} seeds passed" + (f"; failed: {failed}" if failed else ""))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
