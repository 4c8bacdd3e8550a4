"""Tests the differences that `highwater postgres check` reports, and the fixes that it and `convert` name."""

import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from conversion import CHECK_FAILED, CONFLICT, MARGIN, Conversion, Database, hinted_option
from nodes import PATIENCE, wait_until
from psycopg import errors


class Reports(Conversion):
    def preview(self, *arguments):
        return json.loads(self.cluster.postgres("convert", *arguments, "--dry-run", "--json"))

    def problems(self, *arguments):
        return json.loads(self.check(*arguments, "--json", code=CHECK_FAILED))["problems"]

    def obstacles(self, *arguments):
        return json.loads(self.cluster.convert(*arguments, "--json", code=CONFLICT))["error"]["problems"]

    def follow(self, finding, *shards):
        for shard in shards:
            shard.follow_hint(f"hint: {finding['hint']}")

    def skipped(self, result):
        return {each["key"]: each["reason"] for each in result["skipped"]}


class Sequences(Reports):
    def test_unowned_sequence_stays_local_and_fails_check_until_it_is_marked(self):
        shard = self.shard("CREATE SEQUENCE invoices")

        self.assertIn("invoices", self.skipped(self.preview(shard)))
        self.convert(shard)

        self.assertEqual(shard.value("SELECT nextval('invoices')"), 1)
        (problem,) = self.problems(shard)
        self.assertIn("public.invoices counts locally", problem["what"])
        self.follow(problem, shard)
        self.check(shard)

    def test_late_bound_default_fails_check_and_is_converted_after_its_hint(self):
        schema = (
            "CREATE SEQUENCE photos_ids; CREATE TABLE photos (id bigint PRIMARY KEY DEFAULT nextval('photos_ids'::text))"
        )
        shards = [Database(self, schema) for _ in range(2)]
        self.assertIn("by name", self.skipped(self.preview(shards[0]))[f"{self.table}.id"])

        (problem,) = self.problems(*shards)
        self.follow(problem, *shards)
        self.convert(*shards)

        self.check(*shards)
        self.assert_shared(*(shard.insert() for shard in shards))

    def test_key_without_a_default_is_in_the_preview_and_passes_check(self):
        shard = self.shard("CREATE TABLE countries (id integer PRIMARY KEY, size integer)")

        self.assertEqual(self.skipped(self.preview(shard)), {"countries.id": "it has no default"})

        self.convert(shard)
        self.check(shard)

    def test_log_table_of_pg_repack_is_neither_converted_nor_reported(self):
        shard = self.shard("CREATE SCHEMA repack; CREATE TABLE repack.log_16400 (id bigserial PRIMARY KEY, pk text)")

        result = self.convert(shard)

        self.assertEqual([each["sequence"] for each in result["sequences"]], [self.sequence])
        self.assertEqual(shard.insert("repack.log_16400"), 1)
        self.assertNotIn("repack", self.check(shard))


