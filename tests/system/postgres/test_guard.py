"""Tests the guard, the stand-in and `highwater postgres detach`."""

import itertools
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import PATIENCE, Case, wait_until
from orm_support import class_scope
from postgres import Postgres, programs, unprivileged
from psycopg import errors
from shards import INSERT, ListeningCluster, install, take, value
from tools import ROOT, run

STAND_IN = (ROOT / "clients/postgres/stand_in.sql").read_text()
MARGIN = 1_000_000
DEFAULT = "highwater.next_id('photos_id_seq')"
DROP_DEFAULT = "ALTER TABLE photos ALTER id DROP DEFAULT"
DECLARED_TABLE = f"CREATE TABLE photos (id integer PRIMARY KEY DEFAULT {DEFAULT})"
TABLES = """
    CREATE TABLE photos (id serial PRIMARY KEY, title text);
    CREATE SCHEMA logs;
    CREATE TABLE logs.events (id serial, day integer) PARTITION BY LIST (day);
    CREATE TABLE logs.monday PARTITION OF logs.events FOR VALUES IN (1)"""
# test_shard_models.py runs the tools themselves.
OLD_MODELS = {
    "drizzle-kit": 'ALTER TABLE "photos" ALTER COLUMN "id" DROP DEFAULT',
    "Prisma": """CREATE SEQUENCE photos_id_seq;
        ALTER TABLE "photos" ALTER COLUMN "id" SET DEFAULT nextval('photos_id_seq');
        ALTER SEQUENCE photos_id_seq OWNED BY "photos"."id";""",
    "TypeORM": """CREATE SEQUENCE IF NOT EXISTS "photos_id_seq" OWNED BY "photos"."id";
        ALTER TABLE "photos" ALTER COLUMN "id" SET DEFAULT nextval('"photos_id_seq"')""",
}


class Databases(Case):
    """A server with the converted database `shard`, whose tables belong to the role `app`."""

    numbers = itertools.count()

    @classmethod
    def setUpClass(cls):
        scope = class_scope(cls)
        cls.cluster = ListeningCluster(scope, size=1)
        cls.server = cls.start_shard(scope)

    @classmethod
    def start_shard(cls, case):
        server = Postgres(case)
        server.run("CREATE ROLE app LOGIN; CREATE ROLE other LOGIN")
        server.run("CREATE DATABASE shard OWNER app")
        with server.connect("app", "shard") as app:
            app.execute(TABLES)
            cls.cluster.convert(server.address(database="shard"))
            app.execute(INSERT)
        return server

    def create(self, template="template0"):
        name = f"database_{next(self.numbers)}"
        self.server.run(f"CREATE DATABASE {name} TEMPLATE {template} OWNER app")
        return name

    def create_shard(self):
        database = self.create("shard")
        self.cluster.convert(self.address(database))
        return database

    def address(self, database, user="postgres"):
        return self.server.address(user, database)

    def connect(self, database, user="app"):
        connection = self.server.connect(user, database)
        self.addCleanup(connection.close)
        return connection

    def dump(self, *options, database="shard", user="postgres"):
        file = self.directory() / "dump"
        self.assertEqual(run(programs() / "pg_dump", "-Fc", "-f", file, *options, self.address(database, user)), "")
        return file

    def restore(self, dump, *options, into=None):
        database = into or self.create()
        self.assertEqual(run(programs() / "pg_restore", "-d", self.address(database), *options, dump), "")
        return database

    def detach(self, database, *options, user="postgres", code=0):
        return self.cluster.postgres("detach", self.address(database, user), "--yes", *options, code=code)

    def assert_rejected(self, connection, statement=DROP_DEFAULT):
        with self.assertRaisesRegex(errors.DependentObjectsStillExist, "would lose its default") as caught:
            with connection.transaction(force_rollback=True):
                connection.execute(statement)
        return caught.exception.diag

    def assert_converted(self, database):
        app = self.connect(database)
        mark = self.cluster.mark("photos_id_seq")
        self.cluster.postgres("discard", self.address(database))
        self.assertGreater(value(app, INSERT), mark)
        self.assert_rejected(app)


