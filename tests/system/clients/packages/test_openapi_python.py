"""Generates clients with openapi-python-client, and calls their operations at real nodes and a real agent."""

import importlib
import json
import os
import re
import sys
import tempfile

from cluster import Cluster, claim_port
from generated import AGENT_DOCUMENT, NODE_DOCUMENT, start_agent
from nodes import PATIENCE, Case, Node, wait_until
from tools import TOOLS, run

TIMEOUT = f"{PATIENCE:.0f}s"
ABOVE_2_POW_53 = 2**53 + 1
# `test_operations_of_a_cluster` calls these, because they need several nodes.
MEMBERSHIP = {"transfer_leader", "demote_member", "promote_member", "replace_member", "remove_member", "admit_member"}


class Generated(Case):
    """Generates the package `package` from `document`."""

    @classmethod
    def setUpClass(cls):
        directory = tempfile.TemporaryDirectory()
        cls.addClassCleanup(directory.cleanup)
        # The generator formats its output with ruff, and warns if ruff is not on the path.
        path = f"{TOOLS / 'python/bin'}:{os.environ['PATH']}"
        output = ["--meta", "none", "--output-path", cls.package]
        generate = ["openapi-python-client", "generate", "--path", cls.document, "--fail-on-warning", *output]
        run(*generate, cwd=directory.name, env={**os.environ, "PATH": path})
        sys.path.insert(0, directory.name)
        cls.addClassCleanup(sys.path.remove, directory.name)
        cls.models = importlib.import_module(f"{cls.package}.models")
        paths = json.loads(cls.document.read_text())["paths"].values()
        ids = [operation["operationId"] for path in paths for operation in path.values()]
        cls.operations = {re.sub("[A-Z]", r"_\g<0>", name).lower() for name in ids}

    def setUp(self):
        self.succeeded = set()

    def connect(self, url, headers=None):
        package = importlib.import_module(self.package)
        client = package.Client(url, headers=headers or {}, timeout=2 * PATIENCE, raise_on_unexpected_status=True)
        self.addCleanup(client.get_httpx_client().close)
        return client

    def send(self, operation, *path, client=None, **arguments):
        """Calls an operation, and checks that a JSON response was parsed completely."""
        module = importlib.import_module(f"{self.package}.api.default.{operation}")
        response = module.sync_detailed(*path, client=client or self.api, **arguments)
        if response.headers["content-type"].endswith("json"):
            self.assertEqual(response.parsed.to_dict(), json.loads(response.content))
            if operation != "openapi":
                self.assertEqual(response.parsed.additional_properties, {})
        return response

    def call(self, operation, *path, **arguments):
        """Calls an operation twice: as a web page, which every operation rejects, and successfully."""
        page = self.connect(str(self.api.get_httpx_client().base_url), {"Sec-Fetch-Site": "cross-site"})
        self.assert_fails("cross_site", operation, *path, client=page, **arguments)
        response = self.send(operation, *path, **arguments)
        self.assertLess(response.status_code, 300, response.content)
        self.succeeded.add(operation)
        return response.parsed

    def assert_fails(self, code, operation, *path, **arguments):
        problem = self.send(operation, *path, **arguments).parsed
        self.assertIsInstance(problem, self.models.Problem)
        self.assertEqual(problem.code, code)
        return problem

    def check_leases(self):
        """Leases from the new sequences `photos` and `wide`."""
        keyed = {"count": 3, "timeout": TIMEOUT, "idempotency_key": "order-17"}
        grant = self.call("lease", "photos", **keyed)
        self.assertEqual((grant.first, grant.last), (1, 3))
        self.assertEqual(self.send("lease", "photos", **keyed).headers["Idempotency-Replayed"], "true")
        self.assertEqual(self.call("lease", "wide", body=self.models.LeaseBody(count=2)).first, str(ABOVE_2_POW_53))
        problem = self.assert_fails("unknown_sequence", "lease", "missing")
        self.assertIs(problem.outcome, self.models.ProblemOutcome.NOT_APPLIED)
        self.assert_fails("invalid_query", "lease", "photos", timeout="1h")
        self.assert_fails("key_reused", "lease", "photos", idempotency_key="order-17")


