"""Tests that `convert` succeeds only if it leaves no key counting locally, and that its hints work in a shell."""

from conversion import CHECK_FAILED, CONFLICT, hinted_option
from test_check import Reports

NEW_TABLE = "CREATE TABLE photos_new (id bigserial PRIMARY KEY)"
FREE_SEQUENCE = "CREATE TABLE photos_item (id bigint PRIMARY KEY); CREATE SEQUENCE photos_item_seq INCREMENT 50"
# `convert` cannot convert any of these without help.
LOCAL_SEQUENCES = [
    "CREATE SEQUENCE photos_numbers",
    "CREATE TABLE photos_b (id bigint GENERATED ALWAYS AS IDENTITY (CYCLE))",
    "CREATE SEQUENCE photos_ids; CREATE TABLE photos_b (id bigint DEFAULT nextval('photos_ids'::text))",
]
NULL_NOTE = "pg_get_serial_sequence will return null"


class Shards(Reports):
    def converted(self, migration, *options, count=2):
        """Returns converted shards on which a migration has run since."""
        self.setUp()
        shards = [self.shard() for _ in range(count)]
        self.convert(*shards, *options)
        for shard in shards:
            shard.run(migration)
        return shards


class HarmlessRuns(Shards):
    def test_one_shard_without_a_new_key_is_converted_alone(self):
        for setting in "--native", "--reserve=15m":
            first, _ = self.converted("SELECT", setting)

            self.convert(first)
            self.convert(first, "--renew")

    def test_new_shard_joins_some_of_the_shards(self):
        first, second = self.converted("SELECT", "--native")
        late = self.shard()

        self.convert(first, late)

        self.assert_shared(first.insert(), second.insert(), late.insert())

    def test_skipped_unselected_and_marked_keys_stay_local(self):
        shards = self.converted(f"{NEW_TABLE}; {FREE_SEQUENCE}", "--native", count=3)
        skips = ["--skip", f"{self.table}_new", "--skip", f"{self.table}_item_seq"]

        self.convert(*shards[:2], *skips)
        self.convert(*shards[:2], "--table", self.table)
        for shard in shards:
            shard.run("COMMENT ON TABLE photos_new IS 'highwater: local'")
            shard.run("COMMENT ON SEQUENCE photos_item_seq IS 'highwater: local'")
        self.convert(*shards[:2])

        self.assertEqual([shard.insert("photos_new") for shard in shards], [1, 1, 1])

    def test_cycling_or_marked_sequence_of_a_default_is_skipped_by_its_name(self):
        migration = "CREATE SEQUENCE slots MAXVALUE 100 CYCLE; CREATE TABLE jobs (id int DEFAULT nextval('slots'))"
        shards = self.converted(migration, "--native")
        self.assertIn("jobs.id counts locally", self.cluster.convert(*shards, code=CONFLICT))
        self.assertIn("cycles or descends", self.cluster.convert(*shards, "--table", "slots", code=CONFLICT))

        self.convert(*shards, "--skip", "slots")
        for shard in shards:
            shard.run("COMMENT ON SEQUENCE slots IS 'highwater: local'")

        self.check(*shards, "--skip", "slots")
        self.assertEqual([shard.insert("jobs") for shard in shards], [1, 1])

    def test_local_sequence_of_one_listed_shard_is_a_warning(self):
        for count in 1, 2:
            first, *_ = self.converted(FREE_SEQUENCE, "--native", count=count)

            self.assertIn("item_seq counts locally", str(self.convert(first, "--renew")["warnings"]))


class UnlistedShards(Shards):
    def test_new_table_needs_all_shards(self):
        for setting in "--native", "--reserve=15m":
            shards = self.converted(NEW_TABLE, setting, count=3)

            for listed in shards[:1], shards[:2]:
                output = self.cluster.convert(*listed, code=CONFLICT)
                self.assertRegex(output, f"{shards[2].name} was converted.*_new.id would keep counting locally.*\n.*list it")
            self.assertNotIn(f"{self.table}_new", self.cluster.cli("sequence", "list"))

            self.convert(*shards)
            self.assert_shared(*(shard.insert("photos_new") for shard in shards))

    def test_new_schema_of_a_converted_table_needs_all_shards_or_forgets_one(self):
        kept, gone = self.converted("CREATE SCHEMA tenant; CREATE TABLE tenant.photos (id bigserial)", "--native")

        (obstacle,) = self.obstacles(kept)
        self.convert(kept, *hinted_option(obstacle["hint"], "--forget"))

        self.check(kept)
        self.assert_shared(kept.insert("tenant.photos"), kept.insert(), gone.insert())

    def test_check_fails_for_a_table_that_only_an_unlisted_shard_has(self):
        first, second = self.converted("SELECT", "--native")
        second.run(NEW_TABLE)

        self.assertIn("otherwise list it", self.check(first, code=CHECK_FAILED))

        self.assertIn("_new.id counts locally", self.check(first, second, code=CHECK_FAILED))


