"""Tests that the reserves of converted tables are full when an outage begins."""

from buffers import restart_nodes
from conversion import Conversion, Database
from psycopg import errors
from pages import span
from shard_pages import GUIDE
from tools import ROOT

FILL = span(GUIDE, "CALL highwater.fill_reserves")
MINUTE = 60
RESERVE = 15 * MINUTE


class Reserves(Conversion):
    def ids_left(self, shard):
        return shard.value("SELECT ids_left FROM highwater.reserves('photos_id_seq')")

    def take(self, shard, count, table="photos"):
        shard.run(f"SELECT count(highwater.next_id('{table}_id_seq')) FROM generate_series(1, {count})")

    def pass_time(self, shard, seconds):
        """Moves the reviews of all buffers into the past."""
        shard.run(
            f"""SELECT highwater.write_stamp(sequence, (stamp >> highwater.low_water_bits()) - {seconds * 1000},
                stamp & highwater.low_water_max())
            FROM highwater.reserves(), highwater.read_stamp(sequence) AS stamp""",
            "postgres",
        )

    def stop_cluster(self):
        self.addCleanup(restart_nodes, self.cluster)
        self.cluster.members[0].kill()

    def test_floor_is_large_only_for_a_wide_key_and_follows_its_widening(self):
        shard = self.shard("CREATE TABLE photos_wide (id bigserial)", key="serial")

        self.convert(shard)

        self.assertIn(self.ids_left(shard), range(1_000, 3_000))
        self.assertGreater(shard.value("SELECT ids_left FROM highwater.reserves('photos_wide_id_seq')"), 100_000)
        shard.run("ALTER TABLE photos ALTER id TYPE bigint")
        self.cluster.cli("sequence", "alter", self.sequence, "--max-value", 2**53 - 1)
        self.convert(shard)
        self.assertGreater(self.ids_left(shard), 100_000)

    def test_batch_of_any_size_leaves_the_floor(self):
        shard = self.shard(key="serial")
        self.convert(shard)

        for size in [200, 300, 1_240, 2_490, 5_000]:
            shard.run("CALL highwater.discard()", "postgres")
            self.take(shard, size)
            self.assertGreaterEqual(self.ids_left(shard), 1_000, size)

    def test_longer_reserve_takes_effect_without_an_insert(self):
        shard = self.shard(key="serial")
        self.convert(shard, "--reserve", "1m")
        self.take(shard, 600)
        self.pass_time(shard, MINUTE)
        self.take(shard, 1)
        self.assertLess(self.ids_left(shard), 5_000)

        self.convert(shard, "--reserve", "48h")

        self.assertGreater(self.ids_left(shard), 20_000)

    def test_check_warns_after_a_restart_until_the_procedure_has_run(self):
        shard = self.shard("CREATE TABLE photos_ordered (id bigserial)")
        self.convert(shard)
        self.convert(shard, "--table", f"{self.table}_ordered", "--max-age", "1s")
        self.assertNotIn("warning", self.check(shard))
        self.server.stop()
        self.server.start()

        self.assertIn(FILL, self.check(shard))
        shard.run(FILL)

        self.assertNotIn("warning", self.check(shard))

    def test_procedure_leases_only_for_a_low_reserve_and_before_an_insert_must(self):
        shard = self.shard()
        self.convert(shard)
        shard.run("CALL highwater.discard()", "postgres")
        shard.run(FILL)
        mark = self.cluster.mark(self.sequence)

        shard.run(FILL)
        self.take(shard, self.ids_left(shard) - 110_000)
        self.assertEqual(self.cluster.mark(self.sequence), mark)
        self.pass_time(shard, 60 * MINUTE)
        shard.run(FILL)

        self.assertGreater(self.cluster.mark(self.sequence), mark)

    def test_procedure_fills_the_other_reserves_and_then_reports_a_failure(self):
        shard = self.shard("CREATE TABLE photos_a (id serial); CREATE TABLE photos_much_longer (id serial)")
        self.convert(shard)
        self.cluster.cli("sequence", "retire", f"{self.table}_a_id_seq")
        shard.run("CALL highwater.discard()", "postgres")

        with self.assertRaisesRegex(errors.SystemError, f"could not fill 1 of the reserves.*{self.table}_a_id_seq"):
            shard.run(FILL)
        self.assertEqual(shard.value("SELECT count(*) FROM highwater.reserves() WHERE ids_left > 0"), 2)

        shard.run("CALL highwater.discard()", "postgres")
        self.stop_cluster()
        with self.assertRaisesRegex(errors.SystemError, "(?s)could not fill 3 of the reserves.*Connection refused"):
            shard.run(FILL)

    def test_procedure_stays_within_its_share_of_the_lock_table(self):
        shard = self.shard(";".join(f"CREATE TABLE photos_{number} (id serial)" for number in range(14)))
        self.convert(shard)
        shard.run("CALL highwater.discard()", "postgres")
        # Each refill ends with this function, which now also reports the locks of its transaction.
        shard.run(
            """ALTER FUNCTION highwater.store_range RENAME TO really_store_range;
            CREATE FUNCTION highwater.store_range(text, highwater.id_range, highwater.buffer) RETURNS void LANGUAGE plpgsql AS $$
            BEGIN
                PERFORM highwater.really_store_range($1, $2, $3);
                RAISE WARNING '%', (SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid());
            END $$""",
            "postgres",
        )
        locks = []

        with shard.connect() as job:
            job.add_notice_handler(lambda notice: locks.append(int(notice.message_primary)))
            job.execute(FILL)

        self.assertEqual(len(locks), 15)
        self.assertLessEqual(max(locks), int(shard.value("SHOW max_locks_per_transaction")))

    def test_procedure_fills_several_batches_in_the_transaction_of_its_caller(self):
        shard = self.shard(";".join(f"CREATE TABLE photos_{number} (id serial)" for number in range(14)))
        self.convert(shard)

        in_routine = f"""DO $$ DECLARE own CONSTANT xid8 := pg_current_xact_id();
            BEGIN {FILL}; ASSERT pg_current_xact_id() = own; END $$"""

        for call in [f"BEGIN; {FILL}; COMMIT", f"SELECT 1; {FILL}", in_routine]:
            shard.run("CALL highwater.discard()", "postgres")
            shard.run(call)

            self.assertEqual(shard.value("SELECT count(*) FROM highwater.reserves() WHERE ids_left > 0"), 15, call)

    def test_tables_share_a_quota_that_is_too_small_for_their_floors(self):
        shard = self.shard(";".join(f"CREATE TABLE photos_{number} (id bigserial)" for number in range(9)))
        self.convert(shard)
        token = self.cluster.token("slow", "--scope", "lease:*", "--ids-per-second", 1_000)
        shard.run(f"ALTER USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (SET password '{token}')", "postgres")
        shard.run("CALL highwater.discard()", "postgres")

        shard.run(FILL)

        self.assertGreaterEqual(shard.value("SELECT min(ids_left) FROM highwater.reserves()"), 1_000)

    def test_release_0_7_0_takes_ids_after_this_one_and_the_procedure_then_changes_nothing(self):
        tables = [f"photos_{number}" for number in range(15)]
        shard = Database(self, ";".join(f"CREATE TABLE {table} (id serial)" for table in tables))
        self.convert(shard)

        shard.run((ROOT / "tests/compat/0.7.0/sql/clients/postgres/highwater.sql").read_text(), "postgres")

        ids = [shard.insert(table) for table in tables]
        self.assertRaises(errors.ObjectNotInPrerequisiteState, shard.run, FILL)
        self.assertEqual([shard.insert(table) - 1 for table in tables], ids)

    def test_guard_stops_convert_of_release_0_7_0_but_no_other_new_schema(self):
        shard = self.shard()
        self.convert(shard)
        script = (ROOT / "tests/compat/0.7.0/sql/clients/postgres/highwater.sql").read_text()

        with self.assertRaisesRegex(errors.ObjectNotInPrerequisiteState, "upgrade this command"):
            shard.run(f"SET LOCAL highwater.guard = off; SET LOCAL highwater.converting = on; {script}", "postgres")

        shard.run(f"CREATE SCHEMA reports; {FILL}")
        self.assertNotIn("warning", self.check(shard))

    def test_neither_the_script_nor_convert_replaces_newer_routines(self):
        shard = self.shard()
        self.convert(shard)
        script = (ROOT / "clients/postgres/highwater.sql").read_text()
        shard.run(script.replace(f"'{shard.value('SELECT highwater.release()')}'", "'0.100.0'"), "postgres")

        shard.run(script, "postgres")
        refusal = self.cluster.postgres("convert", shard, "--yes", code=1)

        self.assertRegex(refusal, "release 0.100.0 .* upgrade this command")
        self.assertEqual(shard.value("SELECT highwater.release()"), "0.100.0")
        self.assert_shared(shard.insert(), shard.insert())

    def test_scheduled_procedure_covers_an_outage_for_each_pattern_of_inserts(self):
        # Each table has its ids in each minute before the outage, and its ids in the outage.
        hour = [0] * 60
        patterns = {
            "steady": ([0] * 70 + [12_000] * 3, 200 * RESERVE),
            "batches": ([0] * 62 + [50_000, 0, 0, 0, 0] * 2 + [0], 3 * 50_000),
            "peak": ([12_000] * 3 + [0] * 10 + hour, 200 * RESERVE),
            "first_peak": ([1] * 73, 100 * RESERVE),
            "idle": ([0] * 73, 100 * RESERVE),
        }
        shard = Database(self, ";".join(f"CREATE TABLE photos_{name} (id bigserial)" for name in patterns))
        self.convert(shard)
        self.server.stop()
        self.server.start()

        for minute in zip(*(before for before, _ in patterns.values())):
            shard.run(FILL)
            # The ids are taken at the start of the minute, and measured at its end.
            for name, count in zip(patterns, minute):
                if count:
                    self.take(shard, count, f"photos_{name}")
            self.pass_time(shard, MINUTE)
        shard.run(FILL)
        self.stop_cluster()

        for name, (_, count) in patterns.items():
            with self.subTest(name):
                self.take(shard, count, f"photos_{name}")


class ManyReserves(Conversion):
    def test_procedure_commits_between_batches_of_reserves(self):
        shard = self.shard(";".join(f"CREATE TABLE photos_{number} (id serial)" for number in range(210)))
        self.convert(shard)
        self.server.stop()
        self.server.start()

        self.assertRaises(errors.InvalidTransactionTermination, shard.run, f"BEGIN; {FILL}")
        shard.run(FILL)

        self.assertNotIn("warning", self.check(shard))
