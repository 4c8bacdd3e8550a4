"""Takes a native shard through each event that copies, moves or rewinds it, as in "Copies and rewinds" of the reference."""

import json
import os
import re
from unittest import mock

from conversion import CHECK_FAILED, CONFLICT, Database, hinted_option
from native import BOUNDS, Native
from nodes import wait_until
from pages import span
from postgres import Postgres, programs, unprivileged
from psycopg import errors
from shard_pages import GUIDE, RUNBOOKS
from test_damage import NEWEST_POSTGRES
from tools import run

REPLACED = "has the range of another database"
OTHER_ADDRESS = "may be a promoted replica or a clone"


class Event(Native):
    def setUp(self):
        super().setUp()
        self.original = self.shard()
        self.convert_natively(self.original)
        self.ids = self.insert_on(self.server)

    def address_on(self, server):
        return server.address(database=self.original.name)

    def insert_on(self, server, database=None):
        """Returns the ids of 50 rows. A crash or a promotion skips fewer."""
        statement = f"INSERT INTO {self.table} SELECT FROM generate_series(1, 50) RETURNING id"
        with server.connect("app", database or self.original.name) as connection:
            return [id for (id,) in connection.execute(statement)]

    def dump(self, *options):
        file = self.directory() / "dump.sql"
        run(programs() / "pg_dump", *options, "--file", file, self.original.address())
        return file

    def load(self, file, address):
        run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", file, address)

    def assert_renewed(self, server, database=None):
        """Checks that `check` fails, and that the database has new ids after `convert`."""
        address = server.address(database=database or self.original.name)
        self.assertIn(REPLACED, self.check(address, code=CHECK_FAILED))

        self.convert(address)

        self.assertNotIn(OTHER_ADDRESS, self.check(address))
        self.assertGreater(min(self.insert_on(server, database)), max(self.ids) + 10**11)

    def assert_only_renewal_helps(self, server, event, verdict="Passes"):
        """Checks that the manual has the verdict of `check` after the event, and that --renew gives new ids."""
        address = self.address_on(server)
        self.assertRegex(RUNBOOKS, rf"\n\| [^|]*{event}[^|]* \| {verdict} \| [^|]*--renew")
        if verdict == "Passes":
            self.check(address)
        else:
            mark = self.cluster.mark(self.sequence)
            self.assertIn(OTHER_ADDRESS, self.check(address, code=CHECK_FAILED))
            self.assertIn(OTHER_ADDRESS, self.cluster.convert(address, code=CONFLICT))
            self.assertEqual(self.cluster.mark(self.sequence), mark)

        self.convert(address, "--renew")

        self.assertNotIn("warning", self.check(address))
        self.assert_shared(*self.ids, *self.insert_on(server))


