//! Converts one sequence. Each of these steps ends on all shards before the next begins:
//!
//! 1. Create or advance the shared sequence, above a margin.
//! 2. Cap the local sequences at the end of that margin.
//! 3. Fill the buffers.
//! 4. Switch the defaults, and drop the local sequences.
//!
//! A native key skips step 3, and `native` replaces step 4. A native sequence needs no cap, because it
//! stays within its range.
//!
//! Invariant: before a shard takes an id of the shared sequence, the local sequences of all listed
//! shards are capped below that id. Only one sequence is capped at a time, so a margin has to last
//! only for these steps.
//!
//! A shard records all of its caps in the transaction of the first one. It records each range and each
//! default in the transaction that sets it.

use std::num::NonZeroU64;
use std::time::Duration;

use highwater_client::{Client, Run};
use tokio::time::sleep;
use tokio_postgres::error::SqlState;

use crate::apply::full_reserves::FullReserves;
use crate::apply::journal::Journal;
use crate::apply::native::{self, Assignment};
use crate::decide::decision::{Change, Decision, PlannedSequence, granted_id};
use crate::decide::group::Part;
use crate::error::{Error, Finding};
use crate::plan::Options;
use crate::read::sequences;
use crate::shard::buffer;
use crate::shard::locks::Ddl;
use crate::shard::{End, Shard, each, parts_of};
use crate::sql::{self, identifier, literal};
use crate::state::buffer::Mode;
use crate::state::keys::{Key, LocalSequence};
use crate::state::record::{Amendment, LocalRecord, NativeRange, SequenceRecord};

/// The number of times that a shard tries to fill a buffer. Each attempt uses the next node.
const FILL_ATTEMPTS: usize = 3;
/// The time for one attempt, which covers an election.
const FILL_WAIT: Duration = Duration::from_secs(15);
/// This is longer than the time for which a buffer repeats the error of a failed refill.
const FILL_PAUSE: Duration = Duration::from_millis(1_100);

/// The steps for one sequence.
#[derive(Debug)]
pub(super) struct Conversion<'a> {
    pub(super) sequence: &'a PlannedSequence<'a>,
    shards: &'a [Shard],
    client: &'a Client,
    cluster: &'a str,
    options: &'a Options,
}

impl<'a> Conversion<'a> {
    pub(super) fn new(
        sequence: &'a PlannedSequence<'a>,
        shards: &'a [Shard],
        client: &'a Client,
        cluster: &'a str,
        options: &'a Options,
    ) -> Self {
        Self {
            sequence,
            shards,
            client,
            cluster,
            options,
        }
    }

