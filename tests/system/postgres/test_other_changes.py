"""Tests that `highwater postgres convert` reports the changes that give no key other ids."""

from native import BOUNDS
from test_check import Reports


class OtherChanges(Reports):
    def assert_reported(self, shard, line, kind):
        """Expects one change in both previews and in the run, and none afterward. Returns the run's output."""
        self.assertRegex(self.cluster.convert(shard, "--dry-run"), line)
        self.assertEqual([each["kind"] for each in self.preview(shard)["other_changes"]], [kind])

        output = self.cluster.convert(shard)

        self.assertRegex(output, line)
        self.assertIn("on 1 shard, and 1 other change\n", output)
        repeat = self.cluster.convert(shard)
        self.assertNotIn("will ", repeat)
        self.assertIn("0 configured, 1 unchanged on 1 shard\n", repeat)
        return output

    def test_start_of_a_native_sequence(self):
        shard = self.shard()
        self.convert(shard, "--native")
        bounds = shard.value(BOUNDS)
        shard.run(f"ALTER SEQUENCE photos_id_seq START {bounds[0]}")

        output = self.assert_reported(shard, f"will move the START of public.{self.sequence}", "move_start")

        self.assertNotIn("no change", output)
        self.assertIn("1 configured, 0 unchanged", output)
        self.assertEqual(shard.value(BOUNDS), bounds)

    def test_function_currval(self):
        shard = self.shard()
        self.convert(shard)
        shard.run("DROP FUNCTION public.currval(text)", "postgres")

        self.assert_reported(shard, r"will install the function public.currval\(text\)", "install_function")

    def test_routines_of_an_earlier_release(self):
        shard = self.shard()
        self.convert(shard, "--native")
        record = shard.value("SELECT pg_get_functiondef('highwater.record_of_shard'::regproc)", "postgres")
        release = shard.value("SELECT highwater.record_of_shard() #>> '{shard,release}'", "postgres")
        shard.run(record.replace(f'"release":"{release}"', '"release":"0.11.0"'), "postgres")

        self.assert_reported(shard, rf"will update the routines in \S+/{shard.name}", "update_routines")

    def test_cap_of_a_key_that_is_marked_as_local(self):
        shard = self.shard("CREATE TABLE photos_b (id bigserial)")
        self.convert(shard, "--table", self.table)
        self.convert(shard, "--no-switch")
        shard.run("COMMENT ON TABLE photos_b IS 'highwater: local'")

        changes = self.convert(shard)["other_changes"]

        self.assertEqual(changes, [{"kind": "remove_cap", "subject": f"public.{self.table}_b_id_seq"}])
