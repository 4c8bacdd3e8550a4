"""Follows "Keys that already collide" and "Repair a lookup table" of docs/operate/shards.md as they are printed."""

from collections import Counter

from conversion import CHECK_FAILED, CONFLICT
from pages import section, span
from postgres import start_pgbouncer
from psycopg.conninfo import conninfo_to_dict
from shard_pages import (
    RENUMBERING_COMMANDS,
    RENUMBERING_SQL,
    REPAIR_OF_TWO_COLUMNS,
    REPAIR_SQL,
    RUNBOOKS,
    edited,
    renumbering_of_all_columns,
    with_generated_statements,
    with_referring_update,
)
from test_collisions import REBUILD
from test_shard_guide import CHECK, CONVERT, FIRST_CONVERT, SHARDS, Pages

NATIVE = f"{CONVERT} --native"
PHOTOS = "CREATE TABLE photos (id bigserial PRIMARY KEY, name text)"
LIKES = """CREATE TABLE likes (photo_id bigint REFERENCES photos, name text);
    INSERT INTO likes SELECT id, name FROM photos; INSERT INTO likes VALUES (NULL, 'no photo')"""
# The function and the last line.
VERIFICATION = "\n".join(line for line in RENUMBERING_COMMANDS.splitlines() if not line.endswith("&&"))
# The exit code of psql after an error in a script.
REJECTED = 3
AS_APP = "export PGUSER=app;"
TOUCH = """CREATE OR REPLACE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN NEW.updated_at = now(); RETURN NEW; END';
    ALTER TABLE {0} ADD updated_at timestamptz DEFAULT '2020-01-01';
    CREATE TRIGGER touch BEFORE UPDATE ON {0} FOR EACH ROW EXECUTE FUNCTION touch()"""
# Hides all rows, even from the table's owner.
HIDE = "ALTER TABLE {} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
SESSION_STATE = """SELECT pg_backend_pid(), current_setting('row_security'),
    ARRAY(SELECT relname FROM pg_class WHERE relnamespace = pg_my_temp_schema())"""


class Tables(Pages):
    """Tables in which `name` identifies a row, and each column whose name ends with `id` holds the key."""

    TABLES = ()

    def add_triggers(self, shards=SHARDS):
        for table in self.TABLES:
            self.sql(TOUCH.format(table), shards)

    def rows(self, shard):
        """Returns the shard's rows by their table and name."""
        return {
            (table, row["name"]): row
            for table in self.TABLES
            for row in self.sql(f"SELECT to_jsonb(t) FROM {table} t", [shard], "postgres")
        }

    def assert_only_keys_changed(self, shard, before, new_ids):
        """Asserts that the old ids are replaced, and that only the rows which had one have fired their trigger."""
        after = self.rows(shard)
        self.assertEqual(after.keys(), before.keys())
        for name, row in before.items():
            changes = {column: new_ids[old] for column, old in row.items() if column.endswith("id") and old in new_ids}
            if changes:
                changes["updated_at"] = after[name]["updated_at"]
            self.assertEqual(after[name], row | changes, shard)

    def bypass_policies(self):
        self.server.run("ALTER ROLE app BYPASSRLS")
        self.addCleanup(self.server.run, "ALTER ROLE app NOBYPASSRLS")

    def start_pool(self):
        """Starts PgBouncer with one connection for each shard. Returns the shell commands after which psql uses it."""
        port = conninfo_to_dict(start_pgbouncer(self, self.server, database="*", size=1))["port"]
        return f'{AS_APP} psql() {{ command psql -h 127.0.0.1 -p {port} "$@"; }};'

    def session_states(self, pool):
        return [self.shell(f'{pool} psql -XAt {shard} -c "{SESSION_STATE}"').output for shard in SHARDS]


