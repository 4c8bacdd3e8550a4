//! Gives native sequences their ranges, and gives converted keys their sequences back.
//!
//! A range can have more ids than a lease, so it comes from an advance. The cluster applies an advance
//! as one log entry, and returns the mark that it had before. No grant is above that mark, and every
//! later grant is above the new one, so the ids in between belong to this caller alone. An idempotency
//! key makes a retry return the same marks. Like a lease, this advance skips nothing while a restore is
//! pending.
//!
//! A sequence enters its range in the same transaction as its record. If the command is interrupted
//! before that, the range stays unused.

use highwater_client::{Client, Consistency, Run};
use highwater_common::sequence::SequenceName;
use serde_json::json;

use crate::apply::journal::Journal;
use crate::decide::decision::Decision;
use crate::decide::group::{Local, Part};
use crate::decide::ranges::{self, Ranges};
use crate::decide::restoration::Restoration;
use crate::error::{Error, Finding};
use crate::plan::Options;
use crate::shard::locks::Ddl;
use crate::shard::{End, Shard};
use crate::sql::literal;
use crate::state::keys::{Key, LocalSequence};
use crate::state::record::{Amendment, LocalRecord, NativeRange, SequenceRecord};
use highwater_import::existing::value;

/// The number of times that other grants may take most of a range before the command gets it.
const ADVANCE_ATTEMPTS: usize = 5;

/// Corrects the `START` of each sequence of a part that keeps its range.
pub(super) async fn update_starts(
    shard: &Shard,
    part: &Part<'_>,
    ranges: &Ranges,
    options: &Options,
) -> Result<(), Error> {
    // The statement waits for every transaction that has called the sequence, so the others are spared.
    for (sequence, range) in ranges.misplaced_starts(part) {
        let ddl = Ddl {
            subject: &sequence.relation,
            keys: &[],
            statement: start_statement(sequence, range),
            end: End::Commit,
        };
        ddl.run(shard, options.lock_timeout).await?;
    }
    Ok(())
}

/// Returns the statement that sets the `START` of a native sequence, and keeps its position.
fn start_statement(sequence: &LocalSequence, range: &NativeRange) -> String {
    let relation = &sequence.relation;
    format!("ALTER SEQUENCE {relation} START {}", range.start())
}

/// The change of one shard's keys to native sequences.
#[derive(Debug)]
pub(super) struct Assignment<'a> {
    pub(super) name: &'a SequenceName,
    pub(super) shard: &'a Shard,
    pub(super) part: &'a Part<'a>,
    pub(super) ranges: &'a Ranges,
    pub(super) decision: &'a Decision,
    pub(super) client: &'a Client,
    pub(super) options: &'a Options,
    /// A rehearsal takes no range.
    pub(super) end: End,
}

