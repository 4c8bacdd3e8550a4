"""Tests that `currval` fails for a key with a buffer. See "Code that names a sequence" in docs/reference/shards.md."""

import asyncio
import json
import re
import sys

import asyncpg
from conversion import CHECK_FAILED, CONFLICT, Conversion, Database, hinted_option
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
WRAPPER = """CREATE FUNCTION latest(name text) RETURNS bigint LANGUAGE plpgsql AS $$
    BEGIN RETURN currval(pg_get_serial_sequence(name, 'id'));
    EXCEPTION WHEN object_not_in_prerequisite_state THEN RETURN NULL; END $$"""
FUNCTION = "CREATE OR REPLACE FUNCTION {}() RETURNS bigint LANGUAGE plpgsql {} AS $$BEGIN {}; END$$"
TRIGGER = """CREATE OR REPLACE FUNCTION note() RETURNS trigger LANGUAGE plpgsql SET search_path = ''
    AS $$BEGIN PERFORM {}; RETURN NULL; END$$;
    CREATE OR REPLACE TRIGGER note AFTER INSERT ON {} FOR EACH ROW EXECUTE FUNCTION note()"""
TRIGGER_LOOKUP = "currval(pg_get_serial_sequence(format('%I.%I', TG_TABLE_SCHEMA, TG_TABLE_NAME), 'id'))"
QUALIFIED_LOOKUP = LOOKUP.replace("photos", "public.photos")
# A local key has the name of the converted one, and the converted table has another, local counter.
NEIGHBORS = """CREATE SCHEMA archive; CREATE TABLE archive.photos (id serial); COMMENT ON TABLE archive.photos IS 'highwater: local';
    CREATE SEQUENCE positions; COMMENT ON SEQUENCE positions IS 'highwater: local';
    ALTER TABLE photos ADD position int DEFAULT nextval('positions'); ALTER SEQUENCE positions OWNED BY photos.position"""
HARMLESS_CODE = [
    "CREATE VIEW local_key AS SELECT currval(pg_get_serial_sequence('invoices', 'id'))",
    "CREATE VIEW other_column AS SELECT currval(pg_get_serial_sequence('photos', 'position'))",
    "CREATE VIEW other_schema AS SELECT currval(pg_get_serial_sequence('archive.photos', 'id'))",
    f"CREATE VIEW archive.own_schema AS SELECT {LOOKUP}",
    "CREATE VIEW only_the_name AS SELECT pg_get_serial_sequence('photos', 'id')",
    "CREATE VIEW unique_name AS SELECT currval('invoices_id_seq')",
    "CREATE VIEW qualified_name AS SELECT currval('archive.photos_id_seq')",
    "CREATE VIEW late_on_purpose AS SELECT pg_catalog.currval('temporary'::text)",
    f"CREATE VIEW fallback AS SELECT coalesce(pg_catalog.{LOOKUP}, lastval())",
    "CREATE VIEW no_identifier AS SELECT currval(pg_get_serial_sequence('1 2', 'id')) AS a, pg_catalog.currval(''::text) AS b",
    FUNCTION.format("own_path", "SET search_path = archive, public", f"RETURN {LOOKUP}"),
    FUNCTION.format("comments", "", f"-- {LOOKUP}\n RETURN lastval() /* {LOOKUP} */"),
    FUNCTION.format("fallback_without_path", "SET search_path = ''", f"RETURN coalesce({QUALIFIED_LOOKUP}, lastval())"),
    FUNCTION.format("reset", "", "RETURN setval(pg_get_serial_sequence('photos', 'id'), 1)"),
    FUNCTION.format("late_anyway", "", "RETURN currval('temporary')"),
    TRIGGER.format(TRIGGER_LOOKUP, "invoices"),
    TRIGGER.format("currval(pg_get_serial_sequence(TG_TABLE_NAME || 'log', 'id'))", "photos").replace("note", "log"),
    WRAPPER,
]
# Each object, and a statement that defines it with the call in the braces.
PARSED_CODE = {
    "view public.latest": "CREATE OR REPLACE VIEW latest AS SELECT {} AS id",
    "rule buy": "CREATE OR REPLACE RULE buy AS ON INSERT TO invoices DO ALSO INSERT INTO likes VALUES ({})",
    "column photo": "ALTER TABLE likes ALTER photo SET DEFAULT {}",
    "constraint is_latest": "ALTER TABLE likes DROP CONSTRAINT IF EXISTS is_latest, ADD CONSTRAINT is_latest CHECK (photo = {})",
    "policy own": "DROP POLICY IF EXISTS own ON likes; CREATE POLICY own ON likes USING (photo = {})",
    "trigger skip": """CREATE OR REPLACE TRIGGER skip BEFORE UPDATE ON likes FOR EACH ROW WHEN (NEW.photo = {})
        EXECUTE FUNCTION suppress_redundant_updates_trigger()""",
    "type public.parent": "DROP DOMAIN IF EXISTS parent; CREATE DOMAIN parent bigint DEFAULT {}",
    "function public.parsed": "CREATE OR REPLACE FUNCTION parsed() RETURNS bigint BEGIN ATOMIC SELECT {}; END",
    "function public.argument": "CREATE OR REPLACE FUNCTION argument(id bigint DEFAULT {}) RETURNS bigint RETURN id",
}
TEXT_CODE = {
    "function public.empty_path": FUNCTION.format("empty_path", "SET search_path = ''", "RETURN {}"),
    "function public.usual_path": FUNCTION.format("usual_path", "", "RETURN {}"),
}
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
        self.assertRaisesRegex(errors.NullValueNotAllowed, r"use RETURNING or lastval\(\)", shard.run, statement)


