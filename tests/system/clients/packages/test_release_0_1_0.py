"""Runs the tests of release 0.1.0 against the current Python client."""

import sys
import unittest

from tools import ROOT

sys.path.insert(0, str(ROOT / "tests/compat/0.1.0"))
import test_python_client  # noqa: E402

# This test continues to lease after a repeat, which fences the sequence until the client is created again.
unittest.expectedFailure(test_python_client.Fence.test_what_is_asked_for_after_an_answer_has_to_be_above_it)


def load_tests(loader, _tests, _pattern):
    return loader.loadTestsFromModule(test_python_client)