class Installation(Reports):
    def shards_without_default(self, count):
        shards = [self.shard() for _ in range(count)]
        self.convert(*shards)
        for shard in shards:
            shard.run("SET highwater.guard = off; ALTER TABLE photos ALTER id DROP DEFAULT")
        return shards

    def test_default_that_all_shards_have_lost_fails_check_until_convert_restores_it(self):
        shards = self.shards_without_default(2)

        (problem,) = self.problems(*shards)

        self.assertIn("has no default", problem["what"])
        self.assertEqual(len(problem["shards"]), 2)
        self.convert(*shards)
        self.check(*shards)
        self.assert_shared(*(shard.insert() for shard in shards))

    def test_removed_default_passes_check_and_stays_removed_once_its_table_is_marked(self):
        (shard,) = self.shards_without_default(1)
        (problem,) = self.problems(shard)
        self.assertIn("mark its table as local if that has no other key", problem["hint"])

        shard.run("COMMENT ON TABLE photos IS 'highwater: local'")

        self.check(shard)
        self.convert(shard)
        with self.assertRaises(errors.NotNullViolation):
            shard.insert()

    def test_guard_rejects_drops_in_the_schema_highwater_unless_it_is_off(self):
        shard = self.shard()
        self.convert(shard)
        counter = shard.value("SELECT highwater.register('photos_id_seq', 'counter')::text")

        for target in (f"SEQUENCE {counter}", "SEQUENCE highwater.node", "FUNCTION highwater.refill"):
            with self.subTest(target), self.assertRaisesRegex(errors.DependentObjectsStillExist, "converted keys need it"):
                shard.run(f"DROP {target} CASCADE", "postgres")

        self.check(shard)
        shard.run(f"SET highwater.guard = off; DROP SEQUENCE {counter}", "postgres")
        self.assertIn("missing or altered", self.check(shard, code=CHECK_FAILED))

    def test_guard_rejects_a_drop_of_the_whole_schema_highwater(self):
        shard = self.shard()
        self.convert(shard)

        with self.assertRaises(errors.DependentObjectsStillExist):
            shard.run("DROP SCHEMA highwater CASCADE", "postgres")

    def test_token_that_may_only_read_fails_check(self):
        shard = self.shard()
        self.convert(shard)
        token = self.cluster.token("reader", "--scope", "read")
        shard.run(f"ALTER USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (SET password '{token}')", "postgres")

        (problem,) = self.problems(shard)

        self.assertIn("its token cannot use a sequence", problem["what"])

    def test_retired_sequence_of_a_dropped_table_fails_neither_check_nor_the_scheduled_job(self):
        shard = self.shard("CREATE TABLE photos_old (id serial)")
        self.convert(shard)
        shard.run("DROP TABLE photos_old; CALL highwater.discard()", "postgres")
        self.cluster.cli("sequence", "retire", f"{self.table}_old_id_seq")

        shard.run("CALL highwater.fill_reserves()")

        self.assertNotIn("warning", self.check(shard))

    def test_read_only_role_passes_check_and_detects_a_problem(self):
        shard = self.shard()
        self.convert(shard)
        self.server.run("""CREATE ROLE pipeline LOGIN IN ROLE pg_read_all_data;
            ALTER ROLE pipeline SET default_transaction_read_only = on""")

        result = json.loads(self.check(shard.address("pipeline"), "--json"))

        self.assertEqual((result["problems"], result["warnings"]), ([], []))
        shard.run("DROP USER MAPPING FOR PUBLIC SERVER highwater", "postgres")
        (problem,) = self.problems(shard.address("pipeline"))
        self.assertIn("cannot use listener 1", problem["what"])


class StoredIds(Reports):
    def setUp(self):
        super().setUp()
        self.shards = [self.shard(key="serial"), self.shard(key="serial")]
        self.convert(*self.shards)

    def test_unused_id_of_a_buffer_that_a_shard_stores_fails_check_until_convert_discards_it(self):
        first, second = self.shards
        for holder, storer in [(first, first), (first, second)]:
            loaded = holder.insert() + 1
            storer.run(f"INSERT INTO photos VALUES ({loaded})")

            (problem,) = self.problems(*self.shards)

            self.assertIn("has unused ids that a shard already stores", problem["what"])
            self.convert(*self.shards)
            self.check(*self.shards)
            self.assert_shared(holder.insert(), above=loaded)

    def test_moved_rows_and_concurrent_inserts_pass_check(self):
        first, second = self.shards
        second.run(f"INSERT INTO photos VALUES ({first.insert()})")

        with ThreadPoolExecutor() as pool, first.connect() as writer:
            checked = pool.submit(self.check, *self.shards)
            while not checked.done():
                writer.execute(f"INSERT INTO {self.table} DEFAULT VALUES")

        self.assertIn("0 problems", checked.result())

    def test_check_waits_for_a_locked_buffer_without_holding_another(self):
        shard = self.shard("CREATE TABLE photos_more (id bigserial PRIMARY KEY)")
        self.convert(shard, *self.shards)
        # A row is a lock that the command holds or waits for.
        locks = "SELECT array_agg(granted) FROM pg_locks WHERE locktype = 'advisory' AND pid <> %s"

        for sequence in self.sequence, f"{self.table}_more_id_seq":
            with ThreadPoolExecutor() as pool, shard.connect("postgres") as holder:
                with holder.transaction():
                    holder.execute("SELECT highwater.lock_buffer(%s)", [sequence])
                    checked = pool.submit(self.check, shard, *self.shards)
                    wait_until(lambda: holder.execute(locks, [holder.info.backend_pid]).fetchone() == ([False],))

                self.assertIn("0 problems", checked.result())

    def test_id_far_above_the_mark_needs_an_explicit_advance(self):
        mark = self.cluster.mark(self.sequence)
        self.shards[0].run("INSERT INTO photos VALUES (2000000000)")

        (obstacle,) = self.obstacles(*self.shards)

        self.assertIn("the stored id 2000000000", obstacle["what"])
        self.assertEqual(self.cluster.mark(self.sequence), mark)
        self.cluster.cli("sequence", "advance", self.sequence, 2_000_000_000, "--yes")
        self.convert(*self.shards)
        self.check(*self.shards)