class Events(Event):
    SETTINGS = ("wal_level=logical",)

    def test_restart_crash_vacuum_and_renames_keep_the_range(self):
        mark = self.cluster.mark(self.sequence)
        self.server.stop()
        self.server.start()
        self.ids += self.insert_on(self.server)
        self.server.crash()
        self.original.run("VACUUM FULL photos")
        self.original.run("ALTER SEQUENCE photos_id_seq RENAME TO numbers")
        self.server.run(f"ALTER DATABASE {self.original.name} RENAME TO renamed")
        self.original.name = "renamed"

        # The name of the database is a part of its address.
        forget = hinted_option(self.cluster.convert(self.original, code=CONFLICT), "--forget")
        self.convert(self.original, *forget)

        self.assertNotIn("warning", self.check(self.original))
        self.assertEqual(self.cluster.mark(self.sequence), mark)
        self.assert_shared(*self.ids, *self.insert_on(self.server))

    def test_promotion_of_a_lagging_replica(self):
        replica = Postgres(self, primary=self.server)
        replica.run("ALTER SYSTEM SET primary_conninfo = ''")
        replica.run("SELECT pg_reload_conf()")
        wait_until(lambda: not replica.run("SELECT 1 FROM pg_stat_wal_receiver"))
        self.ids += self.insert_on(self.server)
        replica.run("SELECT pg_promote()")

        self.assert_only_renewal_helps(replica, "failover", "Fails")

    def test_run_on_a_clone_must_select_its_native_keys(self):
        self.original.run("CREATE TABLE photos_new (id serial)")
        clone = Postgres(self, primary=self.server)
        clone.run("SELECT pg_promote()")
        address = self.address_on(clone)
        new_table = "--table", f"{self.table}_new"

        for arguments in [address], [address, "--renew"], [address, self.original]:
            output = self.cluster.convert(*arguments, *new_table, code=CONFLICT)
            self.assertRegex(output, f"{self.sequence} is not selected.*may be a clone\n.*select its tables too")
        self.convert(address, self.original, *new_table, "--table", self.table)

        self.assert_shared(*self.ids, *self.insert_on(self.server), *self.insert_on(clone))
        self.convert(address, self.original, *new_table)

    def test_clone_and_its_original_get_new_ranges_if_both_are_listed(self):
        clone = Postgres(self, primary=self.server)
        clone.run("SELECT pg_promote()")
        self.assertIn("list it too", self.cluster.convert(self.address_on(clone), code=CONFLICT))

        self.convert(self.address_on(clone), self.original)

        self.check(self.original, self.address_on(clone))
        self.assert_shared(*self.ids, *self.insert_on(self.server), *self.insert_on(clone))

    def test_first_advice_for_a_clone_gives_a_staging_copy_its_own_sequence(self):
        clone = Postgres(self, primary=self.server)
        clone.run("SELECT pg_promote()")
        staging = self.address_on(clone)
        mark = self.cluster.mark(self.sequence)
        self.assertRegex(self.cluster.convert(staging, code=CONFLICT), "hint: [^;]*staging copy[^;]*#staging-copies")

        self.cluster.postgres("uninstall", staging, "--yes")
        with clone.connect("app", self.original.name) as app:
            app.execute(span(GUIDE, "ALTER SEQUENCE").replace("photos", self.table))
        self.convert_natively(staging, "--prefix", "staging.")

        self.check(staging)
        self.assertEqual(self.cluster.mark(self.sequence), mark)

    def test_clone_of_a_shard_with_a_buffer_needs_no_option(self):
        self.convert(self.original, "--reserve=15m")
        clone = Postgres(self, primary=self.server)
        clone.run("SELECT pg_promote()")

        self.convert(self.address_on(clone))

        self.check(self.address_on(clone))
        self.assert_shared(*self.ids, *self.insert_on(self.server), *self.insert_on(clone))

    def test_hint_after_a_lossy_failover_renews_only_that_shard(self):
        other_server = Postgres(self)
        other_server.run(f"CREATE TABLE {self.table} (id bigserial PRIMARY KEY)")
        other = other_server.address()
        self.convert(self.original, other)
        bounds = other_server.run(BOUNDS.replace("photos", self.table))
        replica = Postgres(self, primary=self.server)
        replica.run("SELECT pg_promote()")
        self.ids += self.insert_on(self.server)
        promoted = self.address_on(replica)
        hint = "asynchronous failover, run `convert` with --renew on only this shard, and then without it on all shards"
        self.assertIn(hint, self.check(promoted, other, code=CHECK_FAILED))

        self.assertNotIn("list it", self.cluster.convert(promoted, "--renew"))
        self.convert(promoted, other)

        self.assertNotIn("warning", self.check(promoted, other))
        self.assertEqual(other_server.run(BOUNDS.replace("photos", self.table)), bounds)
        self.assert_shared(*self.ids, *self.insert_on(replica))

    def test_logical_move_to_a_server_that_was_seeded_from_a_snapshot(self):
        self.original.run("CREATE PUBLICATION move FOR ALL TABLES", "postgres")
        new = Postgres(self, primary=self.server)
        new.run("SELECT pg_promote()")
        with new.connect("postgres", self.original.name) as subscriber:
            subscriber.execute(
                f"CREATE SUBSCRIPTION move CONNECTION '{self.original}' PUBLICATION move WITH (copy_data = false)"
            )
            self.ids += self.insert_on(self.server)
            self.original.run("TRUNCATE photos")
            wait_until(lambda: not subscriber.execute(f"TABLE {self.table}").fetchall())
            subscriber.execute("DROP SUBSCRIPTION move")

        self.assert_only_renewal_helps(new, "logical replication", "Fails at another address")

    def test_disk_copy_at_another_address_and_in_place(self):
        clone = Postgres(self, primary=self.server)
        clone.stop()
        (clone.home / "data/standby.signal").unlink()
        clone.start()
        self.ids += self.insert_on(self.server)

        self.assert_only_renewal_helps(clone, "clone", "Fails")

        clone.stop()
        run("cp", "-a", clone.home / "data", clone.home / "snapshot")
        clone.start()
        self.ids += self.insert_on(clone)
        clone.stop()
        (clone.home / "data").rename(clone.home / "lost")
        (clone.home / "snapshot").rename(clone.home / "data")
        clone.start()
        self.assert_only_renewal_helps(clone, "point-in-time recovery")

    def test_dump_into_a_new_server(self):
        server = Postgres(self)
        server.run("CREATE ROLE app LOGIN")
        self.load(self.dump("--create"), server.address())

        self.assert_renewed(server)

    def test_dump_into_a_new_database_of_the_same_name(self):
        file = self.dump("--create", "--clean")
        self.ids += self.insert_on(self.server)
        self.load(file, self.server.address())

        self.assert_renewed(self.server)

    def test_dump_in_place(self):
        file = self.dump("--clean")
        self.ids += self.insert_on(self.server)
        self.load(file, self.original.address())

        self.assertIn("is a shard", self.cluster.postgres("detach", self.original, "--yes", code=CONFLICT))
        self.assert_renewed(self.server)

    def test_template(self):
        self.assert_renewed(self.server, self.copy(self.original).name)

    def test_data_only_restore(self):
        file = self.dump("--data-only")
        self.ids += self.insert_on(self.server)
        self.original.run("TRUNCATE photos")
        self.load(file, self.original.address())

        self.assert_only_renewal_helps(self.server, "data-only")

    def test_second_restart_identity(self):
        self.original.run("TRUNCATE photos RESTART IDENTITY")
        self.ids += self.insert_on(self.server)
        self.original.run("TRUNCATE photos RESTART IDENTITY")

        self.assert_only_renewal_helps(self.server, "RESTART IDENTITY")


