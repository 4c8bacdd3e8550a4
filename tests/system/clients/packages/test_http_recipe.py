"""Runs examples/lease.py, the worker of "Retry a lease" in the HTTP reference, against real nodes."""

import json
import os
import runpy
import shlex
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

from cluster import Cluster, claim_port
from nodes import PATIENCE, Case, Node, cli, wait_until
from pages import block, commands
from tools import ROOT

PAGE = (ROOT / "docs/reference/http-api.md").read_text()
((COMMAND, OUTPUT),) = commands(block(PAGE, "Retry a lease", "console"))
EXAMPLE = runpy.run_path(str(ROOT / "examples/lease.py"))
Worker = EXAMPLE["Worker"]
LeaseError = EXAMPLE["LeaseError"]
# The page's first example has leased these ids.
LEASED_BEFORE = 1000


def cluster_id(cluster):
    return json.loads(cluster.cli("cluster", "status", "--json"))["cluster"]


class Restarts(Case):
    def setUp(self):
        self.cluster = Cluster(self)
        self.cluster.cli("sequence", "create", "photos")
        variables = {"HIGHWATER_URL": ",".join(self.cluster.urls), "HIGHWATER_CLUSTER_ID": cluster_id(self.cluster)}
        environment = mock.patch.dict(os.environ, variables)
        environment.start()
        self.addCleanup(environment.stop)
        self.stop = threading.Event()

    def lease_until_stopped(self, ids):
        worker = Worker("photos")
        while not self.stop.is_set():
            ids += worker.lease(3, timeout=PATIENCE)

    def restart_gracefully(self, member):
        member.process.terminate()
        self.assertEqual(member.process.wait(PATIENCE), 0)
        member.kill()
        self.cluster.start(member)
        self.cluster.wait_until_ready()

    def test_no_lease_fails_and_no_id_is_repeated_or_skipped(self):
        ids_by_worker = [[] for _ in range(4)]

        def wait_for_leases():
            for worker, ids in zip(workers, ids_by_worker):
                before = len(ids)
                wait_until(lambda worker=worker, ids=ids, before=before: worker.done() or len(ids) > before + 30)

        with ThreadPoolExecutor(len(ids_by_worker)) as pool:
            workers = [pool.submit(self.lease_until_stopped, ids) for ids in ids_by_worker]
            try:
                wait_for_leases()
                for _ in range(3):
                    self.cluster.kill_leader()
                    wait_for_leases()
                for member in self.cluster.members:
                    self.restart_gracefully(member)
                    wait_for_leases()
            finally:
                self.stop.set()

        self.assertEqual([worker.exception() for worker in workers], [None] * len(workers))
        ids = sorted(id for own in ids_by_worker for id in own)
        self.assertEqual([id for expected, id in enumerate(ids, 1) if id != expected][:10], [])


