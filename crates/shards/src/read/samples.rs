//! Reads the ids at both ends of a table, and hashes of their rows.

use std::collections::{BTreeMap, BTreeSet};

use crate::decide::overlap::{Cell, KeyState, SAMPLED_IDS, Sample};
use crate::error::Error;
use crate::shard::Shard;
use crate::sql::{self, identifier, literal};
use crate::state::keys::Key;

/// Gives equal values the same text on all shards.
const OUTPUT_SETTINGS: &str = "SET LOCAL bytea_output = hex; SET LOCAL extra_float_digits = 1;
    SET LOCAL IntervalStyle = postgres; SET LOCAL lc_monetary = 'C'";

/// A rebuilt table has no statistics yet, so the planner could read all of it despite an index.
const INDEX_SETTINGS: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off";

/// Returns the lowest and the highest ids of a table, up to `last_id`.
pub(crate) async fn ids(
    shard: &Shard,
    key: &Key,
    state: KeyState,
    last_id: u64,
) -> Result<Sample, Error> {
    let is_local = state != KeyState::Converted;
    let column = identifier(&key.column);
    let end = |order| {
        format!(
            "ARRAY(SELECT id::bigint FROM (SELECT {column} FROM {} WHERE {column} BETWEEN 0 AND {last_id}
                ORDER BY 1 {order} LIMIT {SAMPLED_IDS}) AS sample (id))",
            key.relation
        )
    };
    let query = format!(
        "{INDEX_SETTINGS};
         SELECT json_build_object('is_local', {is_local}, 'lowest_ids', {}, 'highest_ids', {})",
        end("ASC"),
        end("DESC")
    );
    Ok(shard.read(&query).await?.pop().unwrap_or_default())
}

/// Returns a table's last ids up to each of these ends. The ends share the size of one sample.
pub(crate) async fn up_to(shard: &Shard, key: &Key, ends: &[u64]) -> Result<BTreeSet<u64>, Error> {
    if ends.is_empty() {
        return Ok(BTreeSet::new());
    }
    let column = format!("stored.{}", identifier(&key.column));
    let query = format!(
        "{INDEX_SETTINGS};
         SELECT sample.id::bigint FROM unnest({}::bigint[]) AS ends (id), LATERAL (
            SELECT {column} FROM {} AS stored WHERE {column} BETWEEN 0 AND ends.id
            ORDER BY 1 DESC LIMIT {}) AS sample (id)",
        sql::array(ends),
        key.relation,
        SAMPLED_IDS.div_ceil(ends.len())
    );
    let ids: Vec<u64> = shard.read(&query).await?;
    Ok(BTreeSet::from_iter(ids))
}

/// Returns those of these ascending ids that a table stores.
pub(crate) async fn stored(shard: &Shard, key: &Key, ids: &[u64]) -> Result<BTreeSet<u64>, Error> {
    let Some((first, last)) = ids.first().zip(ids.last()) else {
        return Ok(BTreeSet::new());
    };
    let column = format!("stored.{}", identifier(&key.column));
    let select = format!(
        "{INDEX_SETTINGS}; SELECT {column}::bigint FROM {} AS stored WHERE {column}",
        key.relation
    );
    // Each schema adds ids, so looking up all ids in each schema would cost the square of the number
    // of schemas. If a table has fewer rows from the first id to the last, reading those is cheaper.
    let limit = ids.len() + 1;
    let query = format!("{select} BETWEEN {first} AND {last} ORDER BY {column} LIMIT {limit}");
    let mut stored: Vec<u64> = shard.read(&query).await?;
    if stored.len() == limit {
        let query = format!("{select} = ANY ({}::bigint[])", sql::array(ids));
        stored = shard.read(&query).await?;
    }
    stored.retain(|id| ids.binary_search(id).is_ok());
    Ok(BTreeSet::from_iter(stored))
}

/// Returns a hash of each compared column that a table stores under each of these ids.
pub(crate) async fn hashes(
    shard: &Shard,
    key: &Key,
    ids: &[u64],
) -> Result<BTreeMap<Cell, String>, Error> {
    if ids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let query = sql::COMPARED_COLUMNS.replace("$1::", &format!("{}::", literal(&key.relation)));
    let mut names: Vec<String> = shard.read(&query).await?;
    names.retain(|name| *name != key.column);
    // Unlike JSON, the text of a row accepts every value, and calls no cast that the table's owner
    // has defined. A key need not be unique, and a sum does not depend on the order of its rows.
    let sum = |name: &String| format!("sum(hashtextextended(ROW({})::text, 0))", identifier(name));
    let sums = Vec::from_iter(names.iter().map(sum)).join(", ");
    let column = identifier(&key.column);
    let query = format!(
        "{INDEX_SETTINGS}; {OUTPUT_SETTINGS};
         SELECT json_build_array({column}::bigint, ARRAY[{sums}]::text[])
         FROM {} WHERE {column} = ANY ({}::bigint[]) GROUP BY {column}",
        key.relation,
        sql::array(ids)
    );
    let mut hashes = BTreeMap::new();
    for (id, sums) in shard.read::<(u64, Vec<String>)>(&query).await? {
        let cells = names.iter().cloned().map(|column| Cell { id, column });
        hashes.extend(cells.zip(sums));
    }
    Ok(hashes)
}
