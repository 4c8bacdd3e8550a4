"""Continues the migrations that the recipe of an earlier release has begun with band.sql."""

from pages import span
from recipe import (
    BEGIN,
    CHECK,
    FINISH,
    FIRST_CHECK,
    GUIDE,
    OUTSIDE_BAND,
    REJECT,
    RETIRE,
    SPARE_BAND,
    Shards,
    edit,
)


class ReleasedBands(Shards):
    """Covers shards that got their bands from band.sql, with the commands of release 0.8.0."""

    def give_band(self, shard, first, change="", succeeds=True):
        script = f"{change}s/BAND_FIRST/{first}/; s/BAND_LAST/{first + 999_999}/"
        return self.shell(f"sed '{script}' band.sql | mysql -h shard{shard} --batch blog > shard{shard}.tsv", succeeds)

    def give_bands(self, second=2_000_000, change=""):
        self.give_band(1, 1_000_000)
        self.give_band(2, second, change)

    def import_marks(self, files="shard1.tsv shard2.tsv"):
        self.shell(f"highwater sequence import {files}")

    def test_script_keeps_the_bands_and_finishes_above_them(self):
        self.give_bands()
        self.assert_fails(BEGIN[0], "highwater sequence import")
        self.import_marks()

        self.assertIn("cannot tell whether every shard is listed", self.shell(BEGIN[0]))

        self.assertEqual([self.generate(0), self.generate(1)], [1_000_000, 2_000_000])
        self.assertIn(self.lease(), range(5001, 1_000_000))
        self.follow(REJECT)
        self.shell(FINISH[0])
        self.follow(RETIRE)
        self.assertEqual(self.lease(), 4_000_000)
        self.assertEqual(self.shards[0].run("SHOW TRIGGERS"), [])

    def test_full_band_gets_its_spare_from_band_sql(self):
        self.give_bands()
        self.import_marks()
        self.set_counter(0, 2_000_000)
        self.assert_generates_nothing(0, OUTSIDE_BAND)

        self.assert_fails(BEGIN[0], "an unused band with band.sql")
        self.follow(SPARE_BAND)

        self.shell(CHECK[0])
        self.assertEqual(self.generate(0), 3_000_000)

    def test_shard_that_was_left_out_gets_a_band_and_its_mark_is_imported(self):
        self.give_band(2, 2_000_000)
        self.import_marks("shard2.tsv")

        self.assert_fails(CHECK[0], 'shard1/blog has no band.*"Bands from band.sql"')
        self.follow(SPARE_BAND)
        self.shell(span(GUIDE, "highwater sequence import spare"))

        self.shell(CHECK[0])
        self.assertGreater(self.lease(), 5000)

    def test_check_finds_a_band_that_was_given_twice(self):
        self.give_bands(second=1_000_000)
        self.import_marks()

        self.assert_fails(CHECK[0], "overlaps")

    def test_check_finds_a_mark_that_was_not_imported(self):
        self.give_bands()
        self.shards[0].run("INSERT INTO comments (id) VALUES (4000)")
        self.import_marks("shard2.tsv")

        self.assert_fails(FIRST_CHECK[0], "`highwater sequence advance comments 4000 --yes`")

        self.shell("highwater sequence advance comments 4000 --yes")
        self.follow(FIRST_CHECK)

    def test_finish_skips_the_widest_bands_if_the_shards_disagree(self):
        self.give_bands(second=4_000_000, change="s/3999999/4999999/g; ")
        self.import_marks()
        self.assert_fails(CHECK[0], "expects the bands")
        self.follow(REJECT)

        self.assert_fails(FINISH[0], "--accept-repeats")
        self.shell(f"{FINISH[0]} --accept-repeats")

        self.assertEqual(self.lease(), 5_000_000)

    def test_band_sql_rejects_a_wrong_band_or_engine(self):
        self.assertIn("must lie within", self.give_band(1, 4_000_000, succeeds=False))
        self.set_counter(0, 1_500_000)
        self.assertIn("must begin above the counter", self.give_band(1, 1_000_000, succeeds=False))
        self.shards[1].run("DROP TABLE likes", "ALTER TABLE comments ENGINE = MyISAM")
        self.assertIn("must use InnoDB", self.give_band(2, 2_000_000, succeeds=False))

    def test_account_that_cannot_create_triggers_keeps_those_of_the_earlier_band(self):
        self.give_bands()
        self.shards[0].run("CREATE USER owner@localhost", "GRANT ALL ON blog.* TO owner@localhost")
        self.set_counter(0, 2_000_000)

        self.assert_fails(edit(SPARE_BAND, "blog", "--user=owner blog"), "SUPER")

        self.assert_generates_nothing(0, OUTSIDE_BAND)
