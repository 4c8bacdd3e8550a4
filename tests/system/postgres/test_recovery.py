"""Recovers a lost or restored cluster from its shards, as in "Recovery" of docs/operate/shards.md."""

import json
import os
import re
import shlex
import shutil
import subprocess

import psycopg
from buffers import IdCase, Load, insert, start_server
from conversion import CHECK_FAILED, CONFLICT, hinted_option
from nodes import PATIENCE, PROGRAM, cli, wait_until
from orm_support import class_scope
from pages import block, commands
from shard_pages import RUNBOOKS
from shards import ListeningCluster, take, value

SHARDS = ("shard1", "shard2")
SEQUENCE = "photos_id_seq"
SETTINGS = ("start", "increment", "max_value", "max_lease", "cache", "time")
INTEGER_MAX = 2**31 - 1


class Recovery(IdCase):
    """One server with the shards as databases. Each test has new databases and a new cluster."""

    @classmethod
    def setUpClass(cls):
        cls.server = start_server(class_scope(cls))

    def setUp(self):
        self.cluster = ListeningCluster(self, size=1)
        self.shards = [self.server.address(database=shard) for shard in SHARDS]
        for shard in SHARDS:
            self.server.run(f"CREATE DATABASE {shard} OWNER app STRATEGY file_copy")
            self.addCleanup(self.server.run, f"DROP DATABASE {shard} (FORCE)")

    def on(self, shard, function, *arguments):
        with self.server.connect("app", shard) as connection:
            return function(connection, *arguments)

    def sql(self, statement, shards=SHARDS, user="app"):
        for shard in shards:
            with self.server.connect(user, shard) as connection:
                connection.execute(statement)

    def insert(self, count=3, shards=SHARDS):
        return [id for shard in shards for id in self.on(shard, insert, count)]

    def convert(self):
        """Creates and converts `photos`, and returns the ids of some new rows."""
        self.sql("CREATE TABLE photos (id serial PRIMARY KEY)")
        self.cluster.convert(*self.shards)
        return self.insert()

    def use_up_reserves(self):
        """Inserts rows until each shard has used the ids that it holds and 3 more, and returns their ids."""
        query = f"SELECT ids_left FROM highwater.reserves('{SEQUENCE}')"
        return [id for shard in SHARDS for id in self.insert(self.on(shard, value, query) + 3, [shard])]

    def lease_again(self, shards=SHARDS):
        """Returns ids from new ranges."""
        self.sql("CALL highwater.discard()", shards, user="postgres")
        return self.insert(shards=shards)

    def sequences(self):
        return re.findall(r"\w+_seq\b", self.cluster.cli("sequence", "list"))

    def settings(self, name):
        shown = json.loads(self.cluster.cli("sequence", "show", name, "--json"))
        return {setting: shown.get(setting) for setting in SETTINGS}

    def lose_disks(self):
        for member in self.cluster.members:
            member.kill()
            shutil.rmtree(member.data)

    def start_nodes(self):
        for member in self.cluster.members:
            self.cluster.start(member)
        self.cluster.wait_until_ready()

    def replace_cluster(self):
        """Starts an empty cluster at the same addresses."""
        self.lose_disks()
        self.start_nodes()

    def recover(self, *options, margin=0, code=0):
        """Runs the command of the runbook with this margin or without one, and returns its standard output and error."""
        ((command, _),) = commands(block(RUNBOOKS, "Recovery", "console"))
        self.assertIn(" --margin 0", command)
        program, *arguments = shlex.split(command.replace("--margin 0", "" if margin is None else f"--margin {margin}"))
        self.assertEqual(program, "highwater")
        variables = {
            "PATH": os.environ["PATH"],
            "PGHOST": self.server.host,
            "PGUSER": "postgres",
            "HIGHWATER_URL": ",".join(self.cluster.urls),
            "HIGHWATER_TOKEN_FILE": self.cluster.admin_token(),
        }
        command = [*PROGRAM, *arguments, *options, "--timeout", f"{PATIENCE:.0f}s"]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(command, env=variables, text=True, **streams)
        self.assertEqual(done.returncode, code, done.stdout)
        return done.stdout

    def listeners(self):
        return "--listener", ",".join(f"127.0.0.1:{port}" for port in self.cluster.ports)

    def check(self, code=0):
        return self.cluster.postgres("check", *self.shards, code=code)

    def assert_continues_above(self, mark):
        self.check()
        ids = self.lease_again()
        self.assert_distinct(ids)
        self.assertGreater(min(ids), mark)


