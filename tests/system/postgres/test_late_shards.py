"""Tests a shard that is converted after the others. See "Listed shards" in docs/reference/shards.md."""

from conversion import MARGIN, Database, hinted_option
from pages import section, span
from postgres import programs
from shard_pages import GUIDE
from shards import ListeningCluster
from test_check import Reports
from tools import run

SETTINGS = ("--reserve=15m", "--native")
REFUSAL = "so a shard that is not listed may repeat it"
LAST_ID = MARGIN + 500


def counted_to(last_id, first_id=MARGIN):
    return f"INSERT INTO photos SELECT generate_series({first_id}, {last_id}); SELECT setval('photos_id_seq', {last_id})"


class Refusals(Reports):
    def assert_refused(self, *arguments):
        """Returns the option with which the hint declares the list complete."""
        obstacle = next(each for each in self.obstacles(*arguments) if REFUSAL in each["what"])
        return hinted_option(obstacle["hint"], "--forget")


class LateShards(Refusals):
    def converted(self, setting, more=""):
        self.setUp()
        shard = self.shard(more)
        self.convert(shard, setting)
        return shard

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

    def test_shard_joins_alone_if_the_list_is_declared_complete_and_not_for_an_unrecorded_address(self):
        gone = self.converted("--reserve=15m")
        late = self.shard(counted_to(LAST_ID))
        forget = self.assert_refused(late, "--join", "--forget", gone)

        output = self.cluster.convert(late, "--join", *forget)

        self.assertNotIn("--forget has no effect", output)
        self.assert_shared(late.insert(), above=LAST_ID)

    def test_uninstalled_shards_without_their_bounds_join_again_with_the_hinted_option(self):
        shards = [self.shard(), self.shard()]
        self.convert(*shards, "--native")
        ids = [shard.insert() for shard in shards]
        self.cluster.postgres("uninstall", *shards, "--yes")
        for shard in shards:
            shard.run("ALTER SEQUENCE photos_id_seq NO MINVALUE NO MAXVALUE")
        hint = self.obstacles(*shards, "--native", "--join")[0]["hint"]

        self.convert(*shards, "--native", "--join", *hinted_option(hint, "--forget"))

        self.check(*shards)
        self.assert_shared(*(shard.insert() for shard in shards), above=max(ids))

    def test_declared_list_forgets_the_recorded_shards_and_the_preview_names_them(self):
        kept, gone = self.shard(), self.shard()
        self.convert(kept, gone)
        late = self.shard(counted_to(LAST_ID))
        forget = self.assert_refused(kept, late)

        output = self.cluster.convert(kept, late, *forget)

        self.assertRegex(output, rf"will forget the shard \S+/{gone.name}\n")
        self.check(kept, late)
        self.assertEqual(self.convert(kept, late, *forget)["other_changes"], [])


