"""Plays one seed as the first process of new namespaces. run.py starts it.

Arguments: PROGRAM MANUAL TIMING DIRECTORY SEED [STEP…]. The last line of the output is the result. After a failure, the
directory receives the nodes' logs.
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import traceback
from pathlib import Path

from failure import CommandFailed, Failure
from history import History
from manual import Manual
from plan import draw
from priority import raise_session_priority
from topology import SCRATCH


def abort(error: threading.ExceptHookArgs) -> None:
    """Ends the history if the worker or a stand-in fails, because the nodes would get the blame."""
    traceback.print_exception(error.exc_type, error.exc_value, error.exc_traceback)
    os._exit(2)


def play(history: History) -> None:
    # A repeated id takes precedence over stopped grants, and those over the command that they caused to fail.
    try:
        history.play()
    except CommandFailed:
        history.worker.require_grant("after a command failed")
        raise
    finally:
        history.worker.check_uniqueness()


def main(program: str, manual: str, timing: str, directory: str, seed: str, *steps: str) -> int:
    threading.excepthook = abort
    raise_session_priority()
    history = History(program, Manual(Path(manual)), draw(int(seed), steps), timing)
    try:
        play(history)
    except Failure as failure:
        Path(directory).mkdir(parents=True, exist_ok=True)
        for log in SCRATCH.glob("*.log"):
            shutil.copy(log, directory)
        print(failure)
        return 1
    print(f"{len(history.worker.ranges)} grants, longest pause {history.worker.longest_pause:.1f} s")
    return 0


if __name__ == "__main__":
    # The threads of the history never end. The kernel kills the nodes when this process exits.
    code = main(*sys.argv[1:])
    sys.stdout.flush()
    os._exit(code)
