//! Reads, configures and discards the buffers of a shard. clients/postgres/highwater.sql implements
//! them.

use std::collections::BTreeMap;

use highwater_common::sequence::SequenceName;
use serde::{Deserialize, Serialize};

use super::error::{Error, Finding};
use super::shard::{End, Shard, each};
use super::sql::{array, literal};

/// The number of buffers per transaction, which locks the registers of each.
const BATCH: usize = 20;

/// A key with at least this maximum is wide: it has so many ids that a large reserve costs nothing.
const WIDE_MAX_VALUE: u64 = 1_000_000_000_000;
/// The smallest reserve of a wide key.
const WIDE_FLOOR: u64 = 100_000;

/// The setting of a buffer, as `highwater.settings()` stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mode {
    ReserveMs(u64),
    MaxAgeMs(u64),
}

impl Mode {
    pub(super) const DEFAULT: Self = Self::ReserveMs(15 * 60 * 1_000);
    /// A reserve's ids would carry an old time.
    pub(super) const TIME_BASED: Self = Self::MaxAgeMs(1_000);
}

/// The state of a buffer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Buffer {
    pub(crate) sequence: String,
    pub(crate) mode: Mode,
    pub(crate) ids_left: u64,
    /// `None` if no id was used recently.
    pub(crate) seconds_left: Option<u64>,
    #[serde(skip_serializing)]
    pub(super) increment: u64,
    /// Whether this database, and not only its original, has leased ids since its server started.
    #[serde(skip_serializing)]
    pub(super) has_leased: bool,
}

async fn names(shard: &Shard) -> Result<Vec<String>, Error> {
    if !shard.setup.has_routines {
        return Ok(Vec::new());
    }
    let query = "SELECT to_json(jsonb_object_keys(highwater.settings()))";
    shard.read(query).await
}

/// Returns the buffers by the names of their sequences.
pub(super) async fn read(shard: &Shard) -> Result<BTreeMap<String, Buffer>, Error> {
    let mut buffers = BTreeMap::new();
    for batch in names(shard).await?.chunks(BATCH) {
        let query = format!(
            "SELECT json_build_object('sequence', name, 'mode', highwater.settings() -> name,
                'ids_left', ids_left, 'seconds_left', seconds_left::numeric, 'increment', increment,
                'has_leased', is_own AND highest_id >= 0)
             FROM unnest({}) AS name, highwater.reserves(name), highwater.read_buffer(name)",
            array(batch)
        );
        for buffer in shard.read::<Buffer>(&query).await? {
            buffers.insert(buffer.sequence.clone(), buffer);
        }
    }
    Ok(buffers)
}

/// Returns the statement that creates a buffer or changes its settings.
pub(super) fn set_statement(name: &SequenceName, increment: u64, mode: Mode) -> String {
    let settings = literal(serde_json::json!(mode));
    let name = literal(name);
    format!("SELECT highwater.set_buffer({name}, {increment}, {settings})")
}

/// Returns the statement that sets the smallest reserve of each sequence, given its maximum and its
/// increment.
pub(super) fn floors_statement<'a>(
    sequences: impl Iterator<Item = (&'a SequenceName, u64, u64)>,
) -> String {
    let floors = sequences.map(|(name, max_value, increment)| {
        let is_wide = max_value / increment >= WIDE_MAX_VALUE;
        (name.as_str(), is_wide.then_some(WIDE_FLOOR))
    });
    let floors = literal(serde_json::json!(floors.collect::<BTreeMap<_, _>>()));
    format!("SELECT highwater.set_floors({floors})")
}

pub(super) async fn discard_one(shard: &Shard, name: &str) -> Result<(), Error> {
    let call = format!("CALL highwater.discard({})", literal(name));
    shard.execute(&call, End::Commit).await
}

/// Drops the unused ids of these sequences, or of all if there are none. Returns the number of
/// buffers.
pub(crate) async fn discard(shards: &[Shard], only: &[SequenceName]) -> Result<usize, Error> {
    let mut found = each(shards, names).await?;
    for name in only {
        if !found.iter().flatten().any(|it| it == name.as_str()) {
            let what = format!("no listed shard has a buffer for the sequence {name}");
            let hint = "`highwater postgres check --json` lists the buffers";
            return Err(Finding::new(what, hint).into());
        }
    }
    for names in &mut found {
        names.retain(|name| only.is_empty() || only.iter().any(|it| it.as_str() == name));
    }
    each(shards.iter().zip(&found), async |(shard, names)| {
        for name in names {
            discard_one(shard, name).await?;
        }
        Ok(())
    })
    .await?;
    Ok(found.iter().map(Vec::len).sum())
}
