"""Starts real single-node clusters of the binary that HIGHWATER_TEST_PROGRAM names."""

import json
import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

# Longer than any step takes on a busy machine.
PATIENCE = 40.0
# Prefixes a command, so that its process exits even if the test is killed before its cleanup.
DIES_WITH_TEST = ["setpriv", "--pdeathsig", "KILL"]
PROGRAM = [*DIES_WITH_TEST, os.environ["HIGHWATER_TEST_PROGRAM"]]


def throwaway_environment():
    """Lets a node start without `highwater init`."""
    return {**os.environ, "HIGHWATER_REQUIRE_INIT": "false"}


def cli(*arguments):
    done = subprocess.run([*PROGRAM, *map(str, arguments)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.01)


class Node:
    """A cluster of one node that requires tokens."""

    def __init__(self, case, *arguments, data=None, ca_file=None):
        self.case = case
        self.ca_file = ca_file
        self.directory = case.directory()
        self.admin_token = self.directory / "admin.token"
        data = data or self.directory / "data"
        addresses = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]
        command = ["serve", "--data-dir", data, "--admin-token-file", self.admin_token, *addresses, *arguments]
        log = self.directory / "log"
        with log.open("w") as output:
            self.process = subprocess.Popen([*PROGRAM, *command], env=throwaway_environment(), stdout=output, stderr=output)
        case.addCleanup(self.kill)
        ready = data / "ready.json"
        wait_until(lambda: ready.exists() or self.process.poll() is not None)
        assert ready.exists(), log.read_text()
        self.url = f"{'https' if ca_file else 'http'}://{json.loads(ready.read_text())['api']}"
        self.cli("wait", "--ready")
        self.admin = self.client(self.admin_token)

    def cli(self, *arguments):
        trust = ["--ca-cert", self.ca_file] if self.ca_file else []
        return cli(*arguments, "--url", self.url, "--token-file", self.admin_token, "--timeout", f"{PATIENCE:.0f}s", *trust)

    def cluster_id(self):
        return json.loads(self.cli("cluster", "status", "--json"))["cluster"]

    def token(self, name, *limits):
        """Creates a token that may only lease, and returns its file."""
        file = self.directory / f"{name}.token"
        self.cli("token", "create", name, "--scope", "lease:photos*", "--out", file, *limits)
        return file

    def client(self, token):
        return self.case.client([self.url], token_file=token, ca_file=self.ca_file)

    def kill(self):
        self.process.kill()
        self.process.wait()


class Case(unittest.TestCase):
    def directory(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        return Path(directory.name)

    def client(self, nodes, **options):
        import highwater  # here, so that the conformance runner works without the package

        client = highwater.Client(nodes, deadline=PATIENCE, **options)
        self.addCleanup(client.close)
        return client