class UnderLoad(Recovery):
    def recover_under_load(self, start_cluster):
        """Loses every disk while the writers run. `start_cluster` returns the options for the new cluster."""
        seen = self.convert()
        writers = [self.server.address("app", shard) for shard in SHARDS]
        with Load(writers, seen, tolerated=psycopg.Error) as load:
            load.wait_for_ids(1_000)
            self.lose_disks()
            wait_until(lambda: load.errors)
            options = start_cluster()
            highest = max(seen)

            self.recover(*options)

            for shard in SHARDS:
                wait_until(lambda shard=shard: self.on(shard, value, "SELECT max(id) FROM photos") > highest)
            load.wait_for_ids(1_000)
        self.assertNotIn(psycopg.errors.UniqueViolation.sqlstate, load.errors)
        self.assert_distinct(seen + self.lease_again())
        self.check()

    def test_new_cluster_at_the_same_addresses_repeats_no_id(self):
        def start_cluster():
            self.start_nodes()
            return []

        self.recover_under_load(start_cluster)

    def test_new_cluster_at_other_addresses_repeats_no_id(self):
        def start_cluster():
            self.cluster = ListeningCluster(self, size=1)
            return self.listeners()

        self.recover_under_load(start_cluster)


class NewCluster(Recovery):
    def test_sequences_get_their_old_settings_and_counters_skip_no_id(self):
        self.cluster.cli("sequence", "create", "events_id_seq", "--time", "snowflake")
        self.sql("""
            CREATE TABLE events (id bigserial);
            CREATE TABLE blocks (id bigint GENERATED BY DEFAULT AS IDENTITY (INCREMENT 50 MAXVALUE 9000000000))""")
        self.convert()
        counters = [SEQUENCE, "blocks_id_seq"]
        names = [*counters, "events_id_seq"]
        event = "INSERT INTO events DEFAULT VALUES RETURNING id"
        events = [self.on(shard, value, event) for shard in SHARDS]
        settings = [self.settings(name) for name in names]
        marks = [self.cluster.mark(name) for name in counters]
        self.assertEqual(int(settings[0]["max_value"]), INTEGER_MAX)
        self.assertEqual((settings[1]["increment"], settings[1]["max_value"]), (50, 9_000_000_000))
        self.assertIsNotNone(settings[2]["time"])
        self.replace_cluster()
        self.check(code=CHECK_FAILED)

        planned = json.loads(self.recover("--json"))["sequences"]

        self.assertEqual([self.settings(name) for name in names], settings)
        first_ids = {each["sequence"]: each["first_id"] for each in planned}
        self.assertEqual([first_ids[name] for name in counters], [marks[0] + 1, marks[1] + 50])
        self.assertEqual(min(self.lease_again()), marks[0] + 1)
        self.assertGreater(min(self.on(shard, value, event) for shard in SHARDS), max(events))
        self.check()

    def test_shards_that_restarted_and_crashed_continue_above_their_deleted_ids(self):
        ids = self.convert()
        self.sql("TRUNCATE photos")
        self.replace_cluster()
        self.server.stop()
        self.server.start()
        self.server.crash()

        self.recover()

        self.assert_continues_above(max(ids))

    def test_emptied_table_and_sequence_that_only_code_calls_continue_above_their_buffers(self):
        self.sql("CREATE TABLE tickets (id serial)")
        self.convert()
        self.sql("DROP TABLE tickets; TRUNCATE photos")
        self.on("shard2", take, "tickets_id_seq")
        photos, tickets = map(self.cluster.mark, [SEQUENCE, "tickets_id_seq"])
        self.replace_cluster()

        self.recover()

        self.assert_continues_above(photos)
        self.assertGreater(min(self.on("shard1", take, "tickets_id_seq")), tickets)

    def test_invalid_token_is_replaced_while_inserts_fail(self):
        seen = self.convert()
        self.replace_cluster()
        self.sql("CALL highwater.discard()", user="postgres")
        self.assertRaisesRegex(psycopg.Error, "token", self.insert)
        later = []
        with Load([self.server.address("app", shard) for shard in SHARDS], later, tolerated=psycopg.Error) as load:
            wait_until(lambda: load.errors)

            self.recover()

            load.wait_for_ids(1)
        self.assert_distinct(seen + later)
        self.assertGreater(min(later), max(seen))
        self.check()

    def test_detached_database_with_a_dropped_table_needs_no_other_shard(self):
        self.sql("CREATE TABLE albums (id serial)")
        self.convert()
        ids = self.insert(shards=["shard1"])
        self.sql("DROP TABLE albums")
        self.cluster.postgres("detach", self.shards[0], "--force", "--yes")
        self.replace_cluster()

        self.cluster.convert(self.shards[0])

        self.assertGreater(min(self.insert(shards=["shard1"])), max(ids))

    def lose_lease_of_worker(self):
        """Replaces the cluster after a worker has leased the highest ids, and returns the lost mark."""
        self.convert()
        self.cluster.cli("lease", SEQUENCE, 1_000)
        mark = self.cluster.mark(SEQUENCE)
        self.replace_cluster()
        return mark

    def test_preview_warns_about_the_old_cluster_and_a_margin_covers_the_ids_of_workers(self):
        mark = self.lose_lease_of_worker()
        self.assertIn("make sure that the old cluster stays stopped", self.recover("--dry-run"))

        self.recover(margin=1000)

        self.assertEqual(min(self.lease_again()), mark + 1)

    def test_margin_of_a_second_run_is_applied_or_reported(self):
        mark = self.lose_lease_of_worker()
        self.recover()

        output = self.recover(margin=1000)

        self.assertTrue("--margin" in output or min(self.lease_again()) > mark, output)

    def test_run_that_is_killed_between_two_tokens_has_all_marks_and_is_finished_by_another(self):
        self.sql("CREATE TABLE albums (id serial)")
        self.convert()
        marks = {name: self.cluster.mark(name) for name in ("albums_id_seq", SEQUENCE)}
        token = "SELECT umoptions FROM pg_user_mappings"
        self.replace_cluster()
        command = self.cluster.postgres_command("convert", *self.shards, "--margin", 0, "--yes")
        with self.server.connect(database="shard1") as first, self.server.connect(database="shard2") as second:
            tokens = [value(first, token), value(second, token)]
            # The command waits for this transaction just after it has replaced the token of the second shard.
            second.execute("ALTER EVENT TRIGGER highwater_check_defaults DISABLE")
            second.execute("BEGIN; ALTER EVENT TRIGGER highwater_check_defaults ENABLE")
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
                try:
                    wait_until(lambda: value(first, token) != tokens[0])
                finally:
                    process.kill()
            second.execute("ROLLBACK")
            self.assertEqual(value(second, token), tokens[1])
        self.assertEqual({name: self.cluster.mark(name) for name in marks}, marks)
        self.check(code=CHECK_FAILED)

        self.recover()

        self.assert_continues_above(marks[SEQUENCE])


