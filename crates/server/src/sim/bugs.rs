//! Checks that the tests detect every injected bug. Otherwise a passing simulation would prove
//! nothing.
//!
//! A bug counts as detected only if the failure contains its symptom, a part of the message of the
//! check that must catch it. The seeds and tests also run without a bug, as ordinary tests.

use super::invariants;
use super::observer::Observations;
use super::processes::{self, Outcome};
use crate::injected_bugs::Bug;

/// The last seed that is tried if the listed one misses its bug.
const SEEDS_MAX: u64 = 32;
/// The last seed that is tried in a search for every bug's first seed.
const SEARCH_SEEDS_MAX: u64 = 200;

const OVERLAP: &str = "I1: two grants of";
const OUT_OF_ORDER: &str = "I2: a grant of";
/// A gap in a sequence without a cache. An unfinished run can report false gaps in the cached one.
const GAP: &str = "of photos, and no request with an unknown outcome explains the gap";
const STALE_READ: &str = "is below a write that completed before it started";
const NO_GRANT: &str = "I10: a connected majority with working disks granted nothing";
const DIVERGED: &str = "I8: after entry";

/// The bugs that the simulation detects, each with a seed that does so and the symptom. A bug has
/// no seed here if only rare seeds detect it. It then has a test instead.
const FOUND_BY_SEED: [(Bug, Option<u64>, &str); 20] = [
    (Bug::RangeEnd, Some(1), "I1: the mark would fall"),
    (Bug::ReplyBeforeCommit, Some(1), OVERLAP),
    (Bug::BatchRenumbered, None, GAP),
    (Bug::SessionsNotInSnapshot, Some(1), DIVERGED),
    (Bug::KeyForgotten, Some(1), "I4: one idempotency key"),
    (Bug::VoteNotSynced, None, "is using an older copy"),
    (Bug::TruncateNotSynced, None, STALE_READ),
    (Bug::WipedNodeVotes, Some(1), "lost its store but is still"),
    (Bug::StateTimeFromClock, Some(1), DIVERGED),
    (Bug::HashOrder, Some(1), OVERLAP),
    (Bug::ReadWithoutLeaderCheck, Some(4), STALE_READ),
    (Bug::UnknownReportedAsRejected, None, GAP),
    (Bug::LinkNotReopened, Some(1), "is not serving requests"),
    (Bug::WindowOpenAfterAdvance, Some(3), OUT_OF_ORDER),
    (Bug::WindowsKept, None, OUT_OF_ORDER),
    (Bug::StaleAcknowledgement, Some(3), STALE_READ),
    (Bug::HistoryNotCompared, Some(3), "I7: a rollback made"),
    (Bug::CopyAccepted, Some(1), "I12: a copy"),
    (Bug::StalledLeaderKept, None, NO_GRANT),
    (Bug::UnreachableLeaderKept, None, NO_GRANT),
];

