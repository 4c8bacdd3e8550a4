//! Reports each local key whose shards have stored the same ids. A conversion changes no row, so only
//! the operator can resolve that.
//!
//! Collisions from before the conversion are expected, and get a warning. A collision in a new key
//! fails the command, but only after the conversion, which prevents further ones. The key is then
//! converted, so the next run reads none of its rows.
//!
//! The rules are those of "Repeated ids" in docs/reference/shards.md.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;

use crate::decide::Wanted;
use crate::decide::decision::PlannedSequence;
use crate::decide::group::{Group, Part};
use crate::decide::overlap::{self, KeyState, Overlap, Rows, Sample};
use crate::error::{Error, Finding, Risk};
use crate::read::samples::{self, Access};
use crate::shard::{Shard, each};
use crate::state::database::ShardId;
use crate::state::keys::Key;

const RUNBOOK: &str = "docs/operate/shards.md#keys-that-already-collide";
/// The highest value of a `bigint`.
const LAST_ID: u64 = i64::MAX.unsigned_abs();

/// The findings about the stored ids before a run.
#[derive(Debug, Default)]
pub(super) struct Overlaps<'a> {
    pub(super) warnings: Vec<Finding>,
    pub(super) problems: Vec<Finding>,
    /// The tables that have a new key, but no collision yet, by their shared sequences.
    pub(super) new_tables: BTreeMap<SequenceName, Vec<Table<'a>>>,
}

/// The keys of one table, by their shards. Each schema of a shard can have that table.
#[derive(Debug, Default)]
pub(crate) struct Table<'a>(BTreeMap<ShardId, Vec<StoredKey<'a>>>);

/// A key whose table stores ids of the sequence.
#[derive(Debug, Clone, Copy)]
struct StoredKey<'a> {
    key: &'a Key,
    state: KeyState,
}

/// The samples of one table on one shard.
struct ShardSamples<'a> {
    shard: &'a Shard,
    samples: Vec<(StoredKey<'a>, Access, Sample)>,
}

impl<'a> Overlaps<'a> {
    /// Compares the shards for each table that has a local key.
    pub(super) async fn find(
        shards: &[Shard],
        sequences: &[PlannedSequence<'a>],
        wanted: &Wanted,
    ) -> Result<Self, Error> {
        let mut found = Self::default();
        for PlannedSequence { group, .. } in sequences {
            for table in tables(group, wanted) {
                found.compare(shards, &group.name, table).await?;
            }
        }
        Ok(found)
    }

    async fn compare(
        &mut self,
        shards: &[Shard],
        sequence: &SequenceName,
        table: Table<'a>,
    ) -> Result<(), Error> {
        let Some(local) = table.keys().find(|it| it.state != KeyState::Converted) else {
            return Ok(());
        };
        if table.keys().count() == 1 {
            return Ok(());
        }
        let sampled = table.sample(shards, LAST_ID).await?;
        self.warnings.extend(warning(local.key, &sampled));
        let Some(key) = table.new_key() else {
            return Ok(());
        };
        if let Some(problem) = collision(key, sampled).await? {
            self.problems.push(problem);
            return Ok(());
        }
        let tables = self.new_tables.entry(sequence.clone()).or_default();
        tables.push(table);
        Ok(())
    }
}

impl<'a> Table<'a> {
    /// Returns a problem if a new key has a collision after its conversion. The ids from `first_id`
    /// on are left out, because they are unique, and would displace the highest local ids.
    pub(crate) async fn find_collision(
        &self,
        shards: &[Shard],
        first_id: u64,
    ) -> Result<Option<Finding>, Error> {
        let Some(key) = self.new_key() else {
            return Ok(None);
        };
        let last_id = first_id.saturating_sub(1);
        collision(key, self.sample(shards, last_id).await?).await
    }

    fn keys(&self) -> impl Iterator<Item = StoredKey<'a>> {
        self.0.values().flatten().copied()
    }

    fn new_key(&self) -> Option<&'a Key> {
        Some(self.keys().find(|it| it.state == KeyState::New)?.key)
    }

    async fn sample<'b>(
        &'b self,
        shards: &'b [Shard],
        last_id: u64,
    ) -> Result<Vec<ShardSamples<'b>>, Error> {
        each(shards, async |shard| {
            let mut samples = Vec::new();
            for stored in self.0.get(&shard.id).into_iter().flatten() {
                let access = Access::read(shard, stored.key).await?;
                let sample = samples::ids(shard, stored.key, access, stored.state, last_id).await?;
                samples.push((*stored, access, sample));
            }
            Ok(ShardSamples { shard, samples })
        })
        .await
    }
}

/// Returns the tables of a group. Different tables can share a sequence, as after a rename.
fn tables<'a>(group: &Group<'a>, wanted: &Wanted) -> Vec<Table<'a>> {
    let mut tables: BTreeMap<_, Table<'a>> = BTreeMap::new();
    for part in &group.parts {
        for stored in stored_keys(part) {
            let Key { table, column, .. } = stored.key;
            // With `--sequence`, each shard may have another name for the same table.
            let name = wanted.sequence.is_none().then_some((table, column));
            let Table(keys) = tables.entry(name).or_default();
            keys.entry(part.shard().id).or_default().push(stored);
        }
    }
    tables.into_values().collect()
}

