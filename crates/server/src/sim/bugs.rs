//! Checks that the tests detect every injected bug. Otherwise a passing simulation would prove
//! nothing.

use super::processes::{self, SeedResult};
use crate::injected_bugs::Bug;

/// The number of seeds within which each bug must be detected.
const SEEDS_MAX: u64 = 200;

/// The first seed that detects each bug, and the symptom. Any code change can alter what a seed does, in which case
/// other seeds are tried.
///
/// Almost any seed detects the bugs listed with seed 1, so every test run checks them. It also
/// checks `StaleAcknowledgement`, which shows that the delay faults work.
const FOUND_BY: [(Bug, u64); 18] = [
    // The mark would decrease (I1).
    (Bug::RangeEnd, 1),
    // Two grants share ids (I1).
    (Bug::ReplyBeforeCommit, 3),
    // An unexplained gap (I5).
    (Bug::BatchRenumbered, 13),
    // An unexplained gap (I5).
    (Bug::SessionsNotInSnapshot, 1),
    // One key gets two ranges (I4).
    (Bug::KeyForgotten, 1),
    // A restarted node is rejected as rolled back (I7).
    (Bug::VoteNotSynced, 8),
    // A stale read (I6).
    (Bug::TruncateNotSynced, 141),
    // A node forgets its vote (I7).
    (Bug::WipedNodeVotes, 7),
    // Replicas diverge (I8).
    (Bug::StateTimeFromClock, 1),
    // Two grants share ids (I1).
    (Bug::HashOrder, 1),
    // A stale read (I6).
    (Bug::ReadWithoutLeaderCheck, 4),
    // An unexplained gap (I5).
    (Bug::UnknownReportedAsRejected, 24),
    // An unexplained gap (I5).
    (Bug::LinkNotReopened, 1),
    // A grant is out of order (I2).
    (Bug::WindowOpenAfterAdvance, 1),
    // A grant is out of order (I2).
    (Bug::WindowsKept, 1),
    // A deposed leader returns a stale read (I6).
    (Bug::StaleAcknowledgement, 1),
    // Rolled-back nodes make an intact node exit (I7).
    (Bug::HistoryNotCompared, 3),
    // A copy replaces a running member (I12).
    (Bug::CopyAccepted, 3),
];

/// The bugs that other tests detect instead. A seed has no time-based sequence, and too few workers
/// to fill a queue. It also rarely produces two leaders within one round trip, or a very brief
/// partition of the leader.
const FOUND_BY_TEST: [(Bug, &str); 6] = [
    (
        Bug::QueueUnbounded,
        "batcher::tests::full_queue_rejects_a_request_immediately",
    ),
    (
        Bug::LeaderCheckTooEarly,
        "consensus::read::leader_check::tests::requests_that_arrive_during_a_round_share_the_next_one",
    ),
    (
        Bug::UnconfirmedValuesReused,
        "batcher::cached::tests::values_taken_without_leader_check_are_never_reissued",
    ),
    (
        Bug::LateReservation,
        "consensus::cached::windows::tests::late_reservation_of_an_earlier_leadership_opens_no_window",
    ),
    (
        Bug::LeaderClockTrusted,
        "sim::clocks::minority_of_wrong_clocks_neither_skips_ids_nor_stops_leases",
    ),
    (
        Bug::GrantWithoutClock,
        "table::state::time::tests::entry_without_a_time_grants_nothing",
    ),
];

/// Returns the first run that detects `bug`. Starts at seed `from`, wraps around, and runs two
/// seeds at a time.
fn find_failing_seed(bug: Bug, from: u64) -> Option<SeedResult> {
    let seeds = (from..=SEEDS_MAX).chain(1..from);
    let seeds: Vec<_> = seeds.map(|seed| (seed, Some(bug))).collect();
    seeds.chunks(2).find_map(|seeds| {
        let ended = processes::run_all(seeds);
        ended.into_iter().find(|ended| !ended.holds)
    })
}

/// With `HIGHWATER_TEST_SIM_FIRST=1`, checks every bug and prints the first seed that detects it.
/// That takes several minutes.
#[test]
fn injected_bugs_are_detected() {
    let from = processes::setting("FIRST");
    let wanted = FOUND_BY
        .iter()
        .filter(|(bug, known)| from.is_some() || *known == 1 || *bug == Bug::StaleAcknowledgement);
    let first = wanted.map(|(bug, known)| (from.unwrap_or(*known), Some(*bug)));
    let first: Vec<_> = first.collect();
    let found = processes::run_all(&first);

    for (seed, bug) in first.into_iter().map(|(seed, bug)| (seed, bug.unwrap())) {
        let at_once = found
            .iter()
            .find(|ended| ended.bug == Some(bug) && !ended.holds);
        let found = at_once
            .cloned()
            .or_else(|| find_failing_seed(bug, seed + 1));
        let found =
            found.unwrap_or_else(|| panic!("{bug:?} was not detected in {SEEDS_MAX} seeds"));
        println!("{bug:?}: seed {}: {}", found.seed, found.reason());
    }

    for (bug, test) in FOUND_BY_TEST {
        let found = processes::run_test(test, Some(bug));
        assert!(!found.success, "{bug:?} was not detected by {test}");
        assert!(
            processes::run_test(test, None).success,
            "{test} also fails without the injected bug"
        );
    }
}

#[test]
fn every_injected_bug_has_a_seed_or_a_test() {
    for bug in Bug::ALL {
        let has_seed = FOUND_BY.iter().any(|(known, _)| *known == bug);
        let has_test = FOUND_BY_TEST.iter().any(|(known, _)| *known == bug);
        assert!(has_seed != has_test, "{bug:?}");
    }
}
