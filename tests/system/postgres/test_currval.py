"""Tests that `currval` fails for a key with a buffer. See "Code that names a sequence" in docs/reference/shards.md."""

import asyncio
import sys

import asyncpg
from conversion import CHECK_FAILED, CONFLICT, Conversion, Database
from postgres import Postgres, programs
from psycopg import errors
from shards import value
from test_band_frameworks import ALEMBIC, DJANGO, DJANGO_ROWS
from tools import run

LOOKUP = "currval(pg_get_serial_sequence('photos', 'id'))"
LIKES = "CREATE TABLE likes (photo bigint REFERENCES photos)"
LIKE = f"INSERT INTO photos DEFAULT VALUES; INSERT INTO likes VALUES ({LOOKUP})"
INVOICES = "CREATE TABLE invoices (id serial); COMMENT ON TABLE invoices IS 'highwater: local'"
TENANT = 'CREATE SCHEMA "a Tenant"; CREATE TABLE "a Tenant".photos (id bigserial)'
SCHEMAS = "SELECT ARRAY(SELECT pronamespace::regnamespace::text FROM pg_proc WHERE (proname, proargtypes[0]) = ('currval', 'text'::regtype))"
# Each argument names the same local sequence.
ARGUMENTS = [
    "'invoices_id_seq'",
    "'PUBLIC.\"invoices_id_seq\"'",
    "'invoices_id_seq'::text",
    "'invoices_id_seq'::varchar",
    "'invoices_id_seq'::regclass",
    "'invoices_id_seq'::regclass::oid",
    "pg_get_serial_sequence('invoices', 'id')",
]
ALEMBIC_COMPARISON = """
import sys
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

_, host, database = sys.argv
with sa.create_engine(f"postgresql+psycopg://app@/{database}?host={host}").begin() as connection:
    models = sa.MetaData()
    models.reflect(connection)
    print(compare_metadata(MigrationContext.configure(connection), models))
"""


class Shards(Conversion):
    def converted(self, more="", *options):
        shard = self.shard(f"{LIKES}; {INVOICES}; {more}")
        self.convert(shard, *options)
        return shard

    def assert_fails(self, shard, statement=LIKE):
        self.assertRaisesRegex(errors.ObjectNotInPrerequisiteState, r"use RETURNING or lastval\(\)", shard.run, statement)


class Lookups(Shards):
    def test_child_row_fails_until_it_uses_lastval(self):
        shard = self.converted()

        self.assert_fails(shard)

        shard.run(LIKE.replace(LOOKUP, "lastval()"))
        self.assertEqual(shard.value("SELECT array_agg(photo) FROM likes"), [shard.value("SELECT id FROM photos")])

    def test_local_sequence_works_with_each_kind_of_argument(self):
        shard = self.converted()
        with shard.connect() as app:
            self.assertRaisesRegex(
                errors.ObjectNotInPrerequisiteState, "not yet", value, app, "SELECT currval('invoices_id_seq')"
            )
            self.assertRaises(errors.UndefinedTable, value, app, "SELECT currval('typo')")
            app.execute("INSERT INTO invoices DEFAULT VALUES")
            number = value(app, "SELECT 'invoices_id_seq'::regclass::oid")

            for argument in [*ARGUMENTS, number, f"'{number}'"]:
                self.assertEqual(value(app, f"SELECT currval({argument})"), 1, argument)
            self.assertEqual(app.execute("SELECT currval(%s)", ["invoices_id_seq"]).fetchone(), (1,))

    def test_each_schema_with_a_buffer_has_the_function_until_uninstall(self):
        shard = self.converted(f"{TENANT}; CREATE SCHEMA reports")
        self.assertCountEqual(shard.value(SCHEMAS), ['"a Tenant"', "public"])
        self.assert_fails(shard, f'SET search_path = "a Tenant"; SELECT {LOOKUP}')

        self.convert(shard, "--native")
        shard.run(LIKE)
        self.cluster.postgres("uninstall", shard, "--yes")

        self.assertEqual(shard.value(SCHEMAS), [])

    def test_native_keys_get_no_function(self):
        self.assertEqual(self.converted("", "--native").value(SCHEMAS), [])

    def test_check_reports_a_lost_function_and_convert_restores_it(self):
        shard = self.converted()
        for damage in "DROP FUNCTION currval(text)", "REVOKE ALL ON FUNCTION currval(text) FROM PUBLIC":
            shard.run(damage, "postgres")
            self.assertIn("public.currval(text) is missing", self.check(shard, code=CHECK_FAILED))

            self.convert(shard)

            self.check(shard)
            self.assert_fails(shard)

    def test_function_of_the_user_is_neither_changed_nor_hidden(self):
        for schema in "public", "tools":
            with self.subTest(schema):
                self.setUp()
                own = f"CREATE SCHEMA tools; CREATE FUNCTION {schema}.currval(text) RETURNS bigint RETURN 7"
                shard = self.converted(f"{own}; {TENANT}")

                self.check(shard)
                self.assertEqual(shard.value(SCHEMAS), [schema])

                self.convert(shard, "--native")
                self.cluster.postgres("uninstall", shard, "--yes")
                self.assertEqual(shard.value(f"SELECT {schema}.currval('')"), 7)

    def test_role_needs_the_hinted_privilege_only_on_a_schema_with_a_key(self):
        shard = Database(self, "SELECT")
        shard.run(
            """CREATE EXTENSION dblink; GRANT USAGE ON FOREIGN DATA WRAPPER dblink_fdw TO app;
            REVOKE CREATE ON SCHEMA public FROM pg_database_owner; CREATE SCHEMA shop; GRANT USAGE ON SCHEMA shop TO app;
            CREATE TABLE shop.photos (id bigserial); ALTER TABLE shop.photos OWNER TO app""",
            "postgres",
        )

        shard.follow_hint(self.cluster.convert(shard.address("app"), code=CONFLICT))
        self.convert(shard.address("app"))

        self.assertEqual(shard.value(SCHEMAS), ["shop"])
        self.check(shard)

    def test_later_default_or_view_still_keeps_its_sequence_from_a_switch(self):
        shard = self.converted()
        shard.run("""CREATE TABLE photos_2 (id serial, label text DEFAULT 'p' || currval('photos_2_id_seq'));
            CREATE VIEW latest AS SELECT currval('photos_2_id_seq')""")

        output = self.cluster.convert(shard, code=CONFLICT)

        self.assertIn("column label", output)
        self.assertIn("view public.latest", output)

    def test_default_that_is_bound_to_the_function_stops_uninstall_until_it_is_qualified(self):
        shard = self.converted()
        default = "ALTER TABLE likes ALTER photo SET DEFAULT currval('invoices_id_seq')"
        shard.run(default)
        self.convert(shard, "--native")

        output = self.cluster.postgres("uninstall", shard, "--yes", code=CONFLICT)

        self.assertRegex(output, "column photo .*\n.*with pg_catalog.currval")
        shard.run(default.replace("currval", "pg_catalog.currval"))
        self.cluster.postgres("uninstall", shard, "--yes")


