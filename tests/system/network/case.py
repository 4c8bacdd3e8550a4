"""Runs one seed or scenario as the first process of new namespaces. run.py starts it.

Arguments: PROGRAM SIZE SEED-OR-SCENARIO DIRECTORY. The last line of the output is the result. After a failure, the
directory receives the nodes' logs.
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import traceback
from pathlib import Path

from scenarios import BY_NAME
from schedule import run_seed
from topology import SCRATCH
from trial import Trial
from violation import Violation


def run_case(trial: Trial, case: str) -> None:
    try:
        if case in BY_NAME:
            BY_NAME[case](trial)
            trial.finish()
        else:
            run_seed(trial, int(case))
    finally:
        # A repeated id takes precedence over any other violation.
        trial.check_uniqueness()


def abort(error: threading.ExceptHookArgs) -> None:
    """Ends the trial if a name server or the load fails, because the nodes would get the blame."""
    traceback.print_exception(error.exc_type, error.exc_value, error.exc_traceback)
    os._exit(2)


def main(program: str, size: str, case: str, directory: str) -> int:
    threading.excepthook = abort
    trial = Trial(program, int(size))
    try:
        run_case(trial, case)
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