class Caps(Reports):
    def cap(self, shard):
        return shard.value("SELECT seqmax FROM pg_sequence WHERE seqrelid = 'photos_id_seq'::regclass")

    def test_check_shows_the_room_below_a_cap(self):
        shard = self.shard()
        self.convert(shard, "--no-switch", "--margin", 1000)
        shard.run("INSERT INTO photos SELECT FROM generate_series(1, 400)")

        (problem,) = self.problems(shard)

        self.assertIn(f"room for {self.cap(shard) - 400} ids", problem["what"])

    def test_convert_restores_the_own_maximum_of_a_capped_key_that_is_marked_as_local(self):
        shard = self.shard("ALTER SEQUENCE photos_id_seq MAXVALUE 5000000")
        self.convert(shard, "--no-switch", "--margin", 1000)
        self.follow(*self.problems(shard), shard)

        (problem,) = self.problems(shard)

        self.assertIn("is marked as local, but is capped", problem["what"])
        self.convert(shard)
        self.assertEqual(self.cap(shard), 5_000_000)
        self.check(shard)

    def test_larger_margin_after_a_grant_is_reported_as_unmet_and_the_cap_is_not_the_maximum(self):
        shard = self.shard()
        self.convert(shard, "--no-switch", "--margin", 1000)
        cap = self.cap(shard)

        (warning,) = self.convert(shard, "--no-switch", "--margin", MARGIN)["warnings"]

        self.assertIn(f"not for --margin {MARGIN}", warning["what"])
        self.assertEqual(self.cap(shard), cap)
        (planned,) = self.convert(shard)["sequences"]
        self.assertEqual(planned["max_value"], 2**53 - 1)
        self.assert_shared(shard.insert(), above=cap)


class Output(Reports):
    def test_json_error_lists_all_obstacles_and_their_hints_remove_them(self):
        shard = self.shard("""ALTER TABLE photos ADD CHECK (id < 1000);
            CREATE TABLE likes (photo smallint REFERENCES photos); CREATE TABLE tags (photo smallint REFERENCES photos);
            CREATE TABLE photos_2 (id bigserial, label text DEFAULT 'p' || currval('photos_2_id_seq'))""")

        obstacles = self.obstacles(shard)

        self.assertEqual(len(obstacles), 4, obstacles)
        for words in ("its constraint", "public.likes.photo", "public.tags.photo", "column label"):
            (obstacle,) = (each for each in obstacles if words in each["what"])
            self.follow(obstacle, shard)
        self.convert(shard)
        self.check(shard)

    def test_preview_warns_while_the_first_id_fits_only_a_default_partition(self):
        shard = Database(
            self,
            """CREATE TABLE photos (id bigserial) PARTITION BY RANGE (id);
            CREATE TABLE low PARTITION OF photos FOR VALUES FROM (1) TO (1000); CREATE TABLE rest PARTITION OF photos DEFAULT""",
        )

        (warning,) = self.preview(shard)["warnings"]

        first_id = re.search(r"the id (\d+), which fits only its default partition", warning["what"])[1]
        shard.run(f"CREATE TABLE high PARTITION OF photos FOR VALUES FROM ({first_id}) TO (MAXVALUE)")
        self.assertEqual(self.preview(shard)["warnings"], [])

    def test_dry_run_states_what_it_has_not_tested_and_leaves_the_shard_untouched(self):
        shard = self.shard()

        output = self.cluster.postgres("convert", shard, "--dry-run")

        self.assertRegex(output, "a dry run does not test the link .* privileges .* locks")
        self.assertTrue(shard.is_untouched())

    def test_control_characters_in_names_are_escaped(self):
        name = "\x1b[2J\r\x07\x9b\nforged"
        shard = self.shard(f"""CREATE TABLE "photos{name}" (id serial); CREATE SEQUENCE "free{name}";
            CREATE TABLE "plain{name}" (id integer PRIMARY KEY)""")

        outputs = [self.check(shard, code=CHECK_FAILED), self.cluster.convert(shard)]
        shard.run(f'CREATE TABLE "narrow{name}" (id serial CHECK (id < 10))')
        outputs.append(self.cluster.convert(shard, code=CONFLICT))

        for output in outputs:
            self.assertIn("forged", output)
            self.assertNotRegex(output, r"[\x00-\x09\x0b-\x1f\x7f-\x9f]|\nforged")

    def test_hint_for_a_name_with_a_control_character_runs_as_printed(self):
        shard = self.shard('CREATE SEQUENCE "free\tids"')
        self.convert(shard)

        shard.follow_hint(self.check(shard, code=CHECK_FAILED))

        self.check(shard)


