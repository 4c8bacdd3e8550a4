//! Reads the lowest ids of a table, and hashes of their rows.

use std::collections::BTreeMap;

use crate::decide::overlap::{Cell, KeyState, SAMPLED_IDS, Sample};
use crate::error::Error;
use crate::shard::Shard;
use crate::sql::{self, identifier, literal};
use crate::state::keys::Key;

/// Gives equal values the same text on all shards.
const OUTPUT_SETTINGS: &str = "SET LOCAL bytea_output = hex; SET LOCAL extra_float_digits = 1;
    SET LOCAL IntervalStyle = postgres; SET LOCAL lc_monetary = 'C'";

pub(crate) async fn ids(shard: &Shard, key: &Key, state: KeyState) -> Result<Sample, Error> {
    let is_local = state != KeyState::Converted;
    let column = identifier(&key.column);
    let ids = format!("{} WHERE {column} BETWEEN 0 AND {}", key.relation, i64::MAX);
    let query = format!(
        "SELECT json_build_object('is_local', {is_local},
            'lowest_ids', ARRAY(SELECT DISTINCT id::bigint FROM (
                SELECT {column} FROM {ids} ORDER BY 1 LIMIT {SAMPLED_IDS}) AS lowest (id) ORDER BY 1),
            'highest_id', (SELECT max({column})::bigint FROM {ids}))"
    );
    Ok(shard.read(&query).await?.pop().unwrap_or_default())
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
        "{OUTPUT_SETTINGS};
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
