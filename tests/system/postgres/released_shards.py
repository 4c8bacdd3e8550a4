"""Restores the databases of a release's shards.tar.xz, and starts a node on its directory."""

import itertools
import json
import socket
import subprocess

import psycopg
from buffers import BATCH, IdCase
from nodes import PATIENCE, PROGRAM
from orm_support import class_scope
from postgres import Postgres, programs
from shards import SCRIPT, value
from tools import run

API = "127.0.0.1:21001"
ADDRESSES = ["--listen", API, "--peer-listen", "127.0.0.1:21101", "--postgres-listen", "127.0.0.1:21401"]
SHARD_DUMPS = ["shard.sql", "scripted_shard.sql"]
NATIVE_DUMPS = ["native1.sql", "native2.sql"]
# The sequence and the increment of each table in those dumps. Its shared sequence is `billing.TABLE_id_seq`.
NATIVE_KEYS = {"orders": ("orders_id_seq", 1), "items": ("items_id_seq", 1), "parcels": ("parcels_seq", 50)}
# Since release 0.9.0, the server of the fixture has had this address.
POSTGRES_HOST = "127.0.0.1"
CONFLICT = 4
CHECK_FAILED = 10
NUMBERS = itertools.count(1)

# The owner of a native range as release 0.8.0 records it, given the schema and the table of its key.
OWNER = """
    SELECT json_build_object('server_and_name', system_identifier || ' ' || datname, 'database_oid', oid::bigint,
        'relation_oid', '{}.{}'::regclass::oid::bigint)
    FROM pg_control_system(), pg_database WHERE datname = current_database()"""
# The location of a shard as release 0.9.0 records it.
LOCATION = "SELECT system_identifier || '/' || oid FROM pg_control_system(), pg_database WHERE datname = current_database()"


class Database:
    """A new database. Its string is its address for a superuser."""

    def __init__(self, server, template="template1", name=None):
        self.server = server
        self.name = name or f"db{next(NUMBERS)}"
        server.run(f"CREATE DATABASE {self.name} TEMPLATE {template} STRATEGY file_copy")

    def __str__(self):
        return self.address("postgres")

    def address(self, user="app"):
        return self.server.address(user, self.name)

    def connect(self, user="app"):
        return self.server.connect(user, self.name)

    def run_file(self, file):
        run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "--single-transaction", "-f", file, str(self))

    def run(self, sql, user="app"):
        """Runs SQL on a new connection, and returns the first column of its rows."""
        with self.connect(user) as connection:
            cursor = connection.execute(sql)
            return [row[0] for row in cursor] if cursor.description else []

    def insert(self, table, count=1):
        return self.run(f"INSERT INTO {table} SELECT FROM generate_series(1, {count}) RETURNING id")

    def edit_records(self, edit):
        """Calls `edit(record, connection)` for each record, and stores the result."""
        with self.connect("postgres") as admin:
            definitions = admin.execute("SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname ~ '^record_of_'")
            for (definition,) in definitions.fetchall():
                start, text, end = definition.split("$record$")
                record = json.loads(text)
                edit(record, admin)
                admin.execute("$record$".join([start, json.dumps(record), end]))

    def record_addresses(self, peer):
        """Replaces the recorded addresses of a restored native shard and of its only peer with their present ones."""

        def edit(record, _):
            peers = record.get("shard", {}).get("peers", {})
            peers.update(dict.fromkeys(peers, peer.recorded_address()))
            for local in native_sequences(record):
                if "address" in local["range"]:
                    local["range"]["address"] = self.recorded_address()

        self.edit_records(edit)

    def recorded_address(self):
        return f"{self.server.host}:5432/{self.name}"


def native_sequences(record):
    return [local for local in record.get("sequence", {}).get("locals", []) if local["range"]]


def adopt_location(record, admin):
    """Makes a restored database the one that the release has converted."""
    if "location" in record.get("shard", {}):
        record["shard"]["location"] = value(admin, LOCATION)


def adopt_ranges(record, admin):
    """Gives a record the numbers of a restored database, which then owns its ranges."""
    adopt_location(record, admin)
    for local in native_sequences(record):
        schema, table, _ = local["keys"][0]
        local["range"]["owner"] = value(admin, OWNER.format(schema, table))
        if "sequence_oid" in local["range"]:
            local["range"]["sequence_oid"] = value(admin, f"SELECT '{NATIVE_KEYS[table][0]}'::regclass::oid::bigint")


