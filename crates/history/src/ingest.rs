//! Converts lines to operations and sorts them by value, send time and receive time for the sweeps.
//!
//! This stage also detects lines that are malformed in isolation, and merges lines that share an
//! idempotency key into one request.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::mem;

use highwater_common::sequence::SequenceName;

use crate::findings::Findings;
use crate::keys::{KeyGroup, Occurrence};
use crate::lattice::{Lattice, range_increment};
use crate::line::{AdvanceOutcome, LeaseOutcome, Line, Mark, Operation};
use crate::op::{Op, OpKind};
use crate::sorter::{SortedStream, Sorter};

/// The number of sorters that share the memory budget.
const SORTERS: usize = 4;

/// Accepts lines in any order and feeds the sorters.
#[derive(Debug)]
pub(crate) struct Ingester {
    numbers: BTreeMap<SequenceName, u32>,
    sequences: Vec<SequenceSummary>,
    by_value: Sorter,
    by_sent: Sorter,
    by_received: Sorter,
    by_key: Sorter,
    /// Two randomly keyed 64-bit hashers. Together they make it infeasible to construct colliding
    /// idempotency keys.
    hashes: [RandomState; 2],
}

/// The summary of one sequence after all lines have been ingested.
#[derive(Debug)]
pub(crate) struct SequenceSummary {
    pub(crate) name: SequenceName,
    pub(crate) lattice: Lattice,
    pub(crate) lines: LineCounts,
    /// Whether any read reported that the sequence is cached or time-based.
    pub(crate) cached: bool,
    /// Grants and advances whose result does not match the request.
    pub(crate) malformed: Findings,
    pub(crate) key_conflicts: Findings,
    /// The advance that raised the mark furthest above its target, and that distance.
    furthest_rounding: Option<(Op, u64)>,
}

/// The number of lines of each kind.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LineCounts {
    pub(crate) grants: u64,
    pub(crate) replays: u64,
    pub(crate) not_applied: u64,
    pub(crate) unknown: u64,
    pub(crate) reads: u64,
    pub(crate) advances: u64,
}

/// The sorted streams of operations that the sweeps consume.
#[derive(Debug)]
pub(crate) struct SortedStreams {
    /// Completed operations, ordered by the ids that they cover or report.
    pub(crate) by_value: SortedStream,
    /// All operations, ordered by send time.
    pub(crate) by_sent: SortedStream,
    /// Completed operations, ordered by receive time.
    pub(crate) by_received: SortedStream,
}

impl Ingester {
    /// Creates an ingester that spills operations to temporary files beyond `memory_bytes`.
    pub(crate) fn new(memory_bytes: usize) -> Self {
        let sorter = |rank| Sorter::new(rank, memory_bytes / SORTERS);
        Self {
            numbers: BTreeMap::new(),
            sequences: Vec::new(),
            by_value: sorter(Op::by_value),
            by_sent: sorter(Op::by_sent),
            by_received: sorter(Op::by_received),
            by_key: sorter(Op::by_key),
            hashes: [RandomState::new(), RandomState::new()],
        }
    }

    /// Adds a line. `entry` is its index across all sources.
    pub(crate) fn add(&mut self, entry: u64, line: &Line) -> io::Result<()> {
        let number = self.number(&line.sequence);
        let Some(sequence) = usize::try_from(number)
            .ok()
            .and_then(|index| self.sequences.get_mut(index))
        else {
            return Ok(());
        };
        let base = Op {
            sequence: number,
            sent_ns: line.sent_ns,
            received_ns: line.received_ns,
            entry,
            ..Op::default()
        };
        let Some(mut op) = sequence.ingest_operation(base, &line.operation) else {
            return Ok(());
        };
        if let Operation::Lease { key: Some(key), .. } = &line.operation {
            let [high, low] = &self.hashes;
            let hash =
                (u128::from(high.hash_one(key)) << 64) | u128::from(low.hash_one(key.as_str()));
            // 0 is reserved for "no key".
            op.key = hash.max(1);
            return self.by_key.add(op);
        }
        self.sort(op)
    }

    /// Returns the number of distinct sequences so far.
    pub(crate) fn sequence_count(&self) -> usize {
        self.sequences.len()
    }

    fn number(&mut self, name: &SequenceName) -> u32 {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = u32::try_from(self.sequences.len()).unwrap_or(u32::MAX);
        self.numbers.insert(name.clone(), number);
        self.sequences.push(SequenceSummary {
            name: name.clone(),
            lattice: Lattice::default(),
            lines: LineCounts::default(),
            cached: false,
            malformed: Findings::default(),
            key_conflicts: Findings::default(),
            furthest_rounding: None,
        });
        number
    }

    fn sort(&mut self, op: Op) -> io::Result<()> {
        self.by_sent.add(op)?;
        if !matches!(op.kind, OpKind::OpenLease | OpKind::OpenAdvance) {
            self.by_received.add(op)?;
            self.by_value.add(op)?;
        }
        Ok(())
    }

