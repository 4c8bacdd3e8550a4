"""The faults and options of `FakeCluster`.

tests/system/clients/packages/test_parity.py compares it with a real node.
"""

import asyncio
import os
import unittest
from unittest import mock

import highwater
from highwater.testing import FakeCluster, FakeFault
from test_aio import wait_until
from test_highwater import PATIENCE, wait_for_client_threads


class Faults(unittest.TestCase):
    def setUp(self):
        self.cluster = FakeCluster()
        self.client = self.cluster.client(deadline=PATIENCE)
        self.client.create_sequence("photos")
        self.addCleanup(wait_for_client_threads)

    def test_blocking_and_asyncio_clients_share_the_sequences(self):
        photos = self.cluster.async_client(deadline=PATIENCE).sequence("photos")

        self.assertEqual((self.client.sequence("photos").next_id(), asyncio.run(photos.next_id())), (1, 101))
        self.assertEqual(self.cluster.leases, 2)

    def test_each_fault_has_its_outcome_in_both_clients(self):
        async_client = self.cluster.async_client(deadline=PATIENCE)
        asyncio.run(async_client.show("photos"))  # runs the node list check outside the short deadline
        for fault, error, leases in (
            (FakeFault.UNREACHABLE, highwater.Unavailable, 0),
            (FakeFault.NOT_ANSWERED, highwater.UnknownOutcome, 0),
            (FakeFault.ANSWERS_LOST, highwater.UnknownOutcome, 2),
        ):
            with self.subTest(fault=fault):
                self.cluster.set_fault(fault)

                self.assertRaises(error, self.client.lease, "photos", deadline=0.5)
                self.assertRaises(error, asyncio.run, async_client.lease("photos", deadline=0.5))

                self.assertEqual(self.cluster.leases, leases)

    def test_new_client_retries_a_lost_response_until_the_fault_ends(self):
        self.cluster.set_fault(FakeFault.ANSWERS_LOST)

        async def main():
            lease = asyncio.ensure_future(self.cluster.async_client(deadline=PATIENCE).lease("photos"))
            await wait_until(lambda: self.cluster.leases)
            self.cluster.set_fault(None)
            return await lease

        self.assertEqual((asyncio.run(main()).first, self.cluster.leases), (1, 1))

    def test_key_recovers_a_lost_grant(self):
        self.cluster.set_fault("answers_lost")
        self.assertRaises(highwater.UnknownOutcome, self.client.lease, "photos", 3, "order-17", 0.5)
        self.cluster.set_fault(None)

        self.assertEqual(self.client.lease("photos").first, 4)
        self.assertEqual(self.client.lease("photos", 3, "order-17").first, 1)

    def test_buffer_serves_ids_during_an_outage(self):
        photos = self.client.sequence("photos")
        photos.next_id()
        self.cluster.set_fault(FakeFault.UNREACHABLE)

        self.assertEqual(photos.next_ids(99), list(range(2, 101)))
        self.cluster.set_fault(None)
        self.assertEqual(photos.next_id(), 101)

    def test_error_names_the_unknown_sequence(self):
        albums = self.cluster.client(deadline=PATIENCE).sequence("albums")

        self.assertRaisesRegex(highwater.Refused, "`highwater sequence create albums`$", albums.next_id)

    def test_unknown_fault_is_rejected(self):
        self.assertRaises(ValueError, self.cluster.set_fault, "slow")

    def test_connection_settings_are_ignored(self):
        with mock.patch.dict(os.environ, HIGHWATER_URL="ftp://x", HIGHWATER_TOKEN_FILE="/missing"):
            client = self.cluster.client(deadline=PATIENCE, ca_file="/missing", cluster_id=self.cluster.cluster_id)

        self.assertEqual(client.lease("photos").first, 1)
