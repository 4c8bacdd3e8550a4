"""Counts the passes of `convert` over a table. Their number must depend neither on the ids nor on the schemas."""

import re

import psycopg
from conversion import CONFLICT, Database
from nodes import wait_until
from test_collisions import Collisions

ROWS = 20_000
COLUMNS = "(id bigserial, tenant int, name text)"
PLAIN = f"CREATE TABLE photos {COLUMNS}"
PARTITIONED = f"""{PLAIN} PARTITION BY RANGE (id);
    CREATE TABLE photos_1 PARTITION OF photos FOR VALUES FROM (MINVALUE) TO (100);
    CREATE TABLE photos_2 PARTITION OF photos DEFAULT"""
PARENT = f"{PLAIN}; CREATE TABLE photos_1 () INHERITS (photos); CREATE TABLE photos_2 () INHERITS (photos_1)"
COMPOSITE = "ALTER TABLE photos ADD PRIMARY KEY (tenant, id)"
OTHER_FAMILY = """CREATE OPERATOR CLASS descending FOR TYPE bigint USING btree AS
    OPERATOR 1 >, OPERATOR 2 >=, OPERATOR 3 =, OPERATOR 4 <=, OPERATOR 5 <, FUNCTION 1 compare(bigint, bigint)"""
SETUP = f"""CREATE DOMAIN positive AS int CHECK (VALUE > 0);
    CREATE FUNCTION compare(a bigint, b bigint) RETURNS int IMMUTABLE RETURN btint8cmp(b, a); {OTHER_FAMILY}"""


def filled(table=PLAIN, target="photos"):
    return f"{table}; INSERT INTO {target} SELECT id, id, 'seed' FROM generate_series(1, {ROWS}) AS id"


def typed(type):
    return filled(f"{PLAIN}; ALTER TABLE photos ALTER id TYPE {type}")


def indexed(definition, table=None):
    return f"{table or filled()}; CREATE INDEX ON {definition}"


USABLE = {
    "primary": f"{filled()}; ALTER TABLE photos ADD PRIMARY KEY (id)",
    "first": indexed("photos (id, tenant)"),
    "both": f"{indexed('photos (id)')}; {COMPOSITE}",
    "descending": indexed("photos (id DESC)"),
    "including": indexed("photos (id) INCLUDE (name)"),
    "smallint": indexed("photos (id)", typed("smallint")),
    "integer": indexed("photos (id)", typed("integer")),
    "numeric": indexed("photos (id)", typed("numeric")),
    "domain": indexed("photos (id)", typed("positive")),
    "partitioned": indexed("photos (id)", filled(PARTITIONED)),
    "indexed_partitions": indexed("photos_1 (id)", indexed("photos_2 (id)", filled(PARTITIONED))),
    "empty_parents": indexed("photos_2 (id)", filled(PARENT, "photos_2")),
}
UNUSABLE = {
    "absent": filled(),
    "second": f"{filled()}; {COMPOSITE}",
    "analyzed": f"{filled()}; {COMPOSITE}; ANALYZE photos",
    "included": indexed("photos (tenant) INCLUDE (id)"),
    "partial": indexed("photos (id) WHERE tenant = 1"),
    "expression": indexed("photos ((id + 1))"),
    "brin": indexed("photos USING brin (id)"),
    "gin": indexed("photos USING gin ((ARRAY[id]))"),
    "oid_operators": indexed("photos (id oid_ops)", typed("integer")),
    "smallint": typed("smallint"),
    "integer": typed("integer"),
    "numeric": f"{typed('numeric')}; INSERT INTO photos VALUES (-1e30)",
    "domain": typed("positive"),
    "one_partition": indexed("photos_1 (id)", filled(PARTITIONED)),
    "only_parents": indexed("photos (id)", indexed("photos_1 (id)", filled(PARENT, "photos_2"))),
}
# These indexes find an id, but not its neighbors.
UNORDERED = {
    "hash": f"{indexed('photos USING hash (id)')}; ANALYZE photos",
    "nulls_first": indexed("photos (id NULLS FIRST)"),
    "nulls_last": indexed("photos (id DESC NULLS LAST)"),
    "own_operators": indexed("photos (id descending)"),
}


class Counted(Collisions):
    SETTINGS = ("autovacuum=off",)

    def statistics(self, shard, query):
        # A session reports its statistics when it ends.
        wait_until(lambda: not self.server.run(f"SELECT 1 FROM pg_stat_activity WHERE datname = '{shard.name}'"))
        return shard.value(query, "postgres")

    def reset(self, shard):
        self.statistics(shard, "SELECT pg_stat_reset()")

    def passes(self, shard, table="photos"):
        """Returns the most scans of the table or of one of its parts. The lookup of an id in an index counts too."""
        scans = "max(seq_scan + coalesce(idx_scan, 0))"
        return self.statistics(
            shard, f"SELECT {scans} FROM pg_stat_user_tables WHERE relid::regclass::text ~ '^{table}(_.)?$'"
        )

    def rows_read(self, shard, table):
        parts = f"relid::regclass::text ~ '^{table}(_.)?$'"
        rows = f"""SELECT (SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE {parts})
            + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE {parts})"""
        return self.statistics(shard, rows)


