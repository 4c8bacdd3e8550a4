"""Tests a shard that is converted after the others. See "Listed shards" in docs/reference/shards.md."""

from conversion import MARGIN
from test_check import Reports

SETTINGS = ("--reserve=15m", "--native")
REFUSAL = "so a shard that is not listed may repeat it"
LAST_ID = MARGIN + 500


def counted_to(last_id, first_id=MARGIN):
    return f"INSERT INTO photos SELECT generate_series({first_id}, {last_id}); SELECT setval('photos_id_seq', {last_id})"


class LateShards(Reports):
    def converted(self, setting, more=""):
        self.setUp()
        shard = self.shard(more)
        self.convert(shard, setting)
        return shard

    def assert_refused(self, *arguments):
        (obstacle,) = self.obstacles(*arguments)
        self.assertIn(REFUSAL, obstacle["what"])

    def test_shard_without_a_granted_id_joins_alone(self):
        above = 5 * 10**12
        for setting in SETTINGS:
            with self.subTest(setting):
                first = self.converted(setting)
                low = self.shard(counted_to(500, first_id=1))
                high = self.shard(f"INSERT INTO photos VALUES (1); {counted_to(above, first_id=above)}")

                for late in low, high:
                    self.convert(late, setting, "--join")

                self.assert_shared(first.insert(), low.insert(), high.insert())

    def test_uninstalled_shard_joins_alone_with_the_ids_of_its_range(self):
        shard = self.converted("--native")
        before = shard.insert()
        self.cluster.postgres("uninstall", shard, "--yes")

        self.convert(shard, "--native", "--join")

        self.assert_shared(shard.insert(), above=before)

    def test_shard_with_granted_ids_joins_only_with_all_shards(self):
        for setting in SETTINGS:
            with self.subTest(setting):
                self.setUp()
                shards = [self.shard(), self.shard()]
                self.convert(*shards, setting)
                late = self.shard(counted_to(LAST_ID))
                mark = self.cluster.mark(self.sequence)

                self.assert_refused(late, setting, "--join")
                self.assert_refused(late, shards[1])
                self.assertEqual((late.is_untouched(), self.cluster.mark(self.sequence)), (True, mark))

                self.convert(late, *shards)
                self.assert_shared(*(shard.insert() for shard in [late, *shards]), above=LAST_ID)

    def test_shard_is_refused_without_the_flag_if_the_mark_is_far_above_its_ids(self):
        self.converted("--reserve=15m")
        self.cluster.cli("sequence", "advance", self.sequence, 10 * MARGIN)

        self.assert_refused(self.shard(counted_to(LAST_ID)))

    def test_loaded_ids_and_the_values_of_a_free_sequence_are_refused(self):
        free = "CREATE SEQUENCE photos_any"
        self.converted("--native", free)

        self.assert_refused(self.shard(f"INSERT INTO photos VALUES ({LAST_ID})"), "--native", "--join")
        self.assert_refused(self.shard(f"{free}; SELECT setval('photos_any', {LAST_ID})"), "--native", "--join")

    def test_shard_is_refused_if_the_others_use_an_imported_sequence(self):
        self.cluster.cli("sequence", "create", self.sequence)
        self.convert(self.shard())

        self.assert_refused(self.shard(counted_to(LAST_ID)), "--join")

    def test_shard_joins_alone_if_the_others_are_forgotten(self):
        gone = self.converted("--reserve=15m")
        late = self.shard(counted_to(LAST_ID))

        output = self.cluster.convert(late, "--join", "--forget", gone)

        self.assertIn("--forget declares that all unlisted shards are gone", output)
        self.assertNotIn("--forget has no effect", output)
        self.assert_shared(late.insert(), above=LAST_ID)
