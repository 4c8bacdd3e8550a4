#!/usr/bin/env python3
"""Plays random histories of an operator's commands against a Highwater binary, and checks that no id repeats.

It needs psycopg, PyMySQL and redis-py, which scripts/test-system installs in target/tools/python.
"""

from __future__ import annotations

import argparse
import os
import shlex
import signal
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

sys.dont_write_bytecode = True

from history import EVERY_ACTION, Result, play, shrink  # noqa: E402

# Every kind of step succeeds in these seeds, unless the test or the binary has a fault.
SEEDS_WITH_EVERY_STEP = range(1, 13)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--program", default=os.environ.get("HIGHWATER_TEST_PROGRAM"), help="the binary [default: $HIGHWATER_TEST_PROGRAM]")
    add("--seeds", type=int, default=1, metavar="N", help="the number of seeds [default: 1]")
    add("--first", type=int, default=1, metavar="SEED", help="the first seed [default: 1]")
    add(
        "--jobs",
        type=int,
        default=2 * len(os.sched_getaffinity(0)),
        metavar="N",
        help="concurrent seeds [default: 2 per CPU]",
    )
    add("--shrink", action="store_true", help="remove the steps that a failure does not need, which takes about 20 runs")
    add("--verbose", action="store_true", help="also print each history that passes")
    arguments = parser.parse_args()

    if not arguments.program or not os.access(arguments.program, os.X_OK):
        parser.error("pass the path of a Highwater binary in --program or HIGHWATER_TEST_PROGRAM")
    if arguments.seeds < 1 or arguments.jobs < 1:
        parser.error("--seeds and --jobs must be at least 1")
    arguments.program = os.path.abspath(arguments.program)
    return arguments


def run_seed(seed: int, arguments: argparse.Namespace) -> Result:
    result = play(arguments.program, seed)
    shown = shrink(arguments.program, seed, result) if result.violation and arguments.shrink else result
    lines = [f"=== seed {seed}", *shown.trace]
    if shown.violation:
        replay = [sys.executable, __file__, "--program", arguments.program, "--first", str(seed), "--shrink"]
        lines += [f"FAILED: {shown.violation}", f"To replay and shrink it: {shlex.join(replay)}"]
    if shown.violation or arguments.verbose:
        print("\n".join([*lines, "", ""]), end="", flush=True)
    return result


def main() -> int:
    # Ctrl-C must not wait for the remaining seeds. The nodes exit with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    arguments = parse_arguments()
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(lambda seed: run_seed(seed, arguments), seeds))

    successes = sum((result.successes for result in results), Counter())
    refusals = sum((result.refusals for result in results), Counter())
    print(f"{'STEP':22} {'SUCCEEDED':>9} {'REFUSED':>9}")
    for action in EVERY_ACTION:
        print(f"{action.__name__:22} {successes[action]:9} {refusals[action]:9}")

    failures = [f"seed {seed}: {results[at].violation}" for at, seed in enumerate(seeds) if results[at].violation]
    print(f"\n{len(seeds) - len(failures)} of {len(seeds)} histories passed")
    if all(seed in seeds for seed in SEEDS_WITH_EVERY_STEP):
        failures += [f"the step {action.__name__} never succeeded" for action in EVERY_ACTION if not successes[action]]
    for failure in failures:
        print(f"  {failure}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
