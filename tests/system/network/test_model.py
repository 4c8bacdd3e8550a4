"""Checks the model, case by case, and the parts of a trial that need no cluster."""

import unittest
from signal import SIGKILL

from client import Grant, Size, repeated_id
from faults import (
    BlackHole,
    BlockedOutput,
    Delay,
    Dns,
    DnsFailure,
    Down,
    Frozen,
    Loss,
    LostConnections,
    NoNewConnections,
    OccasionalLoss,
    OccasionalQueryLoss,
    Restart,
    SlowDisk,
    Verdict,
    all_pairs,
    both_ways,
    of_kind,
    one_way,
)
from harmless import draw_phase
from model import Model
from schedule import Draw
from tolerance import silence_timeout_ms, spare_silence_ms

NODES = frozenset([1, 2, 3])
EVERY_PAIR = all_pairs(NODES)
FIRST_DOWN = Down(frozenset([1]), SIGKILL)
SECOND_RESTARTS = Restart(frozenset([2]), SIGKILL)
FULL_TABLE = NoNewConnections(EVERY_PAIR, Verdict.DROP)


def allowance(*states, size=3, seconds=10):
    """Returns how long after the last state begins a majority has working links, or None."""
    model = Model(range(1, size + 1))
    for number, faults in enumerate(states, 1):
        now = number * seconds
        model.leave(now)
        model.enter(faults, now)
    since = model.majority_linked_from()
    return None if since is None else max(0, since - now)


class Links(unittest.TestCase):
    def test_majority_must_run(self):
        self.assertEqual(allowance([FIRST_DOWN]), 0)
        self.assertIsNone(allowance([FIRST_DOWN, Frozen(frozenset([2]))]))

    def test_damage_in_one_direction_breaks_a_link(self):
        for fault in BlackHole(one_way([2], [3]), 1450), Loss(one_way([3], [2]), 5):
            self.assertEqual(allowance([fault]), 0)
            self.assertIsNone(allowance([fault, FIRST_DOWN]))

    def test_majority_needs_links_among_all_its_nodes(self):
        hole = BlackHole(both_ways([1, 2], [3, 4, 5]), 1450)
        self.assertEqual(allowance([hole], size=5), 0)
        self.assertIsNone(allowance([hole, Loss(both_ways([3], [4]), 100)], size=5))

    def test_blocked_output_breaks_no_link(self):
        self.assertEqual(allowance([BlockedOutput(NODES), FIRST_DOWN, SECOND_RESTARTS]), 0)


class Connections(unittest.TestCase):
    def test_established_connections_outlast_a_full_table(self):
        self.assertEqual(allowance([FULL_TABLE], [FULL_TABLE, FIRST_DOWN]), 0)

    def test_lost_connections_return_only_if_new_ones_pass(self):
        lost = LostConnections(EVERY_PAIR, Verdict.RESET)
        self.assertEqual(allowance([lost]), 0)
        self.assertIsNone(allowance([FULL_TABLE, lost], [FULL_TABLE]))
        self.assertEqual(allowance([lost], [lost, FULL_TABLE]), 0)

    def test_any_interruption_may_close_a_connection(self):
        for fault in Loss(EVERY_PAIR, 5), BlackHole(EVERY_PAIR, 1450), Frozen(frozenset([2])), SECOND_RESTARTS:
            self.assertIsNone(allowance([FULL_TABLE, fault], [FULL_TABLE, FIRST_DOWN]), fault)

    def test_connection_takes_time_to_become_established(self):
        states = [SECOND_RESTARTS], [FULL_TABLE, FIRST_DOWN]
        self.assertEqual(allowance(*states), 0)
        self.assertIsNone(allowance(*states, seconds=1))


class Lookups(unittest.TestCase):
    def test_running_nodes_need_no_dns(self):
        for failure in DnsFailure:
            self.assertEqual(allowance([Dns(NODES, failure), LostConnections(EVERY_PAIR, Verdict.DROP)]), 0)

    def test_starting_node_needs_its_lookups(self):
        expected = {DnsFailure.FIRST_SILENT: 10, DnsFailure.SLOW: 4, DnsFailure.BOTH_SILENT: None, DnsFailure.SERVFAIL: None}
        for failure, seconds in expected.items():
            self.assertEqual(allowance([Dns(NODES, failure), FIRST_DOWN, SECOND_RESTARTS]), seconds)

    def test_dropped_query_delays_a_node_after_dns_returns(self):
        self.assertEqual(allowance([Dns(NODES, DnsFailure.BOTH_SILENT), SECOND_RESTARTS], [FIRST_DOWN]), 5)


class HarmlessPhases(unittest.TestCase):
    PHASES = [draw_phase(seed, size) for seed in range(1, 201) for size in (3, 5)]

    def test_timeout_is_that_of_the_manual(self):
        self.assertEqual([silence_timeout_ms(round_trip) for round_trip in (0, 30, 200)], [240, 240, 920])

    def test_disks_and_freezes_share_the_spare_silence(self):
        for phase in self.PHASES:
            round_trip = sum(fault.round_trip_ms for fault in of_kind(Delay, phase.early))
            fsync = sum(fault.fsync_ms for fault in of_kind(SlowDisk, phase.late))
            freeze = max((freeze.milliseconds for freeze in phase.freezes), default=0)
            spare = spare_silence_ms(round_trip, len(of_kind(OccasionalLoss, phase.late)))
            self.assertLessEqual(2 * fsync + freeze, spare, phase)

    def test_slow_disk_has_a_delay(self):
        # The preloaded library would block the fsync for a delay of 0.
        self.assertTrue(all(fault.fsync_ms > 0 for phase in self.PHASES for fault in of_kind(SlowDisk, phase.late)))

    def test_seeds_of_ci_draw_every_kind_of_fault(self):
        phases = [draw_phase(seed, size) for seed in (6, 7) for size in (3, 5)]
        kinds = {type(fault) for phase in phases for fault in phase.early + phase.late}
        self.assertEqual(kinds, {Delay, OccasionalLoss, OccasionalQueryLoss, SlowDisk})
        self.assertTrue(any(phase.freezes for phase in phases))

    def test_seed_determines_the_phase(self):
        self.assertEqual(str(draw_phase(1, 5)), str(draw_phase(1, 5)))
        self.assertNotEqual(str(draw_phase(1, 5)), str(draw_phase(2, 5)))


class Tools(unittest.TestCase):
    def test_seed_determines_the_schedule(self):
        def text(seed):
            return [str(step) for step in Draw(seed, 5).schedule()]

        self.assertEqual(text(1), text(1))
        self.assertNotEqual(text(1), text(2))

    def test_overlapping_ranges_are_detected(self):
        def grants(*ranges):
            return [Grant(1, Size.SINGLE, 0, 0, [each]) for each in ranges]

        self.assertIsNone(repeated_id(grants((4, 4), (1, 3))))
        self.assertEqual(repeated_id(grants((3, 4), (1, 3))), 3)
