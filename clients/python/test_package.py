"""Range sizes, logging, the fast path and the names that the package exports."""

import errno
import logging
import mmap
import os
import pickle
import subprocess
import sys
import typing
import unittest
from pathlib import Path
from unittest import mock

import highwater
from test_fork import in_child
from test_highwater import PATIENCE, Case, lose, problem, say, wait_for_client_threads


class ServerCase(Case):
    def setUp(self):
        super().setUp()
        self.server = self.node()

    def connect(self, **options):
        client = highwater.Client([self.server.address], deadline=PATIENCE, **options)
        self.addCleanup(client.close)
        return client


class RangeSizes(ServerCase):
    def test_range_max_limits_every_lease(self):
        photos = self.connect(range_max=7).sequence("photos")

        self.assertEqual(photos.next_ids(30) + [photos.next_id() for _ in range(30)], list(range(1, 61)))
        self.assertEqual(set(self.server.counts()), {7})

    def test_first_range_follows_the_bounds_of_the_handle_and_then_of_the_client(self):
        for client_bounds, handle_bounds, expected in (
            ({"range_min": 500}, {}, 500),
            ({"range_min": 500}, {"range_max": 20}, 20),
            ({"range_max": 20}, {"range_min": 500}, 500),
            ({"range_max": 20}, {"range_min": 1}, 20),
            ({}, {"range_min": 2_000_000}, 2_000_000),
        ):
            with self.subTest(client=client_bounds, handle=handle_bounds):
                self.marks.max_lease = 2_000_000
                self.connect(**client_bounds).sequence("photos", **handle_bounds).next_id()

                self.assertEqual(self.server.counts()[-1], expected)

    def test_max_lease_takes_precedence_over_range_min(self):
        self.marks.max_lease = 30
        photos = self.connect(range_min=500).sequence("photos")

        photos.next_id()

        self.assertEqual(photos.close(), [range(2, 31)])

    def test_invalid_bounds_are_rejected(self):
        for bounds, error in (
            ({"range_min": 0}, ValueError),
            ({"range_max": 2**32}, ValueError),
            ({"range_min": 6, "range_max": 5}, ValueError),
            ({"range_max": 1e3}, TypeError),
            ({"range_min": True}, TypeError),
        ):
            with self.subTest(bounds=bounds):
                self.assertRaisesRegex(error, "range_m", self.connect, **bounds)
                self.assertRaisesRegex(error, "range_m", self.connect().sequence, "photos", **bounds)

    def test_open_handle_rejects_other_bounds(self):
        client = self.connect()
        photos = client.sequence("photos", range_max=50)

        self.assertIs(client.sequence("photos"), photos)
        self.assertIs(client.sequence("photos", range_min=10, range_max=50), photos)
        with self.assertRaisesRegex(ValueError, "already open with range_min=10 and range_max=50"):
            client.sequence("photos", range_max=60)
        photos.close()
        self.assertIsNot(client.sequence("photos", range_max=60), photos)

    @mock.patch.object(highwater, "RANGE_MAX", 50)
    def test_assigned_constant_takes_effect(self):
        photos = self.connect().sequence("photos")

        for _ in range(200):
            photos.next_id()

        self.assertEqual(max(self.server.counts()), 50)


class FastPath(ServerCase):
    def test_refill_starts_exactly_at_the_threshold(self):
        photos = self.connect().sequence("photos")
        for calls, leases in ((79, 1), (1, 2)):
            for _ in range(calls):
                photos.next_id()
            wait_for_client_threads()

            self.assertEqual(len(self.server.leases), leases)

    def test_mixed_calls_follow_the_increment_without_gaps(self):
        self.marks.increment = 3
        photos, taken = self.connect().sequence("photos"), []

        for count in range(1, 60):
            taken += [photos.next_id() for _ in range(count)] + photos.next_ids(count)
            taken.append(photos.try_next_id() or photos.next_id())
        taken += [value for unused in photos.close() for value in unused]

        self.assertEqual(taken, list(range(3, self.marks.high + 1, 3)))
        self.assertRaises(highwater.Closed, photos.next_id)

    @unittest.skipUnless(hasattr(os, "fork"), "this system has no fork")
    def test_fork_is_detected_if_the_system_rejects_or_ignores_wipe_on_fork(self):
        for error in (OSError(errno.EINVAL, "invalid advice"), None):

            class Page(mmap.mmap):
                madvise = mock.Mock(side_effect=error)

            with self.subTest(error=error), mock.patch.object(mmap, "mmap", Page):
                photos = self.connect().sequence("photos")
                first = photos.next_id()

                self.assertEqual(in_child(photos.next_id), first + 100)
                self.assertEqual(photos.next_id(), first + 1)

    @unittest.skipUnless(hasattr(os, "fork"), "this system has no fork")
    def test_fork_resets_a_handle_that_was_constructed_directly(self):
        photos = highwater.Sequence(self.connect(), "photos")
        photos.next_id()

        self.assertEqual(in_child(photos.next_id), 101)


