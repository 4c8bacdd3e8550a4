"""Tests `convert` for a table in which the shards have stored the same ids. See "Repeated ids" in docs/reference/shards.md."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

from conversion import CHECK_FAILED, CONFLICT
from native import Native
from nodes import wait_until
from pages import block
from shard_pages import RUNBOOKS
from test_check import Reports

SETTINGS = ("--native", "--reserve=15m")
TABLE = "CREATE TABLE photos_new (id bigserial PRIMARY KEY, name text)"
# Each shard stores another row, and one session gives it the id 1 with every setting.
OWN_ROW = "INSERT INTO photos_new (name) VALUES (current_database())"
COLLIDING = f"{TABLE}; {OWN_ROW}"
RANDOM_UUID = "uid uuid DEFAULT gen_random_uuid()"
REFERRING_DEFAULT = "ALTER TABLE photos ADD kind bigint DEFAULT 1 REFERENCES photos_new"
OVERLAP = "the id 1 is repeated"
WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted"


def seeded(column):
    return f"CREATE TABLE photos_new (id bigserial PRIMARY KEY, {column}); INSERT INTO photos_new DEFAULT VALUES"


class Collisions(Reports, Native):
    def migrated(self, setting, migration, before=""):
        """Returns shards that were converted after the statements `before`, and have run a migration since."""
        self.setUp()
        shards = [self.shard(before), self.shard(before)]
        self.convert(*shards, setting)
        for shard in shards:
            shard.run(migration)
        return shards

    def assert_only_warns(self, *arguments):
        result = self.convert(*arguments)
        self.assertEqual(result["problems"], [])
        self.assertIn(OVERLAP, str(result["warnings"]))

    def assert_fails_once(self, *shards, id=1, table="photos_new"):
        """Checks that `convert` names the id and finishes. Returns the problem."""
        result = json.loads(self.cluster.convert(*shards, "--json", code=CONFLICT))

        (problem,) = result["problems"]
        key = table.replace("photos", self.table)
        self.assertRegex(problem["what"], rf"{key}\.id .* different rows now have the id {id}$")
        self.assertTrue(result["applied"])
        self.assert_shared(*(shard.insert(table) for shard in shards))
        self.assertNotIn("repeated", self.cluster.convert(*shards))
        self.check(*shards)
        return problem


class HarmlessRuns(Collisions):
    def test_first_conversion_only_warns_even_in_several_runs(self):
        for setting in SETTINGS:
            with self.subTest(setting):
                self.setUp()
                self.assert_only_warns(self.shard(COLLIDING), self.shard(COLLIDING), setting)

                self.setUp()
                shards = [self.shard(COLLIDING), self.shard(COLLIDING)]
                self.convert(*shards, setting, "--table", self.table)
                self.assert_only_warns(*shards)

                self.assert_only_warns(*shards, self.shard(COLLIDING))

    def test_conversion_that_stops_before_the_switch_only_warns_in_both_runs(self):
        shards = [self.shard(COLLIDING), self.shard(COLLIDING)]

        self.assert_only_warns(*shards, "--no-switch")
        self.assert_only_warns(*shards)

    def test_late_shard_only_warns_about_a_new_table_of_the_others(self):
        first, second = self.migrated("--native", TABLE)
        first.run(OWN_ROW)

        self.assert_only_warns(first, second, self.shard(COLLIDING))

    def test_detached_copies_only_warn(self):
        copies = [self.copy(shard) for shard in self.migrated("--reserve=15m", COLLIDING)]
        for copy in copies:
            self.cluster.postgres("detach", copy, "--yes")

        self.assert_only_warns(*copies, "--forget", "unlisted")

    def test_rows_that_differ_only_in_their_times_or_their_formats_only_warn(self):
        columns = """name text DEFAULT 'open', "a ""b" json DEFAULT '"\\u0000"', data bytea DEFAULT 'a',
            ratio float8 DEFAULT 1.0 / 3, term interval DEFAULT '1 day', at timestamptz DEFAULT now(), clock time DEFAULT now(),
            created moment DEFAULT now(), edits moment[] DEFAULT ARRAY[now()], valid tstzrange DEFAULT tstzrange(now(), NULL),
            second numeric GENERATED ALWAYS AS (extract(epoch FROM clock)) STORED"""
        for setting in SETTINGS:
            with self.subTest(setting):
                shards = self.migrated(setting, f"CREATE DOMAIN moment AS timestamp; {seeded(columns)}")
                shards[0].run("ALTER TABLE photos_new DROP name, ADD name text DEFAULT 'open'")
                for format in "bytea_output = escape", "extra_float_digits = -5", "IntervalStyle = iso_8601":
                    self.server.run(f"ALTER DATABASE {shards[0].name} SET {format}")

                self.assert_only_warns(*shards)

    def test_column_that_only_one_shard_has_is_not_compared(self):
        shards = self.migrated("--native", seeded("name text DEFAULT 'open'"))
        shards[0].run("ALTER TABLE photos_new ADD rank int DEFAULT 1")

        self.assert_only_warns(*shards)

    def test_unrelated_table_of_the_same_name_only_warns(self):
        other = seeded("action text DEFAULT 'setup'").replace("photos_new", "audit.photos_new")

        self.assert_only_warns(*self.migrated("--native", f"CREATE SCHEMA audit; {other}", before=COLLIDING))

    def test_seed_that_a_default_refers_to_only_warns_about_its_uuid(self):
        self.assert_only_warns(*self.migrated("--native", f"{seeded(RANDOM_UUID)}; {REFERRING_DEFAULT}"))

    def test_different_rows_with_different_ids_get_no_finding(self):
        shards = self.migrated("--reserve=15m", TABLE)
        for shard in shards:
            shard.run(OWN_ROW)

        self.assertNotIn("repeated", self.cluster.convert(*shards))

    def test_earlier_collisions_do_not_fail_a_renewal(self):
        shards = self.migrated("--native", "ALTER SEQUENCE photos_new_id_seq NO MINVALUE NO MAXVALUE", before=COLLIDING)
        self.assertNotIn("repeated", self.cluster.convert(*shards))

        self.assertNotIn("repeated", self.cluster.convert(*shards, "--renew"))
        self.assertNotIn("repeated", self.cluster.convert(*shards, self.copy(shards[0])))


class NewKeys(Collisions):
    def test_new_or_rebuilt_key_fails_once(self):
        added = "ALTER TABLE photos_new ADD id bigserial"
        cases = {
            "new table": ("", COLLIDING),
            "rebuilt table": (TABLE, f"DROP TABLE photos_new; {COLLIDING}"),
            "target of a default": ("", f"{COLLIDING}; {REFERRING_DEFAULT}"),
            "added key": (f"CREATE TABLE photos_new (name text); {OWN_ROW}", added),
        }
        for setting in SETTINGS:
            for name, (before, migration) in cases.items():
                with self.subTest(name, setting=setting):
                    shards = self.migrated(setting, migration, before)
                    self.assertIn("different rows", self.cluster.convert(*shards, "--dry-run", code=CONFLICT))

                    self.assert_fails_once(*shards)

    def test_table_that_one_shard_has_rebuilt_is_compared_with_the_converted_one(self):
        for setting in SETTINGS:
            with self.subTest(setting):
                shards = self.migrated(setting, "SELECT", before=COLLIDING)
                shards[1].run(f"DROP TABLE photos_new; {COLLIDING}")

                self.assert_fails_once(*shards)

    def test_common_columns_are_compared_during_a_staggered_migration(self):
        shards = self.migrated("--native", COLLIDING)
        shards[0].run("ALTER TABLE photos_new ADD rank int")

        self.assert_fails_once(*shards)

    def test_problem_names_an_id_whose_rows_differ(self):
        seeds = "INSERT INTO photos_new (name) SELECT 'seed' FROM generate_series(1, 999)"

        self.assert_fails_once(*self.migrated("--native", f"{TABLE}; {seeds}; {OWN_ROW}"), id=1000)

    def test_text_names_each_table_with_an_id_and_the_runbook(self):
        migration = ";".join(COLLIDING.replace("_new", f"_{number}") for number in range(6))

        output = self.cluster.convert(*self.migrated("--native", migration), code=CONFLICT)

        # The log of an interrupted run must have them too, because the next run cannot find them.
        for part in output.split("[1/6]"):
            named = re.findall(r"problem: \w+_(\d)\.id .* the id 1\n  hint: .*#keys-that-already-collide", part)
            self.assertEqual(named, list("012345"))

    def test_collision_after_the_preview_fails_too(self):
        first, second = self.migrated("--native", TABLE)
        first.run(OWN_ROW)

        # The preview cannot see this row, and the cap of the sequence waits for its commit.
        with ThreadPoolExecutor() as pool, second.connect() as app, app.transaction():
            app.execute(OWN_ROW.replace("photos", self.table))
            run = pool.submit(self.cluster.convert, first, second, "--lock-timeout", "1m", code=CONFLICT)
            wait_until(lambda: run.done() or self.server.run(WAITING) != [(0,)])

        self.assertIn("different rows now have the id 1", run.result())
        self.convert(first, second)

    def test_runbook_of_the_hint_gives_each_row_its_own_id(self):
        for setting, function in zip(SETTINGS, ["nextval", "highwater.next_id"]):
            with self.subTest(setting):
                likes = "CREATE TABLE likes (photo_id bigint REFERENCES photos_new); INSERT INTO likes VALUES (1)"
                shards = self.migrated(setting, f"{COLLIDING}; {likes}")
                self.assertIn("#keys-that-already-collide", self.assert_fails_once(*shards)["hint"])
                shown = json.loads(self.cluster.cli("sequence", "show", f"{self.table}_new_id_seq", "--json"))
                recipe = block(RUNBOOKS, "Keys that already collide").replace("1000000", str(shown["start"] - 1))

                shards[1].run(recipe.replace("photos", "photos_new").replace("nextval", function))

                ids = [id for shard in shards for id in shard.value("SELECT array_agg(id) FROM photos_new")]
                self.assertEqual(len(set(ids)), 4, ids)
                self.check(*shards)

    def test_lookup_table_with_random_values_passes_with_the_hinted_mark(self):
        for setting in SETTINGS:
            with self.subTest(setting):
                shards = self.migrated(setting, seeded(RANDOM_UUID))
                output = self.cluster.convert(*shards, "--dry-run", code=CONFLICT)

                for shard in shards:
                    shard.run(re.search("COMMENT ON .*;", output)[0])

                self.assertNotIn("repeated", self.cluster.convert(*shards))
                self.check(*shards)
                self.assertEqual([shard.insert("photos_new") for shard in shards], [2, 2])

    def test_hinted_mark_after_the_conversion_leads_to_a_local_key_too(self):
        shards = self.migrated("--native", seeded(RANDOM_UUID))
        output = self.cluster.convert(*shards, code=CONFLICT)
        for shard in shards:
            shard.run(re.search("COMMENT ON .*;", output)[0])

        output = self.check(*shards, code=CHECK_FAILED)
        for shard in shards:
            shard.follow_hint(output)

        self.check(*shards)
        self.assertEqual([shard.insert("photos_new") for shard in shards], [2, 2])
