//! Reads the ids at both ends of a table, and hashes of their rows.
//!
//! The number of passes over a table depends neither on the number of ids nor on that of schemas.

use std::collections::{BTreeMap, BTreeSet};

use crate::decide::overlap::{Cell, KeyState, SAMPLED_IDS, Sample};
use crate::error::Error;
use crate::shard::Shard;
use crate::sql::{self, identifier, literal};
use crate::state::keys::Key;

/// Gives equal values the same text on all shards.
const OUTPUT_SETTINGS: &str = "SET LOCAL bytea_output = hex; SET LOCAL extra_float_digits = 1;
    SET LOCAL IntervalStyle = postgres; SET LOCAL lc_monetary = 'C'";

/// The way in which a query finds the ids of a table.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Access {
    /// An index has the ids in their order.
    Index,
    /// Each search may read the whole table.
    Scan,
}

impl Access {
    /// Reads from the catalog whether the key has a usable index.
    pub(crate) async fn read(shard: &Shard, key: &Key) -> Result<Self, Error> {
        let query = sql::IS_INDEXED
            .replace("$1::", &format!("{}::", key.relation_oid))
            .replace("$2::", &format!("{}::", literal(&key.column)));
        if shard.read::<bool>(&query).await? == [true] {
            Ok(Self::Index)
        } else {
            Ok(Self::Scan)
        }
    }

    const fn settings(self) -> &'static str {
        match self {
            // A rebuilt table has no statistics yet, so the planner could read all of it. Sorts
            // stay enabled, because an empty parent without an index needs one. The penalty for
            // scanning that parent would make a parallel sort of all rows seem cheap.
            Self::Index => {
                "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;
                SET LOCAL max_parallel_workers_per_gather = 0"
            }
            // A database may have turned this off. The planner would then read all of an index such
            // as `(tenant, id)` once for each id.
            Self::Scan => "SET LOCAL enable_seqscan = on",
        }
    }
}

/// Returns an array without a type, which takes that of the key. PostgreSQL hashes the array of
/// `= ANY` only if the types are equal, and otherwise compares each row with each id.
///
/// The key's type must hold these ids, so they must not exceed the table's highest id.
fn untyped_array(ids: &[u64]) -> String {
    let ids = Vec::from_iter(ids.iter().map(u64::to_string));
    format!("'{{{}}}'", ids.join(","))
}

/// Returns the lowest and the highest ids of a table, up to `last_id`.
pub(crate) async fn ids(
    shard: &Shard,
    key: &Key,
    access: Access,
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
        "{};
         SELECT json_build_object('is_local', {is_local}, 'lowest_ids', {}, 'highest_ids', {})",
        access.settings(),
        end("ASC"),
        end("DESC")
    );
    Ok(shard.read(&query).await?.pop().unwrap_or_default())
}

/// Returns a table's last ids up to each of these ascending ends. The ends share the size of one
/// sample.
pub(crate) async fn up_to(
    shard: &Shard,
    key: &Key,
    access: Access,
    ends: &[u64],
) -> Result<BTreeSet<u64>, Error> {
    let Some(last) = ends.last() else {
        return Ok(BTreeSet::new());
    };
    let column = format!("stored.{}", identifier(&key.column));
    let relation = &key.relation;
    let limit = SAMPLED_IDS.div_ceil(ends.len());
    let ends = untyped_array(ends);
    let select = match access {
        Access::Index => format!(
            "SELECT sample.id::bigint FROM unnest({ends}::bigint[]) AS ends (id), LATERAL (
                SELECT {column} FROM {relation} AS stored WHERE {column} BETWEEN 0 AND ends.id
                ORDER BY 1 DESC LIMIT {limit}) AS sample (id)"
        ),
        // One pass finds the same ids, because each is among the last ones between two ends.
        Access::Scan => format!(
            "SELECT id FROM (
                SELECT id, row_number() OVER (
                    PARTITION BY width_bucket(id - 1, {ends}::bigint[]) ORDER BY id DESC)
                FROM (SELECT {column}::bigint FROM {relation} AS stored
                    WHERE {column} BETWEEN 0 AND {last}) AS passed (id)
             ) AS sample (id, position) WHERE position <= {limit}"
        ),
    };
    let query = format!("{}; {select}", access.settings());
    let ids: Vec<u64> = shard.read(&query).await?;
    Ok(BTreeSet::from_iter(ids))
}

/// Returns those of these ascending ids that a table stores.
pub(crate) async fn stored(
    shard: &Shard,
    key: &Key,
    access: Access,
    ids: &[u64],
) -> Result<BTreeSet<u64>, Error> {
    let Some((first, last)) = ids.first().zip(ids.last()) else {
        return Ok(BTreeSet::new());
    };
    let column = format!("stored.{}", identifier(&key.column));
    // One array costs less than a row for each id.
    let read = async |condition: String| {
        let query = format!(
            "{}; SELECT to_json(ARRAY(
                SELECT {column}::bigint FROM {} AS stored WHERE {column} {condition}))",
            access.settings(),
            key.relation
        );
        let mut arrays: Vec<Vec<u64>> = shard.read(&query).await?;
        Ok::<_, Error>(arrays.pop().unwrap_or_default())
    };
    // Each schema adds ids, so looking up all ids in each schema would cost the square of the number
    // of schemas. If a table has fewer rows from the first id to the last, reading those is cheaper.
    let limit = ids.len() + 1;
    let range = format!("BETWEEN {first} AND {last} ORDER BY {column} LIMIT {limit}");
    let mut stored = read(range).await?;
    if stored.len() == limit {
        stored = read(format!("= ANY ({})", untyped_array(ids))).await?;
    }
    stored.retain(|id| ids.binary_search(id).is_ok());
    Ok(BTreeSet::from_iter(stored))
}

/// Returns a hash of each compared column that a table stores under each of these ids.
pub(crate) async fn hashes(
    shard: &Shard,
    key: &Key,
    access: Access,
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
        "{}; {OUTPUT_SETTINGS};
         SELECT json_build_array({column}::bigint, ARRAY[{sums}]::text[])
         FROM {} WHERE {column} = ANY ({}) GROUP BY {column}",
        access.settings(),
        key.relation,
        untyped_array(ids)
    );
    let mut hashes = BTreeMap::new();
    for (id, sums) in shard.read::<(u64, Vec<String>)>(&query).await? {
        let cells = names.iter().cloned().map(|column| Cell { id, column });
        hashes.extend(cells.zip(sums));
    }
    Ok(hashes)
}
