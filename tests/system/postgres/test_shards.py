"""Tests several PostgreSQL shards with one sequence: under faults, and as examples/shards runs them."""

import os
import random
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
from nodes import Case, wait_until
from postgres import Postgres, programs, unprivileged
from shards import INSERT, SCRIPT, ListeningCluster, start_shard, value
from tools import ROOT, run

ROWS = 200_000
BATCH = "INSERT INTO photos (title) SELECT 'batch' FROM generate_series(1, %s) RETURNING id"


class Writers:
    """Connections that insert into each shard and roll back some of their work. They record every id that they see."""

    def __init__(self, shards):
        self.shards = shards
        self.seen = []
        self.committed = [0] * len(shards)
        self.stop = threading.Event()

    def write(self, number):
        generator = random.Random(number)
        index = number % len(self.shards)
        while not self.stop.is_set():
            try:
                with self.shards[index].connect("app") as connection:
                    while not self.stop.is_set():
                        rows = self.transact(connection, generator)
                        self.committed[index] += rows
            except psycopg.OperationalError as error:
                # Only the shard's own failure may interrupt a writer.
                assert "Highwater" not in str(error), error
                self.stop.wait(0.01)

    def transact(self, connection, generator):
        """Runs one transaction, and returns the number of rows that it has committed."""

        def insert():
            ids = [id for (id,) in connection.execute(BATCH, [generator.choice([1, 2, 30, 300])])]
            self.seen.extend(ids)
            return len(ids)

        is_rolled_back = generator.random() < 0.15
        with connection.transaction(force_rollback=is_rolled_back):
            rows = insert()
            if generator.random() < 0.15:
                with connection.transaction(force_rollback=True):
                    insert()
                rows += insert()
        return 0 if is_rolled_back else rows

    def wait_for_rows(self, rows, futures):
        """Waits until each shard has committed this many more rows."""
        goals = [count + rows for count in self.committed]

        def has_rows():
            for future in filter(lambda future: future.done(), futures):
                future.result()
            return all(count >= goal for count, goal in zip(self.committed, goals))

        wait_until(has_rows)


class Faults(Case):
    def setUp(self):
        self.cluster = ListeningCluster(self)
        self.cluster.cli("sequence", "create", "photos")
        self.token = self.cluster.token("shards")

    def test_no_id_repeats_through_leader_kills_rollbacks_a_crash_and_a_promotion(self):
        shards = [start_shard(self, self.cluster, self.token) for _ in range(2)]
        replica = Postgres(self, primary=shards[1])
        writers = Writers(shards)

        def detach_replica():
            replica.run("ALTER SYSTEM SET primary_conninfo = ''")
            replica.run("SELECT pg_reload_conf()")
            wait_until(lambda: not shards[1].run("SELECT pid FROM pg_stat_replication"))

        def promote_replica():
            primary = shards[1]
            highest = "SELECT coalesce(max(id), 0) FROM photos"
            self.assertLess(replica.run(highest), primary.run(highest), "the replica must lag")
            replica.run("SELECT pg_promote()")
            shards[1] = replica
            primary.stop()

        kill_leader = self.cluster.kill_leader
        faults = [kill_leader, shards[0].crash, detach_replica, kill_leader, promote_replica]
        with ThreadPoolExecutor(6) as pool:
            futures = [pool.submit(writers.write, number) for number in range(6)]
            try:
                for fault in faults:
                    writers.wait_for_rows(ROWS // 2 // len(faults), futures)
                    fault()
                writers.wait_for_rows(ROWS // 2 // len(faults), futures)
            finally:
                writers.stop.set()
        for future in futures:
            future.result()

        self.assertEqual(len(set(writers.seen)), len(writers.seen))
        self.assertGreaterEqual(sum(writers.committed), ROWS)
        self.assertLess(sum(writers.committed), len(writers.seen), "some ids must have been rolled back")
        stored = [id for shard in shards for (id,) in shard.run("SELECT id FROM photos")]
        self.assertEqual(len(set(stored)), len(stored))

    def test_open_connection_leaves_a_frozen_node(self):
        leader = self.cluster.leader()
        frozen = next(member for member in self.cluster.members if member is not leader)
        shard = start_shard(self, self.cluster, self.token)
        ports = [self.cluster.ports[member.number - 1] for member in (frozen, leader)]
        shard.run(f"ALTER SERVER highwater OPTIONS (SET host '127.0.0.1', SET port '{ports[0]}')")
        with shard.connect("app") as app:
            before = value(app, INSERT)

            frozen.process.send_signal(signal.SIGSTOP)
            # A load balancer would likewise send new connections to another node.
            shard.run(f"ALTER SERVER highwater OPTIONS (SET port '{ports[1]}')")

            self.assertGreater(value(app, INSERT), before)


class Example(Case):
    def test_runs_as_an_ordinary_user(self):
        # That user may be unable to read the checkout.
        home = self.directory()
        for file in [ROOT / "examples/shards/run", SCRIPT]:
            copy = home / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True)
            shutil.copy(file, copy)
        binary = shutil.copy(os.environ["HIGHWATER_TEST_PROGRAM"], home / "highwater")
        settings = [f"HIGHWATER_BIN={binary}", f"POSTGRES_BIN={programs()}", f"TMPDIR={home}"]

        output = run(*unprivileged(home), *settings, "examples/shards/run", cwd=home)

        self.assertRegex(output, r"killing node \d, the leader\nno insert failed: .*\nmoved the rows .* unique keys\n$")
        self.assertEqual(list(home.glob("tmp.*")), [])
