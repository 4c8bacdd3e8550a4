"""Tests `convert` and `check` for one table name in many schemas, whose keys share a sequence and a record."""

import json
import re

from conversion import CHECK_FAILED, Database
from shards import value
from test_interruptions import NATIVE, RESERVE, Interruptible

RECORDS = "SELECT array_agg(prosrc) FROM pg_proc WHERE proname ~ '^record_of_[0-9a-f]{16}'"
# None of these depends on the load of the machine.
WORK = "SELECT sum(wal_bytes), sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements"


class Tenants(Interruptible):
    def tenants(self, count):
        self.setUp()
        self.tables = [f"s{number}.{self.table}" for number in range(count)]
        schemas = (
            f"CREATE SCHEMA s{number}; CREATE TABLE s{number}.photos (id bigserial PRIMARY KEY)" for number in range(count)
        )
        return Database(self, ";".join(schemas))

    def insert_everywhere(self, shard):
        with shard.connect() as app:
            return [value(app, f"INSERT INTO {table} DEFAULT VALUES RETURNING id") for table in self.tables]


class Cost(Tenants):
    SETTINGS = ("autovacuum=off", "full_page_writes=off", "log_statement=all", "shared_preload_libraries=pg_stat_statements")

    def measure(self, count):
        """Returns the bytes of WAL, the pages that were read and the bytes of SQL for each command."""
        shard = self.tenants(count)
        work = {}
        for command in "convert --native --yes", "check", "convert --reserve=15m --yes", "convert --yes --native":
            action, *options = command.split()
            self.server.run("SELECT pg_stat_statements_reset()")
            logged = self.server.log.stat().st_size
            self.cluster.postgres(action, shard, *options)
            ((wal, pages),) = self.server.run(WORK)
            work[command, "SQL"] = self.server.log.stat().st_size - logged
            work[command, "pages"] = pages
            if action == "convert":
                work[command, "WAL"] = wal
        return work

    def test_5_times_the_schemas_cost_at_most_7_times_as_much(self):
        self.server.run("CREATE EXTENSION pg_stat_statements")

        small, large = self.measure(50), self.measure(250)

        self.assertEqual({name: large[name] / small[name] for name in small if large[name] > 7 * small[name]}, {})


class StoredIds(Tenants):
    def test_check_finds_an_unused_id_of_any_range_in_another_schema(self):
        shard = self.tenants(70)
        self.convert(shard, "--native")
        ids = sorted(zip(self.insert_everywhere(shard), self.tables))
        self.check(shard)
        victims = [ids[position] for position in (0, 5, 37, 38, 69)]
        for id, _ in victims:
            shard.run(f"INSERT INTO {ids[50][1]} VALUES ({id + 1})")

        problems = json.loads(self.check(shard, "--json", code=CHECK_FAILED))["problems"]

        expected = [f"the sequence {table}_id_seq is below a stored id of its range" for _, table in victims]
        self.assertCountEqual([each["what"] for each in problems], expected)


class Interruptions(Tenants):
    """The 20 changes of a run fill more than one page of amendments."""

    def record(self, shard):
        (source,) = shard.value(RECORDS)
        return json.loads(re.search(r"\$record\$(.*)\$record\$", source)[1])["sequence"]

    def assert_two_kills_lose_no_change(self, source, target, commits):
        """Kills a run after this number of commits, and the next run soon after its first change."""
        shard = self.tenants(20)
        if source:
            self.convert(shard, *source)
        ids = self.insert_everywhere(shard) if source else []

        self.assertFalse(self.convert_until([shard], commits, *target))
        self.assertEqual(len(shard.value(RECORDS)), 3, "the run has not left two pages of amendments")
        self.check(shard, code=CHECK_FAILED)
        for later in range(1, 20):
            self.assertFalse(self.convert_until([shard], later, *target))
            if len(shard.value(RECORDS)) == 2:
                break
        self.assertEqual(len(shard.value(RECORDS)), 2, "no later run has replaced the amendments with its own")
        self.convert(shard, *target)

        self.assertNotIn("warning", self.check(shard))
        self.assert_shared(*ids, *self.insert_everywhere(shard))
        record = self.record(shard)
        self.assertEqual((len(record["keys"]), len(record["locals"])), (20, 20))
        return record

    def test_local_to_native_takes_each_range_once(self):
        record = self.assert_two_kills_lose_no_change((), NATIVE, 39)

        self.assertEqual(len(record["former_ranges"]), 20)

    def test_native_to_reserve_remembers_each_former_range(self):
        record = self.assert_two_kills_lose_no_change(NATIVE, RESERVE, 21)

        self.assertEqual(len([first for first, _ in record["former_ranges"] if first > 1]), 20)

    def test_reserve_to_native_restores_each_sequence(self):
        record = self.assert_two_kills_lose_no_change(RESERVE, NATIVE, 19)

        self.assertTrue(all(local["range"] for local in record["locals"]))