class Lookups(Shards):
    def test_child_row_fails_until_it_uses_lastval(self):
        shard = self.converted()

        self.assert_fails(shard)

        shard.run(LIKE.replace(LOOKUP, "lastval()"))
        self.assertEqual(shard.value("SELECT array_agg(photo) FROM likes"), [shard.value("SELECT id FROM photos")])

    def test_wrapper_for_an_unused_sequence_does_not_catch_the_error(self):
        shard = self.converted(WRAPPER)

        self.assertIsNone(shard.value("SELECT latest('invoices')"))
        self.assert_fails(shard, "SELECT latest('photos')")

    def outdate(self, shard, schema):
        """Gives a function the error code of release 0.12.0."""
        definition = shard.value(f"SELECT pg_get_functiondef('{schema}.currval(text)'::regprocedure)")
        shard.run(definition.replace("null_value_not_allowed", "object_not_in_prerequisite_state"), "postgres")

    def test_convert_replaces_an_outdated_function_also_in_a_schema_whose_keys_are_gone(self):
        shard = self.converted(TENANT)
        shard.run("""DROP TABLE "a Tenant".photos; CREATE VIEW latest AS SELECT currval('invoices_id_seq')""")
        for schema in "public", '"a Tenant"':
            self.outdate(shard, schema)
        self.assertIn("currval(text) is missing, outdated", self.check(shard, code=CHECK_FAILED))

        self.convert(shard)

        self.check(shard)
        self.assert_fails(shard)
        self.assert_fails(shard, 'SELECT "a Tenant".currval(NULL)')

    def test_outdated_function_of_another_role_needs_the_hinted_owner(self):
        shard = self.shard(LIKES)
        shard.run("CREATE EXTENSION dblink; GRANT USAGE ON FOREIGN DATA WRAPPER dblink_fdw TO app", "postgres")
        self.convert(shard.address("app"))
        self.outdate(shard, "public")
        shard.run("ALTER FUNCTION currval(text) OWNER TO postgres", "postgres")

        shard.follow_hint(self.cluster.convert(shard.address("app"), code=CONFLICT))
        self.convert(shard.address("app"))

        self.assert_fails(shard)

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