class MajorMoves(Event):
    """These start on the system's PostgreSQL."""

    def newest(self):
        return mock.patch.dict(os.environ, HIGHWATER_TEST_POSTGRES=str(NEWEST_POSTGRES))

    def test_pg_upgrade(self):
        old_programs = programs()
        self.server.stop()
        self.addCleanup(self.server.start)
        with self.newest():
            new = Postgres(self)
            new.stop()
            launcher = unprivileged(new.home)
            run(*launcher, programs() / "pg_checksums", "--disable", "--no-sync", "-D", "data", cwd=new.home)
            directories = ["-b", old_programs, "-B", programs(), "-d", self.server.home / "data", "-D", "data"]
            run(*launcher, programs() / "pg_upgrade", "--no-sync", "-U", "postgres", *directories, cwd=new.home)
            new.start()

        self.assertIn("is a shard", self.cluster.postgres("detach", self.address_on(new), "--yes", code=CONFLICT))
        self.assert_renewed(new)

    def test_pg_createsubscriber(self):
        with self.newest():
            old = Postgres(self, settings=["wal_level=logical"])
            old.run("CREATE ROLE app LOGIN")
            self.load(self.dump("--create"), old.address())
            self.convert(self.address_on(old))
            new = Postgres(self, primary=old)
            new.stop()
            options = ["-D", "data", "-P", self.address_on(old), "-d", self.original.name, "-U", "postgres", "-s", new.host]
            run(*unprivileged(new.home), programs() / "pg_createsubscriber", *options, cwd=new.home)
            new.start()
        self.ids += self.insert_on(old)

        self.assert_renewed(new)