class Refusals(Recovery):
    def test_unlisted_shard_must_be_listed(self):
        self.convert()
        self.lease_again(["shard2"])
        mark = self.cluster.mark(SEQUENCE)
        self.replace_cluster()

        output = self.cluster.convert(self.shards[0], code=CONFLICT)

        self.assertRegex(output, "shard2 was converted with these shards, but is not listed")
        self.assertEqual(self.sequences(), [])
        self.recover()
        self.assert_continues_above(mark)

    def test_shard_that_is_gone_is_forgotten_with_the_options_in_the_hints(self):
        self.convert()
        ids = self.lease_again()
        self.replace_cluster()
        del self.shards[1]
        forget = hinted_option(self.cluster.convert(*self.shards, code=CONFLICT), "--forget")

        self.assertIn("add --margin", self.cluster.convert(*self.shards, *forget, "--margin", 0, code=CONFLICT))
        self.cluster.convert(*self.shards, *forget, "--margin", 1_000_000)

        self.assertGreater(min(self.lease_again(["shard1"])), max(ids))
        self.assertNotIn("shard2", self.check())

    def test_shard_that_is_restored_at_its_own_address_needs_a_margin(self):
        self.convert()
        self.server.run("CREATE DATABASE backup TEMPLATE shard2")
        ids = self.lease_again(["shard2"])
        self.replace_cluster()
        self.server.run("DROP DATABASE shard2")
        self.server.run("ALTER DATABASE backup RENAME TO shard2")

        self.assertIn("add --margin", self.recover(code=CONFLICT))
        self.recover(margin=1_000_000)

        self.assert_continues_above(max(ids))

    def test_shards_that_still_reach_the_old_cluster_stay_with_it(self):
        ids = self.convert()
        old, self.cluster = self.cluster, ListeningCluster(self, size=1)

        for options in (), self.listeners():
            self.assertIn("belongs to the cluster", self.recover(*options, code=CONFLICT))

        self.assertEqual(self.sequences(), [])
        self.cluster = old
        self.assert_continues_above(max(ids))

    def run_hinted_commands(self):
        for command in re.findall("`highwater (sequence .*?)`", self.recover(code=CONFLICT)):
            self.cluster.cli(*command.split())

    def test_sequences_that_were_created_with_other_settings_are_replaced_as_in_the_hints(self):
        names = [SEQUENCE, "events_id_seq"]
        self.cluster.cli("sequence", "create", "events_id_seq", "--time", "js")
        self.sql("""CREATE TABLE events (id bigserial);
            CREATE TABLE photos (id integer GENERATED BY DEFAULT AS IDENTITY (INCREMENT 50))""")
        self.cluster.convert(*self.shards)
        mark = self.cluster.mark(SEQUENCE)
        settings = [self.settings(name) for name in names]
        self.replace_cluster()
        for name in names:
            self.cluster.cli("sequence", "create", name)

        self.run_hinted_commands()
        self.recover()

        self.assertEqual([self.settings(name) for name in names], settings)
        self.assert_continues_above(mark)

    def test_id_far_above_all_leases_needs_an_explicit_advance(self):
        self.convert()
        self.sql("INSERT INTO photos VALUES (2000000000)", ["shard1"])
        self.replace_cluster()

        self.run_hinted_commands()
        self.cluster.cli("sequence", "advance", SEQUENCE, 2_000_000_000, "--yes")
        self.recover()

        self.assert_continues_above(2_000_000_000)

    def test_exhausted_sequence_is_recovered_once_its_key_is_widened(self):
        self.convert()
        self.cluster.cli("sequence", "advance", SEQUENCE, INTEGER_MAX - 3, "--yes")
        self.lease_again(["shard1"])
        self.replace_cluster()
        self.assertIn("widen its keys", self.recover(code=CONFLICT))

        self.sql("ALTER TABLE photos ALTER id TYPE bigint")
        self.recover()

        self.assert_continues_above(INTEGER_MAX)

    def test_exhausted_sequence_passes_its_own_maximum_only_if_the_operator_raises_it(self):
        self.sql("CREATE TABLE photos (id bigint GENERATED BY DEFAULT AS IDENTITY (MAXVALUE 5000000))")
        self.cluster.convert(*self.shards)
        self.cluster.cli("sequence", "advance", SEQUENCE, 5_000_000 - 3, "--yes")
        self.lease_again(["shard1"])
        self.replace_cluster()

        self.assertIn("has no ids left", self.recover(code=CONFLICT))

        self.run_hinted_commands()
        self.recover()
        self.assert_continues_above(5_000_000)

    def test_table_is_not_recovered_without_the_other_lost_sequences(self):
        self.sql("CREATE TABLE albums (id serial)")
        ids = self.convert()
        self.replace_cluster()

        output = self.recover("--table", "albums", code=CONFLICT)

        self.assertRegex(output, f"{SEQUENCE}.*\n.*select its tables too")
        self.assertEqual(self.sequences(), [])
        self.recover("--table", "albums", "--table", "photos")
        self.assertCountEqual(self.sequences(), ["albums_id_seq", SEQUENCE])
        self.assert_continues_above(max(ids))