class Failures(Case):
    def setUp(self):
        self.node = self.start_node()
        self.variables = self.variables_for(self.node)

    def start_node(self, *arguments, **options):
        node = Node(self, *arguments, **options)
        node.cli("sequence", "create", "photos")
        node.cli("lease", "photos", LEASED_BEFORE)
        return node

    def variables_for(self, node):
        return {"HIGHWATER_CLUSTER_ID": node.cluster_id(), "HIGHWATER_TOKEN_FILE": str(node.token("web"))}

    def run_command(self, *urls, **variables):
        """Runs the page's command. `-S` hides every package outside the standard library."""
        program, *arguments = shlex.split(COMMAND)
        self.assertEqual(program, "python3")
        environment = self.variables | {"HIGHWATER_URL": ",".join(urls)} | variables
        command = [sys.executable, "-S", *arguments]
        return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=PATIENCE)

    def assert_prints_the_documented_ids(self, *urls, **variables):
        done = self.run_command(*urls, **variables)
        self.assertEqual((done.returncode, done.stdout), (0, OUTPUT), done.stderr)

    def assert_fails_with(self, message, *urls, **variables):
        done = self.run_command(*urls, **variables)
        self.assertEqual((done.returncode, done.stdout), (1, ""), done.stderr)
        self.assertIn(message, done.stderr)
        self.assertNotIn("Traceback", done.stderr)
        return done.stderr

    def worker(self, *urls, sequence="photos"):
        environment = mock.patch.dict(os.environ, self.variables | {"HIGHWATER_URL": ",".join(urls)})
        environment.start()
        self.addCleanup(environment.stop)
        return Worker(sequence)

    def closed_url(self):
        return f"http://127.0.0.1:{claim_port(self)}"

    def proxy(self, target, edit=lambda status, body: (status, body), dropped_header=None, retry_after=None):
        """Starts a proxy with the prefix /ids. Returns its URL, and a list that receives each status of `target`."""
        statuses = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                headers = {name: value for name, value in self.headers.items() if name != dropped_header}
                with closing(HTTPConnection(target.removeprefix("http://"), timeout=PATIENCE)) as connection:
                    connection.request("POST", self.path.split("/ids", 1)[1], headers=headers)
                    response = connection.getresponse()
                    statuses.append(response.status)
                    status, body = edit(response.status, response.read())
                self.send_response(status)
                if pause := retry_after or response.headers["Retry-After"]:
                    self.send_header("Retry-After", pause)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}/ids", statuses

    def test_node_of_another_cluster_is_left_and_grants_nothing(self):
        other = Cluster(self, size=1)
        other.cli("sequence", "create", "photos")

        self.assert_fails_with("other_cluster", *other.urls)
        self.assert_prints_the_documented_ids(*other.urls, self.node.url)

        self.assertEqual(other.cli("next", "photos"), "1\n")

    def test_grant_of_another_cluster_is_not_used(self):
        other = Cluster(self, size=1)
        other.cli("sequence", "create", "photos")
        url, _ = self.proxy(other.urls[0], dropped_header="Highwater-Cluster")

        self.assert_fails_with("the grant is from another cluster", url)
        self.assert_prints_the_documented_ids(url, self.node.url)

    def test_stopped_and_frozen_nodes_are_left(self):
        frozen = Node(self)
        frozen.process.send_signal(signal.SIGSTOP)

        self.assert_prints_the_documented_ids(self.closed_url(), frozen.url, self.node.url)

    def test_grant_that_a_proxy_replaces_with_its_error_leaves_no_gap(self):
        bodies = [b"<html>Bad Gateway</html>", b'{"message": "Bad Gateway"}', b"502", b"\xff"]
        proxies = [self.proxy(self.node.url, lambda *_, body=body: (502, body)) for body in bodies]

        self.assert_prints_the_documented_ids(*(url for url, _ in proxies), self.node.url)

        wait_until(lambda: all(statuses for _, statuses in proxies))

    def test_next_lease_starts_at_the_node_that_granted(self):
        stopped = self.closed_url()
        worker = self.worker(stopped, self.node.url)

        worker.lease(1, timeout=PATIENCE)

        self.assertEqual(worker.urls, [self.node.url, stopped])

    def test_quota_is_retried_after_its_pause(self):
        self.variables["HIGHWATER_TOKEN_FILE"] = str(self.node.token("slow", "--requests-per-second", 1))
        url, statuses = self.proxy(self.node.url)
        worker = self.worker(url)

        def lease_is_limited():
            statuses.clear()
            worker.lease(1, timeout=PATIENCE)
            return 429 in statuses

        wait_until(lease_is_limited)

        self.assertEqual(statuses.count(429), 1)

    def test_retry_after_may_be_a_date(self):
        busy = json.dumps({"code": "busy", "retryable": True}).encode()
        # A node is retried only if its pause ends before the lease's deadline.
        for retry_after, is_retried in [
            ("1", True),
            ("3600000", False),
            ("Sun, 06 Nov 1994 08:49:37 GMT", True),
            ("Fri, 31 Dec 9999 23:59:59 GMT", False),
            ("Fri Dec 31 23:59:59 9999", False),
            ("soon", True),
        ]:
            with self.subTest(retry_after):
                failures = [(503, busy)]

                def fail_once(*response, failures=failures):
                    return failures.pop() if failures else response

                url, _ = self.proxy(self.node.url, fail_once, retry_after=retry_after)
                worker = self.worker(url)

                if is_retried:
                    self.assertEqual(len(worker.lease(1, timeout=PATIENCE)), 1)
                else:
                    self.assertRaisesRegex(LeaseError, "busy", worker.lease, 1, timeout=PATIENCE)

    def test_lease_fails_once_each_node_has_rejected_it(self):
        proxies = [self.proxy(self.node.url) for _ in range(2)]
        worker = self.worker(*(url for url, _ in proxies), sequence="photos-typo")

        with self.assertRaisesRegex(LeaseError, "unknown_sequence"):
            worker.lease(1, timeout=PATIENCE)

        self.assertEqual([statuses.count(404) for _, statuses in proxies], [1, 1])

    def test_lease_fails_at_its_deadline(self):
        with self.assertRaisesRegex(LeaseError, "refused"):
            self.worker(self.closed_url()).lease(1, timeout=1)

    def test_repeated_ids_stop_the_worker_permanently(self):
        grants = []

        def repeat_second_grant(status, body):
            if status == 201:
                grants.append(body)
            return status, grants[0] if len(grants) == 2 else body

        url, _ = self.proxy(self.node.url, repeat_second_grant)
        worker = self.worker(url)
        worker.lease(1, timeout=PATIENCE)

        for _ in range(2):
            with self.assertRaisesRegex(LeaseError, "repeated ids"):
                worker.lease(1, timeout=PATIENCE)

    def test_range_has_the_increment_and_ids_above_2_to_the_53(self):
        start = 2**63
        self.node.cli("sequence", "create", "photos:wide", "--start", start, "--increment", 5, "--max-value", 2**64 - 1)

        ids = self.worker(self.node.url, sequence="photos:wide").lease(2, timeout=PATIENCE)

        self.assertEqual(list(ids), [start, start + 5])

    def test_proxy_variables_are_ignored(self):
        self.assert_prints_the_documented_ids(self.node.url, http_proxy=self.closed_url())

    def test_only_a_node_with_a_certificate_of_the_ca_is_used(self):
        nodes = []
        for _ in range(2):
            certs = self.directory()
            cli("cert", "ca", "--dir", certs)
            cli("cert", "node", "127.0.0.1", "--name", "node", "--dir", certs)
            tls = ["--tls-cert", certs / "node.crt", "--tls-key", certs / "node.key"]
            nodes.append(self.start_node(*tls, ca_file=certs / "ca.crt"))
        trusted, untrusted = nodes
        self.variables = self.variables_for(trusted) | {"HIGHWATER_CA_CERT": str(trusted.ca_file)}

        self.assert_prints_the_documented_ids(untrusted.url, trusted.url)

        with self.assertRaisesRegex(LeaseError, "CERTIFICATE_VERIFY_FAILED|timed out"):
            self.worker(untrusted.url).lease(1, timeout=1)

    def test_wrong_setting_is_named_and_no_token_is_printed(self):
        token = self.node.admin_token.read_text().strip()

        self.assert_fails_with("HIGHWATER_CLUSTER_ID", self.node.url, HIGHWATER_CLUSTER_ID="")
        self.assert_fails_with("HIGHWATER_URL", self.node.url.removeprefix("http://"))
        self.assert_fails_with("HIGHWATER_CA_CERT", self.node.url, HIGHWATER_CA_CERT="/nonexistent/ca.crt")
        error = self.assert_fails_with("HIGHWATER_TOKEN_FILE", self.node.url, HIGHWATER_TOKEN_FILE=token)
        error += self.assert_fails_with("HIGHWATER_URL", f"http://web:{token}@127.0.0.1")

        self.assertNotIn(token, error)

    def test_token_file_may_have_a_byte_order_mark_and_white_space(self):
        file = Path(self.variables["HIGHWATER_TOKEN_FILE"])
        token = file.read_text().strip()
        worker = self.worker(self.node.url)

        for text in [token, f"{token}\r\n", f"\n {token}\t\n\n", f"\ufeff{token}\r\n"]:
            with self.subTest(text):
                file.write_bytes(text.encode())

                self.assertEqual(len(worker.lease(1, timeout=PATIENCE)), 1)

    def test_token_file_with_other_content_is_rejected_and_not_quoted(self):
        file = Path(self.variables["HIGHWATER_TOKEN_FILE"])
        token = file.read_text().strip()
        texts = [
            f"# comment\n{token}\n",
            f"{token}\n{token}",
            f"{token}\r{token}",
            f"{token}\n old",
            f"{token}\0",
            f"“{token}”",
        ]

        for content in [*(text.encode() for text in texts), token.encode("utf-16"), token.encode() + b"\xff"]:
            with self.subTest(content):
                file.write_bytes(content)

                self.assertNotIn(token, self.assert_fails_with("HIGHWATER_TOKEN_FILE", self.node.url))
                # An application may log the traceback, or the representation of each error in its chain.
                with self.assertRaises(LeaseError) as raised:
                    self.worker(self.node.url).lease(1, timeout=PATIENCE)
                self.assertIsNone(raised.exception.__context__)

    def test_cluster_id_may_have_white_space_around_it(self):
        self.assert_prints_the_documented_ids(self.node.url, HIGHWATER_CLUSTER_ID=f"\ufeff {self.node.cluster_id()}\r\n")
