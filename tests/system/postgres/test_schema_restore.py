"""Restores a dump of the schema `public` into its own shard, as the runbook says."""

import subprocess

from conversion import Conversion
from pages import section, span
from postgres import programs
from shard_pages import RUNBOOKS
from tools import run


class SchemaRestore(Conversion):
    def test_shard_with_a_buffer_needs_the_schema_option_of_the_runbook(self):
        first, second = shards = [self.shard(), self.shard()]
        self.convert(*shards)
        dumped = first.insert()
        directory = self.directory()
        run(programs() / "pg_dump", "-Fc", "-n", "public", "-f", "public.dump", first.address(), cwd=directory)
        lost = first.insert()
        documented = span(section(RUNBOOKS, "Restore a shard in place"), "pg_restore --clean --single")
        program, *arguments = [first.address() if word == "shard1" else word for word in documented.split()]
        plain = [word for word in arguments if word not in ("-n", "public")]
        failed = subprocess.run([programs() / program, *plain], cwd=directory, capture_output=True, text=True)
        self.assertIn("extension dblink depends on schema public", failed.stderr)

        run(programs() / program, *arguments, cwd=directory)
        self.convert(*shards)

        self.check(*shards)
        self.assertEqual(first.value("SELECT array_agg(id) FROM photos"), [dumped])
        self.assert_shared(dumped, lost, first.insert(), second.insert())