class Guard(Databases):
    def setUp(self):
        self.database = self.create("shard")
        self.app = self.connect(self.database)
        self.admin = self.connect(self.database, "postgres")

    def warnings(self, statement, connection=None):
        """Runs a statement without a commit, and returns the message and the hint of each warning."""
        connection = connection or self.app
        found = []

        def record(notice):
            found.append((notice.message_primary, notice.message_hint))

        connection.add_notice_handler(record)
        with connection.transaction(force_rollback=True):
            connection.execute("SET LOCAL client_min_messages = warning")
            connection.execute(statement)
        connection.remove_notice_handler(record)
        return found

    def test_old_models_are_rejected_with_a_default_that_is_accepted(self):
        for tool, statement in OLD_MODELS.items():
            with self.subTest(tool):
                message = self.assert_rejected(self.app, statement).message_primary
                default = message.split("declare the default ")[1].removesuffix(" in your model")
                self.app.execute(f"ALTER TABLE photos ALTER id SET DEFAULT {default}")

    def test_other_losses_of_a_default_are_rejected(self):
        for statement in [
            f"{DROP_DEFAULT}, ALTER id ADD GENERATED ALWAYS AS IDENTITY",
            "ALTER TABLE photos ALTER id SET DEFAULT highwater.next_id('typo')",
            "ALTER TABLE photos ALTER id SET DEFAULT NULL",
            "ALTER TABLE logs.monday ALTER id DROP DEFAULT",
            "ALTER TABLE ONLY logs.events ALTER id DROP DEFAULT",
            f"DO $$ BEGIN {DROP_DEFAULT}; END $$",
            "DROP FUNCTION highwater.next_id CASCADE",
        ]:
            with self.subTest(statement):
                self.assert_rejected(self.admin, statement)

    def test_loss_in_a_descendant_is_rejected(self):
        self.admin.execute("CREATE TABLE base (id integer); ALTER TABLE photos INHERIT base")

        self.assert_rejected(self.admin, "ALTER TABLE base ALTER id DROP DEFAULT")

    def test_statement_that_runs_another_one_is_checked_and_leaves_no_cursor(self):
        self.app.execute("""CREATE FUNCTION migrate() RETURNS integer LANGUAGE plpgsql
            AS 'BEGIN ALTER TABLE logs.events ALTER day DROP DEFAULT; CREATE TEMP TABLE work (); RETURN 1; END'""")
        outer = "ALTER TABLE photos ADD views integer DEFAULT migrate()"

        self.assert_rejected(self.app, f"{outer}, ALTER id DROP DEFAULT")

        with self.app.transaction():
            self.assert_rejected(self.app)
            self.app.execute(outer)
            self.assertEqual(value(self.app, "SELECT count(*) FROM pg_cursors"), 0)

    def test_open_cursor_of_the_application_is_not_read(self):
        with self.app.transaction():
            self.app.execute("DECLARE own_cursor_with_a_long_name CURSOR FOR SELECT 1")
            self.app.execute("ALTER TABLE photos ADD views integer")
            self.assert_rejected(self.app)

            self.assertEqual(value(self.app, "FETCH own_cursor_with_a_long_name"), 1)

    def test_hint_turns_the_guard_off_in_one_session(self):
        self.app.execute(self.assert_rejected(self.app).message_hint.split("first run ")[1])

        self.assert_rejected(self.admin)
        self.app.execute(DROP_DEFAULT)

    def test_settings_of_the_session_have_no_effect(self):
        for setting in [
            "standard_conforming_strings = off",
            "quote_all_identifiers = on",
            "session_replication_role = replica",
            "search_path = public, highwater",
            "default_transaction_isolation = serializable",
        ]:
            with self.subTest(setting):
                session = self.connect(self.database, "postgres")
                session.execute(f"SET {setting}")
                self.assertIn("'photos_id_seq'", self.assert_rejected(session).message_primary)
                self.assertEqual(self.warnings("ALTER TABLE photos ALTER id TYPE bigint", session), [])
                self.assertEqual(len(self.warnings("CREATE TABLE albums (id serial)", session)), 1)

    def test_new_local_key_gets_one_warning(self):
        for statement in [
            "CREATE TABLE albums (id serial); ALTER TABLE albums ADD title text",
            "CREATE TABLE albums (id bigint GENERATED ALWAYS AS IDENTITY)",
            "CREATE SEQUENCE ids; CREATE TABLE albums (id bigint DEFAULT nextval('ids'))",
            "CREATE TABLE albums (); ALTER TABLE albums ADD id serial",
            "CREATE TABLE albums (id bigint NOT NULL); ALTER TABLE albums ALTER id ADD GENERATED ALWAYS AS IDENTITY",
            "CREATE TABLE albums (id serial) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF albums DEFAULT",
        ]:
            with self.subTest(statement):
                ((message, _),) = self.warnings(statement)
                self.assertIn("albums.id counts locally", message)

    def test_hint_of_the_warning_names_each_key_of_the_sequence(self):
        *_, (_, hint) = self.warnings("""CREATE TABLE refunds (id serial, day integer) PARTITION BY LIST (day);
            CREATE TABLE part PARTITION OF refunds DEFAULT; CREATE TABLE scratch (LIKE refunds INCLUDING ALL)""")

        self.assertIn("To keep public.refunds.id and public.scratch.id local, run COMMENT", hint)

    def test_hint_of_the_warning_satisfies_check(self):
        create = 'CREATE TABLE "Job Queue" (id serial)'
        ((_, hint),) = self.warnings(create)
        self.app.execute(create)
        self.cluster.postgres("check", self.address(self.database), code=10)

        self.app.execute(hint.split(", run ")[1])

        self.cluster.postgres("check", self.address(self.database))

    def test_ordinary_migrations_run_without_a_warning(self):
        for statement in [
            "ALTER TABLE photos ADD views integer DEFAULT 0; ALTER TABLE photos ALTER views DROP DEFAULT",
            "ALTER TABLE photos ALTER id TYPE bigint USING id::bigint",
            "ALTER TABLE photos RENAME id TO key; ALTER TABLE photos RENAME TO images; ALTER TABLE images SET SCHEMA logs",
            f"ALTER TABLE photos ADD wide bigint; ALTER TABLE photos ALTER wide SET DEFAULT {DEFAULT}; {DROP_DEFAULT}",
            "ALTER TABLE photos DROP id",
            "ALTER TABLE IF EXISTS missing ADD id serial; CREATE TABLE IF NOT EXISTS photos (id serial)",
            "CREATE TABLE likes (id integer PRIMARY KEY REFERENCES photos, twice bigint GENERATED ALWAYS AS (id * 2) STORED)",
            "CREATE TABLE rebuilt (LIKE photos INCLUDING ALL); DROP TABLE photos; ALTER TABLE rebuilt RENAME TO photos",
            "CREATE TEMP TABLE work (LIKE photos INCLUDING ALL, line serial); ALTER TABLE work ALTER id DROP DEFAULT",
            "CREATE TABLE django_migrations (id serial)",
            "CREATE FUNCTION one() RETURNS integer RETURN 1; DROP FUNCTION one",
            "CREATE TABLE tuesday PARTITION OF logs.events FOR VALUES IN (2)",
            "CREATE TABLE rest (LIKE logs.events INCLUDING ALL); ALTER TABLE logs.events ATTACH PARTITION rest DEFAULT",
            "ALTER TABLE logs.events ALTER id TYPE bigint",
            "DROP TABLE photos, logs.monday",
            "DROP SCHEMA logs CASCADE",
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TABLE notes (); ALTER TABLE notes ADD body text",
        ]:
            with self.subTest(statement):
                self.assertEqual(self.warnings(statement), [])
        # This statement commits between the two triggers.
        self.app.execute("ALTER TABLE logs.events DETACH PARTITION logs.monday CONCURRENTLY")

    def test_role_without_privileges_migrates_while_other_tables_are_locked(self):
        self.admin.execute("CREATE SCHEMA AUTHORIZATION other; REVOKE ALL ON SCHEMA highwater FROM PUBLIC")
        other = self.connect(self.database, "other")
        other.execute(f"SET lock_timeout = '{PATIENCE}s'")

        with self.app.transaction():
            self.app.execute("LOCK photos, logs.events")
            other.execute("CREATE TABLE notes (id serial); ALTER TABLE notes ADD body text; DROP TABLE notes")

    def test_migration_is_not_rejected_for_the_change_of_another_session(self):
        with ThreadPoolExecutor(1) as pool, self.admin.transaction():
            self.admin.execute("LOCK logs.events")
            migration = pool.submit(self.app.execute, "ALTER TABLE logs.events ADD body text")
            wait_until(lambda: self.server.run("SELECT 1 FROM pg_locks WHERE NOT granted AND relation IS NOT NULL"))
            self.admin.execute(f"SET highwater.guard = off; {DROP_DEFAULT}")

        migration.result()

    def test_local_sequence_is_accepted_only_above_the_used_ids(self):
        latest = take(self.app, "photos_id_seq", 5)[-1]
        change = "CREATE SEQUENCE ids START {}; ALTER TABLE photos ALTER id SET DEFAULT nextval('ids')"

        self.assert_rejected(self.app, change.format(latest))
        self.assertEqual(self.warnings(change.format(latest + 1)), [])

    def test_convert_enables_a_disabled_guard(self):
        self.admin.execute("ALTER EVENT TRIGGER highwater_check_defaults DISABLE")
        self.assertIn("no guard", self.cluster.postgres("check", self.address(self.database)))

        self.cluster.convert(self.address(self.database))

        self.assert_rejected(self.app)


