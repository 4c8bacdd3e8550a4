"""The same calls give the same results in both clients, against a real node and against `FakeCluster`."""

import asyncio
import dataclasses
import inspect
import socket
import time
from unittest import mock

import highwater
import highwater.aio
from highwater._protocol import Request
from highwater._runtime import Attempt, now
from highwater.testing import FakeCluster
from nodes import PATIENCE, Case, Node, cli

# These fields depend on the cluster's identity, its log or the clock.
VARIABLE = {"cluster", "term", "index", "ids_per_second", "exhausted_in_seconds"}

CALLS = (
    lambda client: client.show("a"),
    lambda client: client.lease("a"),
    lambda client: client.advance("a", 1),
    lambda client: client.retire("a"),
    lambda client: client.sequence("a").next_id(),
    lambda client: client.create_sequence("a"),
    lambda client: client.create_sequence("a"),
    lambda client: client.create_sequence("a", start=5),
    lambda client: client.lease("a", 3, key="k"),
    lambda client: client.lease("a", 2),
    lambda client: client.lease("a", 3, key="k"),
    lambda client: client.lease("a", 4, key="k"),
    lambda client: client.lease("a", 0),
    lambda client: client.lease("a", -1),
    lambda client: client.lease("a", 1_000_001),
    lambda client: client.sequence("a").next_ids(3),
    lambda client: client.advance("a", 500),
    lambda client: client.advance("a", 5),
    lambda client: client.advance("a", -1),
    lambda client: client.advance("a", 2**53),
    lambda client: client.sequence("a").next_id(),
    lambda client: client.retire("a"),
    lambda client: client.retire("a"),
    lambda client: client.show("a"),
    lambda client: client.lease("a"),
    lambda client: client.lease("a", 3, key="k"),
    lambda client: client.advance("a", 700),
    lambda client: client.create_sequence("a", start=5, increment=10),
    lambda client: client.sequence("a").lease(2),
    lambda client: client.retire("a"),
    lambda client: client.create_sequence("a", max_value=10),
    lambda client: client.create_sequence("a", start=5, increment=10, max_value=10),
    lambda client: client.create_sequence("a", start=1, increment=3),
    lambda client: client.create_sequence("b", size=1),
    lambda client: client.create_sequence("b", increment=0),
    lambda client: client.create_sequence("b", start=-1),
    lambda client: client.create_sequence("b", start=10, max_value=5),
    lambda client: client.create_sequence("b", max_lease=0),
    lambda client: client.create_sequence("b", max_lease=2**32),
    lambda client: client.create_sequence("b", cache=2**32),
    lambda client: client.create_sequence("b", time="unix"),
    lambda client: client.create_sequence("b", time="0:23"),
    lambda client: client.create_sequence("b", time=None),
    lambda client: client.create_sequence("e", cache=2**32 - 1),
    lambda client: client.create_sequence("b", start=0, increment=3, max_value=20, max_lease=4),
    lambda client: client.sequence("b").next_ids(7),
    lambda client: client.sequence("b").next_id(),
    lambda client: client.show("b"),
    lambda client: client.create_sequence("f", start=101, increment=50, max_value=1000),
    *[lambda client, to=to: client.advance("f", to) for to in (0, 20, 52, 151, 152, 990)],
    lambda client: client.create_sequence("c", start=2**63, max_value=2**64 - 1),
    lambda client: client.advance("c", 7),
    lambda client: client.sequence("c").next_ids(2),
    lambda client: client.create_sequence("d", cache=50),
    lambda client: client.lease("d", 3),
    lambda client: client.close(),
)


async def run_calls(client):
    """Returns the result or the error of each call."""
    results = []
    for call in CALLS:
        try:
            result = call(client)
            result = await result if inspect.isawaitable(result) else result
        except highwater.HighwaterError as error:
            result = (type(error), error.code, error.outcome, error.problem["status"])
        if dataclasses.is_dataclass(result):
            result = dataclasses.asdict(result)
        if isinstance(result, dict):
            result = {name: value for name, value in result.items() if name not in VARIABLE}
            if "used_ratio" in result:
                result["used_ratio"] = round(result["used_ratio"], 6)
        results.append(result)
    return results


