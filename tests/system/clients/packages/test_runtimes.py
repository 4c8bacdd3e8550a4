"""The client under real uWSGI, gunicorn, gevent and eventlet. scripts/test-system installs them."""

import http.client
import json
import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from nodes import DIES_WITH_TEST, PATIENCE, Case, Node, cli, wait_until
from tools import TOOLS

HERE = Path(__file__).resolve().parent
PYTHON = TOOLS / "python/bin/python"


class RuntimeCase(Case):
    def setUp(self):
        self.assertTrue(PYTHON.exists(), f"{PYTHON} is missing: run scripts/test-system once")

    def start_node(self, tls):
        """Returns a node with the sequence `photos`, and the environment of a worker that uses it."""
        if tls:
            certs = self.directory()
            cli("cert", "ca", "--dir", certs)
            cli("cert", "node", "127.0.0.1", "--name", "node", "--dir", certs)
            node = Node(self, "--tls-cert", certs / "node.crt", "--tls-key", certs / "node.key", ca_file=certs / "ca.crt")
        else:
            node = Node(self)
        node.admin.create_sequence("photos")
        settings = {"HIGHWATER_URL": node.url, "HIGHWATER_TOKEN_FILE": node.token("web"), "HIGHWATER_CA_CERT": node.ca_file}
        return node, {**os.environ, **{name: str(value) for name, value in settings.items() if value}}


class PreforkServers(RuntimeCase):
    def assert_workers_get_distinct_ids(self, command, tls):
        """`command` starts a server and ends with the option that names its listening socket."""
        _, environment = self.start_node(tls)
        log = self.directory() / "log"
        with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
            address = listener.getsockname()
            fd = listener.fileno()
            options = {"cwd": HERE, "env": environment, "pass_fds": [fd], "start_new_session": True}
            command = [*DIES_WITH_TEST, *command, f"fd://{fd}"]
            server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=output, **options)
        self.addCleanup(server.wait)
        self.addCleanup(os.killpg, server.pid, signal.SIGKILL)
        responses = []

        def request(_number):
            with closing(http.client.HTTPConnection(*address, timeout=PATIENCE)) as connection:
                connection.request("GET", "/")
                return json.load(connection.getresponse())

        def two_workers_have_responded():
            with ThreadPoolExecutor(16) as pool:
                responses.extend(pool.map(request, range(32)))
            return len({response["pid"] for response in responses}) >= 2

        try:
            wait_until(two_workers_have_responded)
        except Exception as error:
            raise AssertionError(log.read_text()) from error
        ids = [value for response in responses for value in response["ids"]]
        self.assertEqual(len(ids), len(set(ids)))
        self.assertGreater(min(ids), 100, "the master holds the first range")

    def uwsgi(self, *options):
        common = ["--master", "--no-orphans", "--need-app", "--processes", "3"]
        return ["uwsgi_python3", "--module", "wsgi_app", *common, *options, "--http-socket"]

    def gunicorn(self, *options):
        common = ["--preload", "--workers", "3", "--no-control-socket"]
        return [PYTHON, "-m", "gunicorn", "wsgi_app", *common, *options, "--bind"]

    def test_uwsgi(self):
        self.assert_workers_get_distinct_ids(self.uwsgi(), tls=False)

    def test_uwsgi_with_threads_and_tls(self):
        self.assert_workers_get_distinct_ids(self.uwsgi("--threads", "4"), tls=True)

    def test_gunicorn(self):
        self.assert_workers_get_distinct_ids(self.gunicorn(), tls=False)

    def test_gunicorn_with_gevent_and_tls(self):
        self.assert_workers_get_distinct_ids(self.gunicorn("--worker-class", "gevent"), tls=True)


class GreenCase(RuntimeCase):
    SCENARIOS = (
        "patched_before_import",
        "patched_after_import",
        "patched_after_use",
        "patched_during_a_refill",
        "threads_not_patched",
        "native_threads_run_no_greenlets",
        "native_threads_call_no_log_handlers",
        "native_threads_verify_certificates",
        "exits_while_a_native_refill_hangs",
        "token_file_hangs",
        "first_node_hangs",
        "hedges_past_a_hung_node",
        "native_thread_hedges_past_a_hung_node",
        "select_not_patched",
        "forked_during_a_native_log_write",
        "forked_during_a_green_log_write",
    )

    def assert_scenarios_pass(self, library, tls):
        node, environment = self.start_node(tls)
        for scenario in self.SCENARIOS:
            with self.subTest(scenario=scenario):
                node.process.send_signal(signal.SIGCONT)  # a failed scenario may leave it paused
                command = [*DIES_WITH_TEST, PYTHON, HERE / "green_worker.py", library, scenario, str(node.process.pid)]

                done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE)

                self.assertEqual(done.returncode, 0, done.stderr)


class Gevent(GreenCase):
    SCENARIOS = (*GreenCase.SCENARIOS, "forked_during_requests", "forked_while_a_refill_starts", "forked_while_connecting")

    def test_without_tls(self):
        self.assert_scenarios_pass("gevent", tls=False)

    def test_with_tls(self):
        self.assert_scenarios_pass("gevent", tls=True)


class Eventlet(GreenCase):
    def test_without_tls(self):
        self.assert_scenarios_pass("eventlet", tls=False)

    def test_with_tls(self):
        self.assert_scenarios_pass("eventlet", tls=True)
