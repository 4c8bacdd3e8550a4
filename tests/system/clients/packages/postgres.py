"""Runs PostgreSQL on a private Unix socket."""

import os
import pwd
import signal
import subprocess
from pathlib import Path

import psycopg
from cluster import claim_port
from nodes import wait_until
from tools import run


def programs():
    """Returns the directory that HIGHWATER_TEST_POSTGRES names, or else that of the system's PostgreSQL."""
    if "HIGHWATER_TEST_POSTGRES" in os.environ:
        return Path(os.environ["HIGHWATER_TEST_POSTGRES"])
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    assert installed, "PostgreSQL is missing: run scripts/test-system once"
    return installed[-1].parent


def unprivileged(directory):
    """Returns the prefix of a command that runs in the directory, and not as root, which PostgreSQL refuses."""
    # SIGINT is a fast shutdown. A killed server would leave a shared memory segment behind.
    launcher = ["setpriv", "--pdeathsig", "INT"]
    if os.getuid() == 0:
        nobody = pwd.getpwnam("nobody")
        os.chown(directory, nobody.pw_uid, nobody.pw_gid)
        launcher += [f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]
    # dblink looks for client certificates in the home directory, so it must be accessible.
    return [*launcher, "env", f"HOME={directory}"]


class Postgres:
    """A server whose users need no password. The case's cleanup stops it. With `primary`, it is a streaming replica."""

    def __init__(self, case, primary=None, settings=()):
        home = case.directory()
        self.host = str(home)
        self.log = home / "log"
        launcher = unprivileged(home)
        if primary:
            create = [programs() / "pg_basebackup", "-h", primary.host, "--write-recovery-conf", "--checkpoint=fast"]
        else:
            create = [programs() / "initdb", "--auth=trust", "--encoding=UTF8", "--no-locale"]
        run(*launcher, *create, "-D", "data", "--username=postgres", "--no-sync", cwd=home)
        self.home = home
        self.settings = settings
        case.addCleanup(self.stop)
        self.start()

    def start(self):
        command = [programs() / "postgres", "-D", "data", "-h", "", "-k", self.home, "-F"]
        command += [f"--{each}" for each in self.settings]
        with self.log.open("a") as output:
            self.server = subprocess.Popen([*unprivileged(self.home), *command], cwd=self.home, stdout=output, stderr=output)
        self.wait_until_reachable()

    def crash(self):
        """Kills one process of the server, which then kills all others and recovers from its WAL."""

        def recoveries():
            return self.log.read_text().count("automatic recovery in progress")

        before = recoveries()
        with self.connect() as connection:
            os.kill(connection.info.backend_pid, signal.SIGKILL)
        wait_until(lambda: recoveries() > before)
        self.wait_until_reachable()

    def wait_until_reachable(self):
        def accepts_connections():
            assert self.server.poll() is None, self.log.read_text()
            try:
                return self.run("SELECT 1")
            except psycopg.OperationalError:
                return False

        wait_until(accepts_connections)

    def stop(self):
        self.server.send_signal(signal.SIGINT)
        self.server.wait()

    def address(self, user="postgres", database="postgres"):
        return f"host={self.host} port=5432 user={user} dbname={database}"

    def connect(self, user="postgres", database="postgres"):
        return psycopg.connect(self.address(user, database), autocommit=True)

    def run(self, sql):
        """Runs a statement in the database `postgres` and returns its rows."""
        with self.connect() as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []


def start_pgbouncer(case, server, database="postgres", mode="transaction", size=2):
    """Starts a pool of connections for the role `app`, and returns its address."""
    directory = case.directory()
    launcher = unprivileged(directory)
    port = claim_port(case)
    (directory / "pgbouncer.ini").write_text(
        f"[databases]\n{database} = host={server.host} user=app\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
        f"auth_type = any\npool_mode = {mode}\ndefault_pool_size = {size}\n"
    )
    pgbouncer = subprocess.Popen([*launcher, "/usr/sbin/pgbouncer", "-q", "pgbouncer.ini"], cwd=directory)
    case.addCleanup(pgbouncer.wait)
    case.addCleanup(pgbouncer.terminate)
    address = f"host=127.0.0.1 port={port} user=app dbname={database}"
    wait_until(lambda: subprocess.run([programs() / "pg_isready", "-q", "-d", address]).returncode == 0)
    return address
