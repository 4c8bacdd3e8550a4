"""Tests the `START` of a native sequence, which is the middle of its range."""

import json

from buffers import Load
from conversion import CONFLICT, Database
from native import BOUNDS, Native
from postgres import programs
from pages import block
from shard_pages import RUNBOOKS
from tools import run


class Starts(Native):
    def restore(self, shard, *options):
        file = self.directory() / "dump"
        copy = Database(self, "SELECT")
        run(programs() / "pg_dump", "-Fc", "-f", file, *options, shard.address())
        run(programs() / "pg_restore", "-d", copy.address(), file)
        return copy

    def assert_in_middle(self, shard, id):
        self.assertAlmostEqual(id, sum(shard.value(BOUNDS)) // 2, delta=50)

    def test_schema_copy_and_restart_identity_miss_the_used_ids(self):
        for key, earlier_setting in [
            ("bigserial", None),
            ("integer GENERATED ALWAYS AS IDENTITY (START 7 INCREMENT 50)", None),
            ("bigserial", "--reserve=15m"),
            ("integer GENERATED ALWAYS AS IDENTITY", "--reserve=15m"),
        ]:
            with self.subTest(key=key, earlier_setting=earlier_setting):
                self.setUp()
                shard = self.shard(key=key)
                if earlier_setting:
                    self.convert(shard, earlier_setting)
                self.convert_natively(shard)
                first, second = shard.insert(), shard.insert()
                self.assertEqual(first - shard.value(BOUNDS)[0], second - first)

                self.assert_in_middle(shard, self.restore(shard, "--schema-only").insert())
                shard.run("TRUNCATE photos RESTART IDENTITY")
                restarted = shard.insert()

                self.assert_in_middle(shard, restarted)
                self.assertEqual((restarted - first) % (second - first), 0)
                self.check(shard)

    def test_convert_corrects_the_start_during_inserts_and_keeps_the_range(self):
        shard = self.shard()
        self.convert_natively(shard)
        first, last = shard.value(BOUNDS)
        shard.run(f"ALTER SEQUENCE photos_id_seq START {first}")
        seen = []

        with Load([shard.address("app")] * 2, seen, sizes=[1, 2], table=self.table) as load:
            load.wait_for_ids(10)
            self.convert(shard)
            load.wait_for_ids(10)

        self.assertEqual(sorted(seen), list(range(first + 1, first + 1 + len(seen))))
        self.assertEqual(shard.value(BOUNDS), [first, last])
        shard.run("TRUNCATE photos RESTART IDENTITY")
        self.assert_in_middle(shard, shard.insert())

    def test_check_warns_until_convert_has_corrected_the_start(self):
        shard = self.shard()
        self.convert_natively(shard)
        self.assertEqual(json.loads(self.check(shard, "--json"))["warnings"], [])
        shard.run(f"ALTER SEQUENCE photos_id_seq START {shard.value(BOUNDS)[0]}")

        with shard.connect() as app, app.transaction():
            app.execute(f"SELECT nextval('{self.sequence}')")
            self.cluster.convert(shard, "--lock-timeout", "10ms", code=CONFLICT)

        (warning,) = json.loads(self.check(shard, "--json"))["warnings"]
        self.assertIn(f"{self.sequence} is not the middle of its range", warning["what"])
        self.assertIn("highwater postgres convert", warning["hint"])
        self.convert(shard)
        self.assertEqual(json.loads(self.check(shard, "--json"))["warnings"], [])

    def test_convert_does_not_lock_a_sequence_with_the_right_start(self):
        shard = self.shard()
        self.convert_natively(shard)

        with shard.connect() as app, app.transaction():
            app.execute(f"SELECT nextval('{self.sequence}')")
            self.convert(shard, "--lock-timeout", "10ms")

    def test_full_restore_detach_and_uninstall_keep_the_position(self):
        shard = self.shard()
        self.convert_natively(shard)
        latest = shard.insert()

        copy = self.restore(shard)
        self.assertEqual(copy.insert(), latest + 1)
        self.cluster.postgres("detach", copy, "--yes")
        self.assertEqual(copy.insert(), latest + 2)
        self.cluster.postgres("uninstall", shard, "--yes")
        self.assertEqual(shard.insert(), latest + 1)

    def test_restarted_key_has_half_of_its_range_left_and_can_get_a_buffer(self):
        shard = self.shard()
        self.convert_natively(shard)
        last = shard.value(BOUNDS)[1]

        shard.run("TRUNCATE photos RESTART IDENTITY")

        with shard.connect() as app:
            self.assertAlmostEqual(app.execute(block(RUNBOOKS, "Monitor the ranges")).fetchone()[-1], 0.5)
        self.convert(shard, "--reserve=15m")
        self.assert_shared(shard.insert(), above=last)
