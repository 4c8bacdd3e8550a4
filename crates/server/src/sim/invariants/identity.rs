//! Peer identity (I12): a node that has lost its vote and log no longer participates.

use super::CheckedRun;

pub(super) fn violations(CheckedRun { run, .. }: &CheckedRun<'_>) -> Vec<String> {
    let Some(lost) = run.seen.lost else {
        return Vec::new();
    };
    let refused = run
        .seen
        .exits
        .iter()
        .any(|end| end.node == lost && !end.was_power_cut());
    if refused {
        return Vec::new();
    }
    vec![format!(
        "I12: node {lost} lost its store but is still running"
    )]
}
