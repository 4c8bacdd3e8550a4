"""The clients alongside the libraries and interpreters that applications use, against a real node."""

import asyncio
import json
import os
import socket
import subprocess
import sys

import freezegun
import highwater
import highwater.aio
import responses
import time_machine
import vcr
from nodes import PATIENCE, Case, Node

SENTRY = """
import asyncio, json, sys, highwater.aio, sentry_sdk
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.integrations.asyncio import AsyncioIntegration

class Recorder(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        events.extend(filter(None, [envelope.get_event()]))

async def main():
    sentry_sdk.init("http://key@127.0.0.1:1/1", transport=Recorder, integrations=[AsyncioIntegration()])
    with TracerProvider().get_tracer("test").start_as_current_span("request"):
        async with highwater.aio.Client(sys.argv[1], token_file=sys.argv[2], deadline=20) as client:
            return await client.sequence("photos").next_id()

events = []
print(json.dumps([asyncio.run(main()), events], default=str))
"""
BOTH_CLIENTS = """
import asyncio, sys, highwater.aio
options = {"token_file": sys.argv[2], "deadline": 20}
print(highwater.Client(sys.argv[1], **options).sequence("photos").next_id())
print(asyncio.run(highwater.aio.Client(sys.argv[1], **options).sequence("photos").next_id()))
"""


class Neighbors(Case):
    def setUp(self):
        self.node = Node(self)
        self.node.admin.create_sequence("photos")

    def run_script(self, interpreter, script):
        command = [interpreter, "-B", "-c", script, self.node.url, os.fspath(self.node.admin_token)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def first_id(self):
        return self.node.client(self.node.admin_token).sequence("photos").next_id()

    def test_both_clients_run_on_pypy(self):
        self.assertEqual(self.run_script("pypy3", BOTH_CLIENTS).split(), ["1", "101"])

    def test_asyncio_client_works_under_sentry_and_opentelemetry_and_reports_no_error(self):
        self.assertEqual(json.loads(self.run_script(sys.executable, SENTRY)), [1, []])

    def test_http_doubles_replay_no_grant(self):
        ids = []
        cassette = str(self.directory() / "cassette.yaml")
        for _ in range(2):
            with vcr.use_cassette(cassette, match_on=["method", "path"]), responses.RequestsMock():
                ids.append(self.first_id())

        self.assertEqual(ids, [1, 101])

    def test_calls_succeed_and_deadlines_expire_while_time_is_patched(self):
        for patch in (freezegun.freeze_time("2020-01-01", real_asyncio=True), time_machine.travel(0, tick=False)):
            with socket.socket() as refusing, patch:
                refusing.bind(("127.0.0.1", 0))
                url = f"127.0.0.1:{refusing.getsockname()[1]}"

                self.assertGreater(self.first_id(), 0)
                self.assertRaises(highwater.Unavailable, highwater.Client(url, deadline=0.2).lease, "photos")
                lease = highwater.aio.Client(url, deadline=0.2).lease("photos")
                self.assertRaises(highwater.Unavailable, asyncio.run, lease)