class Backups(Databases):
    def test_parallel_restore_keeps_the_defaults_and_the_guard(self):
        self.assert_converted(self.restore(self.dump(), "-j", "3"))

    def test_restore_in_place_is_still_a_shard(self):
        shard = self.create_shard()

        self.restore(self.dump(database=shard), "--clean", "--single-transaction", into=shard)

        self.assertIn("is a shard", self.detach(shard, code=4))
        self.assert_converted(shard)

    def test_one_table_is_restored_under_the_guard(self):
        self.assert_converted(self.restore(self.dump("-t", "photos"), "--clean", into=self.create("shard")))

    def test_restore_without_the_token_and_privileges_is_converted_again(self):
        shard = self.restore(self.dump(user="app"), "--no-owner", "--no-acl")
        self.connect(shard, "postgres").execute("ALTER TABLE photos OWNER TO app")

        self.cluster.convert(self.address("shard"), self.address(shard))

        self.assert_converted(shard)

    def test_upgraded_server_is_still_a_shard(self):
        old = self.start_shard(self)
        self.server = new = Postgres(self)
        old.stop()
        new.stop()

        directories = ["-b", programs(), "-d", f"{old.host}/data", "-D", f"{new.host}/data"]
        run(*unprivileged(Path(new.host)), programs() / "pg_upgrade", *directories, "-U", "postgres", "-N", cwd=new.host)
        with new.log.open("a") as log:
            new.server = subprocess.Popen(new.server.args, cwd=new.host, stdout=log, stderr=log)
        new.wait_until_reachable()

        self.assertIn("is a shard", self.detach("shard", code=4))
        self.assert_converted("shard")