class LocalSequences(Shards):
    def test_new_free_sequence_is_converted_with_the_options_in_the_hint(self):
        for setting in "--native", "--reserve=15m":
            shards = self.converted(FREE_SEQUENCE, setting)

            (obstacle,) = self.obstacles(*shards)
            self.assertIn("`highwater postgres convert --native` with --table", obstacle["hint"])
            self.convert(*shards, "--native", *hinted_option(obstacle["hint"], "--table"))

            self.convert(*shards)
            self.check(*shards)
            self.assert_shared(*(shard.value("SELECT nextval('photos_item_seq')") for shard in shards))

    def test_hinted_skip_leaves_the_other_keys_of_the_table_selected(self):
        table = "CREATE TABLE photos_new (id bigserial PRIMARY KEY, slot int DEFAULT nextval('slots'))"
        for setting in "--native", "--reserve=15m":
            shards = self.converted(f"CREATE SEQUENCE slots MAXVALUE 100 CYCLE; {table}", setting)

            (obstacle,) = self.obstacles(*shards)
            skip = hinted_option(obstacle["hint"], "--skip")
            self.convert(*shards, *skip)

            self.check(*shards, *skip)
            self.assert_shared(*(shard.insert("photos_new") for shard in shards))

    def test_first_conversion_needs_each_local_sequence_skipped_or_settled_by_the_hinted_statement(self):
        for schema in LOCAL_SEQUENCES:
            with self.subTest(schema):
                self.setUp()
                shards = [self.shard(schema), self.shard(schema)]

                (obstacle,) = self.obstacles(*shards)
                self.assertTrue(all(shard.is_untouched() for shard in shards))

                self.convert(*shards, *hinted_option(obstacle["hint"], "--skip"))
                self.follow(obstacle, *shards)
                self.convert(*shards)
                self.check(*shards)


class Text(Shards):
    def test_hinted_options_select_a_sequence_with_any_name(self):
        for name in "a$seq", "a $(echo b) `echo c`", "it's", 'a "b"; *', "a'\n$(echo b)":
            with self.subTest(name):
                self.setUp()
                name = f"{self.table}{name}"
                quoted = name.replace('"', '""')
                shard = self.shard(f'CREATE SEQUENCE "{quoted}"')
                self.convert(shard)
                output = self.check(shard, code=CHECK_FAILED)

                self.check(shard, *hinted_option(output, "--skip"))
                (planned,) = self.preview(shard, "--native", *hinted_option(output, "--table"))["sequences"]

                self.assertEqual(planned["keys"], [name])

    def test_hinted_skip_of_a_renewal_selects_only_its_table(self):
        schema = 'CREATE SCHEMA "-a b"; CREATE TABLE "-a b"."*" (id serial); CREATE TABLE "-a b"."$x" (id serial)'
        first, _ = self.converted(schema, "--native")
        one, other = (hinted_option(each["hint"], "--skip") for each in self.obstacles(first, "--renew"))

        for skip in one, other:
            self.cluster.convert(first, "--renew", *skip, code=CONFLICT)
        self.convert(first, "--renew", *one, *other)

    def test_hinted_address_is_that_of_a_database_with_any_name(self):
        kept, gone = self.shard(), self.shard()
        self.server.run(f'ALTER DATABASE {gone.name} RENAME TO "{gone.name}$(true)"')
        gone.name += "$(true)"
        self.convert(kept, gone)

        self.convert(kept, *hinted_option(self.check(kept, code=CHECK_FAILED), "--forget"))

        self.check(kept)

    def test_preview_notes_the_null_sequence_once_and_only_before_a_switch(self):
        shard = self.shard(NEW_TABLE)
        runs = [(["--dry-run"], 1), (["--native"], 0), ([], 0), (["--reserve=15m"], 1), (["--max-age=1s"], 0)]

        for options, count in runs:
            self.assertEqual(self.cluster.convert(shard, *options).count(NULL_NOTE), count, options)

        self.assertIsNone(shard.value("SELECT pg_get_serial_sequence('photos', 'id')"))