    /// Merges the retries of each idempotency key, and returns the sequence summaries and the
    /// sorted operations.
    pub(crate) fn sorted(mut self) -> io::Result<(Vec<SequenceSummary>, SortedStreams)> {
        let by_key = mem::replace(&mut self.by_key, Sorter::new(Op::by_key, 0));
        let mut by_key = by_key.sorted()?;
        let mut sequences = mem::take(&mut self.sequences);
        for (number, sequence) in (0..).zip(&mut sequences) {
            sequence.check_rounding();
            while let Some(first) = by_key.next_of(number)? {
                let mut key = KeyGroup::default();
                let mut next = Some(first);
                while let Some(op) = next {
                    if sequence.check_lattice(&op) && key.add(op) == Occurrence::Replay {
                        sequence.lines.grants -= 1;
                        sequence.lines.replays += 1;
                    }
                    let is_same = |op: &&Op| op.key == first.key && op.sequence == number;
                    next = match by_key.peek().filter(is_same) {
                        Some(_) => by_key.next()?,
                        None => None,
                    };
                }
                let name = sequence.name.as_str();
                for op in key.into_requests(name, &mut sequence.key_conflicts) {
                    self.sort(Op { key: 0, ..op })?;
                }
            }
        }
        let streams = SortedStreams {
            by_value: self.by_value.sorted()?,
            by_sent: self.by_sent.sorted()?,
            by_received: self.by_received.sorted()?,
        };
        Ok((sequences, streams))
    }
}

impl SequenceSummary {
    /// Counts a line and converts it to an operation. Returns `None` if the line is malformed or
    /// was not applied.
    fn ingest_operation(&mut self, base: Op, operation: &Operation) -> Option<Op> {
        match operation {
            Operation::Lease { count, outcome, .. } => match *outcome {
                LeaseOutcome::Granted {
                    first,
                    last,
                    increment,
                } => {
                    self.lines.grants += 1;
                    let grant = Op {
                        kind: OpKind::Grant,
                        count: count.get(),
                        increment,
                        low: first.checked_sub(1),
                        high: Some(last),
                        ..base
                    };
                    let Some(increment) = range_increment(*count, first, last, increment) else {
                        self.record_malformed(&grant, &grant);
                        return None;
                    };
                    self.lattice.add_grant(&grant, increment);
                    Some(grant)
                }
                LeaseOutcome::NotApplied => {
                    self.lines.not_applied += 1;
                    None
                }
                LeaseOutcome::Unknown => {
                    self.lines.unknown += 1;
                    Some(Op {
                        kind: OpKind::OpenLease,
                        count: count.get(),
                        ..base
                    })
                }
            },
            Operation::Read(mark) => Some(self.read(OpKind::Read, base, *mark)),
            Operation::FinalRead(mark) => Some(self.read(OpKind::FinalRead, base, *mark)),
            Operation::Advance { to, outcome } => self.advance(base, *to, *outcome),
        }
    }

    fn read(&mut self, kind: OpKind, base: Op, mark: Mark) -> Op {
        self.lines.reads += 1;
        self.cached |= mark.cached;
        let read = Op {
            kind,
            low: mark.high,
            high: mark.high,
            ..base
        };
        if mark.high.is_none()
            && let Some(start) = mark.start
        {
            self.lattice.add_start(&read, start);
        }
        read
    }

    fn advance(&mut self, base: Op, to: u64, outcome: AdvanceOutcome) -> Option<Op> {
        match outcome {
            AdvanceOutcome::Advanced { previous, high } => {
                self.lines.advances += 1;
                // An advance that changes nothing is equivalent to a read.
                let kind = if previous == Some(high) {
                    OpKind::Read
                } else {
                    OpKind::Advance
                };
                let advance = Op {
                    kind,
                    low: previous,
                    high: Some(high),
                    ..base
                };
                let least = previous.unwrap_or(0).max(to);
                if high < least {
                    self.record_malformed(&advance, &advance);
                    return None;
                }
                let furthest = self.furthest_rounding.map_or(0, |(_, distance)| distance);
                if least < high && furthest < high - to {
                    self.furthest_rounding = Some((advance, high - to));
                }
                Some(advance)
            }
            AdvanceOutcome::NotApplied => {
                self.lines.not_applied += 1;
                None
            }
            AdvanceOutcome::Unknown => {
                self.lines.unknown += 1;
                Some(Op {
                    kind: OpKind::OpenAdvance,
                    high: Some(to),
                    ..base
                })
            }
        }
    }

    /// Records an advance as malformed if it was rounded up by an increment or more. Call it only
    /// after all lines have been ingested.
    fn check_rounding(&mut self) {
        if let Some((advance, distance)) = self.furthest_rounding
            && let Some((grant, increment)) = self.lattice.reference()
            && increment.get() <= distance
        {
            self.record_malformed(&grant, &advance);
        }
    }

    /// Returns whether the operation fits the sequence's lattice, and records it as malformed if
    /// not. Call it only after all lines have been ingested.
    fn check_lattice(&mut self, op: &Op) -> bool {
        let conflict = self.lattice_conflict(op).copied();
        if let Some(conflict) = conflict {
            self.record_malformed(&conflict, op);
        }
        conflict.is_none()
    }

    /// Returns the operation that shows this grant to be off the sequence's lattice, if it is.
    pub(crate) fn lattice_conflict(&self, op: &Op) -> Option<&Op> {
        if op.kind == OpKind::Grant {
            self.lattice.conflict(op)
        } else {
            None
        }
    }

    /// Records `op` as malformed, with `reference` as supporting evidence.
    pub(crate) fn record_malformed(&mut self, reference: &Op, op: &Op) {
        let name = &self.name;
        self.malformed.add(&[reference, op], || {
            let what = match op.kind {
                OpKind::Advance | OpKind::Read => "an advance of {} left the wrong mark",
                _ => "a grant of {} does not match the requested count, or the start and increment",
            };
            what.replace("{}", name.as_str())
        });
    }
}