class Copies(Databases):
    def assert_detached(self, database):
        app = self.connect(database)
        expected = value(app, "SELECT coalesce(max(id), 0) + 1 FROM photos")
        self.assertEqual([value(app, INSERT), value(app, "SELECT lastval()")], [expected, expected])
        self.assertEqual(value(app, "SELECT count(*) FROM pg_user_mappings"), 0)
        self.assertEqual(value(app, "SELECT count(*) FROM pg_event_trigger"), 0)

    def test_restored_copy_counts_above_its_ids_and_its_original_still_leases(self):
        original = self.create("shard")
        copy = self.restore(self.dump(database=original))
        stored = value(self.connect(copy), "SELECT max(id) FROM photos")
        self.assertIn("is a copy of a shard", self.cluster.postgres("check", self.address(copy)))

        report = json.loads(self.detach(copy, "--json"))

        self.assertIn({"sequence": "photos_id_seq", "above": stored}, report["sequences"])
        self.assert_detached(copy)
        self.assert_detached(self.restore(self.dump(database=copy, user="app")))
        self.assert_converted(original)

    def test_ordinary_role_restores_and_detaches_a_copy(self):
        copy = self.create()
        command = [programs() / "pg_restore", "--no-owner", "--no-acl", "-d", self.address(copy, "app"), self.dump()]
        self.assertIn('create extension "dblink"', subprocess.run(command, capture_output=True, text=True).stderr)

        self.detach(copy, user="app")

        self.assert_detached(copy)

    def test_schema_only_copy_is_detached_again_after_fixtures(self):
        copy = self.restore(self.dump("--schema-only"))
        self.detach(copy)
        self.assert_detached(copy)
        app = self.connect(copy)

        app.execute("INSERT INTO photos VALUES (70)")
        self.detach(copy)
        self.assert_detached(copy)

        app.execute("DELETE FROM photos")
        self.detach(copy)
        self.assertEqual(value(app, INSERT), 72)

    def test_detached_empty_database_accepts_the_dump_of_a_table(self):
        copy = self.create()
        self.detach(copy, user="app")

        self.restore(self.dump("-t", "photos"), into=copy)
        self.detach(copy, user="app")

        self.assert_detached(copy)

    def test_sequence_that_only_code_calls_continues_above_its_ids(self):
        copy = self.create("shard")
        app = self.connect(copy)
        app.execute(f"SET highwater.guard = off; {DROP_DEFAULT}")

        self.detach(copy)

        self.assertGreater(value(app, f"SELECT {DEFAULT}"), value(app, "SELECT max(id) FROM photos"))

    def test_detach_without_confirmation_or_privileges_changes_nothing(self):
        copy = self.create("shard")

        self.assertIn("add --yes", self.cluster.postgres("detach", self.address(copy), code=2))
        self.assertIn("must be owner", self.detach(copy, user="app", code=6))

        self.assert_converted(copy)

    def test_renamed_shard_is_detached_only_by_force(self):
        self.server.run(f"ALTER DATABASE {self.create_shard()} RENAME TO renamed")

        self.assertIn("is a shard", self.detach("renamed", code=4))
        self.assert_converted("renamed")

        self.detach("renamed", "--force")
        self.detach("renamed")
        self.assert_detached("renamed")

    def test_promoted_replica_is_refused(self):
        self.server = Postgres(self, primary=self.server)
        self.server.run("SELECT pg_promote()")

        self.assertIn("is a shard", self.detach("shard", code=4))

    def test_copy_that_has_leased_is_refused(self):
        copy = self.create("shard")
        self.connect(copy).execute(INSERT)

        self.assertIn("has leased ids", self.detach(copy, code=4))

    def test_database_from_the_scripts_is_detached_only_by_force(self):
        database = self.create()
        install(self.server, database)
        self.connect(database, "postgres").execute(self.cluster.foreign_server(self.cluster.token("scripts")))
        self.connect(database).execute(f"{DECLARED_TABLE}; {INSERT}")

        self.assertIn("may be a shard", self.detach(database, code=4))

        self.detach(database, "--force")
        self.assert_detached(database)

    def test_shard_that_has_lost_its_foreign_server_gets_no_stand_in(self):
        shard = self.create_shard()
        admin = self.connect(shard, "postgres")
        admin.execute("DROP EXTENSION dblink CASCADE")

        admin.execute(STAND_IN)
        self.assertIn("is a shard", self.detach(shard, code=4))

        self.assertRaises(errors.UndefinedObject, admin.execute, INSERT)
        self.cluster.convert(self.address(shard))
        self.assert_converted(shard)

    def test_shard_that_has_lost_the_function_gets_no_stand_in(self):
        admin = self.connect(self.create("shard"), "postgres")

        admin.execute(f"SET highwater.guard = off; DROP SCHEMA highwater CASCADE; {STAND_IN}")

        self.assertIsNone(value(admin, "SELECT to_regnamespace('highwater')"))

    def test_stand_in_serves_every_role_and_can_run_again(self):
        database = self.create()
        app = self.connect(database)
        other = self.connect(database, "other")
        app.execute(f"ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; {STAND_IN}")
        self.assertEqual(take(app, "photos", 2), [1, 2])

        other.execute(STAND_IN)

        self.assertEqual(take(other, "photos"), [3])

    def test_new_shard_with_the_stand_in_fails_check_until_it_is_converted(self):
        new = self.create()
        shards = [self.address(self.create_shard()), self.address(new)]
        app = self.connect(new)
        app.execute(f"{STAND_IN}; {DECLARED_TABLE}")
        self.assertEqual(app.execute(INSERT, prepare=True).fetchone(), (1,))
        self.assertIn("is the stand-in", self.cluster.postgres("check", *shards, code=10))

        self.cluster.convert(*shards)
        app.execute(STAND_IN)

        self.assertGreater(app.execute(INSERT, prepare=True).fetchone()[0], MARGIN)
        self.cluster.postgres("check", *shards)
        self.assert_converted(new)
        self.assertFalse(value(app, "SELECT has_schema_privilege('highwater', 'CREATE')"))
        copy = self.restore(self.dump(database=new))
        self.detach(copy)
        self.assert_detached(copy)