class Comparisons(Counted):
    def migrated_shard(self, cases, schemas):
        """Returns a shard with a large new table for each case. Each schema repeats 50 of its rows, and changes one."""
        self.setUp()
        shard = self.shard()
        self.convert(shard, "--native")
        shard.run(SETUP, "postgres")
        shard.run(";".join(f"CREATE SCHEMA s{number}" for number in range(schemas)))
        for name, table in cases.items():
            statements = [table]
            for number in range(schemas):
                first = 5000 + 1000 * number
                statements += [
                    f"CREATE TABLE s{number}.photos {COLUMNS}",
                    f"INSERT INTO s{number}.photos SELECT id, id, 'seed' FROM generate_series({first}, {first + 49}) AS id",
                    f"UPDATE s{number}.photos SET name = 'other' WHERE id = {first + 7}",
                ]
            shard.run(";".join(statements).replace("photos", f"photos_{name}"))
        return shard

    def compare(self, shard, cases):
        """Converts the shard, and checks that each case has its collision."""
        self.reset(shard)
        problems = self.convert_with_problems(shard)["problems"]
        found = [re.search(rf"{self.table}_(\w+)\.id .* the id 5007$", each["what"])[1] for each in problems]
        self.assertCountEqual(found, cases)

    def assert_constant_passes(self, cases, prepare=lambda shard: None):
        counts = []
        for schemas in 2, 5:
            shard = self.migrated_shard(cases, schemas)
            prepare(shard)
            self.compare(shard, cases)
            counts.append({name: self.passes(shard, f"photos_{name}") for name in cases})
        for name in cases:
            with self.subTest(name):
                self.assertEqual(counts[1][name], counts[0][name])
                self.assertLess(counts[1][name], 15)

    def test_usable_index_spares_most_rows(self):
        shard = self.migrated_shard(USABLE, 2)

        self.compare(shard, USABLE)

        for name in USABLE:
            with self.subTest(name):
                # For so few rows, the planner may prefer one pass over the other index to 1,000 lookups.
                other_index = ROWS if name == "both" else 0
                self.assertLess(self.rows_read(shard, f"photos_{name}"), ROWS / 2 + other_index)

    def test_unordered_index_is_not_searched_once_per_schema(self):
        shard = self.migrated_shard(UNORDERED, 14)

        self.compare(shard, UNORDERED)

        # The statistics count each lookup as a scan, so only the rows show the passes.
        for name in UNORDERED:
            with self.subTest(name):
                self.assertLess(self.rows_read(shard, f"photos_{name}"), 9 * ROWS)

    def test_table_without_a_usable_index_has_a_constant_number_of_passes(self):
        self.assert_constant_passes(UNUSABLE)

    def test_invalid_index_is_not_usable(self):
        def fail_to_index(shard):
            with self.assertRaises(psycopg.errors.UniqueViolation):
                shard.run("CREATE UNIQUE INDEX CONCURRENTLY ON photos_invalid (id, (1))")

        self.assert_constant_passes({"invalid": f"{filled()}; INSERT INTO photos VALUES (1)"}, fail_to_index)

    def test_index_that_is_newer_than_a_running_transaction_is_not_usable(self):
        updated = filled(f"{PLAIN} WITH (fillfactor = 50)") + "; UPDATE photos SET tenant = 0 WHERE id = 1"

        with self.server.connect() as other, other.transaction():
            other.execute("SELECT pg_current_xact_id()")
            self.assert_constant_passes({"new": updated}, lambda shard: shard.run("CREATE INDEX ON photos_new (id)"))

    def test_planner_setting_of_the_database_adds_no_passes(self):
        def prefer_indexes(shard):
            self.server.run(f"ALTER DATABASE {shard.name} SET enable_seqscan = off")

        self.assert_constant_passes({"second": UNUSABLE["second"]}, prefer_indexes)


class OtherQueries(Counted):
    def test_search_for_unused_ids_has_a_constant_number_of_passes(self):
        counts = []
        for schemas in 70, 140:
            self.setUp()
            tables = (f"CREATE SCHEMA s{number}; CREATE TABLE s{number}.photos {COLUMNS}" for number in range(schemas))
            shard = Database(self, f"{PLAIN}; {';'.join(tables)}")
            self.convert(shard, "--native")
            # The table stores a used id of each range.
            shard.run(
                "INSERT INTO photos SELECT nextval(seqrelid) FROM pg_sequence WHERE seqrelid::regclass::text ~ 'photos'"
            )
            self.reset(shard)
            self.convert(shard)
            counts.append(self.passes(shard))

        self.assertEqual(counts[1], counts[0])

    def test_narrow_references_share_one_pass(self):
        reference = (
            "CREATE TABLE likes{} (tenant int, photo smallint, FOREIGN KEY (tenant, photo) REFERENCES photos (tenant, id))"
        )
        counts = []
        for references in 1, 5:
            self.setUp()
            shard = Database(self, f"{filled()}; {COMPOSITE}; {';'.join(map(reference.format, range(references)))}")
            self.reset(shard)
            output = self.cluster.convert(shard, "--json", code=CONFLICT)
            self.assertEqual(len(set(re.findall(r"reference from public\.(likes\d)", output))), references)
            counts.append(self.passes(shard))

        self.assertEqual(counts[1], counts[0])