fn all_samples<'a>(sampled: &'a [ShardSamples<'_>]) -> impl Iterator<Item = &'a Sample> {
    let samples = sampled.iter().flat_map(|it| &it.samples);
    samples.map(|(_, _, sample)| sample)
}

fn warning(key: &Key, sampled: &[ShardSamples<'_>]) -> Option<Finding> {
    let hint = format!(
        "the command changes no stored id; unless these rows are the same on all shards or never \
         move, see {RUNBOOK}"
    );
    Some(match overlap::find(all_samples(sampled))? {
        Overlap::Repeated(id) => {
            let what = format!("the stored ids of {key} overlap: the id {id} is repeated");
            Finding::new(what, hint).caused_by("repeated ids", key)
        }
        Overlap::Possible(id) => {
            let what = format!("the stored ids of {key} overlap from {id} on, and may be repeated");
            Finding::new(what, hint).caused_by("overlapping ids", key)
        }
    })
}

/// Adds the last ids of each table that each local key has passed. Such a key can count through a
/// range of that table and stop in a gap, so that neither table stores the highest ids of the other.
async fn read_passed_ids(sampled: &mut [ShardSamples<'_>]) -> Result<(), Error> {
    let ends = BTreeSet::from_iter(all_samples(sampled).filter_map(Sample::local_end));
    each(sampled, async |ShardSamples { shard, samples }| {
        for (stored, access, sample) in samples {
            let ends = sample.inner_ends(&ends);
            sample.passed_ids = samples::up_to(shard, stored.key, *access, &ends).await?;
        }
        Ok(())
    })
    .await?;
    Ok(())
}

/// Looks up the highest and the passed ids of each table in the other tables.
async fn look_up_ids(sampled: &mut [ShardSamples<'_>]) -> Result<(), Error> {
    let sought = BTreeSet::from_iter(all_samples(sampled).flat_map(Sample::sought_ids));
    each(sampled, async |ShardSamples { shard, samples }| {
        for (stored, access, sample) in samples {
            let ids = sample.unread_ids(&sought);
            sample.found_ids = samples::stored(shard, stored.key, *access, &ids).await?;
        }
        Ok(())
    })
    .await?;
    Ok(())
}

/// Compares the rows of the repeated ids, and returns a problem if they differ.
async fn collision(
    key: &Key,
    mut sampled: Vec<ShardSamples<'_>>,
) -> Result<Option<Finding>, Error> {
    // A late shard has its first conversion in this run.
    for ShardSamples { samples, .. } in &mut sampled {
        samples.retain(|(stored, ..)| stored.state != KeyState::Unconverted);
    }
    read_passed_ids(&mut sampled).await?;
    look_up_ids(&mut sampled).await?;
    let repeated = overlap::repeated_ids(all_samples(&sampled));
    let rows = each(sampled, async |ShardSamples { shard, samples }| {
        let mut rows = Vec::new();
        for (StoredKey { key, state }, access, sample) in samples {
            let ids = Vec::from_iter(&sample.known_ids() & &repeated);
            let hashes = samples::hashes(shard, key, access, &ids).await?;
            rows.push(Rows { state, hashes });
        }
        Ok(rows)
    });
    let rows = Vec::from_iter(rows.await?.into_iter().flatten());
    Ok(overlap::first_collision(&rows).map(|id| problem(key, id)))
}

/// The finding has no cause, so that the text names an id of each table.
fn problem(key: &Key, id: u64) -> Finding {
    let what = format!("{key} has counted locally, and different rows now have the id {id}");
    let hint = format!(
        "the conversion prevents further repeats, but changes no stored id; see {RUNBOOK}; a lookup \
         table with the same entries on all shards needs no repair; mark such a table as local in \
         the migration that creates it, as in COMMENT ON TABLE {} IS 'highwater: local';",
        key.relation
    );
    Finding::new(what, hint).risking(Risk::RepeatedIds)
}

/// Returns the keys of a part, such that no row belongs to two of them.
fn stored_keys<'a>(part: &Part<'a>) -> Vec<StoredKey<'a>> {
    let local = part.locals.iter().flat_map(|local| {
        local.keys.iter().map(move |&key| {
            let state = KeyState::of_local(part, local, key);
            StoredKey { key, state }
        })
    });
    let state = KeyState::of_shared(part);
    let converted = part.converted.iter().map(|&key| StoredKey { key, state });
    let mut keys: Vec<_> = local.chain(converted).collect();
    // A foreign table shows the rows of another database.
    keys.retain(|it| !it.key.is_free_sequence() && !it.key.is_foreign);
    // The query of a table covers its partitions and its children.
    if keys.iter().any(|it| !it.key.is_inherited) {
        keys.retain(|it| !it.key.is_inherited);
    }
    keys
}
