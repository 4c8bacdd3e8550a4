//! No grant without a quorum (I11): a node that is partitioned from the majority for the whole
//! duration of a request does not grant it.

use highwater_history::Operation;

use super::CheckedRun;

pub(super) fn violations(CheckedRun { run, .. }: &CheckedRun<'_>) -> Vec<String> {
    let granted = run.seen.lines.iter().filter(|line| {
        // Skip keyed leases, which may replay an earlier grant.
        line.is_grant() && matches!(line.operation, Operation::Lease { key: None, .. })
    });
    let alone = granted.filter_map(|line| {
        let node = line.node?;
        let cut_off = run.cut_off.iter().find(|cut_off| {
            cut_off.node == node
                && cut_off.begins_ns <= line.sent_ns
                && line.received_ns <= cut_off.ends_ns
        });
        cut_off.map(|_| {
            format!(
                "I11: node {node} granted {} while partitioned",
                line.to_json()
            )
        })
    });
    alone.collect()
}
