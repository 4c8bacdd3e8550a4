"""Handles with a `max_age`, on a clock that moves only when a test advances it."""

import asyncio
import math
import os
import unittest
from unittest import mock

import highwater
from highwater.testing import FakeCluster
from test_fork import in_child
from test_highwater import PATIENCE, in_threads, wait_for_client_threads


async def settle():
    """Runs all tasks until they block. The fake cluster does no I/O, so a fixed number of turns suffices."""
    for _ in range(30):
        await asyncio.sleep(0)


class Expiry(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.time = 1000.0
        self.latency = 0
        self.counts = []
        clock = mock.Mock(clock_gettime=lambda _: self.time, monotonic=lambda: self.time)
        for module in (highwater._runtime, highwater._sizing):
            patch = mock.patch.object(module, "time", clock)
            patch.start()
            self.addCleanup(patch.stop)
        self.client = FakeCluster().async_client(deadline=PATIENCE)
        await self.client.create_sequence("photos")
        self.responses = asyncio.Semaphore(1000)
        lease_range = self.client._lease_range

        async def delayed_lease(name, count, *arguments):
            self.counts.append(count)
            grant = await lease_range(name, count, *arguments)
            await self.responses.acquire()
            self.time += self.latency
            return grant

        self.client._lease_range = delayed_lease

    async def start(self, call):
        task = asyncio.create_task(call)
        await settle()
        return task

    async def test_range_expires_max_age_after_its_lease_was_sent(self):
        photos = self.client.sequence("photos", max_age=1)
        self.latency = 0.5
        self.assertEqual([await photos.next_id(), photos.try_next_id()], [1, 2])
        self.time += 0.5
        await settle()

        self.assertEqual(self.counts, [100])
        self.assertEqual([photos.try_next_id(), await photos.next_id()], [None, 101])

    async def test_range_expires_while_its_successor_is_in_flight(self):
        photos = self.client.sequence("photos", max_age=1)
        self.responses = asyncio.Semaphore(1)
        await photos.next_id()
        self.time += 0.875
        self.assertEqual([photos.try_next_id(), photos.try_next_id()], [2, 3])
        self.time += 0.125

        self.assertIsNone(photos.try_next_id())

    async def test_steady_caller_never_waits_and_its_ranges_shrink(self):
        photos = self.client.sequence("photos", max_age=1)
        await photos.next_id()
        for _ in range(40):
            self.time += 0.125
            self.assertIsNotNone(photos.try_next_id())
            await settle()

        self.assertEqual(self.counts, [100, 7, 6, 6, 6, 6, 6])

    async def take_steadily(self, photos, calls, pause):
        """Returns the ids, and leaves `pause` seconds before each call."""
        ids = []
        for _ in range(calls):
            self.time += pause
            ids.append(await photos.next_id())
            await settle()
            self.assertIsNone(photos._supply._refill)
        return ids

    async def test_quiet_worker_leases_one_id_per_call(self):
        ids = await self.take_steadily(self.client.sequence("photos", max_age=1), 5, pause=2)

        self.assertEqual((ids, self.counts), ([1, 101, 102, 103, 104], [100, 1, 1, 1, 1]))

    async def test_poll_of_a_quiet_worker_starts_a_refill(self):
        photos = self.client.sequence("photos", max_age=1)
        await self.take_steadily(photos, 2, pause=2)

        self.assertIsNone(photos.try_next_id())
        await settle()

        self.assertEqual(photos.try_next_id(), 102)

    async def test_range_min_applies_until_its_ids_would_expire(self):
        await self.take_steadily(self.client.sequence("photos", max_age=1, range_min=30_000), 400, pause=0.01)

        self.assertEqual((self.counts[0], max(self.counts[1:])), (30_000, 80))

    async def test_range_min_applies_to_every_range_if_max_age_is_long_enough(self):
        await self.take_steadily(self.client.sequence("photos", max_age=3600, range_min=300), 600, pause=1)

        self.assertEqual(self.counts, [300, 300, 300])

    async def test_outage_does_not_shrink_the_next_range(self) -> None:
        photos = self.client.sequence("photos", max_age=1)
        await photos.next_ids(50)
        self.time += 0.125
        with mock.patch.object(self.client, "_lease_range", side_effect=highwater.Unavailable("down")):
            with self.assertLogs("highwater"):
                with self.assertRaises(highwater.Unavailable):
                    await photos.next_ids(51)
                wait_for_client_threads()
        self.time += 60

        await photos.next_id()

        self.assertEqual(self.counts[:2], [100, 200])

    async def test_ranges_double_in_a_burst_after_a_quiet_period(self):
        photos = self.client.sequence("photos", max_age=1)
        await self.take_steadily(photos, 2, pause=2)

        ids = await self.take_steadily(photos, 100, pause=0.001)

        self.assertEqual((ids, self.counts[:8]), (list(range(102, 202)), [100, 1, 2, 4, 8, 16, 32, 64]))

    async def test_slow_cluster_gets_one_lease_per_call(self):
        photos = self.client.sequence("photos", max_age=1)
        self.latency = 2
        self.assertEqual([await photos.next_id(), await photos.next_id()], [1, 101])
        await settle()
        self.assertEqual(len(self.counts), 2)

        self.latency = 0
        self.assertIsNone(photos.try_next_id())
        await settle()
        self.assertEqual(photos.try_next_id(), 102)

    async def test_ranges_that_expire_in_flight_are_not_sized_for_a_burst(self) -> None:
        photos = self.client.sequence("photos", max_age=1)
        self.latency = 10
        for _ in range(2):
            await asyncio.gather(photos.next_id(), photos.next_ids(49))

        await photos.next_id()

        self.assertEqual(self.counts, [100, 4, 46, 2])

    async def test_zero_shares_one_exact_lease_among_the_waiters(self):
        photos = self.client.sequence("photos", max_age=0, range_min=50)
        ids = await asyncio.gather(photos.next_id(), photos.next_ids(3), photos.next_id())
        self.assertIsNone(photos.try_next_id())
        await settle()

        self.assertEqual((ids, self.counts), ([1, [2, 3, 4], 5], [1, 4]))

    async def test_zero_does_not_use_the_lease_of_an_earlier_cancelled_call(self):
        photos = self.client.sequence("photos", max_age=0)
        self.responses = asyncio.Semaphore(0)
        (await self.start(photos.next_id())).cancel()
        (await self.start(photos.next_ids(50))).cancel()
        later = await self.start(photos.next_id())
        self.responses.release()
        self.responses.release()

        self.assertEqual((await later, self.counts), (2, [1, 1]))

    async def test_later_calls_do_not_starve_a_call_that_needs_several_leases(self):
        photos = self.client.sequence("photos", max_age=1, range_max=2)
        self.responses = asyncio.Semaphore(2)
        self.latency = 2
        large = await self.start(photos.next_ids(5))
        small = await self.start(photos.next_id())
        self.assertIsNone(photos.try_next_id())
        self.responses.release()
        self.responses.release()

        self.assertEqual((await large, await small), ([1, 2, 3, 4, 5], 6))

    async def test_discard_and_fork_revoke_the_ids_of_a_call_that_has_not_returned(self):
        photos = self.client.sequence("photos", max_age=0)
        for revoke, expected in ((photos.discard, 2), (self.client._fork.reset, 4)):
            self.responses = asyncio.Semaphore(0)
            call = await self.start(photos.next_id())
            photos._supply._refill.add_done_callback(lambda _, revoke=revoke: revoke())
            self.responses.release()
            self.responses.release()

            self.assertEqual(await call, expected)

    async def test_repeated_prefetch_drops_the_ids_that_have_not_expired(self):
        photos = self.client.sequence("photos", max_age=1)
        await photos.next_id()
        self.client._fence._histories["photos"].highest = 101
        self.time += 0.875
        await photos.next_id()
        await settle()

        with self.assertRaises(highwater.Fenced):
            await photos.next_id()
        self.assertEqual(len(self.counts), 2)


class Blocking(unittest.TestCase):
    def setUp(self):
        self.cluster = FakeCluster()
        self.client = self.cluster.client(deadline=PATIENCE, max_age=0)
        self.addCleanup(self.client.close)
        self.client.create_sequence("photos")

    def test_zero_orders_the_calls_of_all_handles_and_leaves_no_gap(self):
        handles = [highwater.Sequence(self.client, "photos") for _ in range(2)]
        returned = [0]

        def take():
            for photos in handles * 10:
                highest = max(returned)
                value = photos.next_id()
                returned.append(value)
                self.assertGreater(value, highest)

        in_threads(8, take)
        self.assertEqual(sorted(returned), list(range(161)))

    @unittest.skipUnless(hasattr(os, "fork"), "this system has no fork")
    def test_forked_child_keeps_the_limit(self):
        photos = self.client.sequence("photos")

        self.assertEqual(in_child(lambda: [photos.next_id(), photos.try_next_id()]), [1, None])

    def test_poll_with_zero_does_not_repeat_an_outdated_error(self):
        albums = self.client.sequence("albums")
        self.assertRaises(highwater.Refused, albums.next_id)
        self.cluster.client(deadline=PATIENCE).create_sequence("albums")

        self.assertEqual([albums.try_next_id(), albums.next_id()], [None, 1])

    def test_open_handle_rejects_another_max_age(self):
        photos = self.client.sequence("photos", max_age=math.inf)

        self.assertIs(self.client.sequence("photos"), photos)
        self.assertRaisesRegex(ValueError, "already open with max_age=inf", self.client.sequence, "photos", max_age=0)

    def test_invalid_max_age_is_rejected(self):
        for value, error in ((-1, ValueError), (math.nan, ValueError), ("1", TypeError), (False, TypeError)):
            self.assertRaisesRegex(error, "max_age", self.cluster.client, max_age=value)
            self.assertRaisesRegex(error, "max_age", self.client.sequence, "photos", max_age=value)
