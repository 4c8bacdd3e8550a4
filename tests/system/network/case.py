"""Runs one seed or scenario as the first process of new namespaces. run.py starts it.

Arguments: PROGRAM SIZE SEED-OR-SCENARIO PHASES DIRECTORY. PHASES is `all` or `harmless`, and applies to a seed. The last
line of the output is the result. After a failure, the directory receives the nodes' logs.
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import traceback
from pathlib import Path

from harmless import draw_phase, play_phase
from priority import raise_session_priority
from scenarios import BY_NAME
from schedule import Draw, play
from topology import SCRATCH
from trial import Trial
from violation import Violation


def run_seed(trial: Trial, seed: int, phases: str) -> None:
    harmless = None if phases == "harmful" else draw_phase(seed, len(trial.nodes))
    steps = Draw(seed, len(trial.nodes)).schedule() if phases != "harmless" else []
    print("Schedule, by role (1 is the leader when the step begins):")
    print(f"  Harmless phase: {harmless}")
    for number, step in enumerate(steps, 1):
        print(f"  {number}. {step}")
    print("Trace, by node id:")
    trial.start()
    # The harmless phase comes first, because a harmful fault can have late effects, such as a warning.
    if harmless is not None:
        play_phase(trial, harmless)
    play(trial, steps)


def run_case(trial: Trial, case: str, phases: str) -> None:
    try:
        if case in BY_NAME:
            BY_NAME[case](trial)
        else:
            run_seed(trial, int(case), phases)
        trial.finish()
    finally:
        # A repeated id takes precedence over any other violation.
        trial.check_uniqueness()


def abort(error: threading.ExceptHookArgs) -> None:
    """Ends the trial if a name server, the delay line or the load fails, because the nodes would get the blame."""
    traceback.print_exception(error.exc_type, error.exc_value, error.exc_traceback)
    os._exit(2)


def main(program: str, size: str, case: str, phases: str, directory: str) -> int:
    threading.excepthook = abort
    raise_session_priority()
    trial = Trial(program, int(size))
    try:
        run_case(trial, case, phases)
    except Violation as violation:
        cpu_wait = trial.processes.cpu_wait_percent()
        trial.print_diagnosis()
        Path(directory).mkdir(parents=True, exist_ok=True)
        for log in SCRATCH.glob("*.log"):
            shutil.copy(log, directory)
        print(f"violated {violation} [CPU wait {cpu_wait}%]")
        return 1
    print(f"{len(trial.load.grants)} requests granted")
    return 0


if __name__ == "__main__":
    # The threads of the trial never end. The kernel kills the nodes when this process exits.
    code = main(*sys.argv[1:])
    sys.stdout.flush()
    os._exit(code)