/// The test that detects each bug, and the symptom. Only rare seeds detect the first 7 bugs, and no
/// seed detects the others. A seed has no time-based sequence, and too few workers to fill a queue.
/// It also rarely produces two leaders within one round trip, or a very brief partition of the
/// leader.
const FOUND_BY_TEST: [(Bug, &str, &str); 17] = [
    (
        Bug::BatchRenumbered,
        "sim::pipelining::leader_crash_with_several_entries_in_flight_applies_each_lease_once",
        "each lease must be applied once",
    ),
    (
        Bug::VoteNotSynced,
        "store::tests::writer::vote_is_acknowledged_only_when_durable",
        "I7: the vote is not durable yet",
    ),
    (
        Bug::TruncateNotSynced,
        "store::tests::writer::truncation_writes_slots_before_removing_records",
        "the slots must be written first",
    ),
    (
        Bug::UnknownReportedAsRejected,
        "batcher::request::tests::request_abandoned_while_queued_is_never_sent",
        "a sent request has an unknown outcome",
    ),
    (
        Bug::WindowsKept,
        "consensus::cached::windows::tests::later_leadership_of_the_same_node_inherits_no_windows",
        "expected a wait for a reservation, got Granted",
    ),
    (
        Bug::StalledLeaderKept,
        "sim::failover::leader_whose_quorum_includes_a_hung_follower_is_replaced",
        NO_GRANT,
    ),
    (
        Bug::UnreachableLeaderKept,
        "sim::unreachable::leader_that_a_majority_cannot_reach_gives_way",
        NO_GRANT,
    ),
    (
        Bug::UnfitCandidateFirst,
        "sim::large_packets::follower_with_the_longest_log_lets_a_connected_majority_go_first",
        "I10: ",
    ),
    (
        Bug::SlowElectionInterrupted,
        "sim::failover::slow_disks_elect_a_leader_in_one_term",
        "I10: the election was interrupted",
    ),
    (
        Bug::DiskNotMeasured,
        "sim::failover::disk_that_has_recovered_does_not_delay_the_next_election",
        "I10: fast disks granted nothing",
    ),
    (
        Bug::DeposedLeaderIgnored,
        "sim::deposed::lease_at_a_deposed_leader_is_above_an_acknowledged_advance_or_import",
        "I2: POST /v1/sequences/orders/leases got",
    ),
    (
        Bug::QueueUnbounded,
        "batcher::tests::full_queue_rejects_a_request_immediately",
        "a request over the limit must fail immediately",
    ),
    (
        Bug::LeaderCheckTooEarly,
        "consensus::read::leader_check::tests::requests_that_arrive_during_a_round_share_the_next_one",
        "a read must not use a round that started before it",
    ),
    (
        Bug::UnconfirmedValuesReused,
        "batcher::cached::tests::values_taken_without_leader_check_are_never_reissued",
        "I2: a discarded value was reissued",
    ),
    (
        Bug::LateReservation,
        "consensus::cached::windows::tests::late_reservation_of_an_earlier_leadership_opens_no_window",
        "expected a wait for a reservation, got Granted",
    ),
    (
        Bug::LeaderClockTrusted,
        "sim::clocks::minority_of_wrong_clocks_neither_skips_ids_nor_stops_leases",
        "an id is from the future",
    ),
    (
        Bug::GrantWithoutClock,
        "table::state::time::tests::entry_without_a_time_grants_nothing",
        "a grant needs a time",
    ),
];

/// Returns whether a run in progress has already shown the symptom of the injected bug, if any.
pub(super) fn has_shown_symptom(seen: &Observations) -> bool {
    let injected = FOUND_BY_SEED.iter().find(|(bug, ..)| bug.is_injected());
    injected.is_some_and(|(.., symptom)| {
        let violations = invariants::violations_so_far(seen);
        violations.iter().any(|text| text.contains(symptom))
    })
}

/// Returns whether a run with `bug` failed with `symptom`, and prints the result.
fn detects(run: &str, outcome: &Outcome, bug: Bug, symptom: &str) -> bool {
    let is_detected = !outcome.success && outcome.stderr.contains(symptom);
    if is_detected {
        println!("{bug:?}: detected by {run}");
    } else {
        println!("{bug:?}: not detected by {run}: {}", outcome.reason());
    }
    is_detected
}

/// Any code change can alter what a seed does. If the listed seed misses its bug, this test tries
/// the other seeds in order, and prints the one to list instead.
///
/// With `HIGHWATER_TEST_SIM_FIRST=1`, it searches from that seed, and includes the bugs that only
/// rare seeds detect. That takes several minutes.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn injected_bugs_are_detected_by_seeds() {
    let from = processes::setting("FIRST");
    let last = from.map_or(SEEDS_MAX, |_| SEARCH_SEEDS_MAX);
    let bugs: Vec<_> = FOUND_BY_SEED
        .into_iter()
        .filter_map(|(bug, listed, symptom)| Some((bug, from.or(listed)?, symptom)))
        .collect();

    let missed = processes::in_parallel(&bugs, |&(bug, first, symptom)| {
        let others = (1..=last).filter(|seed| *seed != first);
        let is_detected = [first].into_iter().chain(others).any(|seed| {
            let outcome = processes::run_seed(seed, Some(bug)).outcome;
            detects(&format!("seed {seed}"), &outcome, bug, symptom)
        });
        (!is_detected).then_some((bug, symptom))
    });

    let missed: Vec<_> = missed.into_iter().flatten().collect();
    assert!(missed.is_empty(), "no seed up to {last} shows {missed:?}");
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn injected_bugs_are_detected_by_tests() {
    let mut missed = FOUND_BY_TEST.to_vec();

    missed.retain(|&(bug, test, symptom)| {
        !detects(test, &processes::run_test(test, bug), bug, symptom)
    });

    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn every_injected_bug_has_a_seed_or_a_test() {
    for bug in Bug::ALL {
        let has_seed = FOUND_BY_SEED
            .iter()
            .any(|(listed, seed, _)| *listed == bug && seed.is_some());
        let has_test = FOUND_BY_TEST.iter().any(|(listed, ..)| *listed == bug);
        assert!(has_seed != has_test, "{bug:?}");
    }
}
