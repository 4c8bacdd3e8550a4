"""Helpers for the tests of the buffers in clients/postgres/highwater.sql."""

import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
from nodes import Case, wait_until
from orm_support import class_scope
from postgres import Postgres
from shards import ListeningCluster, take, value

PHOTOS = "CREATE TABLE photos (id bigserial PRIMARY KEY); GRANT ALL ON photos, photos_id_seq TO app"
SEQUENCE = "photos_id_seq"
BATCH = "INSERT INTO photos SELECT FROM generate_series(1, %s) RETURNING id"
RESERVE = {"reserve_ms": 60_000}
MAX_AGE = {"max_age_ms": 1_000}
REGISTERS = ["counter", "last", "origin", "spare_first", "spare_last", "stamp", "ticket"]


def connect(address):
    return psycopg.connect(address, autocommit=True, prepare_threshold=None)


def insert(connection, count=1, table="photos"):
    return [id for (id,) in connection.execute(BATCH.replace("photos", table), [count])]


def start_server(case, settings=()):
    server = Postgres(case, settings=settings)
    server.run("CREATE ROLE app LOGIN")
    return server


def restart_nodes(cluster):
    """Starts the nodes that were killed, and waits until the cluster serves requests."""
    for member in cluster.members:
        if not member.process:
            cluster.start(member)
    cluster.wait_until_ready()
    cluster.cli("sequence", "list")


class Load:
    """Connections that insert into a table during a `with` block, and roll back some of their work.

    They add every id that they receive to `seen`. An error fails the test unless its class is in `tolerated`.
    """

    def __init__(self, addresses, seen, tolerated=(), sizes=(1, 2, 30, 300), table="photos"):
        self.addresses = addresses
        self.seen = seen
        self.tolerated = tolerated
        self.sizes = sizes
        self.table = table
        self.counts = [0] * len(addresses)
        self.errors = []
        self.stop = threading.Event()

    def __enter__(self):
        self.pool = ThreadPoolExecutor(len(self.addresses))
        self.futures = [self.pool.submit(self.write, number) for number in range(len(self.addresses))]
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.pool.shutdown()
        self.raise_failure()

    def raise_failure(self):
        for future in self.futures:
            if future.done():
                future.result()

    def write(self, number):
        generator = random.Random(number)
        while not self.stop.is_set():
            try:
                with connect(self.addresses[number]) as connection:
                    while not self.stop.is_set():
                        connection.execute("BEGIN")
                        ids = insert(connection, generator.choice(self.sizes), self.table)
                        self.seen.extend(ids)
                        self.counts[number] += len(ids)
                        connection.execute("ROLLBACK" if generator.random() < 0.2 else "COMMIT")
            except self.tolerated as error:
                self.errors.append(error.sqlstate)
                self.stop.wait(0.01)

    def wait_for_ids(self, count):
        """Waits until each connection has received this many more ids."""
        goals = [before + count for before in self.counts]

        def has_ids():
            self.raise_failure()
            return all(now >= goal for now, goal in zip(self.counts, goals))

        wait_until(has_ids)


class IdCase(Case):
    def assert_distinct(self, ids):
        self.assertEqual(len(ids) - len(set(ids)), 0, "ids repeat")

    def assert_ascending(self, ids):
        self.assert_distinct(ids)
        self.assertTrue(ids == sorted(ids), "ids descend")


class ConvertedShard(IdCase):
    """Tests that share a cluster and a converted database. Each has its own sequence, `self.name`."""

    NODES = 1

    @classmethod
    def setUpClass(cls):
        owner = class_scope(cls)
        cls.cluster = ListeningCluster(owner, size=cls.NODES)
        cls.shard = start_server(owner)
        cls.shard.run(PHOTOS)
        cls.cluster.convert(cls.shard.address(), "--reserve", "1m")

    def setUp(self):
        self.name = self._testMethodName
        self.app = self.connect()
        self.admin = self.connect("postgres")
        self.pool = ThreadPoolExecutor(8)
        self.addCleanup(self.pool.shutdown)
        self.admin.execute("SELECT setval('highwater.node', 0), setval('highwater.failed_ms', 0)")
        self.admin.execute("SELECT setval('highwater.unanswered_ms', 0)")
        self.skip_pause()

    def connect(self, user="app", database="postgres"):
        connection = self.shard.connect(user, database)
        self.addCleanup(connection.close)
        return connection

    def create(self, *settings, mode=RESERVE):
        """Creates the test's sequence, with an empty buffer."""
        self.cluster.cli("sequence", "create", self.name, *settings)
        self.admin.execute("SELECT highwater.set_buffers(%s, %s)", [json.dumps({self.name: each}) for each in (1, mode)])

    def take(self, count=1):
        return take(self.app, self.name, count)

    def take_on_new_connection(self, count=1):
        with self.shard.connect("app") as connection:
            return take(connection, self.name, count)

    def ids_left(self):
        return self.app.execute("SELECT ids_left FROM highwater.reserves(%s)", [self.name]).fetchone()[0]

    def skip_to_review(self, name=None):
        self.admin.execute("SELECT highwater.set_review(%s, highwater.clock_ms() - 1)", [name or self.name])

    def register(self, register):
        return value(self.admin, f"SELECT highwater.register_name('{self.name}', '{register}')")

    def is_blocked(self, connection):
        return value(self.admin, f"SELECT cardinality(pg_blocking_pids({connection.info.backend_pid})) > 0")

    def skip_pause(self):
        """Ends the pause that follows a failed refill."""
        self.admin.execute("SELECT setval('highwater.gave_up_ms', 0)")

    def use_token(self, secret):
        """Replaces the shard's token until the end of the test."""
        options = "SELECT option_name, option_value FROM pg_user_mappings, pg_options_to_table(umoptions) WHERE umuser = 0"
        change = "ALTER USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (SET password '{}')"
        self.addCleanup(self.shard.run, change.format(dict(self.shard.run(options))["password"]))
        self.shard.run(change.format(secret))

    def use_ports(self, ports):
        """Replaces the ports of the shard's listeners until the end of the test."""
        change = "ALTER SERVER highwater OPTIONS (SET port '{}')"
        self.addCleanup(self.shard.run, change.format(",".join(map(str, self.cluster.ports))))
        self.shard.run(change.format(",".join(map(str, ports))))
