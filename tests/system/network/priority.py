"""Gives a trial's nodes CPU time, even during a build on the same machine."""

import contextlib
import os
from pathlib import Path

# Linux may divide the CPU among sessions before it considers priorities, so each trial is also a session of its own.
HIGH_PRIORITY = ("setsid", "nice", "-n", "-10")


def raise_session_priority() -> None:
    """Gives this session the priority of this process. With autogroups, `nice` alone counts only within a session."""
    # The kernel may have no autogroups.
    with contextlib.suppress(OSError):
        Path("/proc/self/autogroup").write_text(str(os.nice(0)))