impl Assignment<'_> {
    /// Gives a range to each sequence that needs one. Takes the shard's record, and returns the new one.
    pub(super) async fn run(&self, record: SequenceRecord) -> Result<SequenceRecord, Error> {
        let mut journal = Journal::new(record, self.ranges.sizes.of_part(self.part).count());
        for local in &self.part.locals {
            if let Some(&size) = self.ranges.sizes.moved.get(&self.part.id_of(local)) {
                self.move_sequence(local, size, &mut journal).await?;
            }
        }
        for restoration in self.part.restorations() {
            self.restore(&restoration, &mut journal).await?;
        }
        Ok(journal.record)
    }

    async fn move_sequence(
        &self,
        local: &Local<'_>,
        size: u64,
        journal: &mut Journal,
    ) -> Result<(), Error> {
        let sequence = local.sequence;
        let mut range = self.take_range(sequence, &local.keys, size).await?;
        range.sequence_oid = Some(sequence.oid);
        range.chosen_size = range.chosen_size.or(self.part.chosen_size(local));
        let call = format!(
            "SELECT highwater.set_range({}, {}, {})",
            literal(&sequence.relation),
            range.first,
            range.last
        );
        let start = start_statement(sequence, &range);
        let mut former_ranges = Vec::from_iter(local.range.map(NativeRange::bounds));
        // After an interruption, the next run must still renew the ranges that have these ids.
        former_ranges.extend(self.ranges.unconfined.get(&self.part.id_of(local)));
        let store = journal.amend(Amendment {
            local: LocalRecord::new(sequence.clone(), &local.keys, None, Some(range)),
            former_relation: None,
            keys: local.keys_with_default().collect(),
            former_ranges,
        });
        let ddl = Ddl {
            subject: &sequence.relation,
            keys: &[],
            statement: format!("{call}; {start}; {store}"),
            end: self.end,
        };
        ddl.run(self.shard, self.options.lock_timeout).await
    }

    async fn restore(
        &self,
        restoration: &Restoration<'_>,
        journal: &mut Journal,
    ) -> Result<(), Error> {
        let Restoration { keys, .. } = restoration;
        let sequence = restoration.sequence(self.shard, self.decision).await?;
        let range = self
            .take_range(&sequence, keys, self.ranges.sizes.restored)
            .await?;
        let columns = keys
            .iter()
            .map(|key| json!({"relation": key.relation, "column": key.column}));
        let call = format!(
            "SELECT highwater.restore_sequence({}, {}, {}, {}, {}, {})",
            literal(&sequence.relation),
            sequence
                .definition
                .as_ref()
                .map_or_else(|| "NULL".to_owned(), literal),
            literal(json!(Vec::from_iter(columns))),
            range.increment,
            range.first,
            range.last
        );
        let start = start_statement(&sequence, &range);
        let mut local = LocalRecord::new(sequence, keys, None, Some(range));
        let store = journal.amend(Amendment {
            local: local.clone(),
            former_relation: restoration.recorded.map(|it| it.original.relation.clone()),
            keys: Vec::new(),
            former_ranges: Vec::new(),
        });
        let ddl = Ddl {
            subject: keys.first().map_or("a table", |key| &key.relation),
            keys,
            statement: format!("{call}; {start}; {store}"),
            end: self.end,
        };
        ddl.run(self.shard, self.options.lock_timeout).await?;

        // The sequence has had no number until now. The shard's next whole record includes it.
        if let (End::Commit, Some(range)) = (self.end, &mut local.range) {
            let query = format!(
                "SELECT {}::regclass::oid",
                literal(&local.original.relation)
            );
            range.sequence_oid = self.shard.read(&query).await?.pop();
            journal.record.put(local);
        }
        Ok(())
    }

    async fn take_range(
        &self,
        sequence: &LocalSequence,
        keys: &[&Key],
        size: u64,
    ) -> Result<NativeRange, Error> {
        let increment = sequence.increment.unsigned_abs();
        let shared_increment = self.decision.settings.increment;
        for _ in 0..ADVANCE_ATTEMPTS {
            let marks = self.advance(size).await?;
            let [previous, high] = marks;
            let bounds = ranges::bounds(
                marks,
                shared_increment,
                increment,
                sequence.start.unsigned_abs(),
            );
            if let Some([first, last]) = bounds.filter(|_| high - previous >= size / 2) {
                tracing::debug!(sequence = %self.name, previous, high, first, last, "took a range");
                return Ok(NativeRange {
                    first,
                    last,
                    increment,
                    size,
                    mark: high,
                    sequence_oid: None,
                    address: Some(self.shard.address.clone()),
                    chosen_size: self.ranges.sizes.requested,
                    owner: self
                        .shard
                        .setup
                        .names(keys.first().map_or(0, |key| key.relation_oid)),
                });
            }
        }
        let what = format!(
            "{} has too few ids left for a range of {size}, or other grants keep taking them",
            self.name
        );
        Err(Finding::new(what, "choose another --range, and run the command again").into())
    }

    /// Advances the mark by about `size`. Returns the marks between which no other caller has an id.
    async fn advance(&self, size: u64) -> Result<[u64; 2], Error> {
        let limits = &self.decision.limits;
        let below_first = limits.first_id.saturating_sub(1);
        if matches!(self.end, End::Rollback) {
            return Ok([below_first, below_first + size]);
        }
        let found = self
            .client
            .reads(Consistency::Linearizable)
            .sequence(self.name)
            .await?;
        let mark = found.high.map_or(0, value).max(below_first);
        let to = mark.saturating_add(size).min(self.ranges.sizes.max_id);
        // A local sequence can reach the ids below the first one.
        let previous = self
            .client
            .changes(Run::Real)
            .grant_up_to(self.name, to)
            .await?
            .previous
            .map_or(0, value)
            .max(below_first);
        Ok([previous.min(to), to])
    }
}
