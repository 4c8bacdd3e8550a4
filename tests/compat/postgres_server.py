"""Runs a PostgreSQL server for the scripts that run `highwater postgres`."""

from __future__ import annotations

import contextlib
import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import TIMEOUT_SECONDS, wait_until


def programs() -> Path:
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    assert installed, "PostgreSQL is missing: run scripts/test-system once"
    return installed[-1].parent


class PostgresServer:
    """The client programs of one server. `variables` directs any other client to that server."""

    def __init__(self, host: str) -> None:
        self.variables = {"PGHOST": host, "PGPORT": "5432", "PGUSER": "postgres"}

    def run(self, program: str, *arguments: str, script: str = "") -> subprocess.CompletedProcess[str]:
        command = [programs() / program, *arguments]
        return subprocess.run(
            command, input=script, env=self.variables, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def output(self, program: str, *arguments: str, script: str = "") -> str:
        result = self.run(program, *arguments, script=script)
        if result.returncode != 0:
            raise RuntimeError(f"{program}: {result.stderr}")
        return result.stdout

    def psql(self, database: str, script: str) -> str:
        return self.output("psql", "-XqAt", "-v", "ON_ERROR_STOP=1", database, script=script)

    def create(self, database: str, script: str) -> None:
        self.psql("postgres", f"CREATE DATABASE {database}")
        self.psql(database, script)

    def dump(self, database: str) -> str:
        """Returns a plain dump without the command `\\restrict`, which older releases of psql reject."""
        lines = self.output("pg_dump", database).splitlines(keepends=True)
        return "".join(line for line in lines if not line.startswith(("\\restrict", "\\unrestrict")))


@contextlib.contextmanager
def running_postgres(host: str = "") -> Iterator[PostgresServer]:
    """Starts a server whose roles need no password. On leaving the context, stops and deletes it.

    With `host`, its clients use port 5432 of that address, so the caller needs a private network namespace.
    """
    with tempfile.TemporaryDirectory() as home:
        # SIGINT is a fast shutdown. A killed server would leave a shared memory segment behind.
        launcher = ["setpriv", "--pdeathsig", "INT"]
        # PostgreSQL refuses to run as root.
        if os.getuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(home, nobody.pw_uid, nobody.pw_gid)
            launcher += [f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]
        # dblink looks for client certificates in the home directory, so it must be accessible.
        launcher += ["env", f"HOME={home}"]
        options = ["--auth=trust", "--encoding=UTF8", "--no-locale", "--username=postgres", "--no-sync"]
        subprocess.check_output([*launcher, programs() / "initdb", "-D", "data", *options], cwd=home)
        command = [*launcher, programs() / "postgres", "-D", "data", "-h", host, "-k", home, "-p", "5432", "-F"]
        process = subprocess.Popen([*command, "--log_min_messages=panic"], cwd=home)
        try:
            server = PostgresServer(host or home)
            wait_until("PostgreSQL accepts connections", lambda: server.run("pg_isready").returncode == 0)
            yield server
        finally:
            process.send_signal(signal.SIGINT)
            process.wait()
