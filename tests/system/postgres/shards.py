"""Starts a cluster with PostgreSQL listeners, and shards whose column defaults lease from it."""

import json
import subprocess

from cluster import Cluster, claim_port
from nodes import PATIENCE, PROGRAM, cli
from postgres import Postgres, programs
from tools import ROOT, run

SCRIPT = ROOT / "clients/postgres/highwater.sql"
INSERT = "INSERT INTO photos DEFAULT VALUES RETURNING id"


class ListeningCluster(Cluster):
    """A cluster with tokens, whose PostgreSQL listeners keep their ports across restarts."""

    def __init__(self, case, size=3):
        self.ports = [claim_port(case) for _ in range(size)]
        super().__init__(case, size)

    def start(self, member):
        listener = f"127.0.0.1:{self.ports[member.number - 1]}"
        self.arguments = ["--postgres-listen", listener, "--admin-token-file", self.admin_token()]
        super().start(member)

    def admin_token(self):
        file = self.directory / "admin.token"
        if not file.exists():
            cli("token", "generate", "--out", file)
        return file

    def cli(self, *arguments):
        return super().cli(*arguments, "--token-file", self.admin_token())

    def token(self, name, *options):
        file = self.directory / f"{name}.token"
        self.cli("token", "create", name, "--out", file, *(options or ["--scope", "lease:*"]))
        return file.read_text().strip()

    def mark(self, name):
        return int(json.loads(self.cli("sequence", "show", name, "--json"))["high"] or 0)

    def postgres_command(self, action, *arguments):
        """Returns the command line of `highwater postgres` for this cluster."""
        command = [*PROGRAM, "postgres", action, *arguments]
        if action in ("convert", "check"):
            command += ["--url", ",".join(self.urls), "--token-file", self.admin_token(), "--timeout", f"{PATIENCE:.0f}s"]
        if action == "convert" and "--listener" not in arguments:
            command += ["--listener", ",".join(f"127.0.0.1:{port}" for port in self.ports)]
        return list(map(str, command))

    def postgres(self, action, *arguments, code=0):
        """Runs `highwater postgres`, which must exit with this code, and returns its standard output and error."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(self.postgres_command(action, *arguments), text=True, **streams)
        assert done.returncode == code, f"exit code {done.returncode}: {done.stdout}"
        return done.stdout

    def convert(self, *arguments, code=0):
        return self.postgres("convert", *arguments, "--yes", code=code)

    def foreign_server(self, token):
        hosts = ",".join("127.0.0.1" for _ in self.ports)
        ports = ",".join(map(str, self.ports))
        return f"""
            CREATE SERVER highwater FOREIGN DATA WRAPPER dblink_fdw
                OPTIONS (host '{hosts}', port '{ports}', dbname 'ids', connect_timeout '3');
            CREATE USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (user 'shards', password '{token}');
            GRANT USAGE ON FOREIGN SERVER highwater TO app"""


def install(postgres, database="postgres"):
    run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", SCRIPT, postgres.address(database=database))


def start_shard(case, cluster, token):
    """Starts a server in which the role `app` inserts into `photos`, whose ids come from the sequence of that name."""
    shard = Postgres(case)
    install(shard)
    shard.run(f"""
        CREATE ROLE app LOGIN;
        {cluster.foreign_server(token)};
        CREATE TABLE photos (id bigint PRIMARY KEY DEFAULT highwater.next_id('photos'), title text);
        GRANT ALL ON photos TO app""")
    return shard


def value(connection, sql):
    return connection.execute(sql).fetchone()[0]


def take(connection, name, count=1):
    """Returns ids from one statement."""
    rows = connection.execute("SELECT highwater.next_id(%s) FROM generate_series(1, %s)", [name, count])
    return [id for (id,) in rows]
