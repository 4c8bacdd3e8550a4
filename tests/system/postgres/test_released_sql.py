"""Checks on a real PostgreSQL server that the SQL scripts stay compatible with those in tests/compat/VERSION/sql.

Each case also runs with a release's own scripts, so it states only what that release did. The commands are those of
the manuals of 0.6.0 to 0.14.1. Add to this file, but do not adapt a case to a new script.
"""

import shutil
import subprocess
from contextlib import contextmanager

import psycopg
from nodes import PATIENCE, Case
from orm_support import class_scope
from postgres import Postgres, programs
from shards import INSERT, ListeningCluster, take, value
from tools import ROOT, release_files, release_of

RELEASES = release_files("sql")
# The names that the manual documents. The other objects in the schema may change.
PUBLIC_ROUTINES = ["next_id", "test_connection", "read_marks", "keep_tables", "switch_defaults", "drop_plan"]
PUBLIC_ROUTINES += ["discard", "reserves", "inline_next_id", "repair_sequences", "fill_reserves"]
PUBLIC_RELATIONS = ["plan", "final_marks", "counters", "capped"]
# The exit code of psql after an error in a script that sets ON_ERROR_STOP.
SCRIPT_FAILED = 3
MARKS = "SELECT sequence, at_least, start, increment, max_value FROM highwater.plan"
STAND_IN = "clients/postgres/stand_in.sql"
NUMBER_SAFE_MAX = 2**53 - 1


