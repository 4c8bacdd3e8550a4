//! Reads the highest stored ids of a shard, and the positions of its local sequences.

use tokio_postgres::error::SqlState;

use super::error::{Error, Finding};
use super::keys::{Key, LocalSequence};
use super::margin::Counter;
use super::shard::Shard;
use super::sql::{identifier, literal};

/// The number of a table's highest ids that show whether each value of its sequence is one id.
const SAMPLED_IDS: usize = 10;

/// Returns the highest id of these keys, or 0 if they have no positive one.
pub(super) async fn stored_id(shard: &Shard, keys: &[&Key]) -> Result<u64, Error> {
    let mut highest = 0;
    for key in keys {
        // The query of a table covers its partitions, which the role may be unable to read.
        let is_parent = |other: &&Key| !other.is_inherited && other.path() == key.path();
        if key.is_inherited && keys.iter().any(is_parent) {
            continue;
        }
        let query = format!(
            "SELECT trunc(least(greatest(max({})::numeric, 0), {})) FROM {}",
            identifier(&key.column),
            i64::MAX,
            key.relation
        );
        let found = shard.read(&query).await.map_err(|error| {
            if !error.has_state(&[SqlState::INSUFFICIENT_PRIVILEGE]) {
                return error;
            }
            let hint = "connect as a role that can read all rows; with FORCE ROW LEVEL SECURITY, \
                it needs BYPASSRLS";
            Finding::new(error.to_string(), hint).into()
        })?;
        highest = found.into_iter().fold(highest, u64::max);
    }
    Ok(highest)
}

/// Reads a local sequence, which supplies these keys.
pub(super) async fn counter(
    shard: &Shard,
    sequence: &LocalSequence,
    keys: &[&Key],
) -> Result<Counter, Error> {
    let stored_id = stored_id(shard, keys).await?;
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
    let samples: Vec<_> = keys.iter().map(is_between_values).collect();
    let query = format!(
        "SELECT json_build_object('value', greatest(last_value, 0), 'increment', seqincrement,
            'max_value', seqmax, 'stored_id', {stored_id},
            'has_blocks', CASE WHEN seqincrement > 1 THEN {} ELSE false END)
         FROM {} s, pg_sequence p WHERE seqrelid = {}::regclass",
        samples.join(" OR "),
        sequence.relation,
        literal(&sequence.relation)
    );
    shard.read(&query).await?.pop().ok_or_else(|| {
        let what = format!("{} was dropped", sequence.relation);
        Finding::new(what, "run the command again").on(shard).into()
    })
}
