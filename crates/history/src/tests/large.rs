//! Tests with histories that exceed the checker's memory budget.

use proptest::prelude::*;

use super::reference::history;
use super::*;

/// Enough lines to spill many runs.
const LINES: u64 = 200_000;
/// A small fraction of the memory that `LINES` lines need.
const MEMORY_BYTES: usize = 512 * 1024;

fn check_with_memory(lines: &str, memory_bytes: usize) -> Report {
    let checker = Checker::new(GapRule::MustBeExplained).source(Source::text("h", lines));
    checker.memory_bytes(memory_bytes).check().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    #[ignore = "slow: run scripts/test-faults"]
    fn spilling_does_not_change_the_report(lines in history()) {
        prop_assert_eq!(check_with_memory(&text(&lines), 1), check(&lines));
    }
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn faults_in_large_history_are_found_with_and_without_spilling() {
    let all = (1..=LINES).map(|value| {
        // Each request overlaps the next 200 or so, and responses arrive out of order.
        let times = (value * 10, value * 10 + 2_000 + value % 7 * 100);
        match value % 5 {
            0 => keyed(grant(times, value, value), &value.to_string()),
            _ => grant(times, value, value),
        }
    });
    let twice = grant((1_000_000, 1_000_001), 150_000, 150_000);
    let mut lines: Vec<Line> = all.collect();
    lines.insert(7, twice);
    lines.remove(100_000);
    let lines = text(&lines);

    let spilled = check_with_memory(&lines, MEMORY_BYTES);

    assert_eq!(spilled, check_with_memory(&lines, usize::MAX));
    assert_eq!((spilled.overlaps, spilled.gaps_unexplained), (1, 1));
    let witnesses = &spilled.violations[0].witnesses;
    let numbers: Vec<u64> = witnesses.iter().map(|witness| witness.number).collect();
    assert_eq!(numbers, [8, 150_000]);
}