class Logging(ServerCase):
    def test_retries_refills_and_failures_are_logged_without_the_token(self):
        photos = self.connect(token="s3cret").sequence("photos")
        self.server.faults.extend([say(problem(401, "unauthenticated")), lose])

        with self.assertLogs("highwater", logging.DEBUG) as logs:
            self.assertRaises(highwater.Refused, photos.next_id)
            photos.next_id()

        text = "\n".join(logs.output)
        self.assertIn("WARNING:highwater:cannot refill photos, 0 buffered ids left", text)
        self.assertRegex(text, "DEBUG:highwater:POST /v1/sequences/photos/leases failed: .* no complete response")
        self.assertIn("DEBUG:highwater:leased 100 ids of photos: 1 to 100", text)
        self.assertNotIn("s3cret", text)

    def test_no_lock_is_held_while_a_handler_runs(self):
        client, blocked = self.connect(), []
        photos = client.sequence("photos")

        def take_each_lock(record):
            for lock in (photos._lock, client._lock, client._fence.lock, client._transport._lock):
                if lock.acquire(timeout=PATIENCE / 10):
                    lock.release()
                else:
                    blocked.append(record)
            return True

        self.marks.max_lease = 60
        self.server.faults.append(say(problem(403, "denied")))
        with self.assertLogs("highwater", logging.DEBUG):
            logging.getLogger("highwater").handlers[0].addFilter(take_each_lock)
            self.assertRaises(highwater.Refused, photos.next_id)
            photos.next_id()

        self.assertEqual(blocked, [])

    def test_malformed_token_is_rejected_without_being_shown(self):
        with self.assertRaisesRegex(ValueError, "line break") as raised:
            self.connect(token="s3cret\n")

        self.assertNotIn("s3cret", str(raised.exception))


class Exports(unittest.TestCase):
    def test_errors_and_grants_survive_pickling_under_their_public_names(self):
        for name in ("HighwaterError", "Refused", "Unavailable", "UnknownOutcome", "Fenced", "Closed"):
            data = pickle.dumps(getattr(highwater, name)("text", {"code": "retired"}))
            error = pickle.loads(data)

            self.assertNotIn(b"_errors", data)
            self.assertEqual((type(error).__name__, str(error), error.code), (name, "text", "retired"))
        grant = highwater.Grant("photos", 1, 3, 3, 1, 1, "c", 2, 7, cached=False, node=3)
        self.assertEqual(pickle.loads(pickle.dumps(grant)), grant)

    def test_annotations_of_results_can_be_resolved(self):
        for result in (highwater.Grant, highwater.SequenceInfo, highwater.AdvanceResult):
            self.assertIs(typing.get_type_hints(result)["sequence"], str)

    def test_import_loads_no_optional_module(self):
        optional = {"asyncio", *(f"highwater.{name}" for name in ("aio", "testing", "django", "sqlalchemy"))}
        script = f"import sys, highwater; print(sorted({optional} & sys.modules.keys()))"
        directory = os.path.dirname(os.path.abspath(__file__))

        self.assertEqual(subprocess.check_output([sys.executable, "-c", script], cwd=directory, text=True), "[]\n")

    def test_licenses_match_those_of_the_repository(self):
        here = Path(__file__).resolve().parent
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            self.assertEqual((here / name).read_text(), (here.parents[1] / name).read_text())