class Database:
    """A new database, and the directory in which its operator has copied the scripts of one source tree."""

    def __init__(self, case, scripts):
        self.case = case
        self.name = f"db{value(case.superuser, 'SELECT count(*) FROM pg_database')}"
        case.superuser.execute(f"CREATE DATABASE {self.name}")
        self.server = case.server
        self.admin = self.connect("postgres")
        self.home = case.directory()
        self.copy_scripts(scripts)

    def copy_scripts(self, scripts):
        """Copies only the scripts that the first release had, so none may include another file."""
        for script in RELEASES[0].rglob("*.sql"):
            shutil.copy(scripts / script.relative_to(RELEASES[0]), self.home)

    def connect(self, user="app"):
        connection = self.server.connect(user, self.name)
        self.case.addCleanup(connection.close)
        return connection

    def try_psql(self, *arguments):
        address = self.server.address(database=self.name)
        command = [programs() / "psql", "-Xq", "-v", "VERBOSITY=verbose", address, *arguments]
        return subprocess.run(
            command, cwd=self.home, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE
        )

    def psql(self, *arguments):
        done = self.try_psql(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def try_install(self, token):
        """Runs highwater.sql, and creates the foreign server in the same transaction."""
        (self.home / "server.sql").write_text(
            f"{self.case.cluster.foreign_server(token)}; CALL highwater.test_connection();"
        )
        return self.try_psql("-v", "ON_ERROR_STOP=1", "--single-transaction", "-f", "highwater.sql", "-f", "server.sql")

    def install(self):
        done = self.try_install(self.case.token)
        assert done.returncode == 0, done.stderr

    def upgrade(self):
        """Runs the current highwater.sql, and keeps the other scripts."""
        shutil.copy(ROOT / "clients/postgres/highwater.sql", self.home)
        self.psql("-v", "ON_ERROR_STOP=1", "-f", "highwater.sql")

    def export(self, query):
        file = self.home / "marks.csv"
        file.write_text(self.psql("--csv", "-c", query))
        return file


class Server(Case):
    """Tests that share a node and a server. Each database's sequences have its name as their prefix."""

    @classmethod
    def setUpClass(cls):
        assert RELEASES, "tests/compat has no SQL scripts"
        owner = class_scope(cls)
        cls.cluster = ListeningCluster(owner, size=1)
        cls.token = cls.cluster.token("shards")
        cls.server = Postgres(owner)
        cls.superuser = cls.server.connect()
        owner.addCleanup(cls.superuser.close)
        cls.superuser.execute("CREATE ROLE app LOGIN; CREATE ROLE guest LOGIN")

    def check_each_version(self, check):
        """Calls `check(database, upgrade)` for the current scripts, and for each release with and without an upgrade."""
        cases = [("current", ROOT, lambda database: None)]
        for scripts in RELEASES:
            cases.append((scripts.parent.name, scripts, lambda database: None))
            cases.append((f"{scripts.parent.name}, upgraded", scripts, Database.upgrade))
        for name, scripts, upgrade in cases:
            with self.subTest(name):
                check(Database(self, scripts), upgrade)
            # The connections of all releases together would exceed the server's limit.
            self.doCleanups()

    def check_each_source(self, check):
        """Calls `check` with a new database for the scripts of each release, and for the current ones."""
        for scripts in [*RELEASES, ROOT]:
            with self.subTest(str(scripts)):
                check(Database(self, scripts))
            self.doCleanups()

    @contextmanager
    def assert_fails_with(self, sqlstate):
        with self.assertRaises(psycopg.Error) as caught:
            yield
        self.assertEqual(caught.exception.sqlstate, sqlstate, caught.exception)

    def assert_script_fails(self, done, sqlstate):
        self.assertEqual(done.returncode, SCRIPT_FAILED, done.stderr)
        self.assertIn(f"ERROR:  {sqlstate}:", done.stderr)

    def assert_ascending(self, ids):
        self.assertEqual(ids, sorted(set(ids)))


class ColumnDefault(Server):
    def start_using(self, database, *settings):
        """Creates `photos`, whose sequence has the database's name, and returns a connection that has inserted rows."""
        self.cluster.cli("sequence", "create", database.name, *settings)
        database.install()
        database.admin.execute(f"""
            CREATE TABLE photos (id bigint PRIMARY KEY DEFAULT highwater.next_id('{database.name}'), title text);
            GRANT ALL ON photos TO app, guest""")
        app = database.connect()
        app.execute("INSERT INTO photos (title) SELECT 'old' FROM generate_series(1, 100)")
        return app

    def test_open_and_new_connections_insert_granted_ids(self):
        def check(database, upgrade):
            app = self.start_using(database, "--start", 7, "--increment", 10)
            database.admin.execute(f"CREATE VIEW next_photo AS SELECT highwater.next_id(sequence_name => '{database.name}')")
            ids = [app.execute(INSERT, prepare=True).fetchone()[0]]

            upgrade(database)

            new = database.connect()
            new.execute("SET search_path = ''; CALL highwater.test_connection(); RESET search_path")
            for _ in range(100):
                ids.append(app.execute(INSERT, prepare=True).fetchone()[0])
                self.assertEqual(value(app, "SELECT lastval()"), ids[-1])
                new.execute(INSERT)
            database.admin.execute("INSERT INTO photos (id) TABLE next_photo")
            self.assert_ascending(ids)
            stored = [id for (id,) in app.execute("SELECT id FROM photos")]
            self.assertEqual({id % 10 for id in stored}, {7})
            self.assertLessEqual(max(stored), self.cluster.mark(database.name))

        self.check_each_version(check)

    def test_rolled_back_ids_do_not_return(self):
        def check(database, upgrade):
            app = self.start_using(database)
            ids = take(app, database.name, 2_000)
            with app.transaction(force_rollback=True):
                ids += take(app, database.name, 5)

            upgrade(database)

            for count in range(1, 10):
                ids += take(app, database.name, count)
                with app.transaction(force_rollback=True):
                    ids += take(app, database.name, count)
            self.assertEqual(len(ids), len(set(ids)))

        self.check_each_version(check)

    def test_ids_are_ordered_after_1_second(self):
        def check(database, upgrade):
            app = self.start_using(database)
            upgrade(database)
            take(app, database.name, 2_000)

            self.cluster.cli("sequence", "advance", database.name, 1_000_000)
            app.execute("SELECT pg_sleep(1.1)")  # The maximum age of a range.

            self.assertGreater(value(app, INSERT), 1_000_000)

        self.check_each_version(check)

    def test_names_are_exact_and_ranges_fit_the_limits(self):
        def check(database, upgrade):
            app = self.start_using(database)
            upper_case = database.name.upper()
            self.cluster.cli("sequence", "create", upper_case, "--start", 1_000_000, "--max-lease", 3)

            upgrade(database)

            app.execute("SET search_path = ''")
            ids = take(app, upper_case, 30)
            self.assert_ascending(ids)
            self.assertEqual(ids[0], 1_000_000)
            self.assertIsNone(value(app, "SELECT highwater.next_id(NULL)"))

        self.check_each_version(check)

    def test_errors_keep_their_codes(self):
        def check(database, upgrade):
            app = self.start_using(database)
            last = f"{database.name}.last"
            self.cluster.cli("sequence", "create", last, "--max-value", 1)
            narrow = self.cluster.token(database.name, "--scope", "lease:other")

            upgrade(database)

            self.assertEqual(take(app, last), [1])
            for name, sqlstate in [(last, "2200H"), ("missing", "42P01"), ("a b", "42602")]:
                with self.assert_fails_with(sqlstate):
                    take(app, name)
            # A role may insert only with the privilege, and with a token that is valid for the sequence.
            with self.assert_fails_with("42501"):
                database.connect("guest").execute(INSERT)
            database.admin.execute(f"""
                GRANT USAGE ON FOREIGN SERVER highwater TO guest;
                CREATE USER MAPPING FOR guest SERVER highwater OPTIONS (user 'guest', password '{narrow}')""")
            with self.assert_fails_with("42501"):
                database.connect("guest").execute(INSERT)
            database.admin.execute("ALTER USER MAPPING FOR guest SERVER highwater OPTIONS (SET password 'invalid')")
            with self.assert_fails_with("58000"):
                database.connect("guest").execute(INSERT)
            app.execute(INSERT)

        self.check_each_version(check)

    def test_outage_fails_with_its_code_and_the_connection_recovers(self):
        (node,) = self.cluster.members

        def check(database, upgrade):
            app = self.start_using(database)
            unbuffered = f"{database.name}.unbuffered"
            self.cluster.cli("sequence", "create", unbuffered)
            upgrade(database)

            node.kill()
            try:
                with self.assert_fails_with("58000"):
                    take(app, unbuffered)
            finally:
                self.cluster.start(node)
                self.cluster.wait_until_ready()
                self.cluster.cli("sequence", "list")  # This waits until the node has recovered.

            self.assertEqual(take(app, unbuffered), [1])

        self.check_each_version(check)


class Scripts(Server):
    def create_plan(self, database):
        """Creates `photos` with the ids 1 to 100, and a plan in which its sequence has the database's name."""
        database.admin.execute("""
            CREATE TABLE photos (id bigserial PRIMARY KEY, title text);
            GRANT ALL ON photos, photos_id_seq TO app;
            INSERT INTO photos (title) SELECT 'old' FROM generate_series(1, 100)""")
        database.psql("-f", "plan.sql")
        rename = (
            "UPDATE highwater.plan SET sequence = %s WHERE source = 'photos_id_seq'::regclass AND sequence = 'photos_id_seq'"
        )
        self.assertEqual(database.admin.execute(rename, [database.name]).rowcount, 1)

    def import_with_margin(self, database):
        database.psql("-c", "CALL highwater.read_marks(stop => false)")
        report = self.cluster.cli("sequence", "import", "--margin", 1_000, database.export(MARKS), "--json")
        (database.home / "margins.json").write_text(report)

    def public_names(self, scripts):
        """Returns the signature of each public routine, and the type of each column of a public table or view."""
        database = Database(self, scripts)
        database.install()
        database.psql("-f", "switch.sql", "-f", "plan.sql")
        # Each column of a result has its own row, so that a function can gain columns.
        routines = """
            SELECT proname, prokind, provolatile, pg_get_function_identity_arguments(oid), result
            FROM pg_proc, regexp_split_to_table(coalesce(pg_get_function_result(oid), ''), '[(),] ?') AS result
            WHERE pronamespace = 'highwater'::regnamespace AND proname = ANY (%s)"""
        columns = """
            SELECT table_name, column_name, data_type FROM information_schema.columns
            WHERE table_schema = 'highwater' AND table_name = ANY (%s)"""
        return {*database.admin.execute(routines, [PUBLIC_ROUTINES]), *database.admin.execute(columns, [PUBLIC_RELATIONS])}

    def test_scripts_keep_their_paths(self):
        paths = {script.relative_to(scripts) for scripts in RELEASES for script in scripts.rglob("*.sql")}

        self.assertEqual([path for path in paths if not (ROOT / path).is_file()], [])

    def test_public_names_keep_their_arguments_and_types(self):
        released = {row for scripts in RELEASES for row in self.public_names(scripts)}

        self.assertEqual({name for name, *_ in released}, {*PUBLIC_ROUTINES, *PUBLIC_RELATIONS})
        self.assertEqual(released - self.public_names(ROOT), set())

    def test_released_script_leaves_the_current_routines_unchanged(self):
        """Since release 0.9.0, the script calls highwater.release() to detect a later one."""
        database = Database(self, ROOT)
        database.install()
        routines = "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'highwater'::regnamespace ORDER BY 1"
        current = database.admin.execute(routines).fetchall()

        for scripts in [scripts for scripts in RELEASES if release_of(scripts) >= (0, 9, 0)]:
            with self.subTest(str(scripts)):
                database.psql("-v", "ON_ERROR_STOP=1", "-f", scripts / "clients/postgres/highwater.sql")

                self.assertEqual(database.admin.execute(routines).fetchall(), current)

    def test_stand_in_counts_from_1_and_leaves_a_shard_unchanged(self):
        for stand_in in [scripts / STAND_IN for scripts in [*RELEASES, ROOT] if (scripts / STAND_IN).exists()]:
            with self.subTest(str(stand_in)):
                database = Database(self, ROOT)
                app = database.connect()
                database.psql("-v", "ON_ERROR_STOP=1", "-f", stand_in)
                self.assertEqual(take(app, "photos", 2) + take(app, "albums"), [1, 2, 3])
                database.psql("-v", "ON_ERROR_STOP=1", "-f", ROOT / STAND_IN)
                self.assertEqual(take(app, "photos"), [4])

                self.cluster.cli("sequence", "create", database.name, "--start", 500)
                database.install()
                database.psql("-v", "ON_ERROR_STOP=1", "-f", stand_in)

                self.assertEqual(take(app, database.name), [500])

    def test_plan_is_dropped_with_the_switch_routines_in_a_database_without_the_function(self):
        database = Database(self, ROOT)
        database.psql("-f", "plan.sql", "-f", "switch.sql")

        database.psql("-c", "CALL highwater.drop_plan()")

        self.assertIsNone(value(database.admin, "SELECT to_regnamespace('highwater')"))

    def test_failed_installation_changes_nothing(self):
        def check(database):
            self.assert_script_fails(database.try_install("invalid"), "08001")

            self.assertIsNone(value(database.admin, "SELECT to_regnamespace('highwater')"))

        self.check_each_source(check)

    def test_conversion_continues_above_the_margin(self):
        def check(database, upgrade):
            database.install()
            database.psql("-f", "switch.sql")
            database.admin.execute("CREATE TABLE albums (id serial)")
            self.create_plan(database)
            database.psql(
                "-c", "CALL highwater.keep_tables('photos')", "-c", "CALL highwater.switch_defaults(rehearse => true)"
            )
            self.import_with_margin(database)
            database.psql("-f", "cap.sql")
            app = database.connect()
            self.assertEqual(value(app, INSERT), 101)
            self.assertEqual(value(app, "SELECT max_value FROM pg_sequences WHERE sequencename = 'photos_id_seq'"), 1_100)
            self.cluster.cli("sequence", "check", "--margin", database.export("TABLE highwater.counters"))

            upgrade(database)

            database.psql("-c", "CALL highwater.switch_defaults(rehearse => false)")
            database.psql("-c", "CALL highwater.drop_plan()")
            self.assertGreater(value(app, INSERT), 1_100)
            self.assertIsNone(value(app, "SELECT to_regclass('photos_id_seq')"))
            self.assertEqual(value(database.admin, "INSERT INTO albums DEFAULT VALUES RETURNING id"), 1)

        self.check_each_version(check)

    def test_mistakes_in_a_conversion_keep_their_codes(self):
        def check(database):
            database.install()
            database.psql("-f", "switch.sql")
            self.create_plan(database)
            admin = database.admin

            self.assert_script_fails(database.try_psql("-f", "plan.sql"), "P0001")
            admin.execute("CREATE TABLE keyless (title text)")
            with self.assert_fails_with("P0001"):
                admin.execute("CALL highwater.keep_tables('keyless')")
            (database.home / "margins.json").write_text('{"margins": []}')
            self.assert_script_fails(database.try_psql("-f", "cap.sql"), "P0001")

            self.import_with_margin(database)
            with self.assert_fails_with("P0001"):  # The sequence has no cap yet.
                admin.execute("CALL highwater.switch_defaults(rehearse => false)")
            app = database.connect()
            with app.transaction():
                app.execute(INSERT)
                self.assert_script_fails(database.try_psql("-f", "cap.sql"), "55P03")
                with self.assert_fails_with("55P03"):
                    admin.execute("CALL highwater.switch_defaults(rehearse => true)")
            admin.execute("SELECT setval('photos_id_seq', 1101)")
            self.assert_script_fails(database.try_psql("-f", "cap.sql"), "P0001")

        self.check_each_source(check)

    def test_plan_stops_a_sequence_prints_its_mark_and_can_be_undone(self):
        def check(database):
            self.create_plan(database)
            app = database.connect()

            database.psql("-c", "CALL highwater.read_marks(stop => true)")

            marks = database.export("TABLE highwater.final_marks")
            expected = ["sequence,at_least,start,increment,max_value", f"{database.name},100,1,1,{NUMBER_SAFE_MAX}"]
            self.assertEqual(marks.read_text().splitlines(), expected)
            self.cluster.cli("sequence", "import", marks)
            self.assertEqual(self.cluster.mark(database.name), 100)
            with self.assert_fails_with("2200H"):
                app.execute(INSERT)
            database.psql("-c", value(database.admin, "SELECT undo FROM highwater.capped"))
            database.psql("-c", "CALL highwater.drop_plan()")
            self.assertEqual(value(app, INSERT), 101)
            self.assertIsNone(value(app, "SELECT to_regnamespace('highwater')"))

        self.check_each_source(check)

    def test_highest_id_stops_the_old_writers_and_prints_the_mark(self):
        self.superuser.execute("CREATE ROLE old_app LOGIN")

        def check(database):
            self.assert_script_fails(database.try_psql("-f", "highest-id.sql"), "42P01")
            database.admin.execute("CREATE TABLE photos AS SELECT 42 AS id; GRANT ALL ON photos TO old_app")

            marks = database.psql("--csv", "-f", "highest-id.sql")

            self.assertEqual(marks, "sequence,at_least,column\nphotos,1042,integer\n")
            with self.assert_fails_with("42501"):
                database.connect("old_app").execute(INSERT)

        self.check_each_source(check)


class PublishedScripts(Scripts):
    """Repeats the released steps under a publication FOR ALL TABLES. The added cases need the current plan.sql."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with cls.server.connect(database="template1") as template:
            template.execute("CREATE PUBLICATION everything FOR ALL TABLES")

    def fail_over(self, database):
        """Continues on a promoted replica, whose unlogged tables are empty, as after a crash."""
        database.server = Postgres(self, primary=self.server)
        database.server.run("SELECT pg_promote()")
        database.admin = database.connect("postgres")

    def test_plan_is_not_published(self):
        database = Database(self, ROOT)

        self.create_plan(database)

        self.assertEqual(value(database.admin, "SELECT array_agg(tablename) FROM pg_publication_tables"), ["photos"])

    def test_emptied_plan_fails_every_step_until_it_is_recovered(self):
        database = Database(self, ROOT)
        database.admin.execute("CREATE TABLE albums (id serial)")
        self.create_plan(database)
        database.psql("-f", "switch.sql", "-c", "CALL highwater.keep_tables('photos')")
        self.import_with_margin(database)
        database.psql("-f", "cap.sql")
        undo = value(database.admin, "SELECT undo FROM highwater.capped")
        marks = database.psql("-c", MARKS)

        self.fail_over(database)

        fix = "CALL highwater.recover_plan();"
        self.assert_script_fails(database.try_psql("-f", "cap.sql"), "P0001")
        for statement in [
            *(f"TABLE highwater.{name}" for name in PUBLIC_RELATIONS),
            "INSERT INTO highwater.plan (source) VALUES ('albums_id_seq')",
            "UPDATE highwater.plan SET increment = 1",
            "DELETE FROM highwater.plan",
            "CALL highwater.read_marks(stop => true)",
            "CALL highwater.keep_tables('photos')",
            "CALL highwater.switch_defaults(rehearse => false)",
            "CALL highwater.drop_plan()",
        ]:
            self.assertIn(fix, database.try_psql("-c", statement).stderr, statement)
        # The planner omits the view's condition from this statement, which must not save the empty plan.
        database.try_psql("-c", "DELETE FROM highwater.plan WHERE false")

        database.psql("-c", fix)
        self.assertEqual(value(database.admin, "SELECT undo FROM highwater.capped"), undo)
        self.assertIsNone(value(database.admin, "SELECT at_least FROM highwater.plan"))
        database.psql("-c", "CALL highwater.read_marks(stop => false)")
        database.psql("-c", fix)  # A second call changes nothing.
        self.assertEqual(database.psql("-c", MARKS), marks)

    def test_plan_without_a_publication_needs_no_recovery(self):
        database = Database(self, ROOT)
        database.admin.execute("DROP PUBLICATION everything")
        self.create_plan(database)
        database.psql("-c", "CALL highwater.read_marks(stop => true)")

        self.fail_over(database)

        self.assertEqual(value(database.admin, "SELECT at_least FROM highwater.final_marks"), 100)