class Restore(Recovery):
    def back_up(self):
        self.backup = self.directory() / "old.backup"
        self.cluster.cli("backup", self.backup)

    def restore(self, floor):
        self.lose_disks()
        (member,) = self.cluster.members
        node = ["--data-dir", member.data, "--listen", member.api, "--peer-listen", member.peer]
        cli("restore", self.backup, *node, "--floor", f"{SEQUENCE}={floor}", "--old-cluster-is-stopped")
        self.start_nodes()


class StatedMargin(Restore):
    def assert_needs_margin(self):
        marks = self.cluster.cli("sequence", "list")

        output = self.recover(margin=None, code=CONFLICT)

        self.assertIn("--url is wrong", output)
        self.assertIn("or --margin 0 if", output)
        self.assertEqual(self.cluster.cli("sequence", "list"), marks)

    def test_restore_that_skipped_enough_needs_none(self):
        ids = self.convert()
        self.back_up()
        self.restore(floor=50_000_000)
        self.assertNotIn("--margin", self.check(code=CHECK_FAILED))

        self.recover(margin=None)

        self.assert_continues_above(max(ids))

    def test_loaded_rows_need_none(self):
        self.sql("CREATE TABLE albums (id serial PRIMARY KEY)")
        self.convert()
        self.cluster.convert(*self.shards, "--table", "albums", "--native")
        self.sql("CREATE TABLE tags (id bigint DEFAULT highwater.next_id('tags'))")
        for table in "photos", "albums", "tags":
            self.sql(f"INSERT INTO {table} VALUES (100000000)", ["shard1"])

        self.recover(margin=None)

        self.assert_continues_above(100_000_000)
        self.assertGreaterEqual(min(map(self.cluster.mark, ["albums_id_seq", "tags"])), 100_000_000)

    def test_new_cluster_needs_one_that_then_covers_a_worker(self):
        self.convert()
        _, last = map(int, self.cluster.cli("lease", SEQUENCE, 1_000).split())
        self.replace_cluster()
        self.assert_needs_margin()

        self.recover(margin=1_000)

        self.assert_continues_above(last)

    def test_restore_that_skipped_too_little_needs_one(self):
        self.convert()
        self.back_up()
        floor = self.cluster.mark(SEQUENCE)
        ids = self.lease_again()
        self.restore(floor)
        self.assert_needs_margin()

        self.recover(margin=0)

        self.assert_continues_above(max(ids))

    def test_stored_id_of_a_worker_above_a_restored_mark_needs_one(self):
        self.convert()
        self.back_up()
        floor = self.cluster.mark(SEQUENCE)
        self.sql(f"INSERT INTO photos VALUES ({self.cluster.cli('next', SEQUENCE)})", ["shard1"])
        self.restore(floor)

        self.assert_needs_margin()

    def test_native_shards_change_no_unrelated_cluster(self):
        self.sql("CREATE TABLE photos (id serial PRIMARY KEY)")
        self.cluster.convert(*self.shards, "--native")
        own, self.cluster = self.cluster, ListeningCluster(self, size=1)

        self.assert_needs_margin()

        self.cluster = own
        self.check()

    def test_native_shards_change_no_staging_clone_whose_marks_have_passed_their_ids(self):
        self.sql("CREATE TABLE photos (id serial PRIMARY KEY)")
        self.cluster.convert(*self.shards, "--native")
        export = self.directory() / "export.json"
        export.write_text(self.cluster.cli("sequence", "export"))
        own, self.cluster = self.cluster, ListeningCluster(self, size=1)
        self.cluster.cli("sequence", "import", export)

        self.assert_needs_margin()

        self.assertIn("convert --margin N", self.check(code=CHECK_FAILED))
        self.cluster = own
        self.check()

    def test_zero_leaves_a_new_table_its_default_margin(self):
        self.convert()
        self.sql("CREATE TABLE albums (id serial)")
        self.replace_cluster()

        planned = json.loads(self.recover("--json", margin=0))["sequences"]

        self.assertGreater(planned[0]["first_id"], 1_000_000)


