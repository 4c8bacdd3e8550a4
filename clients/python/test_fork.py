"""A fork from C runs no Python hooks, so the client must detect it by the process id.

tests/system/clients/packages/test_runtimes.py tests a real fork from C under uWSGI.
"""

import json
import os
import signal
import sys
import threading
import unittest
from unittest import mock

import highwater
from highwater._protocol import Request
from highwater._runtime import Attempt, now, run_blocking
from test_highwater import PATIENCE, Case, Handler, in_threads, wait_for_client_threads


def in_child(work):
    """Returns the result of `work` in a forked child. The client's fork hook finds no clients to reset."""
    reader, writer = os.pipe()
    with mock.patch.object(highwater._fork, "detectors", []):
        child = os.fork()
    if child == 0:
        try:
            signal.alarm(int(PATIENCE / 2))
            os.write(writer, json.dumps(work()).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader) as from_child:
        text = from_child.read()
    os.waitpid(child, 0)
    return json.loads(text or '"the child failed or deadlocked"')


@unittest.skipUnless(hasattr(os, "fork"), "this system has no fork")
class ForkWithoutHooks(Case):
    def setUp(self):
        super().setUp()
        self.server = self.node()
        self.parent = self.client(self.server.address)
        self.photos = self.parent.sequence("photos")
        self.photos.next_id()
        wait_for_client_threads()

    def test_children_use_their_own_ranges_connections_and_keys(self):
        children = [in_child(lambda: self.photos.next_ids(2)) for _ in range(2)]

        self.assertEqual(children, [[101, 102], [201, 202]])
        self.assertEqual(self.photos.next_id(), 2)
        self.assertEqual(self.parent.lease("photos").first, 301)
        self.assertEqual(len(self.server.peers), 3, "the parent keeps its connection")
        self.assertEqual(len(set(self.server.keys())), 4)

    def test_request_that_survives_the_fork_uses_a_new_connection(self):
        # A green thread that pauses between two attempts resumes here.
        request = Request("POST", "/v1/sequences/photos/leases", {"count": 1})
        attempt = Attempt(f"http://{self.server.address}", request, None, now() + PATIENCE)

        status = in_child(lambda: run_blocking(self.parent._router.send(attempt)).status)

        self.assertEqual((status, len(self.server.peers)), (201, 2))

    @unittest.skipUnless(sys.platform == "linux", "only Linux wipes memory at a fork")
    def test_descendant_that_reuses_the_process_id_gets_its_own_range(self):
        with mock.patch.object(os, "getpid", return_value=os.getpid()):
            self.assertEqual(in_child(self.photos.next_id), 101)

    def test_no_call_returns_the_parents_ids(self):
        for call, expected in (
            (self.photos.close, []),
            (self.photos.discard, []),
            (self.parent.close, {"photos": []}),
            (self.photos.try_next_id, None),
        ):
            with self.subTest(call=call):
                self.assertEqual(in_child(call), expected)

    def test_child_ignores_locks_held_in_the_parent(self):
        with self.photos._supply.buffer.lock, self.parent._lock, self.parent._fence.lock:
            leased = in_child(lambda: self.parent.lease("photos").first)
            buffered = in_child(lambda: self.parent.sequence("photos").next_id())

        self.assertEqual((leased, buffered), (101, 102))

    def test_child_does_not_wait_for_the_parents_refill(self):
        arrived = threading.Event()
        release = threading.Event()
        self.addCleanup(release.set)

        def hold(handler, asked):
            arrived.set()
            release.wait(PATIENCE)
            Handler.grant(handler, asked)

        self.server.faults.append(hold)
        self.photos.next_ids(99)
        self.assertTrue(arrived.wait(PATIENCE))

        self.assertEqual(in_child(self.photos.next_id), 101)

    def test_threads_of_a_child_share_one_new_range(self):
        def work():
            taken = []
            in_threads(8, lambda: taken.append(self.photos.next_id()))
            return sorted(taken)

        self.assertEqual(in_child(work), list(range(101, 109)))
