"""Tests that a buffer which has seen the cluster grant ids again accepts no range until the recovery."""

import json
import re
import shutil

import psycopg
import test_recovery
from buffers import MAX_AGE, Load
from conversion import CHECK_FAILED, CONFLICT
from postgres import programs
from psycopg import errors
from shards import ListeningCluster, value
from test_recovery import SEQUENCE, SHARDS, Recovery
from tools import run

FIRST = ["shard1"]
STOPPED = "accepts no range until the recovery has run"


class Buffers(Recovery):
    back_up = test_recovery.RestoredCluster.back_up
    restore = test_recovery.RestoredCluster.restore

    def exceed_reserve(self, shard="shard1"):
        """Inserts more rows than the shard has ids, and returns their ids."""
        ids_left = self.on(shard, value, f"SELECT ids_left FROM highwater.reserves('{SEQUENCE}')")
        return self.insert(ids_left + 1, [shard])


class Repeats(Buffers):
    def lose_grants(self, save, lose):
        """Makes the cluster forget the latest ranges of both shards, and lets the first shard see that."""
        self.ids = self.convert()
        floor = self.cluster.mark(SEQUENCE)
        save()
        self.ids += self.lease_again()
        self.lost_mark = self.cluster.mark(SEQUENCE)
        lose(floor)
        self.assertRaises(errors.ObjectNotInPrerequisiteState, self.exceed_reserve)

    def assert_stopped(self, shard="shard1"):
        mark = self.cluster.mark(SEQUENCE)
        with self.assertRaisesRegex(errors.ObjectNotInPrerequisiteState, STOPPED) as caught:
            self.exceed_reserve(shard)
        self.assertEqual(self.cluster.mark(SEQUENCE), mark)
        return caught.exception.diag.message_primary

    def assert_recovers(self):
        self.check(code=CHECK_FAILED)
        self.recover()
        self.assert_distinct(self.ids + self.use_up_reserves())
        self.assert_continues_above(self.lost_mark)

    def test_key_stops_until_the_recovery_that_its_error_names(self):
        self.lose_grants(self.back_up, self.restore)
        # The next range would be above the ids of this shard, but not above those of the other.
        self.cluster.cli("sequence", "advance", SEQUENCE, self.ids[-3] - 1)

        message = self.assert_stopped()

        # `recover` runs the command of this section.
        self.assertEqual(re.search("see (.*)", message)[1], "docs/operate/shards.md#recovery")
        self.assertRaisesRegex(errors.SystemError, STOPPED, self.sql, "CALL highwater.fill_reserves()", FIRST)
        self.assert_recovers()

    def test_stop_outlasts_a_discard_a_restart_and_a_dump(self):
        self.lose_grants(self.back_up, self.restore)

        self.sql("CALL highwater.discard()", FIRST, user="postgres")
        self.assert_stopped()

        self.server.stop()
        self.server.start()
        self.assert_stopped()

        dump = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", dump, self.shards[0])
        run(programs() / "pg_restore", "--clean", "-d", self.shards[0], dump)
        self.assert_stopped()
        self.assert_recovers()

    def assert_remembers_its_ids(self, empty_buffer):
        self.ids = self.convert()
        floor = self.cluster.mark(SEQUENCE)
        self.back_up()
        self.ids += self.lease_again(SHARDS[::-1])
        self.lost_mark = self.cluster.mark(SEQUENCE)
        self.restore(floor)

        empty_buffer()

        self.assertRaisesRegex(errors.ObjectNotInPrerequisiteState, "has lost grants", self.insert, 1, FIRST)
        self.assert_stopped()
        self.assert_recovers()

    def test_restarted_shard_accepts_no_range_below_its_ids(self):
        self.assert_remembers_its_ids(lambda: (self.server.stop(), self.server.start()))

    def test_discarded_buffer_accepts_no_range_below_its_ids(self):
        self.assert_remembers_its_ids(lambda: self.cluster.postgres("discard", *self.shards))

    def test_job_fails_for_a_stopped_buffer_that_needs_no_refill(self):
        self.lose_grants(self.back_up, self.restore)
        self.sql(
            f"SELECT highwater.set_buffers('{json.dumps({SEQUENCE: 1})}', '{json.dumps({SEQUENCE: MAX_AGE})}')",
            FIRST,
            "postgres",
        )

        self.assertRaisesRegex(
            errors.SystemError, f"{SEQUENCE}.*{STOPPED}", self.sql, "CALL highwater.fill_reserves()", FIRST
        )

    def test_stop_alone_requires_a_recovery_of_all_shards_and_spares_other_keys(self):
        self.sql("CREATE TABLE albums (id serial)")
        (member,) = self.cluster.members
        snapshot = self.directory() / "data"

        def copy_disk(source, target):
            member.kill()
            shutil.rmtree(target, ignore_errors=True)
            shutil.copytree(source, target)
            self.start_nodes()

        # The cluster keeps its id, and its mark then passes the ids of both shards.
        self.lose_grants(lambda: copy_disk(member.data, snapshot), lambda _: copy_disk(snapshot, member.data))
        self.cluster.cli("sequence", "advance", SEQUENCE, self.lost_mark)

        hinted = f"the buffer of {SEQUENCE} has stopped.*\n.*`highwater postgres convert --margin N` on all shards"
        self.assertRegex(self.check(code=CHECK_FAILED), hinted)
        self.assertIn("is not listed", self.cluster.convert(self.shards[0], "--margin", 1_000_000, code=CONFLICT))
        self.assert_stopped()
        self.sql("CALL highwater.discard('albums_id_seq')", FIRST, user="postgres")
        self.sql("INSERT INTO albums DEFAULT VALUES", FIRST)

        self.cluster.convert(*self.shards, "--margin", 1_000_000)

        self.assert_continues_above(self.lost_mark + 1_000_000)
        self.assertLess(self.cluster.mark(SEQUENCE), self.lost_mark + 2_000_000)

    def test_recovery_into_a_new_cluster_covers_the_ranges_of_a_stopped_buffer(self):
        self.lose_grants(self.back_up, self.restore)
        self.replace_cluster()

        self.assert_recovers()


