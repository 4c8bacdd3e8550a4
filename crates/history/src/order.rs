//! Checks ordering (I2), durability (I3) and linearizable reads (I6) in one sweep over send and
//! receive times.
//!
//! If one request completed before another was sent, the later request must not observe or start
//! from a lower mark.

use std::io;

use crate::GapRule;
use crate::findings::Findings;
use crate::ingest::{SequenceSummary, SortedStreams};
use crate::op::{Op, OpKind};

/// The results of the time sweep for one sequence.
#[derive(Debug, Default)]
pub(crate) struct OrderFindings {
    /// Grants that are not above a grant or advance that completed before they were sent.
    pub(crate) order: Findings,
    /// Final reads below an earlier grant or advance.
    pub(crate) lost: Findings,
    /// Reads below an earlier acknowledged write or read, and grants that are not above an earlier
    /// read.
    pub(crate) reads: Findings,
    /// The requests with an unknown outcome, ordered by send time.
    pub(crate) open: Vec<OpenRequest>,
}

/// A request with an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpenRequest {
    /// The highest mark known before the request was sent. The request can have taken effect only
    /// above it.
    pub(crate) floor: Option<u64>,
    /// The request's effect if it was applied.
    pub(crate) kind: OpenKind,
}

/// The possible effect of a request with an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenKind {
    /// It took this many ids.
    Lease(u32),
    /// It raised the mark to this value.
    Advance(u64),
}

impl OpenRequest {
    /// Returns the floor and target of an advance, or `None` for a lease.
    pub(crate) fn advance(&self) -> Option<(Option<u64>, Option<u64>)> {
        match self.kind {
            OpenKind::Advance(to) => Some((self.floor, Some(to))),
            OpenKind::Lease(_) => None,
        }
    }
}

/// Sweeps one sequence's operations in time order.
pub(crate) fn sweep_by_time(
    rule: GapRule,
    number: u32,
    sequence: &SequenceSummary,
    streams: &mut SortedStreams,
) -> io::Result<OrderFindings> {
    let name = &sequence.name;
    let mut findings = OrderFindings::default();
    let mut frontier = Frontier::default();
    while let Some(later) = streams.by_sent.next_of(number)? {
        frontier.advance_to(later.sent_ns, number, sequence, streams)?;
        if sequence.lattice_conflict(&later).is_some() {
            continue;
        }
        // Keep only the earlier operations that `later` falls below. `None` is below every value.
        let highest_write = frontier
            .highest_write
            .as_ref()
            .filter(|op| later.low < op.high);
        let highest_read = frontier
            .highest_read
            .as_ref()
            .filter(|op| later.low < op.high);
        // A cached sequence is not dense: its mark runs ahead of its grants, and its gaps need no
        // explanation.
        let is_dense = rule == GapRule::MustBeExplained;
        match (later.kind, highest_write, highest_read) {
            (OpKind::OpenLease, ..) if is_dense => findings.open.push(OpenRequest {
                floor: frontier.mark(),
                kind: OpenKind::Lease(later.count),
            }),
            (OpKind::OpenAdvance, ..) if is_dense => findings.open.push(OpenRequest {
                floor: frontier.mark(),
                kind: OpenKind::Advance(later.last()),
            }),
            (OpKind::OpenLease | OpKind::OpenAdvance, ..) => {}
            (OpKind::Grant, Some(earlier), _) => findings.order.add(&[earlier, &later], || {
                format!(
                    "I2: a grant of {name} is not above a grant that completed before it started"
                )
            }),
            (OpKind::Grant, None, Some(read)) if is_dense => {
                findings.reads.add(&[read, &later], || {
                    format!(
                        "I6: a grant of {name} is not above a read that completed before it started"
                    )
                });
            }
            (OpKind::Grant, None, _) => {}
            (OpKind::FinalRead, Some(earlier), _) => findings.lost.add(&[earlier, &later], || {
                format!("I3: the final read of {name} is below an acknowledged grant")
            }),
            (OpKind::Advance | OpKind::Read, Some(earlier), _) => {
                findings.reads.add(&[earlier, &later], || {
                    format!(
                        "I6: a read of {name} is below a write that completed before it started"
                    )
                });
            }
            (OpKind::Advance | OpKind::Read | OpKind::FinalRead, None, Some(earlier)) => {
                findings.reads.add(&[earlier, &later], || {
                    format!("I6: a read of {name} is below a read that completed before it started")
                });
            }
            (OpKind::Advance | OpKind::Read | OpKind::FinalRead, None, None) => {}
        }
    }
    // Skip the responses that arrived after the last send. They precede no request.
    while streams.by_received.next_of(number)?.is_some() {}
    Ok(findings)
}

/// The operations with the highest marks among those completed before the sweep's current time.
#[derive(Debug, Default)]
struct Frontier {
    /// The highest grant or advance.
    highest_write: Option<Op>,
    /// The highest read.
    highest_read: Option<Op>,
}

impl Frontier {
    /// Consumes the responses received strictly before `sent_ns`. Events with equal timestamps
    /// count as concurrent.
    fn advance_to(
        &mut self,
        sent_ns: u64,
        number: u32,
        sequence: &SequenceSummary,
        streams: &mut SortedStreams,
    ) -> io::Result<()> {
        let is_before = |op: &&Op| op.sequence == number && op.received_ns < sent_ns;
        while streams.by_received.peek().filter(is_before).is_some() {
            let Some(op) = streams.by_received.next()? else {
                break;
            };
            if sequence.lattice_conflict(&op).is_some() {
                continue;
            }
            let highest = match op.kind {
                OpKind::Grant | OpKind::Advance => &mut self.highest_write,
                _ => &mut self.highest_read,
            };
            if highest.is_none_or(|highest| highest.high < op.high) {
                *highest = Some(op);
            }
        }
        Ok(())
    }

    fn mark(&self) -> Option<u64> {
        let high = |op: Option<Op>| op.and_then(|op| op.high);
        high(self.highest_write).max(high(self.highest_read))
    }
}
