"""The scheme of an address that has none. Only the last test connects, to its own server."""

import os
import ssl
import tempfile
from http.client import HTTPMessage
from unittest import mock

import highwater
import highwater.aio
from highwater._protocol import Response, last_address_failed
from highwater._runtime import run_blocking
from test_highwater import PATIENCE, Case, Reply, say

REMOTE = [
    "node.invalid:7101",
    "192.0.2.1:7101",
    "[2001:db8::1]:7101",
    "0.0.0.0:7101",
    "localhost.invalid:7101",
    "127.0.0.1.invalid:7101",
]
LOOPBACK = ["localhost:7101", "127.0.0.1:7101", "127.8.9.10:7101", "[::1]:7101"]


@mock.patch.object(highwater._credentials.TrustStore, "load", mock.Mock())
class Schemes(Case):
    def assert_urls(self, addresses, scheme, **options):
        for module in (highwater, highwater.aio):
            self.assertEqual(module.Client(addresses, **options)._router.nodes, [scheme + node for node in addresses])

    def learned(self, nodes, member, **options):
        client = highwater.Client(nodes, **options)
        client._transport.look_up = mock.Mock()
        status = Response({"members": [{"api": member}]}, HTTPMessage())
        with mock.patch.object(client._discovery, "call", return_value=status):
            run_blocking(client._discovery.refresh())
        return [node for node in client._router.nodes if node not in client._router.listed]

    def test_harmless_addresses_stay_plain(self):
        self.assert_urls(REMOTE + LOOPBACK, "http://")
        self.assert_urls(LOOPBACK, "http://", token="secret", ca_file="ca.crt")
        self.assert_urls([f"http://{node}" for node in REMOTE], "", token="secret", ca_file="ca.crt")

    def test_token_or_ca_selects_https(self):
        with tempfile.NamedTemporaryFile() as empty:  # it may receive a token later
            for options in ({"token": "secret"}, {"token_file": empty.name}, {"ca_file": "ca.crt"}):
                with self.subTest(options):
                    self.assert_urls(REMOTE, "https://", **options)
            for variable in ("HIGHWATER_TOKEN_FILE", "HIGHWATER_CA_CERT"):
                with self.subTest(variable), mock.patch.dict(os.environ, {variable: empty.name}):
                    self.assert_urls(REMOTE, "https://")

    def test_member_is_plain_only_if_every_listed_url_says_so(self):
        for nodes, scheme in [
            ("127.0.0.1:1", "https"),
            ("a.invalid:1", "https"),
            ("https://a.invalid:1", "https"),
            ("127.0.0.1:1,a.invalid:1", "https"),
            ("http://a.invalid:1,b.invalid:1", "https"),
            ("http://a.invalid:1,https://b.invalid:1", "https"),
            ("http://127.0.0.1:1", "http"),
            ("http://a.invalid:1,HTTP://b.invalid:1", "http"),
        ]:
            with self.subTest(nodes):
                self.assertEqual(self.learned(nodes, "member.invalid:1", token="secret"), [f"{scheme}://member.invalid:1"])

    def test_member_stays_plain_on_loopback_or_without_credentials(self):
        self.assertEqual(self.learned("127.0.0.1:1", "127.0.0.1:2", token="secret"), ["http://127.0.0.1:2"])
        self.assertEqual(self.learned("a.invalid:1", "member.invalid:1"), ["http://member.invalid:1"])

    def test_member_cannot_choose_its_scheme(self):
        self.assertEqual(self.learned("127.0.0.1:1", "http://member.invalid:1", token="secret"), [])

    def test_slow_lookup_does_not_hide_the_hint_for_a_plain_node(self):
        failure = last_address_failed("https://a.invalid:1", OSError("timed out"), ssl.SSLError("wrong version number"))

        self.assertRegex(failure.hint, "use http://.*DNS")

    def test_redirect_is_not_followed(self):
        node = self.node()
        target = self.node()
        node.faults.append(say(Reply(307, {}, {"Location": f"http://{target.address}/v1/sequences/photos/leases"})))
        client = highwater.Client(node.address, token="secret", deadline=PATIENCE)
        self.addCleanup(client.close)

        client.lease("photos")

        self.assertEqual((len(node.leases), target.leases), (2, []))
