//! Checks uniqueness (I1) and density in one sweep over the ids. It finds overlapping grants, marks
//! that no request can have produced, and gaps.
//!
//! Each gap must consist of the ranges of requests with an unknown outcome. Otherwise it is a lost
//! grant: the cluster granted the range but reported a failure, or the request is missing from the
//! history. A read splits a gap in two, because a range must have ended at the mark that it
//! observed.

use std::io;

use crate::GapRule;
use crate::findings::Findings;
use crate::gap_search::{self, Explanation, GapDemand};
use crate::ingest::{SequenceSummary, SortedStreams};
use crate::lattice::MissingIds;
use crate::op::{Op, OpKind};
use crate::order::{OpenKind, OpenRequest};

/// The results of the id sweep for one sequence.
#[derive(Debug, Default)]
pub(crate) struct ValueFindings {
    /// Grants and advances that overlap an earlier one in id order.
    pub(crate) overlaps: Findings,
    /// Reads of a mark that no request can have produced.
    pub(crate) marks: Findings,
    /// The total number of gaps.
    pub(crate) gaps: u64,
    /// Gaps that no set of requests with an unknown outcome explains.
    pub(crate) unexplained: Findings,
    /// The number of gaps that could be neither explained nor ruled out. They are not violations.
    pub(crate) undecided: u64,
}

/// Ids that no grant or advance covers.
#[derive(Debug)]
struct Gap {
    missing: MissingIds,
    /// The marks below and above the gap.
    marks: (Option<u64>, Option<u64>),
    /// The operations that establish those marks.
    neighbors: (Op, Op),
}

/// Sweeps one sequence's operations in increasing id order.
pub(crate) fn sweep_by_value(
    rule: GapRule,
    number: u32,
    sequence: &mut SequenceSummary,
    open: &[OpenRequest],
    streams: &mut SortedStreams,
) -> io::Result<ValueFindings> {
    let mut sweep = Sweep {
        rule,
        sequence,
        open,
        advances: open.iter().filter_map(OpenRequest::advance).collect(),
        findings: ValueFindings::default(),
        covered: None,
        mark: None,
        gaps: Vec::new(),
    };
    while let Some(op) = streams.by_value.next_of(number)? {
        sweep.add(op);
    }
    Ok(sweep.finish())
}

struct Sweep<'a> {
    rule: GapRule,
    sequence: &'a mut SequenceSummary,
    open: &'a [OpenRequest],
    /// The floor and target of each advance with an unknown outcome.
    advances: Vec<(Option<u64>, Option<u64>)>,
    findings: ValueFindings,
    /// The grant or advance that reaches highest so far.
    covered: Option<Op>,
    /// The highest mark so far and the operation that established it. `None` until an operation
    /// reveals where the history starts.
    mark: Option<(Option<u64>, Op)>,
    gaps: Vec<Gap>,
}