class Runbook(Tables):
    TABLES = ("photos", "likes")

    def insert(self, count, shards=SHARDS):
        self.sql(f"INSERT INTO photos (name) SELECT gen_random_uuid() FROM generate_series(1, {count})", shards)

    def add_likes(self, shards=SHARDS):
        self.sql(LIKES, shards)
        self.add_triggers(shards)

    def ids_by_name(self, shard):
        return {name: row["id"] for (table, name), row in self.rows(shard).items() if table == "photos"}

    def assert_only_repeats_get_new_keys(self, sql=RENUMBERING_SQL, script=RENUMBERING_COMMANDS, shards=SHARDS):
        before = {shard: self.rows(shard) for shard in shards}
        old_ids = {shard: self.ids_by_name(shard) for shard in shards}
        counts = Counter(id for ids in old_ids.values() for id in ids.values())
        self.assertGreater(max(counts.values()), 1)
        self.shell(VERIFICATION, code=1)

        self.renumber(sql, script)

        self.assertEqual(self.rows(shards[0]), before[shards[0]])
        for shard in shards[1:]:
            ids = self.ids_by_name(shard)
            new_ids = {old: ids[name] for name, old in old_ids[shard].items() if counts[old] > 1}
            self.assert_only_keys_changed(shard, before[shard], new_ids)
            self.assertEqual(sorted(new_ids, key=new_ids.get), sorted(new_ids))
        self.assert_shared(self.sql("SELECT id FROM photos", shards, "postgres"), above=0)

    def assert_rejected(self, sql=RENUMBERING_SQL, script=RENUMBERING_COMMANDS, code=REJECTED, shards=SHARDS):
        before = list(map(self.rows, shards))

        self.renumber(sql, script, code)

        self.assertEqual(list(map(self.rows, shards)), before)
        self.assertFalse(any(self.sql("SELECT to_regclass('photo_keys')", shards)))

    def follow_with_likes(self):
        self.add_likes()
        self.assert_only_repeats_get_new_keys()
        self.assertNotIn("photo_keys", self.shell(CHECK).screen)


class RebuiltTable(Runbook):
    def follow_for_a_rebuilt_table(self, first_convert):
        self.sql(PHOTOS)
        self.shell(first_convert)
        self.insert(5, ["shard2"])
        # The first shard continues above a row that has moved there.
        (moved,) = self.sql("DELETE FROM photos WHERE id = (SELECT min(id) FROM photos) RETURNING id", ["shard2"])
        self.sql(f"INSERT INTO photos VALUES ({moved}, 'moved')", ["shard1"])
        self.sql(REBUILD.format("photos"))
        self.insert(2, ["shard1"])
        self.assertIn("#keys-that-already-collide", self.shell(CONVERT, code=CONFLICT).screen)
        self.insert(2)

        self.follow_with_likes()

    def test_rebuilt_table_with_native_keys(self):
        self.follow_for_a_rebuilt_table(NATIVE)

    def test_rebuilt_table_with_a_reserve(self):
        self.follow_for_a_rebuilt_table(FIRST_CONVERT)


class OtherCases(Runbook):
    def follow_after_a_first_conversion(self, first_convert):
        self.sql(PHOTOS)
        self.insert(3)
        self.insert(2, ["shard2"])
        self.shell(first_convert)
        self.insert(2)

        self.follow_with_likes()

    def follow_for_a_new_table(self, first_convert):
        self.sql("CREATE TABLE albums (id serial)")
        self.shell(first_convert)
        self.sql(f"{PHOTOS}; INSERT INTO photos (name) VALUES (current_database())")
        self.assertIn("#keys-that-already-collide", self.shell(CONVERT, code=CONFLICT).screen)
        self.insert(2)

        self.follow_with_likes()

    def test_first_conversion_with_native_keys(self):
        self.follow_after_a_first_conversion(NATIVE)

    def test_first_conversion_with_a_reserve(self):
        self.follow_after_a_first_conversion(FIRST_CONVERT)

    def test_new_table_with_native_keys(self):
        self.follow_for_a_new_table(NATIVE)

    def test_new_table_with_a_reserve(self):
        self.follow_for_a_new_table(FIRST_CONVERT)

    def test_each_further_shard_is_in_the_loop_and_in_check_and_has_its_line(self):
        self.assertIn("List all shards in the loop and in `check`", section(RUNBOOKS, "Keys that already collide"))
        self.server.run("CREATE DATABASE shard3 OWNER app")
        self.addCleanup(self.server.run, "DROP DATABASE shard3 (FORCE)")
        shards = [*SHARDS, "shard3"]
        self.sql(PHOTOS, shards)
        self.insert(1, shards)
        self.insert(1, shards[1:])
        self.insert(1, shards[2:])
        self.add_likes(shards)
        self.shell(f"{NATIVE} shard3")
        (line,) = (line for line in RENUMBERING_COMMANDS.splitlines(keepends=True) if "renumber.sql" in line)
        script = edited(RENUMBERING_COMMANDS, "in shard1 shard2", "in shard1 shard2 shard3")
        script = edited(script, line, line + line.replace("shard2", "shard3"))
        self.assert_rejected(script=script, code=CHECK_FAILED, shards=shards)

        self.assert_only_repeats_get_new_keys(script=edited(script, CHECK, f"{CHECK} shard3"), shards=shards)

    def test_verification_fails_for_a_shard_without_its_line(self):
        self.sql(PHOTOS)
        self.insert(1)
        self.shell(NATIVE)
        (line,) = (line for line in RENUMBERING_COMMANDS.splitlines(keepends=True) if "renumber.sql" in line)

        self.renumber(script=edited(RENUMBERING_COMMANDS, line, ""), code=1)

    def test_only_a_native_key_gets_the_statements_for_generated_always(self):
        self.assertIn("Omit both statements for a key with a buffer", section(RUNBOOKS, "Keys that already collide"))
        self.sql(edited(PHOTOS, "bigserial", "bigint GENERATED ALWAYS AS IDENTITY"))
        self.insert(2)
        self.add_likes()
        self.shell(NATIVE)
        self.assert_rejected()

        self.shell(FIRST_CONVERT + " --reserve 15m")
        self.assert_rejected(with_generated_statements(RENUMBERING_SQL))

        self.assert_only_repeats_get_new_keys()

    def test_verification_fails_for_a_shard_that_it_cannot_read(self):
        self.sql(PHOTOS, ["shard2"])

        self.shell(VERIFICATION, code=1)

    def test_verification_fails_for_a_role_that_sees_only_some_rows(self):
        self.sql(PHOTOS)
        self.insert(1)
        self.sql(HIDE.format("photos"))

        self.assertIn("row-level security", self.shell(f"{AS_APP} {VERIFICATION}", code=1).screen)

    def test_key_that_still_counts_locally_is_not_renumbered(self):
        self.sql(PHOTOS)
        self.insert(1)
        self.add_likes()

        self.assert_rejected(code=CHECK_FAILED)

    def test_schemas_as_shards(self):
        for schema in "tenant1", "tenant2":
            rows = f"{PHOTOS}; INSERT INTO photos DEFAULT VALUES; {LIKES}"
            self.sql(f"CREATE SCHEMA {schema}; SET search_path = {schema}; {rows}", ["shard1"])
        self.shell(edited(NATIVE, " shard2", ""))
        second = span(RUNBOOKS, "'dbname=app").replace("=app", "=shard1")
        script = edited(RENUMBERING_COMMANDS, "in shard1 shard2", f"in {second.replace('tenant2', 'tenant1')} {second}")
        script = edited(script, "check shard1 shard2", "check shard1")

        self.renumber(script=edited(script, "-X shard2", f"-X {second}"))

        self.assert_shared(self.sql("SELECT id FROM tenant1.photos UNION ALL SELECT id FROM tenant2.photos", ["shard1"]), 0)

    def test_key_without_a_default_needs_the_call_of_its_sequence(self):
        self.sql("CREATE TABLE photos (id bigint PRIMARY KEY, name text); CREATE SEQUENCE photos_seq")
        self.sql("INSERT INTO photos VALUES (nextval('photos_seq'), current_database())")
        self.shell(NATIVE)
        self.add_likes()
        self.assert_rejected()

        self.assert_only_repeats_get_new_keys(edited(RENUMBERING_SQL, ":next_id", "nextval('photos_seq')"))