class NodeApi(Generated):
    document = NODE_DOCUMENT
    package = "node_client"

    def test_operations_of_one_node(self):
        node = Node(self)
        self.api = self.connect(node.url, {"Authorization": f"Bearer {node.admin_token.read_text().strip()}"})

        self.check_sequences()
        self.check_import_and_purge()
        self.check_tokens()
        self.check_status()
        self.assert_fails("unauthenticated", "show_cluster", client=self.connect(node.url))

        # The event stream stays open for a minute, and the generated function waits for its end.
        self.assertEqual(self.succeeded, self.operations - MEMBERSHIP - {"events"})
        importlib.import_module(f"{self.package}.api.default.events")

    def check_sequences(self):
        models = self.models
        self.assertIsNone(self.call("create_sequence", "photos").high)
        self.call("create_sequence", "wide", body=models.CreateBody(start=ABOVE_2_POW_53, column="bigint", cache=10))
        self.check_leases()
        parts = [models.LeasePartBody("photos", count=2), models.LeasePartBody("wide")]
        self.assertEqual(self.call("lease_all", body=parts).grants[0].last, 5)
        self.assertEqual(self.call("advance_sequence", "photos", body=models.AdvanceBody(to=50)).previous, 5)
        self.assertEqual(self.call("alter_sequence", "photos", body=models.AlterBody(max_value=60)).max_value, 60)
        self.assert_fails("exhausted", "lease", "photos", count=11)
        self.assertEqual(self.call("show_sequence", "photos").next_, 51)
        self.assertEqual(self.call("list_sequences", limit=1).next_, "photos")
        dry_run = self.send("retire_sequence", "photos", dry_run=models.RetireSequenceDryRun.TRUE)
        self.assertEqual(dry_run.headers["Highwater-Dry-Run"], "true")
        self.assertTrue(self.call("retire_sequence", "photos").retired)
        self.assert_fails("retired", "lease", "photos")

    def check_import_and_purge(self):
        models = self.models
        marks = [("day:20200101", 5), ("day:20200101", 9), ("day:20200101", 1), ("photos", 1)]
        bodies = [[models.ImportBody(sequence=name, at_least=mark)] for name, mark in marks]
        entries = [self.call("import_sequences", body=body).sequences[0] for body in bodies]
        self.assertEqual({entry.result for entry in entries}, set(models.ImportResult))
        self.assertIsInstance(entries[-1].problem, models.Problem)
        self.call("create_sequence", "day:20210101")  # a purge must keep the newest sequence
        purged = self.call("purge_sequences", body=models.PurgeBody(prefix="day:", before="day:20210101"))
        self.assertEqual((purged.sequences, purged.complete), (1, True))

    def check_tokens(self):
        models = self.models
        token = models.PutTokenBody("0" * 64, scopes=["read"], limits=models.TokenLimits(lease_max=5))
        self.assertEqual(self.call("put_token", "web", body=token).limits.lease_max, 5)
        self.assertEqual(self.call("show_token", "web").scopes, ["read"])
        self.assertIn("web", [token.name for token in self.call("list_tokens").tokens])
        self.call("set_sequence_limit", "web", body=models.SetSequenceLimitBody(7))
        self.assertEqual(self.call("show_sequence_limit", "web").limit, 7)
        self.assertEqual(self.call("revoke_token", "web").name, "web")
        self.assert_fails("unknown_token", "show_token", "web")

    def check_status(self):
        self.assertEqual(self.call("show_cluster").leader, 1)
        self.assertIs(self.call("list_members").members[0].role, self.models.MemberRole.LEADER)
        self.assertFalse(self.call("force_quorum").changed)
        self.assertFalse(self.call("finish_restore").changed)
        self.assertIsInstance(self.call("show_load_history").samples, list)
        self.assertTrue(self.call("backup").payload.read())
        self.assertIn("highwater_grants_total", self.call("metrics"))
        self.assertEqual(self.call("openapi")["info"]["title"], "Highwater")
        for operation in ("live", "ready", "health"):
            self.assertEqual(self.call(operation), "ok\n")

    def test_operations_of_a_cluster(self):
        models = self.models
        cluster = Cluster(self)
        self.api = self.connect(cluster.urls[0])

        self.assertEqual(self.call("transfer_leader", body=models.TransferBody(to=1), timeout=TIMEOUT).leader, 1)
        self.assertTrue(self.call("demote_member", 3, timeout=TIMEOUT).changed)
        members = self.call("show_cluster", timeout=TIMEOUT).members
        self.assertEqual({member.role for member in members}, set(models.MemberRole))
        self.assertLessEqual({type(member.disk) for member in members}, {models.MemberDisk, type(None)})
        self.assertTrue(self.call("replace_member", 2, body=models.ReplaceBody(with_=3), timeout=TIMEOUT).changed)
        self.assertFalse(self.call("promote_member", 3, timeout=TIMEOUT).changed)
        api, peer = (f"127.0.0.1:{claim_port(self)}" for _ in range(2))
        level = members[0].feature_level_max
        joining = models.AdmitBody(incarnation="1" * 32, api=api, peer=peer, feature_level_max=level)
        self.assertEqual(self.call("admit_member", body=joining, timeout=TIMEOUT).id, 4)
        self.assertTrue(self.call("remove_member", 4, timeout=TIMEOUT).changed)
        self.assert_fails("unknown_member", "promote_member", 9)
        self.assertLessEqual(MEMBERSHIP, self.succeeded)

        cluster.members[2].kill()
        wait_until(lambda: self.send("ready").parsed == "no leader\n")
        self.assertTrue(self.assert_fails("no_leader", "show_sequence", "photos", timeout="10ms").retryable)


class AgentApi(Generated):
    document = AGENT_DOCUMENT
    package = "agent_client"

    def test_operations(self):
        node = Node(self)
        node.cli("sequence", "create", "photos")
        node.cli("sequence", "create", "wide", "--start", ABOVE_2_POW_53, "--column", "int8")
        self.api = self.connect(start_agent(self, node))

        self.check_leases()
        self.assertEqual(self.call("next_ids", "photos", count=2, timeout=TIMEOUT).ids, [4, 5])
        self.assertEqual(self.call("next_ids", "wide").ids, [str(ABOVE_2_POW_53 + 2)])
        self.assert_fails("invalid_count", "next_ids", "photos", count=100_001)
        self.assertEqual(self.call("live"), "ok\n")
        self.assertEqual(self.call("ready").sequences[0].remaining, 98)
        self.assertTrue(self.call("health").ready)
        self.assertEqual(self.call("discard", "photos").discarded, 98)
        self.assertEqual(self.call("openapi")["info"]["title"], "Highwater agent")
        self.assertEqual(self.succeeded, self.operations)

        node.kill()
        self.assert_fails("unavailable", "next_ids", "photos", timeout="10ms")
        not_ready = self.send("ready")
        self.assertEqual((not_ready.status_code, not_ready.parsed.cluster_reachable), (503, False))