class RestoredCluster(Restore):
    def assert_convert_repairs_low_floor(self, ids, problem):
        ids += self.lease_again()
        mark = self.cluster.mark(SEQUENCE)
        self.restore(floor=max(ids))
        self.assertRegex(self.check(code=CHECK_FAILED), problem)

        self.recover()

        self.assert_distinct(ids + self.use_up_reserves())
        self.assert_continues_above(mark)

    def test_low_floor_is_repaired_if_the_backup_has_the_token(self):
        ids = self.convert()
        self.back_up()

        self.assert_convert_repairs_low_floor(ids, r"the leased id \d+ is above the mark")

    def test_low_floor_is_repaired_if_the_backup_lacks_the_token_and_the_sequence(self):
        self.back_up()

        self.assert_convert_repairs_low_floor(self.convert(), "which this cluster lacks")

    def test_no_id_repeats_after_the_command_if_a_shard_has_leased_before_it(self):
        self.convert()
        self.lease_again(["shard1"])
        self.back_up()
        floor = self.cluster.mark(SEQUENCE)
        self.lease_again(["shard2"])
        self.restore(floor)
        # The first shard receives the range that the second still holds.
        self.lease_again(["shard1"])

        self.recover()

        self.assert_distinct(self.insert(100))

    def test_unlisted_shard_is_required_although_the_listed_one_is_below_the_mark(self):
        self.convert()
        self.back_up()
        floor = self.cluster.mark(SEQUENCE)
        self.lease_again(["shard2"])
        self.restore(floor)

        output = self.cluster.convert(self.shards[0], code=CONFLICT)

        self.assertIn("may hold ids that the cluster has lost", output)

    def test_margin_is_added_once_to_a_sequence_that_no_shard_has_used_since_the_backup(self):
        self.convert()
        self.back_up()
        floor = self.cluster.mark(SEQUENCE)
        self.restore(floor)
        # A pending restore would add its own advance.
        self.cluster.cli("cluster", "finish-restore")

        self.recover(margin=100_000)

        self.assertEqual({(id - floor) // 100_000 for id in self.insert()}, {1})

    def test_advance_of_the_restore_counts_towards_the_margin(self):
        self.convert()
        self.back_up()
        self.restore(floor=50_000_000)

        self.recover(margin=1_000_000)

        self.assertLess(max(self.insert()), 51_000_000)

    def test_native_ranges_skip_nothing_while_the_restore_is_pending(self):
        self.sql("CREATE TABLE photos (id serial PRIMARY KEY)")
        self.cluster.convert(*self.shards, "--native")
        self.back_up()
        self.restore(floor=self.cluster.mark(SEQUENCE))
        self.assertTrue(json.loads(self.cluster.cli("cluster", "status", "--json"))["restore"]["pending"])
        mark = self.cluster.mark(SEQUENCE)

        self.cluster.convert(*self.shards, "--renew", "--range", 1_000_000)

        self.assertEqual(self.cluster.mark(SEQUENCE), mark + 2_000_000)

    def test_new_cluster_covers_the_native_range_of_a_forgotten_shard(self):
        self.sql("CREATE TABLE photos (id serial PRIMARY KEY)")
        self.cluster.convert(*self.shards, "--native")
        mark = self.cluster.mark(SEQUENCE)
        self.replace_cluster()

        self.cluster.convert(self.shards[0], "--forget", self.shards[1], "--margin", 0)

        self.assertEqual(self.cluster.mark(SEQUENCE), mark)

    def test_suggested_advance_does_not_warn_about_an_integer_key(self):
        del self.shards[1]
        self.convert()
        self.back_up()
        command = [*PROGRAM, "restore", self.backup, "--data-dir", self.directory() / "data"]

        done = subprocess.run([*command, "--advance-suggested", "--dry-run"], capture_output=True, text=True, check=True)

        self.assertIn(SEQUENCE, done.stdout)
        self.assertNotRegex(done.stdout + done.stderr, "(?i)warning")