class OtherData(Runbook):
    """The ids 1 to 11 are repeated, so their order as text differs. Only the second shard has the ids 12 and 13."""

    def setUp(self):
        super().setUp()
        self.sql(edited(PHOTOS, "bigserial", "bigint GENERATED ALWAYS AS IDENTITY"))
        self.insert(11)
        self.insert(2, ["shard2"])
        self.add_likes()

    def follow_for_all_columns(self, first_convert, sql):
        # These columns have no foreign key, which would reject an old id.
        self.sql("""ALTER TABLE photos ADD original_id bigint; ALTER TABLE likes ADD thumbnail_id bigint;
            ALTER TABLE likes ALTER CONSTRAINT likes_photo_id_fkey INITIALLY DEFERRED""")
        self.shell(first_convert)
        pairs = """INSERT INTO likes (photo_id, thumbnail_id, name)
            SELECT a, b, format('%s and %s', a, b) FROM unnest(ARRAY[2, 12, NULL]) a, unnest(ARRAY[10, 13, NULL]) b"""
        self.sql(pairs, ["shard2"])
        self.sql("INSERT INTO photos (name, original_id) VALUES ('copy of a repeat', 2), ('other copy', 12)", ["shard2"])

        self.assert_only_repeats_get_new_keys(sql)

    def test_native_keys_change_in_order_and_in_all_referring_columns(self):
        self.follow_for_all_columns(NATIVE, with_generated_statements(renumbering_of_all_columns()))

        self.assertEqual(
            self.sql("SELECT attidentity FROM pg_attribute WHERE attrelid = 'photos'::regclass AND attname = 'id'"),
            ["a", "a"],
        )

    def test_keys_with_a_buffer_change_in_order_and_in_all_referring_columns(self):
        self.follow_for_all_columns(FIRST_CONVERT, renumbering_of_all_columns())

    def test_shards_without_repeats_keep_all_rows(self):
        self.sql("TRUNCATE photos, likes", ["shard1"])
        self.shell(FIRST_CONVERT)
        self.insert(2)
        before = list(map(self.rows, SHARDS))

        self.renumber()

        self.assertEqual(list(map(self.rows, SHARDS)), before)

    def test_references_behind_a_policy_need_a_role_that_bypasses_it(self):
        self.shell(f"{AS_APP} {NATIVE}")
        self.sql(f"ALTER TABLE likes DROP CONSTRAINT likes_photo_id_fkey; {HIDE.format('likes')}")
        sql = with_generated_statements(RENUMBERING_SQL)
        script = f"{AS_APP} {RENUMBERING_COMMANDS}"
        self.assert_rejected(sql, script)

        self.bypass_policies()

        self.assert_only_repeats_get_new_keys(sql, script)

    def test_pooled_connections_keep_no_setting_and_no_temporary_table(self):
        # This policy does not apply to the table's owner.
        self.sql("ALTER TABLE likes ENABLE ROW LEVEL SECURITY")
        self.shell(f"{AS_APP} {NATIVE}")
        pool = self.start_pool()
        before = self.session_states(pool)

        self.assert_only_repeats_get_new_keys(with_generated_statements(RENUMBERING_SQL), f"{pool} {RENUMBERING_COMMANDS}")

        self.assertEqual(self.session_states(pool), before)


