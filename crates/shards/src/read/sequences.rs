//! Reads the ids that the shards of one shared sequence have used or hold, and then that sequence.

use std::collections::BTreeSet;
use std::slice;

use highwater_client::{Client, ClientError, Consistency};
use highwater_common::wire::{ProblemCode, SequenceBody};

use crate::decide::group::{Group, Scope};
use crate::decide::reading::{Positions, Reading};
use crate::decide::unused::{self, Holder, Unused};
use crate::error::{Error, Finding};
use crate::read::buffers::BufferIds;
use crate::read::positions;
use crate::shard::buffer;
use crate::shard::{Shard, each, parts_of};

/// Reads the ids of each group, or the reasons why the role cannot read them.
pub(crate) async fn ids_of_each(
    groups: &[Group<'_>],
    shards: &[Shard],
    cluster: &str,
) -> Result<Vec<Result<Reading, Vec<Finding>>>, Error> {
    let mut readings = Vec::new();
    for batch in groups.chunks(buffer::BATCH_MAX) {
        let buffers = BufferIds::read(batch, shards).await;
        for group in batch {
            let former_cluster = group.former_cluster(cluster);
            let reading = match &buffers {
                Ok(buffers) => ids_with(buffers, group, shards, former_cluster).await,
                // On its own, a group waits for its locks, and an error concerns only that group.
                Err(_) => ids(group, shards, former_cluster).await,
            };
            readings.push(match reading {
                Ok(reading) => Ok(reading),
                Err(Error::Problems(problems)) => Err(problems),
                Err(error) => return Err(error),
            });
        }
    }
    Ok(readings)
}

/// Reads the ids of a group. `former_cluster` has granted them, if the present one has yet to recover them.
pub(crate) async fn ids(
    group: &Group<'_>,
    shards: &[Shard],
    former_cluster: Option<String>,
) -> Result<Reading, Error> {
    let buffers = BufferIds::read(slice::from_ref(group), shards).await?;
    ids_with(&buffers, group, shards, former_cluster).await
}

async fn ids_with(
    buffers: &BufferIds,
    group: &Group<'_>,
    shards: &[Shard],
    former_cluster: Option<String>,
) -> Result<Reading, Error> {
    let positions = read_positions(buffers, group, shards).await?;
    let mut repeating = BTreeSet::new();
    if group.scope == Scope::Selected {
        repeating = find_repeating(buffers, group, shards, &positions).await?;
    }
    Ok(Reading {
        former_cluster,
        stopped_shard: stopped_shard(group, shards).await?,
        ..Reading::new(group, &positions, repeating)
    })
}

/// Returns the group's sequence, or `None` if the cluster lacks it.
pub(crate) async fn shared(
    group: &Group<'_>,
    client: &Client,
) -> Result<Option<SequenceBody>, ClientError> {
    let reads = client.reads(Consistency::Linearizable);
    match reads.sequence(&group.name).await {
        Ok(found) => Ok(Some(found)),
        Err(error) if has_code(&error, ProblemCode::UnknownSequence) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn has_code(error: &ClientError, code: ProblemCode) -> bool {
    (error.problem()).is_some_and(|problem| ProblemCode::of(problem) == Some(code))
}

/// Returns a shard whose buffer is stopped. This run may have resumed it since the survey.
async fn stopped_shard(group: &Group<'_>, shards: &[Shard]) -> Result<Option<String>, Error> {
    for (shard, part) in parts_of(group, shards) {
        if part.buffer.is_some_and(|buffer| buffer.is_stopped)
            && buffer::is_stopped(shard, group.name.as_str()).await?
        {
            return Ok(Some(shard.to_string()));
        }
    }
    Ok(None)
}

async fn read_positions(
    buffers: &BufferIds,
    group: &Group<'_>,
    shards: &[Shard],
) -> Result<Vec<Positions>, Error> {
    each(parts_of(group, shards), async |(shard, part)| {
        let mut found = Positions {
            buffer_id: buffers.held_id(group, part),
            ..Positions::default()
        };
        // The role may be unable to read a table that is not selected.
        if group.scope == Scope::Selected {
            found.stored_id = positions::stored_id(shard, &part.converted).await?;
        }
        for local in &part.locals {
            let counter = positions::counter(shard, local.sequence, &local.keys).await?;
            found.counters.push(counter);
        }
        Ok(found)
    })
    .await
}

/// Returns each holder of an unused id that a shard stores, or that another holder has too.
async fn find_repeating(
    buffers: &BufferIds,
    group: &Group<'_>,
    shards: &[Shard],
    positions: &[Positions],
) -> Result<BTreeSet<Holder>, Error> {
    let mut unused = unused_ids(buffers, group, positions);
    let mut ranges: Vec<_> = unused.iter().map(|unused| unused.bounds).collect();
    ranges.sort_unstable();
    let parts = parts_of(group, shards).zip(positions);
    let stored_ids = each(parts, async |((shard, part), positions)| {
        let counted = positions.counters.iter().map(|counter| counter.stored_id);
        let highest_id = counted.fold(positions.stored_id, u64::max);
        // The shard stores no id of the ranges that start above its highest one.
        let (reached, _) =
            ranges.split_at(ranges.partition_point(|[first, _]| *first <= highest_id));
        positions::stored_ids_within(shard, &Vec::from_iter(part.keys()), reached).await
    });
    let stored_ids = stored_ids.await?.concat();
    // Inserts continue, so a stored id is a fault only if it is still unused afterwards.
    if !stored_ids.is_empty() {
        let buffers = BufferIds::read(slice::from_ref(group), shards).await?;
        let positions = read_positions(&buffers, group, shards).await?;
        unused = unused_ids(&buffers, group, &positions);
    }
    Ok(unused::repeating(&unused, &stored_ids))
}

fn unused_ids(buffers: &BufferIds, group: &Group<'_>, positions: &[Positions]) -> Vec<Unused> {
    let mut unused = Vec::new();
    for (part, positions) in group.parts.iter().zip(positions) {
        unused.extend(positions.unused(part));
        let holder = Holder::Buffer(part.shard().id);
        let ranges = buffers.unused(group, part).into_iter();
        unused.extend(ranges.map(|bounds| Unused { holder, bounds }));
    }
    unused
}