class StoredCode(Shards):
    def define(self, shard, objects, call):
        shard.run(";".join(objects.values()).replace("{}", call))

    def problems(self, shard):
        return json.loads(self.check(shard, "--json", code=CHECK_FAILED))["problems"]

    def assert_names(self, problems, objects):
        """Requires one problem for each object, and no other."""
        self.assertCountEqual(
            [[name for name in objects if name in each["what"]] for each in problems], [[n] for n in objects]
        )

    def test_harmless_code_passes(self):
        shard = self.converted(NEIGHBORS)

        shard.run(";".join(HARMLESS_CODE))

        self.assertEqual(self.convert(shard)["warnings"], [])
        self.assertNotIn("warning", self.check(shard))

    def test_lookup_passes_with_a_native_key_or_the_users_own_function(self):
        native = self.converted("", "--native")
        self.define(native, PARSED_CODE | TEXT_CODE, QUALIFIED_LOOKUP)
        self.check(native)
        self.setUp()
        shard = self.converted("CREATE FUNCTION currval(text) RETURNS bigint RETURN lastval()")

        self.define(shard, PARSED_CODE | TEXT_CODE, QUALIFIED_LOOKUP)

        # That function's path hides the user's own.
        self.assert_names(self.problems(shard), ["function public.empty_path"])
        self.assertIsNone(shard.value("SELECT empty_path()"))

    def test_convert_refuses_each_kind_of_object_until_it_is_native(self):
        shard = self.shard(f"{LIKES}; {INVOICES}")
        self.define(shard, PARSED_CODE | TEXT_CODE, QUALIFIED_LOOKUP)

        output = self.cluster.convert(shard, code=CONFLICT)

        for name in PARSED_CODE | TEXT_CODE:
            self.assertEqual(len(re.findall(f"{name}.* which the switch drops", output)), 1, name)
        self.assertIn("add --native", output)
        self.convert(shard, "--native")
        self.check(shard)

    def test_check_names_each_later_object_until_it_uses_lastval(self):
        shard = self.converted()
        objects = PARSED_CODE | TEXT_CODE
        for call in (
            QUALIFIED_LOOKUP,
            f"pg_catalog.{LOOKUP}",
            """CURRVAL ( pg_get_serial_sequence('"photos"','id')::regclass )""",
        ):
            self.define(shard, objects, call)
            problems = self.problems(shard)
            self.assert_names(problems, objects)
        self.assertEqual(len(self.convert(shard)["warnings"]), len(objects))

        self.define(shard, objects, re.search(r"again with (\S+)", problems[0]["hint"])[1])

        self.check(shard)
        self.assertEqual(
            len(
                set(
                    shard.value(
                        "WITH new AS (INSERT INTO photos DEFAULT VALUES RETURNING id) SELECT ARRAY[id, empty_path()] FROM new"
                    )
                )
            ),
            1,
        )

    def test_check_names_a_fallback_that_is_not_reached_and_a_call_after_dashes_in_a_string(self):
        shard = self.converted()
        shard.run(FUNCTION.format("fallback", "", f"RETURN coalesce({LOOKUP}, lastval())"))
        shard.run(FUNCTION.format("dashes", "SET search_path = ''", f"RETURN length('--' || {QUALIFIED_LOOKUP})"))

        self.assert_names(self.problems(shard), ["function public.fallback", "function public.dashes"])

        self.assert_fails(shard, "SELECT fallback()")
        self.assertIsNone(shard.value("SELECT dashes()"))

    def test_trigger_and_dynamic_statement_work_after_the_hinted_conversion(self):
        shard = self.converted()
        shard.run(TRIGGER.format(TRIGGER_LOOKUP, "photos"))
        statement = QUALIFIED_LOOKUP.replace("'", "''")
        shard.run(FUNCTION.format("dynamic", "SET search_path = ''", f"EXECUTE 'SELECT {statement}'; RETURN 0"))
        problems = self.problems(shard)
        self.assert_names(problems, ["trigger note", "function public.dynamic"])

        self.assertIn("convert --native --table", problems[0]["hint"])
        result = self.convert(shard, "--native", *hinted_option(problems[0]["hint"].split("`")[1], "--table"))

        self.assertEqual(result["warnings"], [])
        self.check(shard)
        shard.run(LIKE)

    def test_bound_name_of_several_sequences_or_none_fails_check_until_it_is_bound_again(self):
        batch = "CREATE SEQUENCE {0}.batch; COMMENT ON SEQUENCE {0}.batch IS 'highwater: local'"
        shard = self.converted(batch.format("public"))
        for change in (
            f"CREATE SCHEMA other; {batch.format('other')}",
            "DROP SCHEMA other CASCADE; ALTER SEQUENCE batch RENAME TO runs",
        ):
            self.define(shard, PARSED_CODE, "currval('batch')")
            shard.run(change)
            problems = self.problems(shard)
            self.assert_names(problems, PARSED_CODE)

        call = re.search(r"again with (\S+)", problems[0]["hint"])[1]
        self.define(shard, PARSED_CODE, call.replace("SCHEMA.SEQUENCE", "public.runs"))

        self.check(shard)
        self.assertEqual(shard.value("SELECT parsed() FROM setval('runs', 5)"), 5)

    def test_check_names_the_object_of_each_of_many_schemas(self):
        shard = self.converted(";".join(f"CREATE SCHEMA s{n}; CREATE TABLE s{n}.photos (id bigserial)" for n in range(25)))

        shard.run(";".join(f"CREATE VIEW s{n}.latest AS SELECT {LOOKUP}" for n in range(25)))

        self.assert_names(self.problems(shard), [f"s{n}.latest calls currval for s{n}." for n in range(25)])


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

    def test_drop_owned_needs_cascade(self):
        shard = self.shard()
        tenant = "CREATE ROLE tenant; CREATE SCHEMA AUTHORIZATION tenant CREATE TABLE photos (id bigserial)"
        shard.run(tenant, "postgres")
        self.convert(shard)

        self.assertRaisesRegex(errors.DependentObjectsStillExist, "currval", shard.run, "DROP OWNED BY tenant", "postgres")

        shard.run("DROP OWNED BY tenant CASCADE; DROP ROLE tenant", "postgres")
        self.check(shard)

    def test_setval_with_one_parameter_needs_the_qualified_function(self):
        with self.converted().connect() as app:
            app.execute("INSERT INTO invoices DEFAULT VALUES")
            statement = "SELECT setval(%(name)s, currval(%(name)s) + 10)"
            name = {"name": "invoices_id_seq"}
            self.assertRaises(errors.AmbiguousParameter, app.execute, statement, name)

            self.assertEqual(app.execute(statement.replace("currval", "pg_catalog.currval"), name).fetchone(), (11,))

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