class Parity(Case):
    def tls_node(self):
        certs = self.directory()
        cli("cert", "ca", "--dir", certs)
        cli("cert", "node", "127.0.0.1", "--name", "node", "--dir", certs)
        return Node(self, "--tls-cert", certs / "node.crt", "--tls-key", certs / "node.key", ca_file=certs / "ca.crt")

    def test_fake_and_asyncio_client_match_the_blocking_client_of_a_real_node(self):
        expected = asyncio.run(run_calls(Node(self).admin))
        node = self.tls_node()
        options = {"deadline": PATIENCE, "token_file": node.admin_token, "ca_file": node.ca_file}

        for name, client in (
            ("asyncio over TLS", highwater.aio.Client([node.url], **options)),
            ("fake", FakeCluster().client(deadline=PATIENCE)),
            ("asyncio fake", FakeCluster().async_client(deadline=PATIENCE)),
        ):
            for call, wanted, result in zip(CALLS, expected, asyncio.run(run_calls(client))):
                with self.subTest(client=name, line=call.__code__.co_firstlineno):
                    self.assertEqual(result, wanted)

    def test_time_based_ids_follow_the_clock_in_the_fake_and_on_a_real_node(self):
        for client in (Node(self).admin, FakeCluster().client(deadline=PATIENCE)):
            for name, since_ms, shift, bits in (
                ("js", 1735689600000, 12, 53),
                ("snowflake", 1288834974657, 22, 63),
                ("tso", 0, 18, 63),
                ("1420070400000:22", 1420070400000, 22, 63),
            ):
                with self.subTest(client=client, layout=name):
                    before = time.time() * 1000
                    info = client.create_sequence(name, time=name)
                    id_ = client.sequence(name).next_id()

                    self.assertEqual(info["time"], {"since_ms": since_ms, "shift": shift})
                    self.assertEqual((info["max_value"], info["ahead_ms"]), (2**bits - 1, 0))
                    self.assertTrue(before - 1000 < (id_ >> shift) + since_ms < time.time() * 1000 + 1000)
                    client.advance(name, id_ + (7_200_000 << shift))
                    self.assertEqual(round(client.show(name)["ahead_ms"] / 3_600_000), 2)
                    with self.assertRaisesRegex(highwater.Refused, "already exists"):
                        client.create_sequence(name, max_value=info["max_value"])

    def test_typed_results_have_the_fields_of_a_real_node(self):
        admin = Node(self).admin

        self.assertEqual(admin.create_sequence("a").keys(), highwater.SequenceInfo.__required_keys__)
        self.assertEqual(admin.advance("a", 5).keys(), highwater.AdvanceResult.__required_keys__)

    def test_asyncio_client_rejects_an_untrusted_certificate(self):
        client = highwater.aio.Client([self.tls_node().url], deadline=PATIENCE)
        request = Request("GET", "/livez")

        result = asyncio.run(client._router.send(Attempt(client._router.nodes[0], request, None, now() + PATIENCE)))

        self.assertRegex(str(result.to_error()), "CERTIFICATE_VERIFY_FAILED.*ca_file=")

    def test_certificate_at_a_last_address_must_have_the_host_name(self):
        certs = self.directory()
        cli("cert", "ca", "--dir", certs)
        cli("cert", "node", "127.0.0.1", "listed.invalid", "--name", "node", "--dir", certs)
        node = Node(self, "--tls-cert", certs / "node.crt", "--tls-key", certs / "node.key", ca_file=certs / "ca.crt")
        options = {"token_file": node.admin_token, "ca_file": node.ca_file, "cluster_id": node.cluster_id()}
        real = socket.getaddrinfo
        resolved = set()

        def resolve_once(host, *arguments, **keywords):
            if host.endswith(".invalid") and host in resolved:
                raise socket.gaierror(socket.EAI_AGAIN, "no name server responds")
            resolved.add(host)
            return real("127.0.0.1", *arguments, **keywords)

        def second_result(host):
            url = node.url.replace("127.0.0.1", host)
            client = highwater.aio.Client([url], deadline=PATIENCE, **options)
            for _ in range(2):  # each event loop opens its own connection
                result = asyncio.run(client._router.send(Attempt(url, Request("GET", "/livez"), token, now() + PATIENCE)))
            return result

        token = node.admin_token.read_text().strip()
        with mock.patch.object(socket, "getaddrinfo", resolve_once):
            self.assertEqual(second_result("listed.invalid").status, 200)
            self.assertRegex(second_result("other.invalid").text, "last address.*CERTIFICATE_VERIFY_FAILED")
