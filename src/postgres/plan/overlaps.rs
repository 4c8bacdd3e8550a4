//! Reports each new key whose shards have stored the same ids. A conversion changes no row, so only
//! the operator can resolve that.

use crate::postgres::decide::decision::PlannedSequence;
use crate::postgres::decide::group::{Group, Part};
use crate::postgres::decide::overlap::{self, Overlap, SAMPLED_IDS, Sample};
use crate::postgres::error::{Error, Finding};
use crate::postgres::shard::{Shard, each, parts_of};
use crate::postgres::sql::identifier;
use crate::postgres::state::keys::Key;

const HINT: &str = "the command changes no stored id; unless these rows are the same on all \
    shards or never move, see docs/operate/shards.md#keys-that-already-collide";

/// Returns a warning for each sequence with a new key whose stored ids overlap.
pub(super) async fn warnings(
    shards: &[Shard],
    sequences: &[PlannedSequence<'_>],
) -> Result<Vec<Finding>, Error> {
    let mut warnings = Vec::new();
    for PlannedSequence { group, .. } in sequences {
        warnings.extend(warning(shards, group).await?);
    }
    Ok(warnings)
}

async fn warning(shards: &[Shard], group: &Group<'_>) -> Result<Option<Finding>, Error> {
    let keys = Vec::from_iter(group.parts.iter().flat_map(stored_keys));
    let Some(StoredKey { key, .. }) = keys.iter().find(|it| it.is_new) else {
        return Ok(None);
    };
    if keys.len() == 1 {
        return Ok(None);
    }
    let samples = each(parts_of(group, shards), async |(shard, part)| {
        let mut samples = Vec::new();
        for key in stored_keys(part) {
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
