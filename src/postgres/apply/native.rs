//! Gives native sequences their ranges, and gives converted keys their sequences back.
//!
//! A range can have more ids than a lease, so it comes from an advance. The cluster applies an advance
//! as one log entry, and returns the mark that it had before. No grant is above that mark, and every
//! later grant is above the new one, so the ids in between belong to this caller alone. An idempotency
//! key makes a retry return the same marks.
//!
//! A sequence enters its range in the same transaction as its record. If the command is interrupted
//! before that, the range stays unused.

use highwater_client::{Client, Consistency, Run};
use highwater_common::sequence::SequenceName;
use serde_json::json;

use crate::import::existing::value;
use crate::postgres::decide::decision::Decision;
use crate::postgres::decide::group::{Local, Part};
use crate::postgres::decide::ranges::{self, Ranges};
use crate::postgres::decide::restoration::Restoration;
use crate::postgres::error::{Error, Finding};
use crate::postgres::plan::Options;
use crate::postgres::shard::locks::Ddl;
use crate::postgres::shard::{End, Shard};
use crate::postgres::sql::literal;
use crate::postgres::state::keys::{Key, LocalSequence};
use crate::postgres::state::record::{LocalRecord, NativeRange, SequenceRecord};

/// The number of times that other grants may take most of a range before the command gets it.
const ADVANCE_ATTEMPTS: usize = 5;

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
    /// Gives a range to each sequence that needs one. `record` is the shard's present record.
    pub(super) async fn run(&self, mut record: SequenceRecord) -> Result<(), Error> {
        let shard = self.shard;
        for local in &self.part.locals {
            let has_defect = self
                .ranges
                .defects
                .contains_key(&(shard.id, local.sequence.oid));
            if local.range.is_none() || has_defect {
                self.move_sequence(local, &mut record).await?;
            }
        }
        for restoration in self.part.restorations() {
            self.restore(&restoration, &mut record).await?;
        }
        Ok(())
    }

    async fn move_sequence(
        &self,
        local: &Local<'_>,
        record: &mut SequenceRecord,
    ) -> Result<(), Error> {
        let sequence = local.sequence;
        let range = self.take_range(sequence, &local.keys).await?;
        let call = format!(
            "SELECT highwater.set_range({}, {}, {})",
            literal(&sequence.relation),
            range.first,
            range.last
        );
        record
            .former_ranges
            .extend(local.range.map(NativeRange::bounds));
        // After an interruption, the next run must still renew the ranges that have these ids.
        let id = (self.shard.id, sequence.oid);
        record.former_ranges.extend(self.ranges.unconfined.get(&id));
        record
            .locals
            .retain(|it| it.range.is_none() || it.range.as_ref() != local.range);
        record.put(LocalRecord::new(
            sequence.clone(),
            &local.keys,
            None,
            Some(range),
        ));
        record.keys.extend(local.keys_with_default());
        let ddl = Ddl {
            subject: &sequence.relation,
            keys: &[],
            statement: format!("{call}; {}", record.statement()),
            end: self.end,
        };
        ddl.run(self.shard, self.options.lock_timeout).await
    }

    async fn restore(
        &self,
        restoration: &Restoration<'_>,
        record: &mut SequenceRecord,
    ) -> Result<(), Error> {
        let Restoration { keys, .. } = restoration;
        let sequence = restoration.sequence(self.shard, self.decision).await?;
        let range = self.take_range(&sequence, keys).await?;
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
        record.locals.retain(|it| Some(it) != restoration.recorded);
        record.put(LocalRecord::new(sequence, keys, None, Some(range)));
        let ddl = Ddl {
            subject: keys.first().map_or("a table", |key| &key.relation),
            keys,
            statement: format!("{call}; {}", record.statement()),
            end: self.end,
        };
        ddl.run(self.shard, self.options.lock_timeout).await
    }

    async fn take_range(
        &self,
        sequence: &LocalSequence,
        keys: &[&Key],
    ) -> Result<NativeRange, Error> {
        let increment = sequence.increment.unsigned_abs();
        let shared_increment = self.decision.settings.increment;
        let size = self.ranges.size;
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
            .status(self.name)
            .await?;
        let mark = found.high.map_or(0, value).max(below_first);
        let to = mark.saturating_add(size).min(limits.max_value);
        let advanced = self
            .client
            .changes(Run::Real)
            .advance(self.name, to)
            .await?;
        // A local sequence can reach the ids below the first one. A pending restore skips beyond `to`.
        let previous = advanced.previous.map_or(0, value).max(below_first);
        Ok([previous.min(to), to])
    }
}
