"""The cases of test_released_shards.py for the records of a shard and for its native ranges."""

from buffers import Load
from released_buffers import BufferedShards
from released_shards import (
    CHECK_FAILED,
    CONFLICT,
    NATIVE_DUMPS,
    NATIVE_KEYS,
    NUMBERS,
    POSTGRES_HOST,
    adopt_ranges,
    native_sequences,
)
from shards import value

ORDERS_RANGE_SIZE = 50_000
# Since release 0.9.0, `items` has had this chosen size.
ITEMS_RANGE_SIZE = 30_000_000


class RecordedShards(BufferedShards):
    """Adds the cases for the seals, records and native ranges that shards have since release 0.8.0."""

    def test_upgrade_during_inserts_fails_none_and_repeats_no_id(self):
        scripted = self.clone_shards()
        converted = self.clone_shards()
        seen = []
        # The changelog lets the writers of a shard from release 0.6.0 keep running only after this call.
        for _, first_scripted in scripted, converted:
            first_scripted.run("CALL highwater.inline_next_id()", "postgres")

        with Load([shard.address() for shard in scripted + converted], seen, sizes=(1, 30, 300)) as load:
            load.wait_for_ids(1)
            self.run_script(*scripted)
            self.convert(*converted)
            load.wait_for_ids(3_000)

        self.assert_distinct(seen)
        self.assertLessEqual(max(seen), self.marks()["photos_id_seq"])

    def test_check_accepts_the_shards(self):
        report = self.call("postgres", "check", *self.shards.values())

        self.assertEqual(report["problems"], [])
        self.assertEqual([shard["sequences"] for shard in report["shards"]], [len(self.keys)] * len(self.shards))

    def restore_native_shards(self):
        shards = [self.restore(dump) for dump in NATIVE_DUMPS]
        for shard, other in zip(shards, reversed(shards)):
            shard.edit_records(adopt_ranges)
            shard.record_addresses(other)
        return shards

    def replace_node(self, data_dir):
        self.kill_node()
        if not (self.files / data_dir).exists():
            self.highwater("init", "--data-dir", data_dir)
        self.start_node(data_dir)
        self.wait_for_node()

    def sequences(self):
        return {each["sequence"]: each for each in self.call("sequence", "list")["sequences"]}

    def bounds(self, shard):
        with shard.connect() as app:
            rows = app.execute("SELECT sequencename, min_value, max_value FROM pg_sequences WHERE schemaname = 'public'")
            return {sequence: (first, last) for sequence, first, last in rows}

    def assert_native_keys_continue(self, shard):
        """Checks that each sequence continues directly above the ids in its table."""
        with shard.connect() as app:
            for table, (sequence, increment) in NATIVE_KEYS.items():
                highest = value(app, f"SELECT max(id) FROM {table}")
                self.assertEqual(value(app, f"SELECT nextval('{sequence}')"), highest + increment, table)

    def assert_restarts_in_the_middle(self, shard):
        bounds = self.bounds(shard)
        for sequence, increment in NATIVE_KEYS.values():
            shard.run(f"ALTER SEQUENCE {sequence} RESTART", "postgres")
            (id,) = shard.run(f"SELECT nextval('{sequence}')", "postgres")
            self.assertAlmostEqual(id, sum(bounds[sequence]) // 2, delta=increment)

    def test_sealed_range_continues_after_the_upgrade(self):
        """A seal is valid only in the running database, so the release's routines must write it here."""
        shards = self.clone_shards()
        ids = [shard.insert("photos") for shard in shards]

        for upgrade in (self.keep, self.run_script, self.convert):
            upgrade(*shards)
            for shard, own in zip(shards, ids):
                own += shard.insert("photos")

        for own in ids:
            self.assertEqual(own, list(range(own[0], own[0] + 4)))

    def test_procedure_fills_the_reserves(self):
        for name, shard in self.shards.items():
            with self.subTest(name):
                shard.run("CALL highwater.discard('logs_id_seq')", "postgres")

                shard.run("CALL highwater.fill_reserves()")

                self.assertGreaterEqual(shard.run("SELECT ids_left FROM highwater.reserves('logs_id_seq')")[0], 100_000)

    def test_records_reveal_a_lost_default_and_an_altered_routine(self):
        shards = self.clone_shards()
        damages = [
            "SET highwater.guard = off; ALTER TABLE albums ALTER id DROP DEFAULT",
            "CREATE OR REPLACE PROCEDURE highwater.test_connection() LANGUAGE sql AS ''",
        ]
        for shard, damage in zip(shards, damages):
            shard.run(damage, "postgres")
            problems = self.call("postgres", "check", *shards, code=CHECK_FAILED)["problems"]
            self.assertTrue(any(shard.recorded_address() in each["shards"] for each in problems), problems)

        self.convert(*shards)

        self.call("postgres", "check", *shards)
        self.assertGreater(shards[0].insert("albums")[0], self.released_marks["shared:albums"])

    def test_check_warns_after_the_current_script_and_compares_the_other_routines(self):
        shards = self.clone_shards()
        self.run_script(*shards)

        warnings = self.call("postgres", "check", *shards)["warnings"]

        self.assertIn("the check cannot compare everything", str(warnings))
        shards[0].run("ALTER FUNCTION highwater.set_floors STRICT", "postgres")
        self.call("postgres", "check", *shards, code=CHECK_FAILED)

    def test_records_give_buffered_keys_their_sequences_back(self):
        shards = self.clone_shards()
        kind = "SELECT attidentity FROM pg_attribute WHERE attrelid = 'events'::regclass AND attname = 'id'"

        self.call("postgres", "convert", *shards, "--table", "events", "--native", "--range", 1_000, "--yes")

        self.assertEqual([shard.run(kind) for shard in shards], [["a"], ["a"]])
        ids = [shard.run("SELECT nextval('events_id_seq')")[0] for shard in shards]
        self.assert_distinct(ids)
        self.assertGreater(min(ids), self.released_marks["events_id_seq"])

    def test_records_recover_a_lost_cluster_from_all_shards_only(self):
        buffered = self.clone_shards()
        native = self.restore_native_shards()
        stored = {key["sequence"]: buffered[1].run(f"SELECT max(id) FROM {key['table']}")[0] for key in self.keys}
        bounds = self.bounds(native[1])
        stored |= {f"billing.{table}_id_seq": bounds[sequence][1] for table, (sequence, _) in NATIVE_KEYS.items()}
        lost = self.sequences()
        self.addCleanup(self.replace_node, "node")
        self.replace_node("new-node")

        for shards in (buffered, native):
            self.call("postgres", "convert", shards[0], "--margin", 0, "--yes", code=CONFLICT)
            self.call("postgres", "convert", *shards, "--yes", code=CONFLICT)
            plan = self.call("postgres", "convert", *shards, "--margin", 0, "--yes")
            self.assertEqual({each["cluster_change"] for each in plan["sequences"]}, {"recreate"})
            self.call("postgres", "check", *shards)

        recovered = self.sequences()
        self.assertCountEqual(recovered, stored)
        for name, sequence in recovered.items():
            self.assertGreaterEqual(int(sequence["high"]), stored[name], name)
            for setting in ("start", "increment", "max_value", "max_lease"):
                self.assertEqual(sequence[setting], lost[name][setting], f"{setting} of {name}")

    def test_native_keys_keep_their_ranges(self):
        for upgrade in (self.keep, self.run_script, self.convert):
            with self.subTest(upgrade.__name__):
                shards = self.restore_native_shards()
                bounds = [self.bounds(shard) for shard in shards]

                upgrade(*shards)

                self.assertEqual([self.bounds(shard) for shard in shards], bounds)
                report = self.call("postgres", "check", *shards)
                self.assertEqual([shard["sequences"] for shard in report["shards"]], [len(NATIVE_KEYS)] * 2)
                for shard in shards:
                    self.assert_native_keys_continue(shard)

    def test_upgrade_during_inserts_makes_native_ranges_start_in_their_middle(self):
        shards = self.restore_native_shards()
        bounds = [self.bounds(shard) for shard in shards]
        seen = []

        with Load([shard.address() for shard in shards], seen, sizes=(1, 30), table="items") as load:
            load.wait_for_ids(1)
            self.convert(*shards)
            load.wait_for_ids(100)

        self.assert_distinct(seen)
        self.assertEqual([self.bounds(shard) for shard in shards], bounds)
        for shard in shards:
            self.assert_restarts_in_the_middle(shard)

    def test_upgrade_and_renewal_of_native_shards_during_inserts_fail_none_and_repeat_no_id(self):
        shards = self.restore_native_shards()
        # Both shards have stored the same ids before their conversion.
        seen = list({id for shard in shards for id in shard.run("SELECT id FROM items")})

        with Load([shard.address() for shard in shards], seen, sizes=(1, 30), table="items") as load:
            load.wait_for_ids(1)
            self.convert(*shards)
            self.convert(*shards, "--renew")
            load.wait_for_ids(100)

        self.assert_distinct(seen)
        self.call("postgres", "check", *shards)

    def test_copy_of_a_native_shard_gets_new_ranges_of_the_recorded_size(self):
        shards = self.restore_native_shards()
        bounds = [self.bounds(shard) for shard in shards]
        copy = self.restore(NATIVE_DUMPS[0])
        self.assertIn("has the range of another database", str(self.call("postgres", "check", copy, code=CHECK_FAILED)))

        self.convert(*shards, copy)

        self.call("postgres", "check", *shards, copy)
        renewed = self.bounds(copy)
        for sequence, (first, _) in renewed.items():
            self.assertGreater(first, max(each[sequence][1] for each in bounds), sequence)
        first, last = renewed["orders_id_seq"]
        self.assertAlmostEqual(last - first, ORDERS_RANGE_SIZE, delta=10)

    def test_new_table_of_native_shards_is_native_and_has_their_prefix(self):
        shards = self.restore_native_shards()
        for shard in shards:
            shard.run("CREATE TABLE refunds (id bigserial)", "migrator")

        plan = self.call("postgres", "convert", *shards, "--yes")

        changed = [(each["sequence"], each["mode"]) for each in plan["sequences"] if each["action"] == "convert"]
        self.assertEqual(changed, [("billing.refunds_id_seq", "native")])

    def test_uninstall_leaves_the_native_ranges(self):
        shards = self.restore_native_shards()

        self.highwater("postgres", "uninstall", *shards, "--yes")

        for shard in shards:
            self.assertEqual(shard.run("SELECT to_regnamespace('highwater')"), [None])
            self.assert_native_keys_continue(shard)


class AddressedShards(RecordedShards):
    """Adds the cases for the addresses, marks, locations and owners that shards record since release 0.9.0."""

    def lose_cluster(self):
        self.addCleanup(self.replace_node, "node")
        self.replace_node(f"node{next(NUMBERS)}")

    def test_recorded_address_reveals_a_native_shard_at_another_address(self):
        shard = self.restore(NATIVE_DUMPS[0], "native1")
        self.addCleanup(self.server.run, "DROP DATABASE native1 WITH (FORCE)")
        shard.edit_records(adopt_ranges)
        moved = f"has the ranges of {POSTGRES_HOST}:5432/native1"

        at_recorded_address = self.call(
            "postgres", "check", f"postgresql://postgres@{POSTGRES_HOST}/native1", code=CHECK_FAILED
        )
        at_socket = self.call("postgres", "check", shard, code=CHECK_FAILED)

        self.assertRegex(
            " ".join(each["what"] for each in at_recorded_address["problems"]), r"^\S+/native2 .* is not listed$"
        )
        self.assertIn(moved, str(at_socket["problems"]))

        bounds = self.bounds(shard)
        self.convert(shard, *(f"--forget=postgresql://{POSTGRES_HOST}/native{number}" for number in (1, 2)))
        self.call("postgres", "check", shard)
        self.assertEqual(self.bounds(shard), bounds)

    def test_forget_unlisted_drops_the_recorded_address_of_a_shard_that_is_gone(self):
        kept, _ = self.restore_native_shards()
        self.call("postgres", "check", kept, code=CHECK_FAILED)

        self.convert(kept, "--forget", "unlisted")

        self.call("postgres", "check", kept)

    def test_recorded_marks_cover_the_ranges_of_a_shard_that_is_gone(self):
        kept, gone = self.restore_native_shards()
        self.lose_cluster()

        self.convert(kept, "--forget", gone, "--margin", 0)

        marks = self.marks()
        for table, (sequence, _) in NATIVE_KEYS.items():
            last = self.bounds(gone)[sequence][1]
            self.assertGreater(last, self.bounds(kept)[sequence][1], table)
            self.assertGreaterEqual(marks[f"billing.{table}_id_seq"], last, table)

    def test_recorded_location_makes_the_recovery_of_a_restored_shard_need_a_margin(self):
        shards = self.clone_shards()
        shards[0].edit_records(lambda record, _: record.get("shard", {}).update(location="1/1"))
        self.lose_cluster()

        self.call("postgres", "convert", *shards, "--margin", 0, "--yes", code=CONFLICT)

        self.convert(*shards, "--margin", 1_000)

    def test_recorded_owner_reveals_a_sequence_that_was_restored_in_place(self):
        def replace_owner(record, _):
            for local in native_sequences(record):
                local["range"]["sequence_oid"] += 1

        shards = self.restore_native_shards()
        highest = self.bounds(shards[1])["orders_id_seq"][1]
        shards[0].edit_records(replace_owner)

        self.call("postgres", "check", *shards, code=CHECK_FAILED)

        self.convert(*shards)
        self.assertGreater(shards[0].insert("orders")[0], highest)

    def test_renewed_range_keeps_its_chosen_size(self):
        shards = self.restore_native_shards()
        highest = self.bounds(shards[1])["items_id_seq"][1]

        self.convert(*shards, "--table", "items", "--renew")

        for shard in shards:
            first, last = self.bounds(shard)["items_id_seq"]
            self.assertGreater(first, highest)
            self.assertAlmostEqual(last - first, ITEMS_RANGE_SIZE, delta=10)
