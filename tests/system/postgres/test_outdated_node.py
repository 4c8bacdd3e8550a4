"""Tests that `convert` rejects a node before release 0.10.0, whose status has no `health`."""

import sys
from unittest import mock

from conversion import Conversion
from tools import ROOT

sys.path.append(str(ROOT / "tests/conformance"))

from proxy import Network


class OutdatedNode(Conversion):
    def test_convert_changes_neither_a_shard_nor_the_cluster(self):
        shard = self.shard()
        network = Network(self, [member.api for member in self.cluster.members], None, "127.0.0.1")
        # The proxy replaces this text in the status.
        network.advertised['"health"'] = '"unknown"'

        with mock.patch.object(self.cluster, "urls", network.urls):
            self.assertIn("runs a release before 0.10.0", self.cluster.convert(shard, code=8))

            self.assertTrue(shard.is_untouched())
            self.assertNotIn(self.sequence, self.cluster.cli("sequence", "list"))
            network.advertised.clear()
            self.convert(shard)
