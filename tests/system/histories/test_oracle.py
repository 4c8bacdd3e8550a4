import unittest

from oracle import Oracle, Violation


class OracleTest(unittest.TestCase):
    def setUp(self):
        self.oracle = Oracle()
        self.oracle.receive("photos", 101, 200, 1)

    def test_accepts_adjacent_ranges_blocks_and_other_names(self):
        self.oracle.receive("photos", 201, 201, 1)
        self.oracle.receive("photos", 251, 301, 50)
        self.oracle.receive("photos", 100, 100, 1)
        self.oracle.receive("albums", 101, 200, 1)

    def test_detects_repeated_id(self):
        for first, last in [(200, 200), (90, 101), (150, 150), (1, 300)]:
            self.assertRaises(Violation, self.oracle.receive, "photos", first, last, 1)

    def test_detects_block_that_reaches_an_earlier_id(self):
        self.assertRaises(Violation, self.oracle.receive, "photos", 249, 249, 50)

    def test_detects_id_in_an_earlier_block(self):
        self.oracle.receive("photos", 300, 300, 50)
        self.assertRaises(Violation, self.oracle.receive, "photos", 251, 251, 1)

    def test_detects_id_or_block_below_a_declared_mark(self):
        self.oracle.declare("photos", 1000)
        self.assertRaises(Violation, self.oracle.receive, "photos", 1000, 1000, 1)
        self.assertRaises(Violation, self.oracle.receive, "photos", 1049, 1049, 50)

    def test_chosen_next_value_exempts_only_the_block_below_it(self):
        self.oracle.choose_next("photos", 210)
        self.assertRaises(Violation, self.oracle.receive, "photos", 209, 209, 50)
        self.oracle.receive("photos", 210, 210, 50)
        self.assertRaises(Violation, self.oracle.receive, "photos", 259, 259, 50)

    def test_retry_must_get_its_first_range_until_the_cluster_is_replaced(self):
        self.assertFalse(self.oracle.is_replay("photos", "key", None))
        self.assertFalse(self.oracle.is_replay("photos", "key", (1, 3)))
        self.assertFalse(self.oracle.is_replay("albums", "key", (4, 6)))
        self.assertTrue(self.oracle.is_replay("photos", "key", (1, 3)))
        for granted in [(4, 6), None]:
            self.assertRaises(Violation, self.oracle.is_replay, "photos", "key", granted)
        self.oracle.forget_keys()
        self.assertFalse(self.oracle.is_replay("photos", "key", (7, 9)))
