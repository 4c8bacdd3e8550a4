//! Reads the ids that the buffers of several sequences have leased, in one transaction per shard.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use crate::decide::group::{Group, Part, Scope};
use crate::error::Error;
use crate::read::positions::explain_denial;
use crate::shard::{Shard, each};
use crate::sql;
use crate::state::database::ShardId;

/// The longest wait for a lock while a transaction may hold that of another buffer, which inserts need.
/// After it, each buffer is read on its own.
/// Test: `test_check_waits_for_a_locked_buffer_without_holding_another`.
const BATCH_LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// Without a buffer's lock, its spare range could become the current one between two reads. This is the
/// lock of `highwater.lock_buffer`, but that function ignores the timeout, and a damaged shard may lack it.
const LOCKS: &str = "SELECT NULL FROM unnest($1::text[]) AS name,
    pg_advisory_xact_lock(hashtextextended('highwater buffer ' || name, 0))";

const UNUSED_IDS: &str = "SELECT json_build_object('fact', 'unused', 'sequence', name,
        'bounds', ARRAY[last_id - (ids - 1) * increment, last_id])
    FROM unnest($1::text[]) AS name, highwater.read_buffer(name), LATERAL (
        VALUES (latest_id + current_ids * increment, current_ids), (highest_id, spare_ids)
    ) AS ranges (last_id, ids) WHERE is_own AND ids > 0";

#[derive(Debug, Deserialize)]
struct Row {
    sequence: String,
    #[serde(flatten)]
    fact: Fact,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "fact", rename_all = "snake_case")]
enum Fact {
    /// An end of a range that the buffer has or has had.
    Held { id: u64 },
    /// The first and the last unused id of the current range or of the spare range.
    Unused { bounds: [u64; 2] },
}

/// The ids of buffers, by the shard and the name of the sequence.
#[derive(Debug, Default)]
pub(super) struct BufferIds(BTreeMap<(ShardId, String), Vec<Fact>>);

impl BufferIds {
    /// Reads the buffers of these groups. With several groups, it fails if a lock is not free soon.
    pub(super) async fn read(groups: &[Group<'_>], shards: &[Shard]) -> Result<Self, Error> {
        let found = each(shards, async |shard| read_shard(groups, shard).await).await?;
        let mut ids = Self::default();
        for (shard, rows) in shards.iter().zip(found) {
            for Row { sequence, fact } in rows {
                ids.0.entry((shard.id, sequence)).or_default().push(fact);
            }
        }
        Ok(ids)
    }

    fn facts(&self, group: &Group<'_>, part: &Part<'_>) -> &[Fact] {
        let facts = self.0.get(&(part.shard().id, group.name.to_string()));
        facts.map_or(&[], Vec::as_slice)
    }

    /// Returns the highest id that a buffer has leased, or 0. The registers keep it after a restart, a
    /// discard and the deletion of the rows. A value that the keys cannot store is not an id.
    pub(super) fn held_id(&self, group: &Group<'_>, part: &Part<'_>) -> u64 {
        let max_value = group.column_max();
        let ids = self
            .facts(group, part)
            .iter()
            .filter_map(|fact| match fact {
                Fact::Held { id } => Some(*id),
                Fact::Unused { .. } => None,
            });
        ids.filter(|id| *id <= max_value).max().unwrap_or(0)
    }

    /// Returns the bounds of a selected buffer's unused ids.
    pub(super) fn unused(&self, group: &Group<'_>, part: &Part<'_>) -> Vec<[u64; 2]> {
        let ranges = self
            .facts(group, part)
            .iter()
            .filter_map(|fact| match fact {
                Fact::Unused { bounds } => Some(*bounds),
                Fact::Held { .. } => None,
            });
        ranges.collect()
    }
}

async fn read_shard(groups: &[Group<'_>], shard: &Shard) -> Result<Vec<Row>, Error> {
    let mut buffered = Vec::new();
    let mut supplying = Vec::new();
    for group in groups {
        let Some(buffer) = group.part(shard).and_then(|part| part.buffer) else {
            continue;
        };
        buffered.push(&buffer.sequence);
        // A buffer that is damaged or unreadable has no ids left.
        if group.scope == Scope::Selected && buffer.ids_left > 0 {
            supplying.push(&buffer.sequence);
        }
    }
    if buffered.is_empty() || shard.setup.has_stand_in {
        return Ok(Vec::new());
    }

    let bind =
        |query: &str, names: &[&String]| query.replace("$1::", &format!("{}::", sql::array(names)));
    let mut statements = Vec::new();
    if groups.len() > 1 {
        statements.push(sql::lock_timeout(BATCH_LOCK_TIMEOUT));
    }
    statements.push(bind(LOCKS, &buffered));
    statements.push(bind(sql::HELD_IDS, &buffered));
    // The routine may be missing.
    if !supplying.is_empty() {
        statements.push(bind(UNUSED_IDS, &supplying));
    }
    let rows = shard.read::<Option<Row>>(&statements.join(";\n")).await;
    Ok(rows
        .map_err(explain_denial)?
        .into_iter()
        .flatten()
        .collect())
}
