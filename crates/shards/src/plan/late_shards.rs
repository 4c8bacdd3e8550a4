//! Rejects a late shard whose stored ids an unlisted shard may still return.
//!
//! An advance cannot recall the ids that a sequence has granted. `convert` discards the buffers and
//! renews the ranges that have such ids, but only on the listed shards.
//!
//! The rules are those of "Listed shards" in docs/reference/shards.md.

use crate::decide::Wanted;
use crate::decide::decision::{Decision, PlannedSequence};
use crate::decide::group::{Group, Local, Part};
use crate::decide::peers::{Peers, UNLISTED};
use crate::error::{Error, Finding, Risk};
use crate::plan::comparison::Comparison;
use crate::read::positions;
use crate::shard::{Shard, each, parts_of};

/// Returns an obstacle for each shard and sequence with such an id.
pub(super) async fn obstacles(
    shards: &[Shard],
    comparison: &Comparison<'_>,
    wanted: &Wanted,
) -> Result<Vec<Finding>, Error> {
    let mut obstacles = Vec::new();
    for PlannedSequence { group, decision } in &comparison.sequences {
        let Some(granted_id) = decision.granted_id else {
            continue;
        };
        // No counter has reached the granted ids, so they were copied from a shard, as in a logical move.
        if !decision.limits.overlaps && !wanted.joins {
            continue;
        }
        if !may_omit_shard(&comparison.peers, group, decision) {
            continue;
        }
        let granted = [decision.settings.start, granted_id];
        let found = each(parts_of(group, shards), async |(shard, part)| {
            let id = highest_local_id(shard, part, granted).await?;
            Ok(id.map(|id| obstacle(group.name.as_str(), id).on(shard)))
        });
        obstacles.extend(found.await?.into_iter().flatten());
    }
    Ok(obstacles)
}

/// Returns whether a shard that is not listed may hold ids of the sequence.
fn may_omit_shard(peers: &Peers, group: &Group<'_>, decision: &Decision) -> bool {
    if peers.missing().is_some() {
        return true;
    }
    // The records of that shard name the others.
    if group.has_converted_shard() {
        return false;
    }
    // Only the operator knows whether the shards that no record names still exist.
    if peers.is_confirmed {
        return false;
    }
    // A forgotten address then belongs to another cluster, and proves nothing about this one.
    decision.has_unknown_shards || !peers.forgotten.is_empty()
}

fn obstacle(name: &str, id: u64) -> Finding {
    let what = format!(
        "this database has the id {id}, which {name} has granted, so a shard that is not listed may repeat it"
    );
    let hint = format!(
        "if other shards exist, list them too, so that the command can drop their unused ids; if the \
         list is complete, as after a refresh of staging copies that have their own cluster, add \
         --forget {UNLISTED}; for another application, use --prefix without --join"
    );
    Finding::new(what, hint).risking(Risk::RepeatedIds)
}

/// Returns the highest of the `granted` ids that a part has used without a grant.
pub(super) async fn highest_local_id(
    shard: &Shard,
    part: &Part<'_>,
    granted: [u64; 2],
) -> Result<Option<u64>, Error> {
    let [start, granted_id] = granted;
    let mut keys = Vec::new();
    let mut ids = Vec::new();
    if part.uses_stand_in() {
        keys.extend(&part.converted);
    }
    for local in part.locals.iter().filter(|it| is_late(part, it, granted)) {
        keys.extend(&local.keys);
        // Any table may store the values of a free sequence.
        if local.keys.iter().all(|key| key.is_free_sequence()) {
            let counter = positions::counter(shard, local.sequence, &local.keys).await?;
            ids.push(counter.highest_id().min(granted_id));
        }
    }
    ids.extend(positions::stored_ids_within(shard, &keys, &[granted]).await?);
    Ok(ids.into_iter().max().filter(|id| *id >= start))
}

/// Returns whether a local sequence may have returned some of the `granted` ids without a grant.
fn is_late(part: &Part<'_>, local: &Local<'_>, [start, granted_id]: [u64; 2]) -> bool {
    if local.range.is_some() {
        return false;
    }
    // An unfinished conversion has capped it below the shared ids.
    if part.survey.records.before_cap(local.sequence).is_some() {
        return false;
    }
    // `uninstall` removes the record of a range, but leaves its bounds.
    let is_within = |bound: i64| u64::try_from(bound).is_ok_and(|it| start < it && it < granted_id);
    !(is_within(local.sequence.min_value) && is_within(local.sequence.max_value))
}
