//! Runs all rules over a history. Lines may arrive in any order.
//!
//! `ingest` sorts the lines. For each sequence, `order` then sweeps the operations by time and
//! `values` sweeps them by id.

use std::io;

use highwater_common::sequence::SequenceName;

use crate::findings::{Example, Findings};
use crate::ingest::Ingester;
use crate::line::Line;
use crate::report::{Report, ViolationKind};
use crate::{order, values};

/// The maximum number of violations listed in a report. All violations are counted.
/// Test: `report_counts_all_violations_and_lists_100`.
const VIOLATIONS_SHOWN_MAX: usize = 100;

/// How the checker treats gaps between grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapRule {
    /// Every gap must be explained by requests with an unknown outcome, and any other gap is a lost
    /// grant. Use this rule if the history contains every request to its sequences.
    ///
    /// A sequence that a read reports as cached or time-based is always checked as
    /// [`GapRule::Allowed`].
    MustBeExplained,
    /// Gaps are counted but are not violations, and a read may report a mark above later grants.
    /// Use this rule for cached sequences, or if clients outside the history also leased ids.
    Allowed,
}

/// Collects lines and then evaluates all rules.
#[derive(Debug)]
pub(crate) struct Evaluator {
    rule: GapRule,
    ingester: Ingester,
}

/// A violation and the lines that demonstrate it, not yet minimized.
#[derive(Debug)]
pub(crate) struct RawViolation {
    pub(crate) kind: ViolationKind,
    pub(crate) sequence: SequenceName,
    /// The number of violations of this kind in this sequence.
    pub(crate) count: u64,
    pub(crate) text: String,
    pub(crate) entries: Vec<u64>,
}

impl Evaluator {
    pub(crate) fn new(rule: GapRule, memory_bytes: usize) -> Self {
        Self {
            rule,
            ingester: Ingester::new(memory_bytes),
        }
    }

    /// Adds a line. `entry` is its index across all sources.
    pub(crate) fn add(&mut self, entry: u64, line: &Line) -> io::Result<()> {
        self.ingester.add(entry, line)
    }

    /// Returns the number of distinct sequences so far.
    pub(crate) fn sequence_count(&self) -> usize {
        self.ingester.sequence_count()
    }

    /// Returns a report with all counts, and the violations to list in it.
    pub(crate) fn evaluate(self) -> io::Result<(Report, Vec<RawViolation>)> {
        let (mut sequences, mut streams) = self.ingester.sorted()?;
        let mut report = Report::default();
        let mut found = Vec::new();
        for (number, sequence) in (0..).zip(&mut sequences) {
            let rule = if sequence.cached {
                GapRule::Allowed
            } else {
                self.rule
            };
            let by_time = order::sweep_by_time(rule, number, sequence, &mut streams)?;
            let open = &by_time.open;
            let by_value = values::sweep_by_value(rule, number, sequence, open, &mut streams)?;
            report.add(sequence, &by_time, &by_value);
            let mut reads = by_time.reads;
            reads.merge(by_value.marks);
            for (kind, findings) in [
                (ViolationKind::Overlap, by_value.overlaps),
                (ViolationKind::Order, by_time.order),
                (ViolationKind::Lost, by_time.lost),
                (
                    ViolationKind::Key,
                    std::mem::take(&mut sequence.key_conflicts),
                ),
                (ViolationKind::Read, reads),
                (
                    ViolationKind::Malformed,
                    std::mem::take(&mut sequence.malformed),
                ),
                (ViolationKind::Gap, by_value.unexplained),
            ] {
                let Findings { count, example } = findings;
                if let Some(Example {
                    text, mut entries, ..
                }) = example
                    && found.len() < VIOLATIONS_SHOWN_MAX
                {
                    entries.sort_unstable();
                    entries.dedup();
                    found.push(RawViolation {
                        kind,
                        sequence: sequence.name.clone(),
                        count,
                        text,
                        entries,
                    });
                }
            }
        }
        Ok((report, found))
    }
}
