//! Reads the highest stored ids of a shard, and the positions of its local sequences.

use std::collections::BTreeSet;

use tokio_postgres::error::SqlState;

use crate::decide::margin::Counter;
use crate::error::{Error, Finding};
use crate::shard::Shard;
use crate::sql::{self, identifier, literal};
use crate::state::keys::{Key, LocalSequence};

/// The number of a table's highest ids that show whether each value of its sequence is one id.
const SAMPLED_IDS: usize = 10;
/// The number of ranges that one query searches in an indexed key. Each schema can have a range, so a
/// query for all ranges in each schema would cost the square of their number.
const RANGES_PER_QUERY: usize = 32;
/// The number of those queries after which one query searches all remaining ranges. Each query may
/// read the whole table, because only the statistics show that a table is large, and a rebuilt one
/// has none.
const SMALL_QUERIES: usize = 2;

/// Returns the highest id of these keys, or 0 if they have no positive one.
pub(crate) async fn stored_id(shard: &Shard, keys: &[&Key]) -> Result<u64, Error> {
    let mut highest = 0;
    for key in storing_keys(keys) {
        let ids = highest_stored(shard, key, "").await?;
        highest = ids.into_iter().fold(highest, u64::max);
    }
    Ok(highest)
}

/// Returns the highest id of each key within each of these ranges, which are in ascending order. A
/// large table without an index is scanned only once.
pub(crate) async fn stored_ids_within(
    shard: &Shard,
    keys: &[&Key],
    ranges: &[[u64; 2]],
) -> Result<Vec<u64>, Error> {
    let mut ids = Vec::new();
    for key in storing_keys(keys) {
        let column = identifier(&key.column);
        let mut rest = ranges;
        let mut queries = 0;
        while !rest.is_empty() {
            let batch_size = if key.needs_index || queries == SMALL_QUERIES {
                rest.len()
            } else {
                RANGES_PER_QUERY
            };
            queries += 1;
            let (lower, batch) = rest.split_at(rest.len().saturating_sub(batch_size));
            ids.extend(highest_stored(shard, key, &within(&column, batch)).await?);
            let Some([start, _]) = batch.first().filter(|_| !lower.is_empty()) else {
                break;
            };
            // The key has no id in the ranges that start above its next lower id.
            let filter = format!("WHERE {column} < {start}");
            let next_id = highest_stored(shard, key, &filter)
                .await?
                .pop()
                .unwrap_or(0);
            (rest, _) = lower.split_at(lower.partition_point(|[first, _]| *first <= next_id));
        }
    }
    Ok(ids)
}

/// Returns the clauses that select the ids within these ranges, and group them by their range.
fn within(column: &str, ranges: &[[u64; 2]]) -> String {
    let starts = sql::array(BTreeSet::from_iter(ranges.iter().map(|[first, _]| first)));
    let tests = (ranges.iter()).map(|[first, last]| format!("{column} BETWEEN {first} AND {last}"));
    let is_within = tests.collect::<Vec<_>>().join(" OR ");
    format!("WHERE {is_within} GROUP BY width_bucket({column}::numeric, {starts}::numeric[])")
}

/// Returns the keys whose tables must be read. The query of a table covers its partitions, which the
/// role may be unable to read.
fn storing_keys<'a>(keys: &[&'a Key]) -> Vec<&'a Key> {
    let columns = keys.iter().copied().filter(|key| !key.is_free_sequence());
    let parents = columns.clone().filter(|key| !key.is_inherited);
    let parents: BTreeSet<_> = parents.map(Key::path).collect();
    let storing = columns.filter(|key| !(key.is_inherited && parents.contains(&key.path())));
    storing.collect()
}

async fn highest_stored(shard: &Shard, key: &Key, filter: &str) -> Result<Vec<u64>, Error> {
    let query = format!(
        "SELECT trunc(least(greatest(max({})::numeric, 0), {})) FROM {} {filter}",
        identifier(&key.column),
        i64::MAX,
        key.relation
    );
    shard.read(&query).await.map_err(explain_denial)
}

pub(super) fn explain_denial(error: Error) -> Error {
    if !error.has_state(&[SqlState::INSUFFICIENT_PRIVILEGE]) {
        return error;
    }
    let hint = "connect as a role that can read all rows and sequences; with row security, it needs \
        BYPASSRLS; see docs/operate/shards.md#protect-the-token";
    Finding::new(error.to_string(), hint).into()
}

/// Reads a local sequence, which supplies these keys.
pub(crate) async fn counter(
    shard: &Shard,
    sequence: &LocalSequence,
    keys: &[&Key],
) -> Result<Counter, Error> {
    // Any table may store the values of a free sequence.
    let stored_id = if keys.iter().all(|key| key.is_free_sequence()) {
        "greatest(last_value, 0)".to_owned()
    } else {
        stored_id(shard, keys).await?.to_string()
    };
    let is_between_values = |key: &&Key| {
        let column = identifier(&key.column);
        format!(
            "EXISTS (SELECT FROM (SELECT {column} FROM {} AS stored
                WHERE {column} <= least(s.last_value::numeric + p.seqincrement - 1, p.seqmax)::int8
                ORDER BY 1 DESC LIMIT {SAMPLED_IDS}) AS latest (id)
                WHERE (id::numeric - s.last_value) % seqincrement <> 0)",
            key.relation
        )
    };
    // Nothing shows how the values of a free sequence are used, so each may be a block.
    let has_blocks = |key: &&Key| {
        if key.is_free_sequence() {
            "true".to_owned()
        } else {
            is_between_values(key)
        }
    };
    let samples: Vec<_> = keys.iter().map(has_blocks).collect();
    let query = format!(
        "SELECT json_build_object('value', greatest(last_value, 0), 'increment', seqincrement,
            'is_called', is_called, 'max_value', seqmax, 'stored_id', {stored_id},
            'has_blocks', CASE WHEN seqincrement > 1 THEN {} ELSE false END)
         FROM {} s, pg_sequence p WHERE seqrelid = {}::regclass",
        samples.join(" OR "),
        sequence.relation,
        literal(&sequence.relation)
    );
    let counter: Option<Counter> = shard.read(&query).await.map_err(explain_denial)?.pop();
    let counter = counter.ok_or_else(|| {
        let what = format!("{} was dropped", sequence.relation);
        Finding::new(what, "run the command again").on(shard)
    })?;
    Ok(counter.with_id((shard.id, sequence.oid)))
}
