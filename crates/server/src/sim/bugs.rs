//! Checks that the tests detect every injected bug. Otherwise a passing simulation would prove
//! nothing.

use super::processes::{self, SeedResult};
use crate::injected_bugs::Bug;

/// The number of seeds within which each bug must be detected.
const SEEDS_MAX: u64 = 200;

/// The first seed that detects each bug. Any code change can alter what a seed does, in which case
/// other seeds are tried.
///
/// Almost any seed detects the bugs listed with seed 1, so every test run checks them. It also
/// checks `StaleAcknowledgement`, which shows that the delay faults work.
const FOUND_BY: [(Bug, u64); 18] = [
    (Bug::RangeEnd, 1),
    (Bug::ReplyBeforeCommit, 3),
    (Bug::BatchRenumbered, 13),
    (Bug::SessionsNotInSnapshot, 1),
    (Bug::KeyForgotten, 1),
    (Bug::VoteNotSynced, 8),
    (Bug::TruncateNotSynced, 141),
    (Bug::WipedNodeVotes, 7),
    (Bug::StateTimeFromClock, 1),
    (Bug::HashOrder, 1),
    (Bug::ReadWithoutLeaderCheck, 4),
    (Bug::UnknownReportedAsRejected, 24),
    (Bug::LinkNotReopened, 1),
    (Bug::WindowOpenAfterAdvance, 1),
    (Bug::WindowsKept, 1),
    (Bug::StaleAcknowledgement, 1),
    (Bug::HistoryNotCompared, 3),
    (Bug::CopyAccepted, 3),
];

/// The bugs that unit tests detect instead. The simulation has too few workers to fill a queue. It
/// also rarely produces two leaders within one round trip, or a very brief partition of the leader.
const FOUND_BY_TEST: [(Bug, &str); 4] = [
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
        println!("| `{bug:?}` | {} | {} |", found.seed, found.reason());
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
fn docs_list_every_injected_bug_with_its_seed() {
    let page = include_str!("../../../../docs/internals/testing.md");

    for bug in Bug::ALL {
        let name = format!("`{bug:?}`");
        match FOUND_BY.iter().find(|(known, _)| *known == bug) {
            Some((_, seed)) => {
                let row = format!("| {name} | {seed} |");
                assert!(
                    page.contains(&row),
                    "docs/internals/testing.md has no row {row}"
                );
            }
            None => assert!(FOUND_BY_TEST.iter().any(|(known, _)| *known == bug)),
        }
        assert!(
            1 < page.matches(&name).count(),
            "docs/internals/testing.md does not list {name} under a guarantee"
        );
    }
}
