"""Tests the ranges that `highwater postgres convert --native` gives to sequences."""

from buffers import restart_nodes
from conversion import CHECK_FAILED, CONFLICT, MARGIN, Database, hinted_option
from native import BOUNDS, Native
from psycopg import errors
from pages import block
from shard_pages import RUNBOOKS
from tools import run


class Ranges(Native):
    def test_shards_need_no_link_and_no_cluster_and_keep_their_sequences(self):
        shards = [self.shard(), self.shard(key="bigint GENERATED ALWAYS AS IDENTITY")]
        tokens = self.cluster.cli("token", "list").count("postgres-")
        command = self.cluster.postgres_command("convert", *shards, "--native", "--yes")

        run(*command[: command.index("--listener")])

        self.assertNotIn("warning", self.check(*shards))
        self.assertEqual(self.cluster.cli("token", "list").count("postgres-"), tokens)
        self.assert_disjoint(*shards)
        self.addCleanup(restart_nodes, self.cluster)
        self.cluster.members[0].kill()
        self.assert_shared(*(shard.value("SELECT nextval('photos_id_seq')") for shard in shards), shards[0].insert())
        for shard in shards:
            self.assertEqual(shard.value("SELECT array_agg(extname) FROM pg_extension"), ["plpgsql"])
            self.assertAlmostEqual(shard.value(BOUNDS)[1] - shard.value(BOUNDS)[0], 10**12, delta=10)

    def test_narrow_key_gets_a_share_unless_the_operator_chooses(self):
        shard = self.shard(key="serial")

        self.convert_natively(shard)
        first, last = shard.value(BOUNDS)
        self.assertAlmostEqual(last - first, (2**31 - MARGIN) // 128, delta=10)

        self.assertIn("too few", self.cluster.convert(shard, "--table", self.table, "--range", 2**31, code=CONFLICT))
        self.convert(shard, "--range", 100_000_000)
        first, last = shard.value(BOUNDS)
        self.assertAlmostEqual(last - first, 100_000_000, delta=10)
        self.assertEqual(self.convert(shard, "--range", 100_000_000)["sequences"][0]["action"], "none")

    def test_blocks_on_either_side_of_a_value_stay_within_the_shard(self):
        shards = [self.shard("ALTER SEQUENCE photos_id_seq INCREMENT 50") for _ in range(2)]

        self.convert_natively(*shards, "--range", 1_000)

        (_, last), (first, _) = sorted(shard.value(BOUNDS) for shard in shards)
        self.assertLess(last + 49, first - 49)
        self.assertEqual(-shards[0].insert() + shards[0].insert(), 50)

    def test_setval_fails_for_an_id_of_another_shard(self):
        shards = [self.shard(), self.shard()]
        self.convert_natively(*shards)
        ids = [shard.insert() for shard in shards]

        for shard, id in zip(shards, reversed(ids)):
            self.assertRaises(errors.NumericValueOutOfRange, shard.run, f"SELECT setval('photos_id_seq', {id})")

    def test_free_sequence_is_converted_only_by_the_flag_and_fits_the_key_that_it_may_feed(self):
        schema = """CREATE TABLE photos_b (id integer PRIMARY KEY); CREATE SEQUENCE photos_b_seq INCREMENT 50;
            CREATE SEQUENCE photos_any; CREATE SEQUENCE photos_invoices; CREATE TABLE photos_c (id integer PRIMARY KEY);
            INSERT INTO photos_b VALUES (5000000)"""
        shards = [self.shard(schema), self.shard(schema)]
        self.assertEqual(self.cluster.convert(*shards, code=CONFLICT).count("counts locally"), 3)
        self.convert(*shards, "--table", self.table)
        self.assertEqual(shards[0].value("SELECT nextval('photos_any')"), 1)

        self.convert_natively(*shards, "--table", f"{self.table}_any")
        self.convert_natively(*shards, "--skip", f"{self.table}_invoices")

        for sequence, above in [("photos_b_seq", 5_000_000), ("photos_any", MARGIN)]:
            ids = [shard.value(f"SELECT nextval('{sequence}')") for shard in shards]
            self.assert_shared(*ids, above=above)
            self.assertLess(max(ids), 2**31)
        self.assertEqual(shards[0].value("SELECT nextval('photos_invoices')"), 1)
        self.check(*shards, "--skip", f"{self.table}_invoices")

    def test_ids_of_a_sequence_without_a_table_are_loaded_with_an_advance(self):
        shards = [self.shard("CREATE SEQUENCE photos_any") for _ in range(2)]
        self.convert_natively(*shards)
        loaded = 5 * 10**12

        for shard in shards:
            shard.run("ALTER SEQUENCE photos_any NO MINVALUE NO MAXVALUE")
        self.cluster.cli("sequence", "advance", f"{self.table}_any", loaded)
        self.convert(*shards)

        self.assert_shared(*(shard.value("SELECT nextval('photos_any')") for shard in shards), above=loaded)

    def test_tables_that_share_a_sequence_stay_together_if_their_grants_differ(self):
        self.server.run("CREATE ROLE importer")
        schema = """CREATE SEQUENCE photos_ids; CREATE TABLE photos_a (id bigint DEFAULT nextval('photos_ids'));
            CREATE TABLE photos_b (id bigint DEFAULT nextval('photos_ids')); GRANT INSERT ON photos_a TO importer"""
        shards = [self.shard(schema), self.shard(schema)]

        for setting in ("--reserve=15m", "--native"):
            self.assertEqual(len(self.convert(*shards, setting)["sequences"]), 2)
            self.check(*shards)
            self.assert_shared(*(shard.insert(table) for shard in shards for table in ("photos_a", "photos_b")))

    def test_new_table_and_new_shard_follow_the_native_keys(self):
        schema = "CREATE SEQUENCE photos_free"
        first = self.shard(schema)
        self.convert_natively(first)
        second = self.shard(schema)
        for shard in (first, second):
            shard.run("CREATE TABLE photos_new (id serial)")

        result = self.convert(first, second)

        self.assertEqual([each["mode"] for each in result["sequences"]], ["native"] * 3)
        self.assert_shared(*(shard.value("SELECT nextval('photos_free')") for shard in (first, second)))
        self.check(first, second)

    def test_ranges_fit_a_narrow_reference(self):
        shards = [self.shard("CREATE TABLE likes (photo smallint REFERENCES photos)") for _ in range(2)]

        self.assertIn("because public.likes.photo refers to its key", self.cluster.convert(*shards, "--native"))

        for shard in shards:
            shard.run(f"INSERT INTO likes VALUES ({shard.insert()})")

    def test_ranges_fit_a_narrow_domain_that_refers_to_the_key_through_another_table(self):
        shard = self.shard("""CREATE DOMAIN number AS integer; CREATE TABLE details (id bigint PRIMARY KEY REFERENCES photos);
            CREATE TABLE likes (photo number REFERENCES details)""")

        self.convert_natively(shard)

        self.assertLess(shard.value(BOUNDS)[1], 2**31)

    def test_monitoring_query_gives_the_share_that_is_left(self):
        shard = self.shard("CREATE SEQUENCE jobs; COMMENT ON SEQUENCE jobs IS 'highwater: local'")
        self.convert_natively(shard, "--range", 1_000)
        shard.run("INSERT INTO photos SELECT FROM generate_series(1, 400)")

        with shard.connect() as app:
            ((*_, share),) = app.execute(block(RUNBOOKS, "Monitor the ranges")).fetchall()

        self.assertAlmostEqual(float(share), 0.6, delta=0.01)
        self.server.run("CREATE ROLE monitor LOGIN IN ROLE pg_monitor")
        with shard.connect("monitor") as monitor:
            self.assertEqual(monitor.execute(block(RUNBOOKS, "Monitor the ranges")).fetchone()[-1], 0)

    def test_ranges_of_many_shards_leave_most_ids_of_a_narrow_key(self):
        schemas = [f"CREATE SCHEMA s{number}; CREATE TABLE s{number}.photos (id serial)" for number in range(40)]

        self.convert_natively(Database(self, ";".join(schemas)))

        self.assertAlmostEqual(self.cluster.mark(self.sequence) / 2**31, 0.25, delta=0.01)

    def test_late_free_sequence_renews_the_range_that_it_has_entered(self):
        first = self.shard("CREATE SEQUENCE photos_any")
        late = self.shard(f"CREATE SEQUENCE photos_any; SELECT setval('photos_any', {MARGIN + 100})")
        self.convert_natively(first)
        untouched = first.value(BOUNDS)

        self.assertIn("has local ids where", self.cluster.convert(first, late))

        self.assert_shared(*(shard.value("SELECT nextval('photos_any')") for shard in (first, late)), above=MARGIN + 100)
        self.assertEqual(first.value(BOUNDS), untouched)
        self.check(first, late)

    def test_free_sequence_that_a_migration_sets_into_another_range_renews_that_range(self):
        first, second = (self.shard("CREATE SEQUENCE photos_any") for _ in range(2))
        self.convert_natively(first, second)
        take = "SELECT nextval('photos_any')"
        first.run(f"DROP SEQUENCE photos_any; CREATE SEQUENCE photos_any; SELECT setval('photos_any', {second.value(take)})")
        used = first.value(take)

        self.convert(first, second)

        self.assert_shared(used, first.value(take), second.value(take))

    def test_free_sequence_that_has_crossed_another_range_renews_that_range(self):
        first, second = (self.shard("CREATE SEQUENCE photos_any") for _ in range(2))
        self.convert_natively(first, second, "--range", 1_000)
        first.run("ALTER SEQUENCE photos_any NO MAXVALUE")
        used = first.value("SELECT max(nextval('photos_any')) FROM generate_series(1, 2500)")

        self.convert(first, second)

        self.assertGreater(second.value("SELECT nextval('photos_any')"), used)

    def test_sequence_in_an_expression_needs_its_name_and_each_range_fits_its_column(self):
        schema = """CREATE SEQUENCE photos_n; CREATE TABLE invoices (id integer DEFAULT nextval('photos_n')::integer);
            CREATE SEQUENCE photos_b_id_seq; CREATE TABLE photos_b (tenant integer, id integer, PRIMARY KEY (tenant, id))"""
        shards = [self.shard(schema), self.shard(schema)]
        refusal = self.cluster.convert(*shards, "--native", code=CONFLICT)
        self.convert_natively(*shards, *hinted_option(refusal, "--skip"))
        self.assertEqual(shards[0].insert("invoices"), 1)

        self.convert_natively(*shards, *hinted_option(refusal, "--table"))

        self.check(*shards)
        self.assert_shared(*(shard.insert("invoices") for shard in shards))
        composite = "INSERT INTO photos_b VALUES (1, nextval('photos_b_id_seq')) RETURNING id"
        self.assert_shared(*(shard.value(composite) for shard in shards))

    def test_each_shard_needs_partitions_for_its_own_range(self):
        schema = """CREATE TABLE photos (id bigserial) PARTITION BY RANGE (id);
            CREATE TABLE low PARTITION OF photos FOR VALUES FROM (0) TO (10000000);
            CREATE TABLE high PARTITION OF photos FOR VALUES FROM (2000000000000) TO (MAXVALUE)"""

        output = self.cluster.convert(Database(self, schema), Database(self, schema), "--native", code=CONFLICT)

        self.assertIn("its partitioning rejects", output)

    def test_narrow_reference_of_a_later_migration_fails_check(self):
        shards = [self.shard(), self.shard()]
        self.convert_natively(*shards)
        shards[1].run("CREATE TABLE likes (photo integer REFERENCES photos)")

        shards[1].follow_hint(self.check(*shards, code=CHECK_FAILED))

        self.check(*shards)
        shards[1].run(f"INSERT INTO likes VALUES ({shards[1].insert()})")

    def test_new_shard_joins_after_a_migration_has_raised_the_increment(self):
        first = self.shard("CREATE SEQUENCE photos_any")
        self.convert_natively(first)
        first.run("ALTER SEQUENCE photos_any INCREMENT 50")
        second = self.shard("CREATE SEQUENCE photos_any INCREMENT 50")

        self.convert(first, second)

        self.assert_shared(*(shard.value("SELECT nextval('photos_any')") for shard in (first, second)))

    def test_schemas_with_different_sequences_get_a_warning_until_they_are_repaired(self):
        schema = "CREATE SCHEMA {0}; CREATE TABLE {0}.photos (id bigserial)"
        first, second = (Database(self, schema.format(name)) for name in "ab")
        self.convert_natively(first)
        self.convert_natively(second, "--prefix", "other.")
        self.assertIn("different sequences in different schemas", self.check(first, second))

        self.cluster.postgres("uninstall", second, "--yes")
        self.convert_natively(first, second, "--table", self.table, "--sequence", self.sequence)
        self.convert_natively(first, second, "--join")

        self.assertNotIn("warning", self.check(first, second))
        self.assert_shared(first.insert("a.photos"), second.insert("b.photos"))