class ReleasedArchive(IdCase):
    """Gives the cases of one archive a server, and a current node that runs on the release's directory."""

    ARCHIVE = None

    @classmethod
    def setUpClass(cls):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "not in a private network namespace"
        owner = class_scope(cls)
        cls.files = owner.directory()
        run("tar", "--extract", "--no-same-owner", "--file", cls.ARCHIVE, cwd=cls.files)
        cls.keys = json.loads((cls.files / "keys.json").read_text())
        cls.start_node()
        owner.addCleanup(cls.kill_node)
        cls.server = Postgres(owner, settings=[f"listen_addresses={POSTGRES_HOST}"])
        cls.server.run((cls.files / "roles.sql").read_text())
        cls.wait_for_node()
        cls.released_marks = cls.marks()

        cls.originals = [cls.restore(dump) for dump in SHARD_DUMPS]
        cls.shards = {}
        for upgrade in (cls.keep, cls.run_script, cls.convert):
            shards = cls.clone_shards()
            upgrade(*shards)
            cls.shards |= {f"{dump} after {upgrade.__name__}": shard for dump, shard in zip(SHARD_DUMPS, shards)}
        # The cases refill and discard the buffers, so only these inserts find them as the release left them.
        cls.first_ids = {key["table"]: [] for key in cls.keys}
        for shard in cls.shards.values():
            with shard.connect() as app:
                for table, ids in cls.first_ids.items():
                    ids += [id for (id,) in app.execute(BATCH.replace("photos", table), [5])]

    @classmethod
    def start_node(cls, data_dir="node"):
        command = [*PROGRAM, "serve", "--data-dir", data_dir, "--admin-token-file", "admin.token", *ADDRESSES]
        with (cls.files / "log").open("a") as log:
            cls.node = subprocess.Popen(command, cwd=cls.files, stdout=log, stderr=log)

    @classmethod
    def wait_for_node(cls):
        cls.call("wait", "--ready")
        cls.call("sequence", "list")  # This waits until the node has recovered.

    @classmethod
    def kill_node(cls):
        cls.node.kill()
        cls.node.wait()

    @classmethod
    def highwater(cls, *arguments, code=0):
        """Runs a command that must exit with this code, and returns its standard output."""
        command = [*PROGRAM, *map(str, arguments), "--json"]
        done = subprocess.run(command, cwd=cls.files, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert done.returncode == code, f"exit code {done.returncode}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout or "null")

    @classmethod
    def call(cls, *arguments, code=0):
        """Runs a command that uses the node."""
        connection = ["--url", f"http://{API}", "--token-file", "admin.token", "--timeout", f"{PATIENCE:.0f}s"]
        return cls.highwater(*arguments, *connection, code=code)

    @classmethod
    def restore(cls, dump, name=None):
        database = Database(cls.server, name=name)
        database.run_file(cls.files / dump)
        return database

    @classmethod
    def clone_shard(cls, original):
        shard = Database(cls.server, original.name)
        shard.run((cls.files / "record-shard.sql").read_text(), "postgres")
        shard.edit_records(adopt_location)
        return shard

    @classmethod
    def clone_shards(cls):
        """Returns a new shard for each dump. A clone is faster than another restore."""
        return [cls.clone_shard(original) for original in cls.originals]

    @classmethod
    def keep(cls, *databases):
        """Leaves the release's routines in place."""

    @classmethod
    def run_script(cls, *databases):
        for database in databases:
            database.run_file(SCRIPT)

    @classmethod
    def convert(cls, *databases):
        cls.call("postgres", "convert", *databases, "--yes")

    @classmethod
    def marks(cls):
        return {each["sequence"]: int(each["high"] or 0) for each in cls.call("sequence", "list")["sequences"]}

    def assert_fails_with(self, sqlstate, database, sql, user="app"):
        with self.assertRaises(psycopg.Error) as caught:
            database.run(sql, user)
        self.assertEqual(caught.exception.sqlstate, sqlstate, caught.exception)