impl Sweep<'_> {
    fn add(&mut self, op: Op) {
        if let Some(reference) = self.sequence.lattice_conflict(&op).copied() {
            self.sequence.record_malformed(&reference, &op);
            return;
        }
        match op.kind {
            // The mark of a cached sequence includes reserved ids that are not granted yet, so such
            // reads are skipped. A read that found no mark is always exact.
            OpKind::Read | OpKind::FinalRead
                if self.rule == GapRule::MustBeExplained || op.high.is_none() =>
            {
                self.observe_mark(op.high, op);
            }
            OpKind::Grant | OpKind::Advance => self.cover(op),
            _ => {}
        }
    }

    fn cover(&mut self, op: Op) {
        let below = self.covered.filter(|covered| op.low < covered.high);
        if let Some(below) = below {
            let name = &self.sequence.name;
            self.findings.overlaps.add(&[&below, &op], || {
                if below.kind == OpKind::Grant && op.kind == OpKind::Grant {
                    format!("I1: two grants of {name} overlap")
                } else {
                    format!("I1: a grant of {name} contains ids that an advance skipped")
                }
            });
        } else if op.kind == OpKind::Advance && self.rule == GapRule::MustBeExplained {
            self.observe_mark(op.low, op);
        } else {
            self.record_gap(op.low, op);
        }
        if self.covered.is_none_or(|covered| covered.high < op.high) {
            self.covered = Some(op);
        }
        if self.mark.is_none_or(|(mark, _)| mark <= op.high) {
            self.mark = Some((op.high, op));
        }
    }

    /// Handles an operation that observed an exact mark.
    fn observe_mark(&mut self, observed: Option<u64>, op: Op) {
        let Some((mark, by)) = self.mark else {
            self.mark = Some((observed, op));
            return;
        };
        if mark == observed {
            return;
        }
        let lattice = &self.sequence.lattice;
        let between = lattice.between(mark, observed);
        let is_reachable = between.map(|missing| missing.last) == observed
            || !lattice.is_known()
            || self
                .advances
                .iter()
                .any(|(floor, to)| *floor <= mark && *to == observed);
        if observed < mark || !is_reachable {
            let name = &self.sequence.name;
            let lines: Vec<&Op> = [&by, &op].into_iter().chain(lattice.evidence()).collect();
            self.findings.marks.add(&lines, || {
                if observed < mark {
                    format!("I6: a read of {name} returned a mark inside a granted range")
                } else {
                    format!(
                        "I6: a read of {name} returned a mark that no request can have produced"
                    )
                }
            });
            return;
        }
        self.record_gap(observed, op);
        self.mark = Some((observed, op));
    }

    /// Records a gap if any ids lie between the current mark and `to`.
    fn record_gap(&mut self, to: Option<u64>, op: Op) {
        let Some((from, by)) = self.mark else {
            return;
        };
        if let Some(missing) = self.sequence.lattice.between(from, to) {
            self.findings.gaps += 1;
            if self.rule == GapRule::MustBeExplained {
                self.gaps.push(Gap {
                    missing,
                    marks: (from, to),
                    neighbors: (by, op),
                });
            }
        }
    }

    fn finish(mut self) -> ValueFindings {
        // An advance with an unknown outcome may have skipped a gap. Such a gap is undecided and
        // consumes no leases.
        let (skipped, gaps): (Vec<Gap>, Vec<Gap>) = std::mem::take(&mut self.gaps)
            .into_iter()
            .partition(|gap| self.may_be_skipped_by_advance(gap));
        self.findings.undecided += u64::try_from(skipped.len()).unwrap_or(u64::MAX);
        for (gap, explanation) in gaps.iter().zip(gap_search::explain(&self.demands(&gaps))) {
            match explanation {
                Explanation::Found => {}
                Explanation::Undecided => self.findings.undecided += 1,
                Explanation::Impossible => {
                    let name = &self.sequence.name;
                    let MissingIds { first, last, .. } = gap.missing;
                    let (below, above) = &gap.neighbors;
                    let evidence = self.sequence.lattice.evidence();
                    let lines: Vec<&Op> = [below, above].into_iter().chain(evidence).collect();
                    self.findings.unexplained.add(&lines, || {
                        format!(
                            "lost grant: no worker received ids {first} to {last} of {name}, and no \
                             request with an unknown outcome explains the gap"
                        )
                    });
                }
            }
        }
        self.findings
    }

    /// Returns the size of each gap and the unknown-outcome leases that first become candidates for
    /// it. A lease lies above everything that completed before it was sent (I2, ordering), so a
    /// candidate for one gap is also a candidate for every higher gap.
    fn demands(&self, gaps: &[Gap]) -> Vec<GapDemand> {
        // The requests are ordered by send time, so their floors increase along with the gaps.
        let mut candidates = self.open.iter().peekable();
        let demand = |gap: &Gap| {
            let mut counts = Vec::new();
            // A floor of `None` is below every gap: nothing had completed before that request.
            while let Some(next) = candidates.next_if(|next| next.floor < Some(gap.missing.first)) {
                if let OpenKind::Lease(count) = next.kind {
                    counts.push(count);
                }
            }
            GapDemand {
                values: gap.missing.values,
                candidates: counts,
            }
        };
        gaps.iter().map(demand).collect()
    }

    /// Returns whether an advance with an unknown outcome may have ended inside this gap.
    fn may_be_skipped_by_advance(&self, gap: &Gap) -> bool {
        let (from, to) = gap.marks;
        let ends_here = |(floor, high): &(Option<u64>, Option<u64>)| {
            *floor <= from && from < *high && *high <= to
        };
        self.advances.iter().any(ends_here)
    }
}
