"""Checks that auto-increment.sh stays compatible with its copies in tests/compat/VERSION/sql.

A release's script leaves its plan in the shards' triggers and in the cluster, and the current script must continue it.
The commands are those of the manual of 0.9.0. Add to this file, but do not adapt a case to a new script.
"""

import shlex

import pymysql
from recipe import Shards
from tools import ROOT, release_files

SCRIPT = "examples/migrate/auto-increment.sh"
CURRENT = ROOT / SCRIPT
RELEASED = release_files(f"sql/{SCRIPT}")
FIRST = "shard1/blog"
BOTH = "shard1/blog shard2/blog"
FAILURE = 1
USAGE = 2
# The plan that `begin` has chosen for the shards of each test.
GAP_FIRST = 20_000_000
BANDS_FIRST = 50_000_000
BAND_SIZE = 10_000_000
BANDS_LAST = 109_999_999
# A client that fails before the second shard's counter moves to its band, which `begin` has already leased.
INTERRUPTING_CLIENT = """
statements=$(cat)
case "$2 $statements" in "shard2 "*"AUTO_INCREMENT ="*) exit 1;; esac
printf '%s\\n' "$statements" | mysql "$@"
"""
# A client that reaches the first shard only with an option file, and the second only with a port.
OTHER_CLIENT = """
case "$*" in
--defaults-file=*/first.cnf" "*) shift; exec mysql -h shard1 "$@";;
"-h shard2 -P 3307 --protocol=tcp "*) shift 5; exec mysql -h shard2 "$@";;
esac
exit 1
"""


