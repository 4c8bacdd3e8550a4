//! Liveness (I10): every node serves requests once the faults have ended.

use highwater_history::Line;

use super::CheckedRun;

pub(super) fn violations(CheckedRun { run, .. }: &CheckedRun<'_>) -> Vec<String> {
    let unfinished = run.unfinished.as_ref();
    let mut violations: Vec<String> = unfinished
        .map(|why| format!("I10: {why}"))
        .into_iter()
        .collect();
    if !run.seen.lines.iter().any(Line::is_grant) {
        violations.push("the run is inconclusive: no ids were granted".to_owned());
    }
    violations
}
