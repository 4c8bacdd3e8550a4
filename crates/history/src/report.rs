//! The checker's report: counts, and a minimal set of lines that demonstrates each kind of
//! violation.

use std::fmt;

use highwater_common::sequence::SequenceName;
use serde::Serialize;

use crate::Line;
use crate::ingest::SequenceSummary;
use crate::order::OrderFindings;
use crate::values::ValueFindings;

/// Whether a correct cluster could have produced the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The checker found no violation.
    Holds,
    /// The history violates at least one invariant.
    Violated,
}

/// The result of checking a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of sequences in the history.
    pub sequences: u64,
    /// The number of granted leases, excluding replays.
    pub grants: u64,
    /// The number of responses that repeated an earlier grant for the same idempotency key.
    pub replays: u64,
    /// The number of reads.
    pub reads: u64,
    /// The number of successful advances.
    pub advances: u64,
    /// The number of requests that were certainly not applied.
    pub not_applied: u64,
    /// The number of requests with an unknown outcome.
    pub unknown: u64,
    /// The number of grants and advances that overlap another one (I1, uniqueness).
    pub overlaps: u64,
    /// The number of grants that are not above every grant and advance that completed before they
    /// were sent (I2, ordering).
    pub order_violations: u64,
    /// The number of final reads below an acknowledged grant or advance (I3, durability).
    pub lost: u64,
    /// The number of grants whose idempotency key had already received a different range (I4,
    /// idempotency).
    pub key_conflicts: u64,
    /// The number of reads with a stale or impossible mark, and of grants that are not above an
    /// earlier read (I6, linearizable reads).
    pub read_violations: u64,
    /// The number of results that do not match their request. These are grants with an invalid
    /// range, the wrong count, or ids that do not fit the sequence's start and increment, and
    /// advances that left the wrong mark.
    pub malformed: u64,
    /// The number of gaps between grants, whether explained or not.
    pub gaps: u64,
    /// The number of gaps that no set of requests with an unknown outcome explains. Each one is a
    /// lost grant. Always 0 if gaps are allowed.
    pub gaps_unexplained: u64,
    /// The number of gaps that the checker could neither explain nor rule out. They do not affect
    /// the verdict.
    pub gaps_undecided: u64,
    /// The earliest violation of each kind in each sequence, up to 100 in total.
    pub violations: Vec<Violation>,
}

/// A violated invariant and the lines that demonstrate it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The kind of violation.
    pub kind: ViolationKind,
    /// The affected sequence.
    pub sequence: SequenceName,
    /// A description of the violation.
    pub text: String,
    /// A minimal set of lines that demonstrates the violation. No line can be removed from it.
    pub witnesses: Vec<Witness>,
}

/// The kind of a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ViolationKind {
    /// An id was granted twice, or was both granted and skipped by an advance (I1, uniqueness).
    Overlap,
    /// A later request received a lower range (I2, ordering).
    Order,
    /// An acknowledged grant is above the final mark (I3, durability).
    Lost,
    /// One idempotency key received two different ranges (I4, idempotency).
    Key,
    /// A read returned a stale or impossible mark, or a later grant was not above it (I6,
    /// linearizable reads).
    Read,
    /// A response does not match its request.
    Malformed,
    /// A gap is not explained by any requests with an unknown outcome.
    Gap,
}

/// A history line and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// The name of the source that contains the line.
    pub source: String,
    /// The line number within the source, starting at 1.
    pub number: u64,
    /// The parsed line.
    pub line: Line,
}

impl Report {
    /// Returns [`Verdict::Holds`] if all violation counts are 0.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let broken = [
            self.overlaps,
            self.order_violations,
            self.lost,
            self.key_conflicts,
            self.read_violations,
            self.malformed,
            self.gaps_unexplained,
        ];
        if broken.iter().all(|count| *count == 0) {
            Verdict::Holds
        } else {
            Verdict::Violated
        }
    }

    pub(crate) fn add(
        &mut self,
        sequence: &SequenceSummary,
        by_time: &OrderFindings,
        by_value: &ValueFindings,
    ) {
        self.sequences += 1;
        self.grants += sequence.lines.grants;
        self.replays += sequence.lines.replays;
        self.reads += sequence.lines.reads;
        self.advances += sequence.lines.advances;
        self.not_applied += sequence.lines.not_applied;
        self.unknown += sequence.lines.unknown;
        self.overlaps += by_value.overlaps.count;
        self.order_violations += by_time.order.count;
        self.lost += by_time.lost.count;
        self.key_conflicts += sequence.key_conflicts.count;
        self.read_violations += by_time.reads.count + by_value.marks.count;
        self.malformed += sequence.malformed.count;
        self.gaps += by_value.gaps;
        self.gaps_unexplained += by_value.unexplained.count;
        self.gaps_undecided += by_value.undecided;
    }

    /// Returns the witness lines of all listed violations in order, without duplicates.
    pub fn witnesses(&self) -> Vec<&Witness> {
        let mut seen = std::collections::BTreeSet::new();
        let all = self
            .violations
            .iter()
            .flat_map(|violation| &violation.witnesses);
        all.filter(|witness| seen.insert((&witness.source, witness.number)))
            .collect()
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        for witness in &self.witnesses {
            write!(f, "\n  {witness}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            source,
            number,
            line,
        } = self;
        write!(f, "{source}:{number} {}", line.to_json())
    }
}
