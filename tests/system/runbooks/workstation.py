"""Runs the operator's commands in bash, and trusts only their exit codes."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from failure import CommandFailed
from machines import MACHINES, STAND_INS
from manual import substitute
from topology import SCRATCH
from tracing import trace

HOME = SCRATCH / "home"
PRODUCTION = HOME / "production"
# Replaces a clone of the repository in which the package is already built.
CLONE = HOME / "highwater"


class Workstation:
    def __init__(self, program: str, timeout: str) -> None:
        """An empty `timeout` leaves each command its default."""
        for name in ("scripts", "target/dist", "target/artifacts"):
            (CLONE / name).mkdir(parents=True)
        (CLONE / "scripts/package").symlink_to("/bin/true")
        (CLONE / "target/dist/highwater").symlink_to(STAND_INS / "highwater-with-timeout")
        (CLONE / "target/artifacts/highwater.deb").write_text("!<arch>\ndebian-binary")
        path = f"{STAND_INS}:{CLONE / 'target/dist'}:{os.environ['PATH']}"
        self.variables = {"HOME": str(HOME), "PATH": path, "MACHINES": str(MACHINES), "PROGRAM": program, "TIMEOUT": timeout}

    @contextlib.contextmanager
    def timeout(self, duration: str) -> Iterator[None]:
        """Sets the timeout of the commands."""
        usual = self.variables
        self.variables = {**usual, "TIMEOUT": duration}
        yield
        self.variables = usual

    def run(self, commands: Iterable[str], addresses: Mapping[str, str], directory: Path = CLONE) -> None:
        """Runs the commands with these addresses in place of the manual's, and stops at the first that fails."""
        for command in commands:
            self.shell(substitute(command, addresses), directory)

    def shell(self, command: str, directory: Path = CLONE) -> None:
        trace(f"$ {command}")
        done = subprocess.run(
            ["bash", "-c", command],
            cwd=directory,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        if done.stdout:
            trace(f"  {done.stdout}")
        if done.returncode != 0:
            raise CommandFailed(f"exit code {done.returncode}: {' '.join(done.stdout.splitlines()[-2:])}")
