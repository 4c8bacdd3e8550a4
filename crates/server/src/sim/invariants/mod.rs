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

use std::thread;

use highwater_history::{Checker, GapRule, Report, Source, ViolationKind};

use super::observer::Observations;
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

fn check_history(seen: &Observations) -> Report {
    let lines: Vec<String> = seen.lines.iter().map(|line| line.to_json()).collect();
    Checker::new(GapRule::MustBeExplained)
        .source(Source::text("run", lines.join("\n")))
        .check()
        .unwrap()
}

/// Returns the violations of the history and of determinism in a run that is still in progress. It
/// omits gaps, because a request in flight may explain them.
pub(super) fn violations_so_far(seen: &Observations) -> Vec<String> {
    // The checker draws random numbers. On this thread, that would change the rest of the run.
    let report = thread::scope(|scope| scope.spawn(|| check_history(seen)).join());
    let found = report.unwrap().violations.into_iter();
    let found = found.filter(|violation| violation.kind != ViolationKind::Gap);
    let found = found.map(|violation| violation.text);
    found.chain(same_state::violations(seen)).collect()
}

/// Returns a description of every invariant violation in the run.
pub(super) fn violations(run: &Run) -> Vec<String> {
    let report = check_history(&run.seen);
    let checked = CheckedRun { run, report };
    let found = [
        unique::violations(&checked),
        ordered::violations(&checked),
        durable::violations(&checked),
        idempotent::violations(&checked),
        no_gaps::violations(&checked),
        linearizable_reads::violations(&checked),
        no_regression::violations(&checked),
        same_state::violations(&run.seen),
        quorum::violations(&checked),
        identity::violations(&checked),
        // Liveness comes last, because its failure says the least about the cause.
        live::violations(&checked),
    ];
    found.into_iter().flatten().collect()
}
