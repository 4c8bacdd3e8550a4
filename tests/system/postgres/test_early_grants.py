"""Converts keys whose sequence exists before the conversion. See "Sequence names" in docs/reference/shards.md."""

from conversion import CONFLICT, MARGIN
from shards import ListeningCluster
from test_check import Reports

SETTINGS = ("--reserve=15m", "--native")
ROWS = "INSERT INTO photos SELECT FROM generate_series(1, 5000)"
PROBLEM = "so workers can repeat stored ids"


class EarlyGrants(Reports):
    def prepare(self, *commands):
        """Starts a case with a new table name, and runs these commands for its sequence."""
        self.setUp()
        for command in commands:
            self.cluster.cli(*command.replace("NAME", self.sequence).split())

    def test_conversion_succeeds_unless_a_shard_has_counted_through_the_leases_of_workers(self):
        create, lease = "sequence create NAME", "next NAME --count 100"
        advance = "sequence advance NAME 5000"
        cases = {
            "no sequence": ([], ROWS),
            "unused sequence": ([create], ROWS),
            "mark without a lease": ([create, "sequence advance NAME 100"], ROWS),
            "leases above an imported mark": ([create, advance, lease], ROWS),
            "leases above a margin": ([f"{create} --start {MARGIN}", lease], ROWS),
            "rows of the workers": ([create, lease], "INSERT INTO photos SELECT generate_series(1, 100)"),
            "empty table": ([create, lease], ""),
            "only higher ids": ([create, lease], f"SELECT setval('photos_id_seq', 100); {ROWS}"),
        }
        for setting in SETTINGS:
            for name, (commands, rows) in cases.items():
                with self.subTest(name, setting=setting):
                    self.prepare(*commands)

                    self.convert(self.shard(rows), setting)

    def test_leases_of_a_listed_shard_are_not_those_of_workers(self):
        self.prepare("sequence create NAME")
        first = self.shard()
        self.convert(first)
        first.insert()
        late = self.shard(f"{ROWS}; INSERT INTO photos VALUES ({100 * MARGIN})")

        self.convert(first, late)

    def test_leases_of_an_earlier_staging_copy_are_not_those_of_workers(self):
        self.prepare("sequence create NAME")
        copy = self.shard(ROWS)
        self.convert(copy)
        copy.insert()
        self.cluster.postgres("detach", copy, "--force", "--yes")
        self.cluster = ListeningCluster(self, size=1)
        self.cluster.cli("sequence", "create", self.sequence)
        self.cluster.cli("next", self.sequence)

        self.convert(copy)

    def test_conversion_finishes_and_fails_once_if_workers_have_leased_stored_ids(self):
        loaded = "INSERT INTO photos SELECT generate_series(1, 5000)"
        for setting, rows in zip(SETTINGS * 2, [ROWS, ROWS, loaded, loaded]):
            with self.subTest(rows, setting=setting):
                self.prepare("sequence create NAME", "next NAME --count 100")
                shards = [self.shard(rows), self.shard()]
                self.assertIn(PROBLEM, self.cluster.convert(*shards, setting, "--dry-run", code=CONFLICT))

                result = self.convert_with_problems(*shards, setting)

                (problem,) = result["problems"]
                self.assertIn(f"the id 100, which {self.sequence} has already granted", problem["what"])
                self.assertIn("restart the workers", problem["hint"])
                self.assertTrue(result["applied"])
                restarted_worker = int(self.cluster.cli("next", self.sequence))
                self.assert_shared(restarted_worker, *(shard.insert() for shard in shards))
                self.check(*shards)
                self.assertEqual(self.convert(*shards, setting)["problems"], [])

    def test_failed_run_reports_the_leases_that_the_next_run_cannot_find(self):
        self.prepare("sequence create NAME", "next NAME")
        shard = self.shard(f"{ROWS}; CREATE TABLE photos_b (id bigserial)")
        self.convert(shard, "--native", "--table", f"{self.table}_b")
        # The correction of a START is the last step, so the run fails after it has raised the mark.
        shard.run(f"ALTER SEQUENCE photos_b_id_seq START {shard.insert('photos_b')}")

        with shard.connect() as app, app.transaction():
            app.execute(f"SELECT nextval('{self.table}_b_id_seq')")
            output = self.cluster.convert(shard, "--lock-timeout", "10ms", "--json", code=CONFLICT)

        self.assertIn("shard_conflict", output)
        self.assertIn(PROBLEM, output)
        self.convert(shard)