class Staging(Buffers):
    def test_detached_copies_join_a_cluster_with_lower_marks(self):
        self.convert()
        self.cluster.cli("sequence", "advance", SEQUENCE, 50_000_000)
        self.lease_again()
        self.sql("TRUNCATE photos")
        for shard in self.shards:
            self.cluster.postgres("detach", shard, "--force", "--yes")
        self.cluster = ListeningCluster(self, size=1)

        self.cluster.convert(*self.shards)

        ids = self.insert() + self.lease_again()
        self.assert_distinct(ids)
        self.assertLess(max(ids), 50_000_000)
        self.check()


class HarmlessEvents(Buffers):
    def assert_leases(self):
        self.assert_distinct([id for shard in SHARDS for id in self.exceed_reserve(shard)])
        self.check()

    def test_concurrent_refills_of_a_cached_sequence(self):
        self.convert()
        self.cluster.cli("sequence", "alter", SEQUENCE, "--max-lease", 50, "--cache", 200)
        seen = self.lease_again()

        with Load([self.server.address("app", shard) for shard in SHARDS] * 3, seen, sizes=[1, 30]) as load:
            load.wait_for_ids(200)
            self.sql("CALL highwater.discard()", user="postgres")
            load.wait_for_ids(200)

        self.assert_distinct(seen)
        self.assert_leases()

    def test_rewind_of_a_shard_and_the_registers_of_another(self):
        self.convert()
        dumps = [self.directory() / "dump" for _ in SHARDS]
        for shard, dump in zip(self.shards, dumps):
            run(programs() / "pg_dump", "-Fc", "--data-only", "--schema=highwater", "-f", dump, shard)
        self.lease_again()
        self.sql("TRUNCATE photos")

        for dump in dumps:
            run(programs() / "pg_restore", "-d", self.shards[0], dump)
            self.assert_leases()

    def test_copy_of_a_shard(self):
        self.convert()
        self.server.run("DROP DATABASE shard2")
        self.server.run("CREATE DATABASE shard2 TEMPLATE shard1")

        self.assert_leases()

    def test_restart_crash_and_discard(self):
        self.convert()

        for event in lambda: (self.server.stop(), self.server.start()), self.server.crash, self.lease_again:
            event()
            self.assert_leases()

    def test_margin_that_a_script_adds_to_every_sequence(self):
        self.convert()
        margin = """SELECT setval(format('%I.%I', schemaname, sequencename), last_value + 10000000) FROM pg_sequences
            WHERE sequencename ~ '^(last|spare_first|counter)_[0-9a-f]+$'"""

        self.sql(margin, user="postgres")

        self.assert_distinct(self.lease_again())

    def test_another_cluster_at_the_address(self):
        self.convert()
        other = ListeningCluster(self, size=1)
        other.cli("sequence", "create", SEQUENCE)
        use_port = "ALTER SERVER highwater OPTIONS (SET port '{}')"
        self.sql(use_port.format(*other.ports), user="postgres")
        self.assertRaises(errors.SystemError, self.exceed_reserve)

        self.sql(f"{use_port.format(*self.cluster.ports)}; SELECT setval('highwater.gave_up_ms', 0)", user="postgres")

        self.assert_leases()

    def test_restore_that_skips_enough(self):
        self.convert()
        self.back_up()
        ids = self.lease_again()

        self.restore(floor=50_000_000)

        self.assert_distinct(ids + self.use_up_reserves())

    def test_widened_key_and_recreated_key(self):
        self.convert()
        self.sql("ALTER TABLE photos ALTER id TYPE bigint")
        self.cluster.cli("sequence", "alter", SEQUENCE, "--max-value", 2**53 - 1)
        self.assert_leases()

        self.sql("DROP TABLE photos")
        self.convert()
        self.assert_leases()

    def test_sequence_that_is_retired_and_created_again(self):
        self.convert()
        self.cluster.cli("sequence", "retire", SEQUENCE)
        self.assertRaisesRegex(psycopg.Error, "retired", self.exceed_reserve)

        with self.assertRaisesRegex(AssertionError, "omits settings") as caught:
            self.cluster.cli("sequence", "create", SEQUENCE)
        hinted = re.search("`highwater (.*) --url", str(caught.exception))[1]
        self.cluster.cli(*hinted.split())

        self.assert_leases()
