"""The fence with background refills and concurrent leases."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import highwater
from highwater.testing import FakeCluster
from test_highwater import PATIENCE, Case, after, wait_for_client_threads


class FullFence(Case):
    @mock.patch.object(highwater._fence, "_SEQUENCES_MAX", 3)
    def test_forgets_idle_sequences_unless_they_have_a_handle(self) -> None:
        client = FakeCluster().client()
        client.sequence("open")
        for name in ("open", "a", "b", "c", "d", "e"):
            client.create_sequence(name)
            client.lease(name)

        self.assertEqual(set(client._fence._histories), {"open", "d", "e"})


@mock.patch.object(highwater, "REFILL_PAUSE", 0.0)
class Fence(Case):
    def setUp(self):
        super().setUp()
        self.server = self.node()
        self.marks.epoch = 2
        self.owner = self.client(self.server.address)
        self.photos = self.owner.sequence("photos", range_min=10, range_max=10)
        self.photos.next_id()

    def hold_next_lease(self):
        """Returns an event that is set when the lease arrives, and one that lets the node grant it."""
        arrived = threading.Event()
        release = threading.Event()
        self.addCleanup(release.set)
        self.server.faults.append(lambda *request: (arrived.set(), after(release)(*request)))
        return arrived, release

    def test_try_next_id_reports_a_repeated_range_before_any_further_refill(self):
        self.marks.high = 5

        for _ in range(9):
            self.photos.next_id()
            wait_for_client_threads()
        self.photos.discard()

        self.assertRaises(highwater.Fenced, self.photos.try_next_id)
        wait_for_client_threads()
        self.assertEqual(len(self.server.leases), 2)
        self.marks.high = 100
        self.assertEqual(self.photos.next_id(), 101)

    def test_discarded_refill_reports_a_repeated_range(self):
        arrived, release = self.hold_next_lease()
        self.marks.high = 5
        self.photos.next_ids(9)
        self.assertTrue(arrived.wait(PATIENCE))

        self.photos.discard()
        release.set()
        wait_for_client_threads()

        self.assertRaises(highwater.Fenced, self.photos.next_id)

    def test_late_repeated_range_drops_the_range_of_the_refill_that_replaced_it(self):
        arrived, release = self.hold_next_lease()
        self.photos.next_ids(9)
        self.assertTrue(arrived.wait(PATIENCE))
        self.photos.discard()
        self.assertEqual(self.photos.next_id(), 11)

        self.marks.high = 5
        release.set()
        wait_for_client_threads()

        self.assertRaises(highwater.Fenced, self.photos.next_id)

    def test_log_handler_does_not_consume_the_error(self):
        handler = logging.Handler()
        handler.emit = lambda _: self.assertRaises(highwater.Fenced, self.photos.next_id)
        logging.getLogger("highwater").addHandler(handler)
        self.addCleanup(logging.getLogger("highwater").removeHandler, handler)
        self.marks.high = 5

        self.photos.next_ids(9)
        wait_for_client_threads()

        self.assertRaises(highwater.Fenced, self.photos.next_id)

    def test_refill_from_the_old_cluster_is_retried_silently(self):
        self.marks.epoch = 1
        self.photos.next_ids(9)
        wait_for_client_threads()

        self.marks.epoch = 2

        self.assertEqual(self.photos.next_id(), 21)

    def test_grant_of_a_restored_cluster_must_be_above_concurrent_grants_of_the_old_one(self):
        arrived, release = self.hold_next_lease()
        with ThreadPoolExecutor() as pool:
            concurrent = pool.submit(self.owner.lease, "photos", 10)
            self.assertTrue(arrived.wait(PATIENCE))
            self.assertEqual(self.owner.lease("photos", 10).first, 11)

            self.marks.epoch = 3
            self.marks.cluster = "restored"
            self.marks.high = 10
            release.set()

            self.assertRaises(highwater.Fenced, concurrent.result)