class DetachedShards(Refusals):
    def setUp(self):
        super().setUp()
        self.shards = [self.shard(), self.shard()]
        self.convert(*self.shards)

    def refresh(self, copy, shard):
        """Replaces a database with the detached dump of a shard."""
        file = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", file, shard.address())
        self.server.run(f"DROP DATABASE {copy.name}")
        self.server.run(f"CREATE DATABASE {copy.name} OWNER app")
        run(programs() / "pg_restore", "-d", copy.address(), file)
        self.cluster.postgres("detach", copy, "--yes")

    def test_copies_join_the_staging_cluster_after_each_refresh_with_the_option_in_the_guide(self):
        options = span(section(GUIDE, "Tests and staging"), "--forget").split()
        for count in 2, 1:
            with self.subTest(copies=count):
                staging = ListeningCluster(self, size=1)
                copies = [Database(self, "SELECT") for _ in range(count)]
                for _ in range(3):
                    stored = [shard.insert() for shard in self.shards[:count]]
                    for copy, shard in zip(copies, self.shards):
                        self.refresh(copy, shard)

                    staging.convert(*copies, *options)

                    self.assert_shared(*(copy.insert() for copy in copies), above=max(stored))

    def test_hint_of_the_first_refresh_has_the_option_in_the_guide(self):
        copies = [Database(self, "SELECT") for _ in self.shards]
        for copy, shard in zip(copies, self.shards):
            self.refresh(copy, shard)
        self.cluster = ListeningCluster(self, size=1)

        (obstacle,) = self.obstacles(*copies)
        options = hinted_option(obstacle["hint"], "--forget")

        self.assertEqual(options, span(section(GUIDE, "Tests and staging"), "--forget").split())
        self.convert(*copies, *options)
        self.check(*copies)

    def move_to_cluster_with(self, rows, start=None):
        """Returns detached dumps of the shards, and the only shard of another cluster, which the test then uses."""
        copies = [Database(self, "SELECT") for _ in self.shards]
        for copy, shard in zip(copies, self.shards):
            shard.run("INSERT INTO photos SELECT FROM generate_series(1, 100)")
            self.refresh(copy, shard)
        self.cluster = ListeningCluster(self, size=1)
        if start:
            self.cluster.cli("sequence", "create", self.sequence, "--start", start)
        existing = self.shard(rows)
        self.convert(existing)
        return copies, existing

    def test_copies_are_refused_without_the_shards_that_their_new_cluster_already_has(self):
        old_addresses = [f"--forget={shard}" for shard in self.shards]
        # Without rows, the sequences of both clusters have the same start.
        for rows, start in ("", None), (counted_to(50, first_id=1), None), ("", MARGIN + 1):
            with self.subTest(rows, start=start):
                copies, existing = self.move_to_cluster_with(rows, start)

                self.assert_refused(*copies)
                self.assert_refused(*copies, *old_addresses)

                self.convert(existing, *copies, *old_addresses)
                stored = max(copy.value("SELECT max(id) FROM photos") for copy in copies)
                self.assert_shared(*(shard.insert() for shard in [existing, *copies]), above=stored)

    def test_copies_replace_earlier_ones_with_the_hinted_option(self):
        copies, _ = self.move_to_cluster_with("")

        self.convert(*copies, *self.assert_refused(*copies))

        self.check(*copies)
        stored = max(copy.value("SELECT max(id) FROM photos") for copy in copies)
        self.assert_shared(*(copy.insert() for copy in copies), above=stored)

    def test_copies_are_refused_by_the_cluster_of_their_originals(self):
        copies = [Database(self, "SELECT") for _ in self.shards]
        self.shards[0].insert()
        for copy, shard in zip(copies, self.shards):
            self.refresh(copy, shard)

        self.assert_refused(copies[0])
        self.assert_refused(*copies)

    def test_shard_is_refused_alone_until_the_other_is_forgotten(self):
        detached, other = self.shards
        before = detached.insert()
        self.cluster.postgres("detach", detached, "--force", "--yes")

        self.assert_refused(detached)

        self.convert(detached, "--forget", other)
        self.assert_shared(detached.insert(), above=before)

    def test_shard_that_has_missed_a_recovery_is_refused_alone(self):
        detached, other = self.shards
        detached.insert()
        self.cluster.postgres("detach", detached, "--force", "--yes")
        self.cluster = ListeningCluster(self, size=1)
        other.run("DROP SERVER highwater CASCADE", "postgres")
        self.convert(other, "--forget", detached, "--margin", MARGIN)

        self.assert_refused(detached)

        self.convert(*self.shards)
        self.assert_shared(*(shard.insert() for shard in self.shards))

    def test_dump_from_before_a_recovery_is_refused_alone(self):
        gone, other = self.shards
        gone.insert()
        restored = Database(self, "SELECT")
        self.refresh(restored, gone)
        self.cluster = ListeningCluster(self, size=1)
        other.run("DROP SERVER highwater CASCADE", "postgres")
        self.convert(other, "--forget", gone, "--margin", MARGIN)

        self.assert_refused(restored)

        self.convert(restored, other)
        self.assert_shared(restored.insert(), other.insert())
