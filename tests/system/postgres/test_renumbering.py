"""Follows "Keys that already collide" of docs/operate/shards.md as it is printed."""

from conversion import CHECK_FAILED, CONFLICT
from pages import span
from shard_pages import RENUMBERING_COMMANDS, RENUMBERING_SQL, RUNBOOKS
from test_collisions import REBUILD
from test_shard_guide import CHECK, CONVERT, FIRST_CONVERT, SHARDS, Pages

NATIVE = f"{CONVERT} --native"
PHOTOS = "CREATE TABLE photos (id bigserial PRIMARY KEY, name text)"
LIKES = """CREATE TABLE likes (photo_id bigint REFERENCES photos, name text);
    INSERT INTO likes SELECT id, name FROM photos"""
# The function and the last line.
VERIFICATION = "\n".join(line for line in RENUMBERING_COMMANDS.splitlines() if not line.endswith("&&"))


class Runbook(Pages):
    def insert(self, count, shards=SHARDS):
        self.sql(f"INSERT INTO photos (name) SELECT gen_random_uuid() FROM generate_series(1, {count})", shards)

    def ids_by_name(self, shard, query="SELECT name, id FROM photos"):
        with self.server.connect("app", shard) as connection:
            return dict(connection.execute(query).fetchall())

    def assert_only_repeats_get_new_keys(self, sql=RENUMBERING_SQL):
        self.sql(LIKES)
        first, second = map(self.ids_by_name, SHARDS)
        repeats = set(first.values()) & set(second.values())
        self.assertTrue(repeats)
        self.shell(VERIFICATION, code=1)

        self.renumber(sql)

        renumbered = self.ids_by_name("shard2")
        self.assertEqual(self.ids_by_name("shard1"), first)
        self.assertEqual({id for name, id in second.items() if renumbered[name] != id}, repeats)
        self.assertEqual(self.ids_by_name("shard2", "SELECT name, photo_id FROM likes"), renumbered)
        self.assertNotIn("photo_keys", self.shell(CHECK).screen)
        self.assert_shared(self.sql("SELECT id FROM photos"), above=0)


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

        self.assert_only_repeats_get_new_keys()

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

        self.assert_only_repeats_get_new_keys()

    def follow_for_a_new_table(self, first_convert):
        self.sql("CREATE TABLE albums (id serial)")
        self.shell(first_convert)
        self.sql(f"{PHOTOS}; INSERT INTO photos (name) VALUES (current_database())")
        self.assertIn("#keys-that-already-collide", self.shell(CONVERT, code=CONFLICT).screen)
        self.insert(2)

        self.assert_only_repeats_get_new_keys()

    def test_first_conversion_with_native_keys(self):
        self.follow_after_a_first_conversion(NATIVE)

    def test_first_conversion_with_a_reserve(self):
        self.follow_after_a_first_conversion(FIRST_CONVERT)

    def test_new_table_with_native_keys(self):
        self.follow_for_a_new_table(NATIVE)

    def test_new_table_with_a_reserve(self):
        self.follow_for_a_new_table(FIRST_CONVERT)

    def test_each_further_shard_needs_its_line(self):
        self.server.run("CREATE DATABASE shard3 OWNER app")
        self.addCleanup(self.server.run, "DROP DATABASE shard3 (FORCE)")
        shards = [*SHARDS, "shard3"]
        self.sql(PHOTOS, shards)
        self.insert(1, shards)
        self.insert(1, shards[1:])
        self.sql(LIKES, shards)
        self.shell(f"{NATIVE} shard3")
        script = RENUMBERING_COMMANDS.replace("shard1 shard2", " ".join(shards))
        (line,) = (line for line in script.splitlines(keepends=True) if "renumber.sql" in line)

        self.renumber(script=script, code=1)
        self.sql("DROP FUNCTION photo_key; DROP TABLE photo_keys", ["shard2"], "postgres")
        self.renumber(script=script.replace(line, line + line.replace("shard2", "shard3")))

        self.assert_shared(self.sql("SELECT id FROM photos", shards), above=0)

    def test_verification_fails_for_a_shard_that_it_cannot_read(self):
        self.sql(PHOTOS, ["shard2"])

        self.shell(VERIFICATION, code=1)

    def test_verification_fails_for_a_role_that_sees_only_some_rows(self):
        self.sql(PHOTOS)
        self.insert(1)
        self.sql("ALTER TABLE photos ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")

        self.assertIn("row-level security", self.shell(f"export PGUSER=app; {VERIFICATION}", code=1).screen)

    def test_key_that_still_counts_locally_is_not_renumbered(self):
        self.sql(PHOTOS)
        self.insert(1)
        self.sql(LIKES)

        self.renumber(code=CHECK_FAILED)

        self.assertEqual(self.sql("SELECT id FROM photos"), [1, 1])

    def test_schemas_as_shards(self):
        for schema in "tenant1", "tenant2":
            rows = f"{PHOTOS}; INSERT INTO photos DEFAULT VALUES; {LIKES}"
            self.sql(f"CREATE SCHEMA {schema}; SET search_path = {schema}; {rows}", ["shard1"])
        self.shell(NATIVE)
        second = span(RUNBOOKS, "'dbname=app").replace("=app", "=shard1")
        script = RENUMBERING_COMMANDS.replace("in shard1 shard2", f"in {second.replace('tenant2', 'tenant1')} {second}")

        self.renumber(script=script.replace("-X shard2", f"-X {second}"))

        self.assert_shared(self.sql("SELECT id FROM tenant1.photos UNION ALL SELECT id FROM tenant2.photos", ["shard1"]), 0)

    def test_key_without_a_default_needs_the_call_of_its_sequence(self):
        self.sql("CREATE TABLE photos (id bigint PRIMARY KEY, name text); CREATE SEQUENCE photos_seq")
        self.sql("INSERT INTO photos VALUES (nextval('photos_seq'), current_database())")
        self.shell(NATIVE)
        self.sql(LIKES)
        self.renumber(code=3)
        self.sql("DROP TABLE likes")

        self.assert_only_repeats_get_new_keys(RENUMBERING_SQL.replace(":next_id", "nextval('photos_seq')"))
