"""Tests the defects of a native range that `check` reports and `convert` repairs."""

from conversion import CHECK_FAILED, CONFLICT
from native import BOUNDS, Native
from postgres import Postgres
from tools import ROOT


class Defects(Native):
    def setUp(self):
        super().setUp()
        self.shards = [self.shard(), self.shard()]
        self.convert_natively(*self.shards, "--range", 10_000)
        self.ids = [shard.insert() for shard in self.shards * 2]

    def assert_repaired(self, words, *shards):
        shards = shards or self.shards
        self.assertIn(words, self.check(*shards, code=CHECK_FAILED))
        mark = self.cluster.mark(self.sequence)

        self.convert(*shards)

        self.check(*shards)
        self.assert_disjoint(*shards)
        self.assertGreater(shards[0].insert(), mark)
        self.assert_shared(*self.ids, *(shard.insert() for shard in shards))

    def test_lost_bounds(self):
        rebuild = """CREATE TABLE tmp (id bigserial PRIMARY KEY); INSERT INTO tmp TABLE photos; DROP TABLE photos;
            ALTER TABLE tmp RENAME TO photos; ALTER SEQUENCE tmp_id_seq RENAME TO photos_id_seq;
            SELECT setval('photos_id_seq', max(id)) FROM photos"""
        for statement in ["ALTER SEQUENCE photos_id_seq NO MAXVALUE", "ALTER SEQUENCE photos_id_seq INCREMENT 3", rebuild]:
            with self.subTest(statement):
                self.shards[0].run(statement)
                self.assert_repaired("has lost the bounds")

    def test_position_outside_the_range(self):
        self.shards[0].run("ALTER SEQUENCE photos_id_seq NO MINVALUE NO MAXVALUE START 1 RESTART 90000000")
        self.ids.append(self.shards[0].insert())

        self.assert_repaired("has lost the bounds")

    def test_restarted_sequence(self):
        self.shards[0].run(f"ALTER SEQUENCE photos_id_seq RESTART {self.shards[0].value(BOUNDS)[0]}")

        self.assert_repaired("is below a stored id")

    def test_restarted_sequence_whose_only_row_has_moved_to_another_shard(self):
        first = self.shards[0].value(BOUNDS)[0]
        self.shards[1].run(f"INSERT INTO photos VALUES ({first})")
        self.shards[0].run(f"TRUNCATE photos; ALTER SEQUENCE photos_id_seq RESTART {first}")

        self.assert_repaired("is below a stored id")

    def test_less_than_a_quarter_left(self):
        self.shards[0].run("INSERT INTO photos SELECT FROM generate_series(1, 7400)")
        self.check(*self.shards)
        other = self.shards[1].value(BOUNDS)

        self.shards[0].run("INSERT INTO photos SELECT FROM generate_series(1, 200)")

        self.assert_repaired("has only 23% of its range left")
        self.assertEqual(self.shards[1].value(BOUNDS), other)

    def test_copy_and_its_original_both_get_new_ranges(self):
        copy = self.copy(self.shards[0])
        self.ids += [copy.insert() for _ in range(5)]
        self.assertIn("is a copy of", self.check(copy, code=CHECK_FAILED))

        self.assert_repaired("shares its range", *self.shards, copy)

    def test_disk_clone_whose_original_has_left_their_range(self):
        clone = Postgres(self, primary=self.server)
        clone.run("SELECT pg_promote()")
        self.shards[0].insert()
        # Only the record then shows that the original has used the range.
        self.shards[0].run("DELETE FROM photos")
        self.convert(*self.shards, "--range", 20_000)
        listed = [*self.shards, clone.address(database=self.shards[0].name)]

        self.assertIn("shares its range", self.check(*listed, code=CHECK_FAILED))
        self.convert(*listed)

        self.check(*listed)

    def test_dropped_sequence(self):
        self.shards[0].run("DROP SEQUENCE photos_id_seq CASCADE")

        self.assert_repaired("has no default")

    def test_dropped_default_is_restored(self):
        self.shards[0].run("ALTER TABLE photos ALTER id DROP DEFAULT")
        self.assertIn("has no default", self.check(*self.shards, code=CHECK_FAILED))

        self.convert(*self.shards)

        self.check(*self.shards)
        self.assert_shared(*self.ids, self.shards[0].insert())

    def test_key_that_moves_to_a_new_column_passes_check(self):
        for shard in self.shards:
            shard.run("""ALTER TABLE photos ADD key bigint DEFAULT nextval('photos_id_seq'), ALTER id DROP DEFAULT;
                ALTER SEQUENCE photos_id_seq OWNED BY photos.key""")

        self.assertIn("0 problems", self.check(*self.shards))

    def test_key_that_is_marked_as_local_fails_check_until_it_has_no_bounds(self):
        for shard in self.shards:
            shard.run("COMMENT ON TABLE photos IS 'highwater: local'")
        output = self.check(*self.shards, code=CHECK_FAILED)

        for shard in self.shards:
            shard.follow_hint(output)

        self.check(*self.shards)
        self.assertEqual(self.shards[0].value(BOUNDS), [1, 2**63 - 1])

    def test_lost_cluster_continues_above_all_ranges(self):
        self.cluster = type(self.cluster)(self, size=1)
        self.assertIn("which this cluster lacks", self.check(*self.shards, code=CHECK_FAILED))
        ranges = [shard.value(BOUNDS) for shard in self.shards]

        self.convert(*self.shards, self.shard(), "--margin", 0)

        self.assertEqual([shard.value(BOUNDS) for shard in self.shards], ranges)
        self.assertGreater(self.cluster.mark(self.sequence), max(last for _, last in ranges) + 9_000)

    def test_harmless_events_need_no_new_range(self):
        first, second = self.shards
        ranges = [shard.value(BOUNDS) for shard in self.shards]
        first.run(f"INSERT INTO photos VALUES ({second.insert()}); ALTER TABLE photos ADD title text")
        first.run((ROOT / "clients/postgres/stand_in.sql").read_text())
        for shard in self.shards:
            shard.run("ALTER TABLE photos RENAME TO images; ALTER SEQUENCE photos_id_seq RENAME TO images_id_seq")
        replica = Postgres(self, primary=self.server)
        replica.run("SELECT pg_promote()")
        promoted = [replica.address(database=shard.name) for shard in self.shards]

        self.check(*self.shards)
        for arguments in self.shards, [*promoted, "--forget", first, "--forget", second]:
            self.assertEqual([each["action"] for each in self.convert(*arguments)["sequences"]], ["none"])
        self.check(*promoted)

        self.assertEqual([shard.value(BOUNDS.replace("photos", "images")) for shard in self.shards], ranges)

    def test_detach_refuses_a_native_shard(self):
        self.assertIn("is a shard", self.cluster.postgres("detach", self.shards[0], "--yes", code=CONFLICT))