class LookupTable(Tables):
    """The first shard has the correct ids, and the second has those of a band. The seeds do not list the third status."""

    TABLES = ("statuses", "invoices")
    NEW_IDS = {100_001: 1, 100_002: 2}

    def create(self, key="serial", foreign_key="REFERENCES statuses INITIALLY DEFERRED"):
        self.sql(f"""CREATE TABLE statuses (id {key} PRIMARY KEY, name text);
            CREATE TABLE invoices (status_id integer {foreign_key}, name text)""")
        self.sql("SELECT setval('statuses_id_seq', 100000)", ["shard2"])
        self.sql("""INSERT INTO statuses (name) VALUES ('open'), ('paid');
            INSERT INTO statuses OVERRIDING SYSTEM VALUE VALUES (3, 'void');
            INSERT INTO invoices TABLE statuses; INSERT INTO invoices VALUES (NULL, 'no status')""")
        self.add_triggers()

    def repair(self, shard, sql, prefix=AS_APP, code=0):
        (self.home / "repair.sql").write_text(sql)
        command = span(section(RUNBOOKS, "Repair a lookup table"), "psql")
        self.shell(f"{prefix} {edited(command, 'shard1', shard)}", code=code)

    def assert_only_seeds_get_new_keys(self, sql=REPAIR_SQL, prefix=AS_APP):
        for shard in SHARDS:
            before = self.rows(shard)

            self.repair(shard, sql, prefix)

            self.assert_only_keys_changed(shard, before, self.NEW_IDS)
        self.assertEqual(self.sql("SELECT nextval('statuses_id_seq')"), [4, 4])

    def assert_rejected(self, sql=REPAIR_SQL):
        # A rollback does not undo setval.
        state = "SELECT (last_value, obj_description('statuses'::regclass))::text FROM statuses_id_seq"
        before = self.rows("shard2"), self.sql(state)

        self.repair("shard2", sql, code=REJECTED)

        self.assertEqual((self.rows("shard2"), self.sql(state)), before)

    def test_generated_key_with_a_deferred_foreign_key(self):
        self.create(key="integer GENERATED ALWAYS AS IDENTITY")
        self.assert_rejected()

        self.assert_only_seeds_get_new_keys(with_generated_statements(REPAIR_SQL, "statuses"))

    def test_missing_line_for_a_deferred_foreign_key_changes_nothing(self):
        self.create()
        (line,) = (line for line in REPAIR_SQL.splitlines() if "new_invoices" in line)
        without_line = edited(REPAIR_SQL, f",\n{line}", "")
        self.assert_rejected(without_line)

        self.sql("DELETE FROM invoices WHERE status_id > 3")

        self.assert_only_seeds_get_new_keys(without_line)

    def test_table_with_two_referring_columns(self):
        self.create(foreign_key="")
        self.sql("""ALTER TABLE invoices ADD prior_status_id integer;
            INSERT INTO invoices (status_id, prior_status_id, name)
            SELECT a.status_id, b.status_id, a.name || ' after ' || b.name FROM invoices a, invoices b""")

        self.assert_only_seeds_get_new_keys(with_referring_update(REPAIR_SQL, REPAIR_OF_TWO_COLUMNS))

    def test_references_behind_a_policy_need_a_role_that_bypasses_it_and_no_setting_stays_in_a_pool(self):
        self.create(foreign_key="")
        self.sql(HIDE.format("invoices"))
        self.assert_rejected()

        self.bypass_policies()
        pool = self.start_pool()
        before = self.session_states(pool)

        self.assert_only_seeds_get_new_keys(prefix=pool)

        self.assertEqual(self.session_states(pool), before)
