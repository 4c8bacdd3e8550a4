//! Liveness (I10): a connected majority with working disks grants while the other nodes have
//! faults, and every node serves requests once the faults have ended.

use highwater_history::Line;

use super::CheckedRun;

pub(super) fn violations(CheckedRun { run, .. }: &CheckedRun<'_>) -> Vec<String> {
    let unfinished = run.unfinished.as_ref();
    let mut violations: Vec<String> = unfinished
        .map(|why| format!("I10: {why}"))
        .into_iter()
        .collect();
    if let Some(outcome) = &run.seen.minority
        && outcome.longest_pause > outcome.pause_max
    {
        violations.push(format!(
            "I10: a connected majority with working disks granted nothing for {:?}: {:?}",
            outcome.longest_pause, outcome.victims
        ));
    }
    if !run.seen.lines.iter().any(Line::is_grant) {
        violations.push("the run is inconclusive: no ids were granted".to_owned());
    }
    violations
}
