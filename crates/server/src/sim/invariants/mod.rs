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
    let judged = CheckedRun { run, report };
    let found = [
        unique::violations(&judged),
        ordered::violations(&judged),
        durable::violations(&judged),
        idempotent::violations(&judged),
        no_gaps::violations(&judged),
        linearizable_reads::violations(&judged),
        no_regression::violations(&judged),
        same_state::violations(&judged),
        quorum::violations(&judged),
        identity::violations(&judged),
        // Liveness comes last, because its failure says the least about the cause.
        live::violations(&judged),
    ];
    found.into_iter().flatten().collect()
}