    /// Returns the decision of the preview. The shards have moved on since.
    pub(super) fn planned(&self) -> &'a Decision {
        &self.sequence.decision
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = (&'a Shard, &'a Part<'a>)> + use<'a> {
        parts_of(&self.sequence.group, self.shards)
    }

    /// Reads the shards and then the sequence, and decides again.
    async fn decide(&self, former_cluster: Option<String>) -> Result<Decision, Error> {
        let group = &self.sequence.group;
        let reading = sequences::ids(group, self.shards, former_cluster).await?;
        let found = sequences::shared(group, self.client).await?;
        Ok(group.decide(&reading, found.as_ref(), &self.options.wanted)?)
    }

    /// Creates or advances a sequence whose grants the cluster has lost. It needs no link.
    pub(super) async fn recover(&self) -> Result<(), Error> {
        let former_cluster = self.sequence.group.former_cluster(self.cluster);
        self.import(&self.decide(former_cluster).await?, Run::Real)
            .await
    }

    pub(super) async fn import(&self, decision: &Decision, run: Run) -> Result<(), Error> {
        let Some(entry) = &decision.import else {
            return Ok(());
        };
        let changes = self.client.changes(run);
        // An import creates only counters.
        if let Some(time) = decision
            .settings
            .time
            .filter(|_| decision.change == Change::Recreate)
        {
            let name = &self.sequence.group.name;
            let mut settings = entry.settings();
            settings.time = Some(time);
            changes.create_sequence(name, &settings).await?;
        }
        // The mark already leaves room for a block.
        let (_, results) = changes.import_exact(std::slice::from_ref(entry)).await?;
        let problems = results.into_iter().filter_map(|result| result.problem);
        let problems = problems.map(|it| {
            let what = format!("the cluster rejects {}: {}", entry.sequence, it.detail);
            Finding::new(
                what,
                "if another `convert` is running, wait for it and try again",
            )
        });
        Error::unless_empty(problems.collect())
    }

    /// Drops the unused ids of all shards.
    pub(super) async fn discard(&self) -> Result<(), Error> {
        let buffered = self.parts().filter(|(_, part)| part.buffer.is_some());
        let name = self.sequence.group.name.as_str();
        each(buffered, async |(shard, _)| {
            buffer::discard_one(shard, name).await
        })
        .await?;
        Ok(())
    }

    /// Lets the stopped buffers accept ranges again, after the recovery and its discard.
    pub(super) async fn resume(&self) -> Result<(), Error> {
        let buffered = self.parts().filter(|(_, part)| part.buffer.is_some());
        let name = self.sequence.group.name.as_str();
        each(buffered, async |(shard, _)| {
            buffer::resume(shard, name).await
        })
        .await?;
        Ok(())
    }

    /// Updates the records of a sequence that needs no change, and fills the reserves that a restart
    /// has emptied.
    pub(super) async fn refresh(&self, full: &FullReserves) -> Result<(), Error> {
        let decision = self.planned();
        each(self.parts(), async |(shard, part)| {
            self.cap(shard, part, decision).await?;
            if full.contains(shard, &self.sequence.group.name) {
                return Ok(());
            }
            self.fill(shard, part, decision).await
        })
        .await?;
        Ok(())
    }

    /// Runs steps 1 to 3, and returns the decision that they have applied.
    pub(super) async fn prepare(&self) -> Result<Decision, Error> {
        // A recovery has finished by now, and must not add its margin again.
        let decision = self.decide(None).await?;
        if decision.settings.increment != self.planned().settings.increment {
            let what = format!(
                "the increment of {} has changed since the preview",
                self.sequence.group.name
            );
            return Err(Finding::new(what, "run the command again").into());
        }
        if decision.is_native() {
            self.claim().await?;
        }
        self.import(&decision, Run::Real).await?;
        each(self.parts(), async |(shard, part)| {
            self.cap(shard, part, &decision).await
        })
        .await?;

        // The buffers' ids may be stored on a new shard, or too old for the new setting.
        let limits_age = |part| matches!(decision.change_of(part), Some(Mode::MaxAgeMs(_)));
        // A key that becomes native must keep its ids until then, even if its link has failed.
        let is_stale = decision.import.is_some()
            && (!decision.is_native() || decision.change == Change::Advance);
        if is_stale || self.sequence.group.parts.iter().any(limits_age) {
            self.discard().await?;
        }
        each(self.parts(), async |(shard, part)| {
            self.fill(shard, part, &decision).await
        })
        .await?;
        Ok(decision)
    }

    /// Records the sequence's name before the cluster has it, as a buffer does for the other settings.
    /// After an interruption, the next run would otherwise take it for another application's sequence.
    async fn claim(&self) -> Result<(), Error> {
        let record = SequenceRecord {
            name: self.sequence.group.name.to_string(),
            mode: Some(Mode::Native),
            ..SequenceRecord::default()
        };
        let new = self.parts().filter(|(_, part)| !part.knows_sequence());
        each(new, async |(shard, _)| {
            shard.execute(&record.statement(), End::Commit).await
        })
        .await?;
        Ok(())
    }

    /// Returns the record of a shard whose local sequences are capped.
    fn record(&self, part: &Part<'_>, decision: &Decision) -> SequenceRecord {
        let mut record = SequenceRecord {
            name: self.sequence.group.name.to_string(),
            cluster: Some(self.cluster.to_owned()),
            settings: Some(decision.settings),
            mark: decision.granted_id.max(part.recorded_mark()),
            mode: if decision.is_native() {
                decision.mode()
            } else {
                decision.mode_of(part)
            },
            range_size: part.remembered_size(self.options.wanted.range_size.map(NonZeroU64::get)),
            keys: part.converted.iter().map(|key| key.owned_path()).collect(),
            locals: part.record.map(|it| it.locals.clone()).unwrap_or_default(),
            former_ranges: part.former_ranges().collect(),
        };
        // A migration may have renamed a native sequence.
        record.remove_ranges(part.locals.iter().filter_map(|local| local.range));
        for local in &part.locals {
            let original = LocalSequence {
                max_value: part
                    .survey
                    .records
                    .before_cap(local.sequence)
                    .unwrap_or(local.sequence)
                    .max_value,
                ..local.sequence.clone()
            };
            if local.range.is_some() {
                record.keys.extend(local.keys_with_default());
            }
            let cap = decision.limits.cap_of(part.shard().id, local.sequence);
            // A range with a defect must keep its record, so that an interrupted run leaves the defect.
            let kept = decision
                .ranges()
                .and_then(|ranges| ranges.kept.get(&part.id_of(local)));
            let range = kept.map(|kept| &kept.range).or(local.range).cloned();
            record.put(LocalRecord::new(original, &local.keys, cap, range));
        }
        record
    }

    async fn cap(&self, shard: &Shard, part: &Part<'_>, decision: &Decision) -> Result<(), Error> {
        let record = self.record(part, decision);
        // The amendments of this run must not mix with those of an interrupted one.
        let is_stored =
            part.record == Some(&record) && !part.survey.records.amended.contains(&record.name);
        let mut store = (!is_stored).then(|| record.statement());
        for local in &part.locals {
            let relation = &local.sequence.relation;
            let Some(cap) = decision.limits.cap_of(part.shard().id, local.sequence) else {
                continue;
            };
            let ddl = Ddl {
                subject: relation,
                keys: &[],
                statement: format!(
                    "SELECT highwater.cap({}, {cap}); {}",
                    literal(relation),
                    store.take().unwrap_or_default()
                ),
                end: End::Commit,
            };
            ddl.run(shard, self.options.lock_timeout).await?;
        }
        match store {
            Some(statement) => shard.execute(&statement, End::Commit).await,
            None => Ok(()),
        }
    }

    /// Fills a buffer. Taking an id from an empty reserve proves that the shard can lease, whereas
    /// the rest is optional. `next_id` may still be the stand-in.
    async fn fill(&self, shard: &Shard, part: &Part<'_>, decision: &Decision) -> Result<(), Error> {
        if decision.is_native() || decision.mode_of(part).is_none() {
            return Ok(());
        }
        let name = literal(&self.sequence.group.name);
        let timeout = sql::statement_timeout(FILL_WAIT);
        let query = format!(
            "{timeout};
             SELECT highwater.take_slowly({name}) FROM highwater.read_buffer({name})
             WHERE reserve_ms IS NOT NULL AND coalesce(current_ids + spare_ids, 0) = 0;
             SELECT highwater.fill_reserve({name}, true, true)"
        );
        let attempt = async || shard.execute(&query, End::Commit).await;
        for _ in 1..FILL_ATTEMPTS {
            match attempt().await {
                // The node is frozen.
                Err(error) if error.has_state(&[SqlState::QUERY_CANCELED]) => {}
                // The error may be that of an insert with the previous token or address.
                Err(error) if error.has_state(&[SqlState::SYSTEM_ERROR]) => sleep(FILL_PAUSE).await,
                result => return result,
            }
        }
        attempt().await
    }

    /// Runs step 4 on all shards. Each then records the new mark, so that a recovery covers the others'
    /// ranges even if they are gone.
    pub(super) async fn switch_all(&self, decision: &Decision) -> Result<(), Error> {
        if !decision.is_native() {
            each(self.parts(), async |(shard, part)| {
                self.switch(shard, part, decision, End::Commit).await
            })
            .await?;
            return Ok(());
        }
        // Concurrent advances to the same mark would leave all but one shard without a range.
        let mut records = Vec::new();
        for (shard, part) in self.parts() {
            records.push((
                shard,
                self.switch(shard, part, decision, End::Commit).await?,
            ));
        }
        let found = sequences::shared(&self.sequence.group, self.client).await?;
        let mark = found.as_ref().and_then(granted_id);
        each(records, async |(shard, mut record)| {
            record.mark = record.mark.max(mark);
            shard.execute(&record.statement(), End::Commit).await
        })
        .await?;
        Ok(())
    }

    /// Corrects the `START` of the native sequences that keep their ranges, on all shards.
    pub(super) async fn update_starts(&self, decision: &Decision) -> Result<(), Error> {
        let Some(ranges) = decision.ranges() else {
            return Ok(());
        };
        each(self.parts(), async |(shard, part)| {
            native::update_starts(shard, part, ranges, self.options).await
        })
        .await?;
        Ok(())
    }

    /// Runs step 4 on a shard, and restores the defaults that are lost. Returns the shard's record.
    pub(super) async fn switch(
        &self,
        shard: &Shard,
        part: &Part<'_>,
        decision: &Decision,
        end: End,
    ) -> Result<SequenceRecord, Error> {
        let name = literal(&self.sequence.group.name);
        let record = self.record(part, decision);
        for (key, sequence) in part.unbound_keys() {
            self.alter(shard, &[key], key.bind_statement(sequence), end)
                .await?;
        }
        if let Some(ranges) = decision.ranges() {
            let assignment = Assignment {
                name: &self.sequence.group.name,
                shard,
                ranges,
                part,
                decision,
                client: self.client,
                options: self.options,
                end,
            };
            return assignment.run(record).await;
        }
        let mut journal = Journal::new(record, part.locals.len());
        for local in &part.locals {
            let store = journal.amend(Amendment {
                local: LocalRecord::new(local.sequence.clone(), &local.keys, None, None),
                former_relation: None,
                keys: local.keys_with_default().collect(),
                former_ranges: Vec::from_iter(local.range.map(NativeRange::bounds)),
            });
            let source = literal(&local.sequence.relation);
            let statement = format!("SELECT highwater.switch_sequence({source}, {name}); {store}");
            self.alter(shard, &local.keys, statement, end).await?;
        }
        for key in part.lost_keys() {
            let column = identifier(&key.column);
            let only = if key.is_partitioned { "" } else { "ONLY" };
            let statement = format!(
                "ALTER TABLE {only} {} ALTER {column} SET DEFAULT highwater.next_id({name})",
                key.relation
            );
            self.alter(shard, &[key], statement, end).await?;
        }
        Ok(journal.record)
    }

    async fn alter(
        &self,
        shard: &Shard,
        keys: &[&Key],
        statement: String,
        end: End,
    ) -> Result<(), Error> {
        let ddl = Ddl {
            subject: keys.first().map_or("a table", |key| &key.relation),
            keys,
            statement,
            end,
        };
        ddl.run(shard, self.options.lock_timeout).await
    }
}
