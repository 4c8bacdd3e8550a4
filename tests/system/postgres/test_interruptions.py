"""Kills `highwater postgres convert` before each of its commits, while writers insert into skewed shards."""

import itertools
import select
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from conversion import Conversion, Database
from nodes import wait_until
from shards import value
from tools import ROOT

SOCKET = ".s.PGSQL.5432"
SKEW = 5_000_000
# Each of 2 shards commits its link, its buffer, its cap, its first range, its switch and its band.
COMMITS = 12
NATIVE = ("--native",)
RESERVE = ("--reserve", "15m")
MAX_AGE = ("--max-age", "1s")


class Interruptible(Conversion):
    def convert_until(self, shards, commits, *options):
        """Runs the command through a proxy that kills it before one more commit. Returns whether it has finished."""
        # A native range belongs to an address, so the proxy takes the place of the server's socket.
        address, hidden = self.server.home / SOCKET, self.server.home / "hidden"
        with ExitStack() as stack:
            address.rename(hidden)
            stack.callback(hidden.replace, address)
            listener = stack.enter_context(socket.create_server(str(address), family=socket.AF_UNIX))
            command = self.cluster.postgres_command("convert", *shards, *options, "--yes", "--json")
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            peers = {}
            while process.poll() is None:
                for ready in select.select([listener, *peers], [], [], 0.01)[0]:
                    if ready is listener:
                        client = stack.enter_context(listener.accept()[0])
                        server = stack.enter_context(socket.socket(socket.AF_UNIX))
                        server.connect(str(hidden))
                        peers.update({client: server, server: client})
                        continue
                    with suppress(ConnectionError):
                        data = ready.recv(1 << 20)
                        commits -= data.startswith(b"Q") and data.endswith(b"COMMIT\0")
                        if commits < 0:
                            return False
                        peers[ready].sendall(data)
        self.assertEqual(process.returncode, 0)
        return True

    @contextmanager
    def writers(self, shards):
        """Inserts into each shard. Yields the ids of each, and a function that waits for more."""
        stop = threading.Event()
        ids = [[] for _ in shards]

        def write(shard, own):
            with shard.connect() as app:
                while not stop.wait(0.005):
                    own.append(value(app, f"INSERT INTO {self.table} DEFAULT VALUES RETURNING id"))

        def wait_for_rows():
            for own, future in zip(ids, futures):
                goal = len(own) + 5
                wait_until(lambda own=own, future=future, goal=goal: len(own) > goal or future.done())

        with ThreadPoolExecutor(len(shards)) as pool:
            futures = [pool.submit(write, *each) for each in zip(shards, ids)]
            try:
                wait_for_rows()
                yield ids, wait_for_rows
            finally:
                stop.set()
        for future in futures:
            future.result()


class Interruptions(Interruptible):
    def assert_no_local_sequence_can_reach_a_shared_id(self, shards):
        maximums = [shard.value("SELECT max(max_value) FROM pg_sequences WHERE schemaname = 'public'") for shard in shards]
        shared = [shard.insert() for shard, maximum in zip(shards, maximums) if maximum is None]
        for maximum, id in itertools.product(filter(None, maximums), shared):
            self.assertLess(maximum, id)

    def test_another_run_finishes_without_a_repeated_id_or_a_failed_insert(self):
        for commits in range(COMMITS + 1):
            with self.subTest(commits=commits):
                self.setUp()
                shards = [self.shard(), self.shard(key=f"bigint GENERATED ALWAYS AS IDENTITY (START {SKEW})")]
                with self.writers(shards) as (ids, wait_for_rows):
                    self.assertEqual(self.convert_until(shards, commits), commits == COMMITS)
                    wait_for_rows()
                    self.assert_no_local_sequence_can_reach_a_shared_id(shards)

                    self.assertEqual(self.convert(*shards)["warnings"], [])

                    wait_for_rows()
                self.assert_shared(*ids[0], *ids[1], above=0)
                self.assertGreater(ids[0][-1], SKEW)
                self.check(*shards)

    def test_database_with_the_stand_in_keeps_inserting_and_another_run_finishes(self):
        for commits in itertools.count():
            self.setUp()
            shard = Database(self, (ROOT / "clients/postgres/stand_in.sql").read_text())
            # The first table in the plan has a local sequence, which must never switch to the stand-in.
            tables = [f"{self.table}_{suffix}" for suffix in "abc"]
            with shard.connect() as app:
                app.execute(f"CREATE TABLE {tables[0]} (id bigint GENERATED ALWAYS AS IDENTITY (START {SKEW}) PRIMARY KEY)")
                for table in tables[1:]:
                    app.execute(f"CREATE TABLE {table} (id bigint DEFAULT highwater.next_id('{table}') PRIMARY KEY)")
                inserts = [f"INSERT INTO {table} DEFAULT VALUES RETURNING id" for table in tables]
                before = [value(app, insert) for insert in inserts]

                if self.convert_until([shard], commits):
                    break
                meanwhile = [value(app, insert) for insert in inserts]
                self.convert(shard)
                after = [value(app, insert) for insert in inserts]

            for ids in zip(before, meanwhile, after):
                self.assertEqual(list(ids), sorted(set(ids)), commits)
            self.assertEqual(shard.value("SELECT count(*) FROM highwater.reserves() WHERE ids_left > 0"), len(tables))
            self.check(shard)
        self.assertGreater(commits, len(tables))


class Moves(Interruptible):
    """Each test moves keys from one setting to another. `()` is a key that still counts locally."""

    def assert_survives_each_kill(self, source, target):
        for commits in itertools.count():
            self.setUp()
            shards = [self.shard(), self.shard(key=f"bigint GENERATED ALWAYS AS IDENTITY (START {SKEW})")]
            if source:
                self.convert(*shards, *source)
            with self.writers(shards) as (ids, wait_for_rows):
                has_finished = self.convert_until(shards, commits, *target)
                wait_for_rows()
                self.convert(*shards, *target)
                wait_for_rows()
            self.assert_shared(*ids[0], *ids[1], above=0)
            self.assertGreater(ids[0][-1], SKEW)
            self.check(*shards)
            has_sequence = [shard.value("SELECT to_regclass('photos_id_seq') IS NOT NULL") for shard in shards]
            self.assertEqual(has_sequence, [target == NATIVE] * 2)
            if has_finished:
                break
        self.assertGreater(commits, 4)

    def test_local_to_native(self):
        self.assert_survives_each_kill((), NATIVE)

    def test_reserve_to_native(self):
        self.assert_survives_each_kill(RESERVE, NATIVE)

    def test_maximum_age_to_native(self):
        self.assert_survives_each_kill(MAX_AGE, NATIVE)

    def test_native_to_reserve(self):
        self.assert_survives_each_kill(NATIVE, RESERVE)

    def test_native_to_maximum_age(self):
        self.assert_survives_each_kill(NATIVE, MAX_AGE)

    def test_reserve_to_maximum_age(self):
        self.assert_survives_each_kill(RESERVE, MAX_AGE)

    def test_maximum_age_to_reserve(self):
        self.assert_survives_each_kill(MAX_AGE, RESERVE)
