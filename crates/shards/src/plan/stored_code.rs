//! Reports the stored code whose call of `currval` is wrong on a converted shard. Only the operator
//! can change that code.

use highwater_common::shell;

use crate::decide::decision::PlannedSequence;
use crate::decide::selection::Selection;
use crate::error::Finding;
use crate::state::survey::Survey;

/// Returns a finding for each object that passes null to `currval`, because a key has no sequence.
pub(super) fn null_lookups(sequence: &PlannedSequence<'_>, selection: &Selection) -> Vec<Finding> {
    let mut problems = Vec::new();
    // A key that becomes native gets its sequence back.
    if sequence.decision.is_native() {
        return problems;
    }
    for part in &sequence.group.parts {
        for key in part.converted.iter().filter(|key| selection.includes(key)) {
            for object in part.survey.currval_calls.readers_of(key) {
                let what =
                    format!("{object} calls currval for {key}, which has no sequence of its own");
                let hint = format!(
                    "define that object again with lastval() or RETURNING, or run `highwater postgres \
                     convert --native --table {}` on all shards",
                    shell::quote(&key.table)
                );
                let cause = format!("currval for {}", key.table);
                problems.push(
                    Finding::new(what, hint)
                        .caused_by(cause, object)
                        .on(part.shard()),
                );
            }
        }
    }
    problems
}

/// Returns a finding for each object whose `currval` fails, or reads whichever sequence its caller's
/// `search_path` has.
pub(super) fn unclear_names(survey: &Survey, selection: &Selection) -> Vec<Finding> {
    // These calls belong to no table that `--table` could select.
    if !selection.tables.is_empty() {
        return Vec::new();
    }
    let problem = |(object, name): &(String, String)| {
        let what = format!(
            "{object} resolves currval('{name}') at each call, and several sequences have that name, or none"
        );
        let hint = "define that object again with pg_catalog.currval('SCHEMA.SEQUENCE')";
        let finding = Finding::new(what, hint).caused_by("unclear currval", object);
        finding.on(&survey.shard)
    };
    let calls = survey.currval_calls.unclear_names.iter();
    calls.map(problem).collect()
}