class Sharing(Reports):
    def other_application(self):
        """Converts a database with few ids, and returns it and an unrelated one with many, in a table of the same name."""
        forum = self.shard(key="serial")
        self.convert(forum)
        return forum, self.shard("SELECT setval('photos_id_seq', 2000000000)")

    def test_unlisted_shard_fails_check_until_it_is_forgotten(self):
        kept, gone = self.shard(), self.shard()
        self.convert(kept, gone)

        (problem,) = self.problems(kept)

        self.assertIn(f"{gone.name} was converted with these shards, but is not listed", problem["what"])
        self.assertEqual(self.convert(kept)["warnings"], [problem])
        self.convert(kept, *hinted_option(problem["hint"], "--forget"))
        self.assertEqual(json.loads(self.check(kept, "--json"))["warnings"], [])

    def test_lost_sequence_is_not_recreated_until_an_unlisted_shard_is_forgotten(self):
        kept, gone = self.shard(), self.shard()
        self.convert(kept, gone)
        before = kept.insert()
        (member,) = self.cluster.members
        member.kill()
        member.data.rename(self.directory() / "lost")
        self.cluster.start(member)
        self.cluster.wait_until_ready()

        (obstacle,) = self.obstacles(kept, "--margin", 0)

        self.assertIn(f"{gone.name} was converted with these shards", obstacle["what"])
        self.assertNotIn(self.sequence, self.cluster.cli("sequence", "list"))
        forget = hinted_option(obstacle["hint"], "--forget")
        (planned,) = self.convert(kept, *forget, "--margin", 1_000_000)["sequences"]
        self.assertEqual(planned["cluster_change"], "recreate")
        self.cluster.postgres("discard", kept)
        self.assert_shared(kept.insert(), above=before)

    def test_other_application_is_refused_and_gets_its_own_sequences_with_a_prefix(self):
        _, billing = self.other_application()
        mark = self.cluster.mark(self.sequence)

        (obstacle,) = self.obstacles(billing)

        self.assertIn("advance it permanently", obstacle["what"])
        (planned,) = self.convert(billing, *obstacle["hint"].split("such as ")[1].split())["sequences"]
        self.assertEqual((planned["sequence"], planned["cluster_change"]), (f"billing.{self.sequence}", "create"))
        self.assertEqual(self.cluster.mark(self.sequence), mark)
        billing.run("CREATE TABLE photos_2 (id serial)")
        self.assertIn(f"billing.{self.table}_2_id_seq", [each["sequence"] for each in self.preview(billing)["sequences"]])

    def test_join_advances_a_sequence_that_only_unlisted_databases_use(self):
        _, late = self.other_application()

        (planned,) = self.convert(late, "--join")["sequences"]

        self.assertEqual(planned["cluster_change"], "advance")
        self.assert_shared(late.insert(), above=2_000_000_000)

    def test_join_without_the_prefix_of_the_other_shards_is_refused(self):
        self.convert(self.shard(), "--prefix", "billing.")
        late = self.shard()

        (obstacle,) = self.obstacles(late, "--join")

        self.assertIn("--prefix", obstacle["hint"])
        (planned,) = self.convert(late, "--join", "--prefix", "billing.")["sequences"]
        self.assertEqual(planned["cluster_change"], "join")

    def test_shard_that_joins_alone_gets_warnings_until_all_are_converted_together(self):
        first, late = self.shard(), self.shard()
        self.convert(first, "--max-age", "1s")

        self.assertIn("on all shards together", self.cluster.convert(late))

        self.assertRegex(self.check(first, late), "(?s)is not recorded as a shard.*only some shards limit the age")
        self.convert(first, late, "--table", self.table, "--max-age", "1s")
        self.assertNotIn("warning", self.check(first, late))

    def test_lower_maximum_of_unlisted_databases_is_inherited_only_with_join(self):
        self.convert(self.shard("SELECT setval('photos_id_seq', 5000000)", key="serial"))
        wide = self.shard()

        (obstacle,) = self.obstacles(wide)

        self.assertIn(f"inherit its lower maximum of {2**31 - 1}", obstacle["what"])
        (planned,) = self.convert(wide, "--join")["sequences"]
        self.assertEqual((planned["cluster_change"], planned["max_value"]), ("join", 2**31 - 1))

    def test_narrow_table_with_the_former_name_of_a_wide_one_gets_its_own_sequence(self):
        rename_table = "ALTER TABLE photos RENAME TO photos_old"
        rename_both = f"{rename_table}; ALTER SEQUENCE photos_id_seq RENAME TO photos_old_id_seq"
        for setting, rename in [("--reserve=15m", rename_table), ("--native", rename_table), ("--native", rename_both)]:
            with self.subTest(rename, setting=setting):
                self.setUp()
                shards = [self.shard(f"SELECT setval('photos_id_seq', {2**32})") for _ in range(2)]
                self.convert(*shards, setting)
                for shard in shards:
                    shard.run(f"{rename}; CREATE TABLE photos (id serial PRIMARY KEY)")
                (obstacle,) = self.obstacles(*shards)

                self.convert(
                    *shards, *hinted_option(obstacle["hint"], "--table"), *hinted_option(obstacle["hint"], "--sequence")
                )

                self.convert(*shards)
                self.check(*shards)
                self.assert_shared(*(shard.insert() for shard in shards))
                self.assert_shared(*(shard.insert("photos_old") for shard in shards), above=2**32)

    def test_narrow_key_of_a_late_shard_is_not_offered_another_sequence(self):
        first = self.shard(f"SELECT setval('photos_id_seq', {2**32})")
        self.convert(first)
        late = self.shard(key="serial")

        for shards in [first, late], [late]:
            (obstacle,) = self.obstacles(*shards)
            self.assertRegex(obstacle["hint"], "^widen its keys")

    def test_imported_sequence_needs_no_flag_and_gets_a_warning_once_it_has_granted_ids(self):
        shard = self.shard("SELECT setval('photos_id_seq', 5000)")
        marks = self.directory() / "marks.csv"
        marks.write_text(f"sequence,at_least\n{self.sequence},5000\n")
        self.cluster.cli("sequence", "import", marks)
        self.assertEqual(self.preview(shard)["warnings"], [])
        self.cluster.cli("next", self.sequence)

        result = self.convert(shard)

        self.assertTrue(any("add --prefix" in each["hint"] for each in result["warnings"]), result)
        self.assert_shared(shard.insert(), above=5001)

    def test_second_run_waits_for_the_first_and_then_has_nothing_to_do(self):
        shard = self.shard()
        command = self.cluster.postgres_command("convert", shard, "--yes", "--json", "--lock-timeout", "30s")

        def start_until_it_waits_for(lock_type):
            process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE))
            self.addCleanup(process.kill)
            wait_until(lambda: self.server.run(f"SELECT 1 FROM pg_locks WHERE locktype = '{lock_type}' AND NOT granted"))
            return process

        with shard.connect() as reader, reader.transaction():
            reader.execute(f"TABLE {self.table}")
            runs = [start_until_it_waits_for("relation"), start_until_it_waits_for("advisory")]
        results = [json.loads(each.communicate(timeout=PATIENCE)[0]) for each in runs]

        self.assertEqual([each.returncode for each in runs], [0, 0], results)
        self.assertEqual([each["sequences"][0]["action"] for each in results], ["convert", "none"])
        self.check(shard)
