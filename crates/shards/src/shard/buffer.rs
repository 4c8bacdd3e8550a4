//! Reads, configures and discards the buffers of a shard. clients/postgres/highwater.sql implements
//! them.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;
use tokio_postgres::error::SqlState;

use crate::error::{Error, Finding};
use crate::shard::{End, Shard, each};
use crate::sql::{array, literal};
use crate::state::buffer::{Buffer, Mode};
use crate::state::installation::Installation;
use crate::state::record::Records;

/// The most buffers in one transaction, which locks the registers of each. The others follow in
/// further transactions. Test: `test_schema_of_50_tables_differs_only_in_the_ranges`.
pub(crate) const BATCH_MAX: usize = 20;

/// A key with at least this many ids is wide, so a large reserve costs it nothing.
const WIDE_IDS: u64 = 1_000_000_000_000;
/// The smallest reserve of a wide key.
const WIDE_FLOOR: u64 = 100_000;

/// Whether the buffer of the sequence `name` is stopped. It also works with the routines of earlier
/// releases.
const IS_STOPPED: &str = "highwater.load(name, 'spare_first') < -1";

/// Returns the setting of each buffer that the shard has.
async fn settings(shard: &Shard) -> Result<BTreeMap<String, Mode>, Error> {
    if !shard.setup.has_settings {
        return Ok(BTreeMap::new());
    }
    let found = shard.read("SELECT highwater.settings()").await?.pop();
    Ok(Option::flatten(found).unwrap_or_default())
}

/// The setting that a buffer should have.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setting {
    Present(Mode),
    /// Only the record has it.
    Lost(Mode),
}

/// Returns the setting of each buffer that the shard has or should have.
pub(crate) async fn read_modes(
    shard: &Shard,
    records: &Records,
) -> Result<BTreeMap<String, Setting>, Error> {
    let recorded = records
        .sequences
        .values()
        .filter(|it| it.mode != Some(Mode::Native));
    let recorded = recorded.filter_map(|it| Some((it.name.clone(), Setting::Lost(it.mode?))));
    let present = settings(shard).await?.into_iter();
    let present = present.map(|(name, mode)| (name, Setting::Present(mode)));
    Ok(recorded.chain(present).collect())
}

/// Returns the buffers by the names of their sequences. One that cannot be read has no ids.
pub(crate) async fn read(
    shard: &Shard,
    modes: BTreeMap<String, Setting>,
    installation: &Installation,
) -> Result<BTreeMap<String, Buffer>, Error> {
    let mut buffers = BTreeMap::new();
    for (name, setting) in modes {
        let (Setting::Present(mode) | Setting::Lost(mode)) = setting;
        let has_registers = !installation.damaged_buffers.contains(&name);
        let buffer = Buffer {
            sequence: name.clone(),
            mode,
            ids_left: 0,
            seconds_left: Some(0),
            increment: installation.increments.get(&name).copied().unwrap_or(0),
            has_leased: false,
            is_stopped: false,
            is_intact: has_registers && matches!(setting, Setting::Present(_)),
        };
        buffers.insert(name, buffer);
    }
    if !installation.damaged.is_empty() {
        return Ok(buffers);
    }

    let mut intact: Vec<_> = buffers.values_mut().filter(|it| it.is_intact).collect();
    for batch in intact.chunks_mut(BATCH_MAX) {
        let query = format!(
            "SELECT json_build_array(ids_left, seconds_left::numeric,
                 is_own AND (latest_id >= 0 OR spare_ids > 0), {IS_STOPPED})
             FROM unnest({}) WITH ORDINALITY AS names (name, position),
                 highwater.reserves(name), highwater.read_buffer(name) ORDER BY position",
            array(batch.iter().map(|it| &it.sequence))
        );
        let states = match shard.read(&query).await {
            // The check of the roles reports the missing privilege.
            Err(error) if error.has_state(&[SqlState::INSUFFICIENT_PRIVILEGE]) => break,
            states => states?,
        };
        for (buffer, state) in batch.iter_mut().zip(states) {
            (
                buffer.ids_left,
                buffer.seconds_left,
                buffer.has_leased,
                buffer.is_stopped,
            ) = state;
        }
    }
    Ok(buffers)
}

/// Returns the names of those reserves for which `highwater.fill_reserve` would lease nothing. That
/// function makes a review due, and then compares the unused ids with the same target.
pub(crate) async fn full_reserves(
    shard: &Shard,
    names: &[&str],
) -> Result<BTreeSet<String>, Error> {
    let mut full = BTreeSet::new();
    for batch in names.chunks(BATCH_MAX) {
        let query = format!(
            "SELECT to_json(name) FROM unnest({}) AS name, highwater.read_buffer(name) AS b
             WHERE is_own AND reserve_ms IS NOT NULL AND current_ids + spare_ids >= highwater.with_headroom(
                 highwater.target_ids(name, jsonb_populate_record(b, jsonb_build_object('is_due', true))))",
            array(batch)
        );
        full.extend(shard.read::<String>(&query).await?);
    }
    Ok(full)
}

/// Returns whether a buffer accepts no range, because it has seen the cluster grant ids again.
pub(crate) async fn is_stopped(shard: &Shard, name: &str) -> Result<bool, Error> {
    let name = literal(name);
    let query = format!("SELECT to_json({IS_STOPPED}) FROM (VALUES ({name})) AS buffer (name)");
    Ok(shard.read::<bool>(&query).await? == [true])
}

/// Lets a stopped buffer accept ranges again. The caller must have raised the mark, and then
/// discarded the buffers, so that no earlier lease is stored.
pub(crate) async fn resume(shard: &Shard, name: &str) -> Result<(), Error> {
    let name = literal(name);
    let statement = format!(
        "SELECT highwater.lock_buffer({name});
         SELECT highwater.store(name, 'spare_first', -highwater.load(name, 'spare_first'))
         FROM (VALUES ({name})) AS buffer (name) WHERE {IS_STOPPED}"
    );
    shard.execute(&statement, End::Commit).await
}

/// Returns the statement that creates, changes or repairs these buffers, given their increments.
pub(crate) fn set_statement(changes: &[(&SequenceName, u64, Mode)]) -> String {
    let increments = changes
        .iter()
        .map(|(name, increment, _)| (name.as_str(), increment));
    let modes = changes.iter().map(|(name, _, mode)| (name.as_str(), mode));
    format!(
        "SELECT highwater.set_buffers({}, {})",
        literal(serde_json::json!(increments.collect::<BTreeMap<_, _>>())),
        literal(serde_json::json!(modes.collect::<BTreeMap<_, _>>()))
    )
}

/// Returns the statement that sets the smallest reserve of each sequence, given its number of ids.
pub(crate) fn floors_statement<'a>(
    sequences: impl Iterator<Item = (&'a SequenceName, u64)>,
) -> String {
    let floors =
        sequences.map(|(name, ids)| (name.as_str(), (ids >= WIDE_IDS).then_some(WIDE_FLOOR)));
    let floors = literal(serde_json::json!(floors.collect::<BTreeMap<_, _>>()));
    format!("SELECT highwater.set_floors({floors})")
}

pub(crate) async fn discard_one(shard: &Shard, name: &str) -> Result<(), Error> {
    let call = format!("CALL highwater.discard({})", literal(name));
    shard.execute(&call, End::Commit).await
}

/// Drops the unused ids of these sequences, or of all if there are none. Returns the number of
/// buffers.
pub async fn discard(shards: &[Shard], only: &[SequenceName]) -> Result<usize, Error> {
    let names = async |shard| Ok(Vec::from_iter(settings(shard).await?.into_keys()));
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
