"""Checks that the histories fail if the product has a fault. Each fault changes what a real node receives or returns."""

import os
import re
import unittest
from unittest import mock

from history import play
from node import Node
from run import SEEDS_WITH_EVERY_STEP


class InjectedFaults(unittest.TestCase):
    def assert_detected(self, method, replacement, violation):
        with mock.patch.object(Node, method, replacement):
            results = (play(os.environ["HIGHWATER_TEST_PROGRAM"], seed) for seed in SEEDS_WITH_EVERY_STEP)
            found = next((result.violation for result in results if result.violation), "every history passed")
        self.assertRegex(found, violation)

    def test_import_that_reads_every_increment_as_1(self):
        def write(node, file, text, write=Node.write):
            return write(node, file, re.sub(r"INCREMENT BY \d+", "INCREMENT BY 1", text))

        self.assert_detected("write", write, "the block .* overlaps")

    def test_node_that_ignores_idempotency_keys(self):
        def request(node, method, path, body, _headers, request=Node._request):
            return request(node, method, path, body, {})

        self.assert_detected("_request", request, "the retry of .* instead of")

    def test_node_that_reports_a_timeout_after_each_change(self):
        def request(node, method, *arguments, request=Node._request):
            response = request(node, method, *arguments)
            return response if method == "GET" else (504, {"detail": "timed out"})

        self.assert_detected("_request", request, "failed on a healthy node: 504")
