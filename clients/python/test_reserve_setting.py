"""The `reserve` setting of both clients, and its precedence."""

import asyncio
import math
import os
import unittest
from unittest import mock

import highwater
import highwater.aio
from highwater.testing import FakeCluster
from test_max_age import settle


def reserve_of(variable, client_options, handle_options, module=highwater):
    with mock.patch.dict(os.environ, HIGHWATER_RESERVE=variable):
        client = module.Client("http://fake.invalid", **client_options)
    return client.sequence("photos", **handle_options)._supply.reserve_seconds


class Setting(unittest.TestCase):
    def test_handle_precedes_client_and_variable(self):
        for variable, client, handle, expected in (
            ("", {}, {}, 0),
            ("1m", {}, {}, 60),
            ("1m", {"reserve": 30}, {}, 30),
            ("1m", {"reserve": 30}, {"reserve": 7.5}, 7.5),
            ("1m", {"reserve": 0}, {}, 0),
            ("1m", {"reserve": 30}, {"reserve": 2}, 0),
            ("1m", {"max_age": 1}, {}, 0),
            ("1m", {"max_age": 1}, {"max_age": math.inf}, 60),
            ("", {"max_age": 1}, {"max_age": math.inf, "reserve": 30}, 30),
            ("", {"reserve": 30}, {"max_age": 0}, 0),
            ("", {"reserve": 30}, {"max_age": 1, "reserve": 0}, 0),
        ):
            for module in (highwater, highwater.aio):
                with self.subTest(module.__name__, variable=variable, client=client, handle=handle):
                    self.assertEqual(reserve_of(variable, client, handle, module), expected)

    def test_reserve_and_max_age_conflict(self):
        both = {"reserve": 30, "max_age": 1}
        for client, handle in ((both, {}), ({}, both), ({"max_age": 1}, {"reserve": 30})):
            self.assertRaisesRegex(ValueError, "both reserve and max_age.*pass", reserve_of, "", client, handle)

    def test_invalid_reserve_is_rejected(self):
        for error, values in ((ValueError, (-1, math.nan, math.inf)), (TypeError, ("15m", True))):
            for value in values:
                self.assertRaisesRegex(error, "^reserve", reserve_of, "", {"reserve": value}, {})
                self.assertRaisesRegex(error, "^reserve", reserve_of, "", {}, {"reserve": value})

    def test_variable_is_a_whole_number_with_a_unit(self):
        for text, seconds in {"0": 0, "0s": 0, "2500ms": 2.5, "90s": 90, "15m": 900, "2h": 7200, "1d": 86400}.items():
            self.assertEqual(reserve_of(text, {}, {}), seconds)
        for text in ("15", "1.5h", "-1s", "1h30m", "15 m", "15M", "m", "15m\n"):
            self.assertRaisesRegex(ValueError, "HIGHWATER_RESERVE.*such as 15m", reserve_of, text, {}, {})

    @mock.patch.dict(os.environ, HIGHWATER_RESERVE="15m")
    def test_fake_cluster_ignores_the_variable(self):
        self.assertEqual(FakeCluster().client().sequence("photos")._supply.reserve_seconds, 0)
        self.assertEqual(FakeCluster().client(reserve=30).sequence("photos")._supply.reserve_seconds, 30)

    def test_open_handle_rejects_another_reserve(self):
        client = FakeCluster().client()
        photos = client.sequence("photos", reserve=30)

        self.assertIs(client.sequence("photos"), photos)
        self.assertIs(client.sequence("photos", reserve=30), photos)
        self.assertRaisesRegex(ValueError, "already open with reserve=30", client.sequence, "photos", reserve=0)

    def test_asyncio_handle_builds_its_reserve(self):
        async def run():
            async with FakeCluster().async_client(reserve=3600) as client:
                await client.create_sequence("photos")
                photos = client.sequence("photos")
                for second in range(20):
                    clock.clock_gettime = clock.monotonic = lambda *_, second=second: 1000.0 + second
                    await photos.next_id()
                    await settle()
                return sum(map(len, await photos.close()))

        clock = mock.Mock(clock_gettime=lambda _: 1000.0)
        with mock.patch("highwater._runtime.time", clock), mock.patch("highwater._sizing.time", clock):
            self.assertGreater(asyncio.run(run()), 3600)