class Claims(Native):
    def test_check_counts_and_names_the_keys_that_it_does_not_cover(self):
        shard = self.shard("""CREATE TABLE hosts (id bigint PRIMARY KEY); CREATE TABLE tags (id bigint PRIMARY KEY);
            CREATE TABLE details (id bigint PRIMARY KEY REFERENCES photos); CREATE TABLE schema_migrations (id int PRIMARY KEY)""")
        self.convert_natively(shard)

        output = self.check(shard)
        self.assertIn("0 problems, but 2 keys not covered", output)
        self.assertIn("shards: hosts.id, tags.id\n", output)

        shard.run(re.search("COMMENT ON.*;", output)[0])
        self.assertTrue(self.check(shard, "--skip", "tags").endswith(" 0 problems\n"))

    def test_check_warns_about_a_later_foreign_key_that_is_too_narrow(self):
        shards = [self.shard(), self.shard()]
        self.convert_natively(*shards)
        for shard in shards:
            shard.insert()
            shard.run("CREATE TABLE likes (photo integer REFERENCES photos)")

        self.assertIn("likes.photo ends at 2147483647", self.check(*shards))

        for shard in shards:
            shard.run("ALTER TABLE likes ALTER photo TYPE bigint; INSERT INTO likes SELECT id FROM photos")
        self.assertNotIn("warning", self.check(*shards))

    def test_next_id_is_above_the_last_value_of_a_moved_or_restored_sequence(self):
        shard = self.shard("CREATE TABLE photos_b (id bigint GENERATED ALWAYS AS IDENTITY)")

        for flags in (["--native"], ["--renew"], ["--reserve=15m"], ["--native"]):
            self.convert(shard, *flags)
            for table in ("photos", "photos_b") if "--reserve=15m" not in flags else ():
                self.assertLess(shard.value(f"SELECT last_value FROM {table}_id_seq"), shard.insert(table))

    def test_sequence_without_a_key_gets_warnings_whose_hints_work(self):
        shard = self.shard(
            "CREATE SEQUENCE photos_any; CREATE SEQUENCE photos_invoices; CREATE TABLE flags (id int PRIMARY KEY)"
        )
        preview = self.cluster.convert(shard, "--native", "--dry-run")
        self.assertRegex(preview, r"warning: the sequence \S+_invoices matches no key")
        shard.run(re.search(r"COMMENT ON SEQUENCE \S+_invoices .*;", preview)[0])

        output = self.cluster.convert(shard, "--native")
        self.assertIn("because it may supply flags.id", output)
        self.cluster.cli(*re.search("`highwater (sequence alter .*?)`", output)[1].split())
        self.assertNotIn("warning", self.cluster.convert(shard, "--renew"))

        self.assertEqual(shard.value("SELECT nextval('photos_invoices')"), 1)
        self.assertGreater(shard.value(BOUNDS.replace("id_seq", "any"))[1], 10**12)

    def test_key_that_is_marked_as_local_gets_small_ids_again(self):
        shard = self.shard("INSERT INTO photos DEFAULT VALUES", key="serial")
        self.convert_natively(shard)
        shard.insert()
        shard.run("COMMENT ON TABLE photos IS 'highwater: local'")

        shard.follow_hint(self.check(shard, code=CHECK_FAILED))

        self.check(shard)
        self.assertEqual(shard.insert(), 2)

    def test_shard_from_its_native_days_changes_no_setting(self):
        first, second = self.shard(), self.shard()
        self.convert_natively(first, second)
        restored = self.copy(second)
        self.convert(first, second, "--reserve=15m")

        self.assertIn("choose one setting", self.cluster.convert(first, restored, code=CONFLICT))
        self.assertRaises(errors.UndefinedTable, first.run, "SELECT nextval('photos_id_seq')")

        self.convert(first, restored, "--reserve=15m", "--forget", second)
        self.assertNotIn("warning", self.check(first, restored))
        self.assert_shared(first.insert(), restored.insert())

    def test_range_that_another_shard_has_not_recorded_gets_a_warning(self):
        shards = [self.shard(), self.shard()]
        self.convert_natively(*shards)
        self.convert(shards[1], "--renew")

        self.assertIn("has not recorded the newest range", self.check(*shards))

        self.convert(*shards)
        self.assertNotIn("warning", self.check(*shards))

    def test_renewal_of_one_shard_converts_no_table(self):
        shards = self.shard(), self.shard()
        self.convert_natively(*shards)
        for shard in shards:
            shard.run("CREATE TABLE albums (id bigserial PRIMARY KEY)", "postgres")

        output = self.cluster.postgres("convert", shards[1], "--renew", "--yes", code=CONFLICT)

        self.assertIn("add --skip public.albums_id_seq,", output)
        self.convert(shards[1], "--renew", "--skip", "public.albums_id_seq")
        self.assertEqual(len(self.convert(*shards, "--renew")["sequences"]), 2)

    def test_single_staging_copy_gets_the_whole_key_once_its_bounds_are_removed(self):
        shard = self.shard(key="serial")
        self.convert_natively(shard)
        copy = self.copy(shard)
        self.cluster.postgres("uninstall", copy, "--yes")

        copy.run(span(GUIDE, "ALTER SEQUENCE photos_id_seq NO MINVALUE"), "postgres")
        self.convert_natively(copy, "--prefix", "staging.")

        shown = json.loads(self.cluster.cli("sequence", "show", f"staging.{self.sequence}", "--json"))
        self.assertEqual(shown["max_value"], 2**31 - 1)

    def test_range_for_a_key_with_a_buffer_gets_a_warning(self):
        shard = self.shard()

        self.assertRegex(self.cluster.convert(shard, "--range", 10**6), "--range has no effect.*\n.*add --native")

        self.assertNotIn("warning", self.cluster.convert(shard, "--range", 10**6, "--native"))

    def test_text_has_one_problem_for_a_restore_and_no_unchanged_row_while_json_has_all(self):
        shard = self.shard("; ".join(f"CREATE TABLE photos_{number} (id bigserial)" for number in range(5)))
        self.assertIn("SETTING", self.cluster.convert(shard, "--native"))
        self.assertNotIn(self.table, self.cluster.convert(shard))
        self.assertEqual(len(self.convert(shard)["sequences"]), 6)
        copy = self.copy(shard)

        output = self.check(copy, code=CHECK_FAILED)

        self.assertRegex(output, f"^problem: .*{REPLACED}.*\n  likewise: .* and 2 more")
        self.assertEqual(output.count("problem:"), 1)
        self.assertEqual(len(json.loads(self.check(copy, "--json", code=CHECK_FAILED))["problems"]), 6)

    def test_forget_reports_an_address_that_no_shard_has_recorded(self):
        output = self.cluster.convert(self.shard(), "--native", "--forget", "postgresql://admin:secret@db9/shop")

        self.assertIn("--forget has no effect for db9:5432/shop", output)
        self.assertNotIn("secret", output)

    def test_unfinished_move_of_a_partitioned_identity_can_be_finished_or_undone(self):
        schema = """CREATE TABLE photos (id bigint GENERATED BY DEFAULT AS IDENTITY, day date) PARTITION BY RANGE (day);
            CREATE TABLE rest PARTITION OF photos DEFAULT"""
        shard = Database(self, schema)
        self.convert_natively(shard)

        for setting in ("--native", "--reserve=15m"):
            self.convert(shard, "--reserve=15m", "--no-switch")
            self.convert(shard, setting)
            self.check(shard)
            self.assert_shared(shard.insert())

    def test_scan_of_a_large_table_gets_a_warning_until_the_key_has_an_index(self):
        shard = Database(self, "CREATE TABLE photos (tenant integer, id bigserial, PRIMARY KEY (tenant, id))")
        self.assertNotIn("warning", self.cluster.convert(shard, "--native"))
        shard.run("INSERT INTO photos SELECT generate_series(1, 10000); ANALYZE photos")

        shard.follow_hint(self.check(shard))

        self.assertNotIn("warning", self.check(shard))

    def test_preview_shows_the_share_that_is_used_after_the_run(self):
        result = self.convert_natively(self.shard(key="serial"), self.shard(key="serial"), "--range", 10**12)

        self.assertIn("is reduced", result["warnings"][0]["what"])
        self.assertAlmostEqual(result["sequences"][0]["used_ratio"], 2 / 128, delta=0.001)
        self.assertAlmostEqual(self.cluster.mark(self.sequence) / 2**31, 2 / 128, delta=0.001)

    def test_uninstall_warns_only_about_a_narrow_range(self):
        for key, warns in (("bigserial", False), ("serial", True)):
            self.setUp()
            shard = self.shard(key=key)
            self.convert_natively(shard)

            output = self.cluster.postgres("uninstall", shard, "--yes")

            self.assertEqual("nothing will renew" in output, warns, output)
