//! No regression of persisted state (I7): a node restarts after a power cut, and its vote never
//! goes backwards.

use std::collections::BTreeMap;

use super::CheckedRun;

pub(super) fn violations(CheckedRun { run, .. }: &CheckedRun<'_>) -> Vec<String> {
    let mut votes = BTreeMap::new();
    let mut violations = Vec::new();
    for start in &run.seen.starts {
        let before = votes.insert(start.node, start.vote);
        if let Some(before) = before
            && start.vote < before
        {
            violations.push(format!(
                "I7: the vote of node {} regressed: {start:?}",
                start.node
            ));
        }
    }
    let ends = run.seen.exits.iter();
    let ends = ends.filter(|end| !end.was_power_cut() && Some(end.node) != run.seen.lost);
    violations
        .extend(ends.map(|end| format!("I7: node {} exited unexpectedly: {}", end.node, end.why)));
    violations
}
