"""The cases of test_released_shards.py that apply to every release."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import psycopg
from buffers import insert
from nodes import wait_until
from postgres import programs
from released_shards import CHECK_FAILED, CONFLICT, Database, ReleasedArchive
from shards import take, value
from tools import ROOT, run

STAND_IN = ROOT / "clients/postgres/stand_in.sql"


class BufferedShards(ReleasedArchive):
    """The cases for the buffers, the guard and the stand-in that shards have since release 0.7.0."""

    def test_first_ids_are_distinct_and_newly_granted(self):
        """A dump has the unused ids of its buffers, which its original may have returned since."""
        marks = self.marks()
        for key in self.keys:
            with self.subTest(key["table"]):
                ids = self.first_ids[key["table"]]
                released_mark = self.released_marks[key["sequence"]]

                self.assert_distinct(ids)
                self.assertGreater(min(ids), released_mark)
                self.assertLessEqual(max(ids), marks[key["sequence"]])
                self.assertEqual({(id - released_mark) % key["increment"] for id in ids}, {0})

    def test_statement_that_waits_in_the_released_functions_repeats_no_id_after_the_upgrade(self):
        shard = self.clone_shard(self.originals[0])
        lock = "SELECT highwater.lock_buffer('photos_id_seq')"
        waiters = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        ids = shard.insert("photos")

        with ThreadPoolExecutor() as pool, shard.connect() as holder:
            with holder.transaction():
                holder.execute(lock)
                old = pool.submit(shard.insert, "photos", 20_000)
                wait_until(lambda: shard.run(waiters))
                self.run_script(shard)
                # This gives the buffer a range of the new kind before the old function continues.
                ids += take(holder, "photos_id_seq", 10)
            ids += shard.insert("photos", 3_000) + self.ids_of(old)

        self.assert_distinct(ids)
        self.assertLessEqual(max(ids), self.marks()["photos_id_seq"])
        self.assertGreater(min(ids), self.released_marks["photos_id_seq"])

    def ids_of(self, statement):
        """Returns the ids of a statement that was running during the upgrade."""
        return statement.result()

    def test_superuser_upgrades_the_routines_of_another_role(self):
        shard = self.clone_shard(self.originals[0])
        objects = """SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc WHERE pronamespace = 'highwater'::regnamespace
            UNION ALL SELECT 'SEQUENCE highwater.' || sequencename FROM pg_sequences WHERE schemaname = 'highwater'"""
        changes = [f"ALTER {each} OWNER TO migrator" for each in [*shard.run(objects), "SERVER highwater"]]
        shard.run(";".join(changes), "postgres")

        self.run_script(shard)

        self.assert_distinct(shard.insert("photos", 3_000))

    def test_connections_share_a_buffer_and_keep_lastval(self):
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect() as first, shard.connect() as second:
                ids = [id for connection in [first, second] * 10 for id in insert(connection, 3)]

                self.assert_ascending(ids)
                self.assertEqual(value(second, "SELECT lastval()"), ids[-1])

    def test_buffers_keep_their_settings(self):
        settings = [(key["sequence"], key["reserve_seconds"], key["max_age_seconds"]) for key in self.keys]
        buffered = [(sequence, reserve, max_age) for sequence, reserve, max_age in settings if reserve or max_age]
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect("guest") as guest:
                found = guest.execute("SELECT sequence, reserve_seconds, max_age_seconds FROM highwater.reserves()")

                self.assertCountEqual(found.fetchall(), buffered)

    def test_advance_takes_effect_after_a_discard_or_the_maximum_age(self):
        shards = self.shards.values()
        tables = {"photos": "photos_id_seq", "albums": "shared:albums", "events": "events_id_seq"}
        for shard in shards:
            shard.run(";".join(f"INSERT INTO {table} SELECT FROM generate_series(1, 30)" for table in tables))
        marks = self.marks()
        floors = {table: marks[sequence] + 1_000 for table, sequence in tables.items()}
        for table, sequence in tables.items():
            self.call("sequence", "advance", sequence, floors[table])

        self.highwater("postgres", "discard", *shards, "--sequence", "photos_id_seq")
        for shard in shards:
            self.assertLess(shard.insert("albums")[0], floors["albums"])
            shard.run("CALL highwater.discard('shared:albums')", "postgres")
        self.server.run("SELECT pg_sleep(1.1)")  # The maximum age of the ids of `events`.

        for (name, shard), table in itertools.product(self.shards.items(), tables):
            self.assertGreater(shard.insert(table)[0], floors[table], f"{table} in {name}")

    def test_reserve_covers_an_outage(self):
        for shard in self.shards.values():
            shard.run("CALL highwater.discard()", "postgres")
            shard.insert("photos")

        self.kill_node()
        try:
            ids = [id for shard in self.shards.values() for id in shard.insert("photos", 100)]
            for shard in self.shards.values():
                self.assert_fails_with("58000", shard, "INSERT INTO events DEFAULT VALUES")
        finally:
            self.start_node()
            self.wait_for_node()
            for shard in self.shards.values():
                wait_until(lambda shard=shard: self.can_lease(shard))

        self.assert_distinct(ids)

    def can_lease(self, shard):
        """Returns whether the pause after a failed refill has ended."""
        try:
            return shard.insert("events")
        except psycopg.Error as error:
            self.assertEqual(error.sqlstate, "58000", error)
            return False

    def test_role_takes_ids_only_with_its_grant(self):
        for name, shard in self.shards.items():
            with self.subTest(name):
                shard.insert("photos")

                self.assert_fails_with("42501", shard, "SELECT highwater.next_id('photos_id_seq')", "guest")
                with shard.connect("postgres") as admin, admin.transaction(force_rollback=True):
                    admin.execute("GRANT USAGE ON FOREIGN SERVER highwater TO guest; SET ROLE guest")
                    self.assertGreater(take(admin, "photos_id_seq")[0], 1_000_000)

    def test_guard_rejects_the_loss_of_a_default_unless_it_is_off(self):
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect("migrator") as migrator:
                for change in ("DROP DEFAULT", "SET DEFAULT nextval('jobs_id_seq')"):
                    self.assert_fails_with("2BP01", shard, f"ALTER TABLE photos ALTER id {change}", "migrator")
                warnings = []
                migrator.add_notice_handler(lambda notice, warnings=warnings: warnings.append(notice.severity))

                with migrator.transaction(force_rollback=True):
                    migrator.execute("ALTER TABLE albums ALTER id TYPE bigint; ALTER TABLE albums RENAME TO books")
                    migrator.execute("CREATE TABLE drafts (id serial)")
                    migrator.execute("SET highwater.guard = off; ALTER TABLE photos ALTER id DROP DEFAULT")

                self.assertEqual(warnings, ["WARNING"])

    def test_convert_adds_a_table_and_changes_a_setting(self):
        shards = self.clone_shards()
        for shard in shards:
            shard.run("CREATE TABLE videos (id serial); GRANT INSERT, SELECT ON videos TO app", "migrator")
        self.call("postgres", "check", *shards, code=CHECK_FAILED)

        self.call("postgres", "convert", *shards, "--table", "videos", "--table", "events", "--reserve", "5m", "--yes")

        self.call("postgres", "check", *shards)
        for table in ("videos", "events", "photos"):
            self.assert_distinct([id for shard in shards for id in shard.insert(table, 30)])
        reserve = "SELECT reserve_seconds FROM highwater.reserves('events_id_seq')"
        self.assertEqual([shard.run(reserve) for shard in shards], [[300], [300]])

    def test_new_table_has_distinct_ids_after_the_upgrade(self):
        shards = self.clone_shards()
        self.convert(*shards)

        for shard in shards:
            shard.run("CREATE SCHEMA tenant CREATE TABLE videos (id serial)", "postgres")

        insert = "INSERT INTO tenant.videos DEFAULT VALUES RETURNING id"
        self.assert_distinct([id for shard in shards for id in shard.run(insert, "postgres")])

    def test_dump_from_before_the_upgrade_is_restored_into_a_new_database(self):
        first, second = self.clone_shards()
        dump = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", dump, str(first))
        self.convert(first, second)
        ids = first.insert("photos", 30) + second.insert("photos", 30)
        restored = Database(self.server)

        run(programs() / "pg_restore", "--single-transaction", "-d", str(restored), dump)
        self.convert(restored, second, "--forget", first.recorded_address())

        self.call("postgres", "check", restored, second)
        self.assert_distinct(ids + restored.insert("photos", 30) + second.insert("photos", 30))

    def test_detach_refuses_a_shard_and_frees_its_copy(self):
        copy = Database(self.server, self.originals[0].name)
        shard = self.clone_shard(self.originals[0])

        self.highwater("postgres", "detach", shard, "--yes", code=CONFLICT)
        self.highwater("postgres", "detach", copy, "--yes")

        self.assert_counts_locally(copy)

    def test_detached_copy_counts_locally_until_it_is_converted(self):
        copy = self.restore("detached.sql")
        self.assert_counts_locally(copy)
        copy.run_file(STAND_IN)
        self.assert_counts_locally(copy)
        self.highwater("postgres", "detach", copy, "--yes")
        self.assert_counts_locally(copy)
        self.call("postgres", "check", copy, code=CHECK_FAILED)
        local_ids = copy.run("SELECT id FROM photos")
        shard, other = self.clone_shards()

        self.convert(shard, other, copy)

        self.call("postgres", "check", shard, other, copy)
        ids = shard.insert("photos", 30) + copy.insert("photos", 30)
        self.assert_distinct(ids + local_ids)
        self.assertLessEqual(max(ids), self.marks()["photos_id_seq"])

    def assert_counts_locally(self, copy):
        """Checks that each key continues directly above its stored ids, and that the copy has no token."""
        with copy.connect() as app:
            for key in self.keys:
                highest = value(app, f"SELECT max(id) FROM {key['table']}")
                new_id = value(app, f"INSERT INTO {key['table']} DEFAULT VALUES RETURNING id")
                self.assertEqual(new_id, highest + key["increment"], key["table"])
            self.assertEqual(value(app, "SELECT count(*) FROM pg_user_mappings"), 0)

    def test_dump_gives_a_restore_its_stored_ids(self):
        self.call("backup", "current.backup")
        restore = ["restore", "current.backup", "--data-dir", "restored", "--advance-by", 1, "--dry-run"]
        shard = self.originals[0]

        floors = self.highwater(*restore, "--floors", "shard.sql")["floors"]

        stored = {key["sequence"]: shard.run(f"SELECT max(id) FROM {key['table']}")[0] for key in self.keys}
        self.assertLessEqual(stored.items(), {floor["sequence"]: int(floor["value"]) for floor in floors}.items())


class FirstBufferedShards(BufferedShards):
    """Adds the cases for release 0.7.0, whose routines the current ones replace without a transition."""

    def ids_of(self, statement):
        try:
            return statement.result()
        except psycopg.Error:
            return []

    def test_check_fails_until_its_hint_is_followed(self):
        shards = self.clone_shards()

        problems = self.call("postgres", "check", *shards, code=CHECK_FAILED)["problems"]
        self.assertIn("convert", problems[0]["hint"])
        self.assertNotIn("--listener", problems[0]["hint"])
        self.convert(*shards)

        self.call("postgres", "check", *shards)
