//! Reports each new key whose shards have stored the same ids. A conversion changes no row, so only
//! the operator can resolve that.

use std::collections::BTreeMap;

use crate::postgres::decide::Wanted;
use crate::postgres::decide::decision::PlannedSequence;
use crate::postgres::decide::group::{Group, Part};
use crate::postgres::decide::overlap::{self, Overlap, SAMPLED_IDS, Sample};
use crate::postgres::error::{Error, Finding};
use crate::postgres::shard::{Shard, each};
use crate::postgres::sql::identifier;
use crate::postgres::state::database::ShardId;
use crate::postgres::state::keys::Key;

const HINT: &str = "the command changes no stored id; unless these rows are the same on all \
    shards or never move, see docs/operate/shards.md#keys-that-already-collide";

/// The keys of one table, by their shards. Each schema of a shard can have that table.
type Table<'a> = BTreeMap<ShardId, Vec<StoredKey<'a>>>;

/// Returns a warning for each table with a new key whose stored ids overlap.
pub(super) async fn warnings(
    shards: &[Shard],
    sequences: &[PlannedSequence<'_>],
    wanted: &Wanted,
) -> Result<Vec<Finding>, Error> {
    let mut warnings = Vec::new();
    for PlannedSequence { group, .. } in sequences {
        for table in tables(group, wanted) {
            warnings.extend(warning(shards, &table).await?);
        }
    }
    Ok(warnings)
}

/// Returns the tables of a group. Different tables can share a sequence, as after a rename.
fn tables<'a>(group: &Group<'a>, wanted: &Wanted) -> Vec<Table<'a>> {
    let mut tables: BTreeMap<_, Table<'a>> = BTreeMap::new();
    for part in &group.parts {
        for stored in stored_keys(part) {
            let Key { table, column, .. } = stored.key;
            // With `--sequence`, each shard may have another name for the same table.
            let name = wanted.sequence.is_none().then_some((table, column));
            let keys = tables.entry(name).or_default().entry(part.shard().id);
            keys.or_default().push(stored);
        }
    }
    tables.into_values().collect()
}

async fn warning(shards: &[Shard], table: &Table<'_>) -> Result<Option<Finding>, Error> {
    let keys = Vec::from_iter(table.values().flatten());
    let Some(StoredKey { key, .. }) = keys.iter().find(|it| it.is_new) else {
        return Ok(None);
    };
    if keys.len() == 1 {
        return Ok(None);
    }
    let samples = each(shards, async |shard| {
        let mut samples = Vec::new();
        for key in table.get(&shard.id).into_iter().flatten() {
            samples.extend(shard.read::<Sample>(&key.sample_query()).await?);
        }
        Ok(samples)
    });
    let samples: Vec<_> = samples.await?.into_iter().flatten().collect();
    let finding = match overlap::find(&samples) {
        None => return Ok(None),
        Some(Overlap::Repeated(id)) => {
            let what = format!("the stored ids of {key} overlap: the id {id} is repeated");
            Finding::new(what, HINT).caused_by("repeated ids", key)
        }
        Some(Overlap::Possible(id)) => {
            let what = format!("the stored ids of {key} overlap from {id} on, and may be repeated");
            Finding::new(what, HINT).caused_by("overlapping ids", key)
        }
    };
    Ok(Some(finding))
}

/// A key whose table stores ids of the sequence.
struct StoredKey<'a> {
    key: &'a Key,
    /// Whether it counts locally.
    is_new: bool,
}

impl StoredKey<'_> {
    fn sample_query(&self) -> String {
        let Self { key, is_new } = self;
        let column = identifier(&key.column);
        let ids = format!("{} WHERE {column} BETWEEN 0 AND {}", key.relation, i64::MAX);
        format!(
            "SELECT json_build_object('is_new', {is_new},
                'lowest_ids', ARRAY(SELECT DISTINCT id::bigint FROM (
                    SELECT {column} FROM {ids} ORDER BY 1 LIMIT {SAMPLED_IDS}) AS lowest (id) ORDER BY 1),
                'highest_id', (SELECT max({column})::bigint FROM {ids}))"
        )
    }
}

/// Returns the keys of a part, such that no row belongs to two of them.
fn stored_keys<'a>(part: &Part<'a>) -> Vec<StoredKey<'a>> {
    let local = part.locals.iter().flat_map(|local| {
        let is_new = local.range.is_none();
        local.keys.iter().map(move |&key| StoredKey { key, is_new })
    });
    let is_new = part.uses_stand_in();
    let converted = part.converted.iter().map(|&key| StoredKey { key, is_new });
    let mut keys: Vec<_> = local.chain(converted).collect();
    // A foreign table shows the rows of another database.
    keys.retain(|it| !it.key.is_free_sequence() && !it.key.is_foreign);
    // The query of a table covers its partitions and its children.
    if keys.iter().any(|it| !it.key.is_inherited) {
        keys.retain(|it| !it.key.is_inherited);
    }
    keys
}
