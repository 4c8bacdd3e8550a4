"""Runs the system's PostgreSQL on a private Unix socket."""

import os
import pwd
import signal
import subprocess
from pathlib import Path

import psycopg
from nodes import wait_until
from tools import run


class Postgres:
    """A server whose superuser `postgres` needs no password. The case's cleanup stops it."""

    def __init__(self, case):
        installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
        assert installed, "PostgreSQL is missing: run scripts/test-system once"
        home = case.directory()
        self.host = str(home)
        # SIGINT is a fast shutdown. A killed server would leave a shared memory segment behind.
        launcher = ["setpriv", "--pdeathsig", "INT"]
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            os.chown(home, nobody.pw_uid, nobody.pw_gid)
            launcher += [f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]
        initdb = [installed[-1], "-D", "data", "--username=postgres", "--auth=trust", "--no-sync", "--encoding=UTF8"]
        run(*launcher, *initdb, "--no-locale", cwd=home)
        command = [installed[-1].with_name("postgres"), "-D", "data", "-h", "", "-k", home, "-F"]
        log = home / "log"
        with log.open("w") as output:
            server = subprocess.Popen([*launcher, *command], cwd=home, stdout=output, stderr=output)
        case.addCleanup(server.wait)
        case.addCleanup(server.send_signal, signal.SIGINT)

        def accepts_connections():
            assert server.poll() is None, log.read_text()
            try:
                return self.run("SELECT 1")
            except psycopg.OperationalError:
                return False

        wait_until(accepts_connections)

    def run(self, sql):
        """Runs a statement in the database `postgres` and returns its rows."""
        with psycopg.connect(host=self.host, port=5432, user="postgres", dbname="postgres") as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []
