//! The invariants that every run must satisfy, one per module. The checker behind
//! `highwater verify` checks the workers' history.

mod durable;
mod idempotent;
mod identity;
mod linearizable_reads;
mod live;
mod no_gaps;
mod no_regression;
mod ordered;
mod quorum;
mod same_state;
mod unique;

use highwater_history::{Checker, GapRule, Report, Source, ViolationKind};

use super::run::Run;

/// A run and the checker's report on its history.
struct CheckedRun<'a> {
    run: &'a Run,
    report: Report,
}

impl CheckedRun<'_> {
    /// Returns the checker's violations of these kinds, each with the operations that demonstrate
    /// it.
    fn violations_of(&self, kinds: &[ViolationKind]) -> Vec<String> {
        let found = self.report.violations.iter();
        let found = found.filter(|violation| kinds.contains(&violation.kind));
        found.map(ToString::to_string).collect()
    }
}

/// Returns a description of every invariant violation in the run.
pub(super) fn violations(run: &Run) -> Vec<String> {
    let lines: Vec<String> = run.seen.lines.iter().map(|line| line.to_json()).collect();
    let report = Checker::new(GapRule::MustBeExplained)
        .source(Source::text("run", lines.join("\n")))
        .check()
        .unwrap();
    let checked = CheckedRun { run, report };
    let found = [
        unique::violations(&checked),
        ordered::violations(&checked),
        durable::violations(&checked),
        idempotent::violations(&checked),
        no_gaps::violations(&checked),
        linearizable_reads::violations(&checked),
        no_regression::violations(&checked),
        same_state::violations(&checked),
        quorum::violations(&checked),
        identity::violations(&checked),
        // Liveness comes last, because its failure says the least about the cause.
        live::violations(&checked),
    ];
    found.into_iter().flatten().collect()
}