class Migrations(Shards):
    def migrate(self, script, step, shards=BOTH, code=0, variables=""):
        """Runs a step with its options. It must exit with this code."""
        command = f"{variables} {shlex.quote(str(script))} {step} comments {shards}"
        return self.shell(f"{command}; code=$?; echo exit code $code; test $code = {code}")

    def for_each(self, scripts, check):
        """Calls `check(script)` with new tables and a new cluster for each script."""
        assert scripts, "tests/compat has no copy of the script"
        for number, script in enumerate(scripts):
            if number > 0:
                self.doCleanups()
                self.setUp()
            with self.subTest(str(script)):
                check(script)

    def insert_leased(self, sequence="comments"):
        """Inserts a row into each shard as a writer that has moved, and returns the ids."""
        ids = [int(self.node.cli("next", sequence)) for _ in self.shards]
        for shard, key in zip(self.shards, ids):
            shard.run(f"INSERT INTO comments (id) VALUES ({key})")
        return ids

    def insert_generated(self):
        return [self.generate(0), self.generate(1)]

    def triggers(self):
        return [shard.run("SHOW TRIGGERS") for shard in self.shards]

    def assert_rejects_inserts_without_an_id(self):
        for shard in range(len(self.shards)):
            self.assert_generates_nothing(shard, "lease the id from Highwater")

    def assert_current_script_finishes(self, options="", sequence="comments"):
        """Runs the remaining steps between inserts. A step that has already run is safe to repeat."""
        self.migrate(CURRENT, f"reject {options}")
        self.assert_rejects_inserts_without_an_id()
        self.insert_leased(sequence)

        self.migrate(CURRENT, f"finish {options}")
        self.assertGreater(min(self.insert_leased(sequence)), BANDS_LAST)
        self.migrate(CURRENT, f"retire {options}")
        self.insert_leased(sequence)
        self.migrate(CURRENT, f"check {options}")

        stored = [key for shard in self.shards for key in shard.run("SELECT id FROM comments")]
        self.assertEqual(len(set(stored)), len(stored), stored)
        self.assertEqual(self.triggers(), [[], []])
        for shard in self.shards:
            with self.assertRaises(pymysql.MySQLError):
                shard.run("INSERT INTO comments VALUES ()")

    def test_current_script_keeps_the_bands_and_gives_only_unused_ones(self):
        def check(released):
            named = "--sequence posts"
            self.migrate(released, f"begin --shards 2 {named}")
            first_ids = self.insert_generated()
            self.assertEqual(first_ids, [BANDS_FIRST, BANDS_FIRST + BAND_SIZE])
            self.assertEqual(self.insert_leased("posts"), [GAP_FIRST, GAP_FIRST + 1])

            # The triggers name the sequence, and the plan has the number of shards.
            self.assertIn(named, self.migrate(CURRENT, "begin --shards 2", code=FAILURE))
            self.migrate(CURRENT, f"reject {named}", FIRST, code=FAILURE)
            self.migrate(CURRENT, f"begin {named}")
            self.assertEqual(self.insert_generated(), [key + 1 for key in first_ids])

            self.set_counter(0, BANDS_FIRST + BAND_SIZE - 10)
            self.migrate(CURRENT, f"check {named}", code=FAILURE)
            self.migrate(CURRENT, f"begin {named}")
            self.assertEqual(self.insert_generated(), [BANDS_FIRST + 2 * BAND_SIZE, first_ids[1] + 2])
            self.assert_current_script_finishes(named, "posts")

        self.for_each(RELEASED, check)

    def test_current_script_completes_an_interrupted_begin(self):
        def check(released):
            self.install("interrupting", INTERRUPTING_CLIENT)
            self.migrate(released, "begin --shards 2", code=FAILURE, variables="MYSQL=interrupting")
            self.assertEqual(self.generate(0), BANDS_FIRST)

            self.migrate(CURRENT, "begin")

            self.assertEqual(self.insert_generated(), [BANDS_FIRST + 1, BANDS_FIRST + 2 * BAND_SIZE])
            self.assertEqual(self.insert_leased(), [GAP_FIRST, GAP_FIRST + 1])
            self.assert_current_script_finishes()

        self.for_each(RELEASED, check)

    def test_current_script_gives_a_spare_band_to_a_table_with_an_enum(self):
        def check(released):
            self.shards[0].run("ALTER TABLE comments ADD state enum('new') NOT NULL")
            self.migrate(released, "begin --shards 2")
            self.set_counter(0, BANDS_FIRST + BAND_SIZE - 10)

            for step in ("begin", "reject", "finish", "retire"):
                self.assertNotIn("ENUM", self.migrate(CURRENT, step))

        # Later releases refuse to begin with such a table, so only this one can have left its triggers there.
        self.for_each([ROOT / "tests/compat/0.9.0/sql" / SCRIPT], check)

    def test_current_script_undoes_a_rejection(self):
        def check(released):
            self.migrate(released, "begin --shards 2")
            self.migrate(released, "reject")

            self.migrate(CURRENT, "allow")

            self.assertEqual(self.insert_generated(), [BANDS_FIRST, BANDS_FIRST + BAND_SIZE])

        self.for_each(RELEASED, check)

    def test_current_script_retires_a_finished_migration(self):
        def check(released):
            self.migrate(released, "begin --shards 2")
            self.insert_generated()
            self.migrate(released, "reject")
            self.migrate(released, "finish")

            self.migrate(CURRENT, "allow", code=FAILURE)
            self.assert_current_script_finishes()

        self.for_each(RELEASED, check)

    def test_steps_options_variables_and_exit_codes_keep_their_meaning(self):
        def check(script):
            for flag in ("--help", "-h"):
                self.migrate(script, flag)
            for mistake in ("nonsense", "begin --nonsense", "begin", "begin --shards 3", "begin --band-size 0"):
                self.migrate(script, mistake, code=USAGE)
            self.migrate(script, "check", "shard1", code=USAGE)
            self.migrate(script, "check", code=FAILURE)
            self.migrate(script, "begin --shards 2 --dry-run")
            self.assert_nothing_changed()

            self.migrate(script, "begin --shards 2 --band-size 100000 --sequence posts")
            first, second = self.insert_generated()
            self.assertEqual(second - first, 100_000)

            # The script passes each form of an address to the client.
            addresses = f"{self.home}/first.cnf/blog shard2:3307/blog"
            self.install("other", OTHER_CLIENT)
            self.migrate(script, "check --sequence posts", addresses, variables="MYSQL=other")
            self.migrate(script, "check --sequence posts --removed 1", FIRST)
            for variable in ("HIGHWATER_URL=ftp://invalid", "HIGHWATER_TOKEN_FILE=missing"):
                self.migrate(script, "check --sequence posts", code=FAILURE, variables=variable)

            # The second shard loses its band, as after a rewind.
            self.create_database(self.shards[1], "blog")
            self.migrate(script, "reject --sequence posts")
            self.migrate(script, "finish --sequence posts", code=FAILURE)
            self.migrate(script, "finish --sequence posts --accept-repeats")
            self.migrate(script, "retire --sequence posts --triggers-only")
            self.assertEqual(self.triggers(), [[], []])
            self.assertEqual(self.generate(0), first + 1)

        self.for_each([*RELEASED, CURRENT], check)