class HarmlessEvents(Shards):
    def assert_works(self, shard):
        self.assert_fails(shard)
        shard.run("INSERT INTO invoices DEFAULT VALUES; SELECT currval('invoices_id_seq')")

    def test_restored_and_detached_copy(self):
        dump = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", dump, self.converted().address())
        copy = Database(self, "SELECT")

        for options in [], ["--clean"]:
            self.assertEqual(run(programs() / "pg_restore", *options, "-d", copy.address(), dump), "")
        self.cluster.postgres("detach", copy, "--yes")

        self.assert_works(copy)

    def test_promoted_replica(self):
        shard = self.converted()
        self.server = Postgres(self, primary=self.server)

        self.server.run("SELECT pg_promote()")

        self.assert_works(shard)

    def test_owner_of_a_schema_drops_it(self):
        shard = self.converted(TENANT)

        shard.run('DROP SCHEMA "a Tenant" CASCADE')

        self.check(shard)

    def test_upgrade_steps_for_a_wrapper_and_for_a_default(self):
        shard = self.converted("CREATE TABLE tokens (id uuid)")
        wrapper = "SELECT currval(pg_get_serial_sequence('tokens', 'id'))"
        self.assert_fails(shard, wrapper)
        self.assertIsNone(shard.value(wrapper.replace("currval", "pg_catalog.currval")))

        shard.run("""CREATE TABLE lines (invoice int DEFAULT pg_catalog.currval('invoices_id_seq'));
            ALTER SEQUENCE invoices_id_seq RENAME TO numbers""")
        shard.run("INSERT INTO invoices DEFAULT VALUES; INSERT INTO lines DEFAULT VALUES")

    def test_asyncpg_passes_a_name(self):
        shard = self.converted()

        async def latest_id():
            connection = await asyncpg.connect(host=self.server.host, user="app", database=shard.name)
            try:
                await connection.execute("INSERT INTO invoices DEFAULT VALUES")
                return await connection.fetchval("SELECT currval($1)", "invoices_id_seq")
            finally:
                await connection.close()

        self.assertEqual(asyncio.run(latest_id()), 1)

    def test_django_loads_fixtures_resets_sequences_and_flushes(self):
        shard = self.shard()
        app = self.directory()
        (app / "rows.json").write_text(DJANGO_ROWS)

        def manage(action):
            return run(sys.executable, "-c", DJANGO, self.server.host, shard.name, action, cwd=app)

        manage("migrate")
        self.convert(shard, "--prefix", f"{self.table}.")

        manage("loaddata")
        shard.run(manage("sqlsequencereset"))
        manage("flush")

        self.assert_shared(int(manage("insert")))

    def test_alembic_migrates_and_finds_no_drift(self):
        shard = self.converted()

        run(sys.executable, "-c", ALEMBIC, self.server.host, shard.name)

        self.assertEqual(run(sys.executable, "-c", ALEMBIC_COMPARISON, self.server.host, shard.name).strip(), "[]")
