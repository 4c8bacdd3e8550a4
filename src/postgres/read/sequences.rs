//! Reads the ids that the shards of one shared sequence have used or hold, and then that sequence.

use std::collections::BTreeSet;

use highwater_client::{Client, ClientError, Consistency};
use highwater_common::wire::{ProblemCode, SequenceBody};

use crate::postgres::decide::group::{Group, Scope};
use crate::postgres::decide::reading::{Positions, Reading};
use crate::postgres::decide::unused::{self, Holder, Unused};
use crate::postgres::error::Error;
use crate::postgres::read::positions;
use crate::postgres::shard::buffer;
use crate::postgres::shard::{Shard, each, parts_of};

/// Reads the ids of a group. `former_cluster` has granted them, if the present one has yet to recover them.
pub(crate) async fn ids(
    group: &Group<'_>,
    shards: &[Shard],
    former_cluster: Option<String>,
) -> Result<Reading, Error> {
    let positions = read_positions(group, shards).await?;
    let mut repeating = BTreeSet::new();
    if group.scope == Scope::Selected {
        repeating = find_repeating(group, shards, &positions).await?;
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

async fn read_positions(group: &Group<'_>, shards: &[Shard]) -> Result<Vec<Positions>, Error> {
    each(parts_of(group, shards), async |(shard, part)| {
        let mut found = Positions::default();
        // The role may be unable to read a table that is not selected.
        if group.scope == Scope::Selected {
            found.stored_id = positions::stored_id(shard, &part.converted).await?;
        }
        for local in &part.locals {
            let counter = positions::counter(shard, local.sequence, &local.keys).await?;
            found.counters.push(counter);
        }
        if part.buffer.is_some() && !shard.setup.has_stand_in {
            found.buffer_id = positions::held_id(shard, &group.name, group.column_max()).await?;
        }
        Ok(found)
    })
    .await
}

/// Returns each holder of an unused id that a shard stores, or that another holder has too.
async fn find_repeating(
    group: &Group<'_>,
    shards: &[Shard],
    positions: &[Positions],
) -> Result<BTreeSet<Holder>, Error> {
    let mut unused = read_unused(group, shards, positions).await?;
    let mut ranges: Vec<_> = unused.iter().map(|unused| unused.bounds).collect();
    ranges.sort_unstable();
    let stored_ids = each(parts_of(group, shards), async |(shard, part)| {
        positions::stored_ids_within(shard, &Vec::from_iter(part.keys()), &ranges).await
    });
    let stored_ids = stored_ids.await?.concat();
    // Inserts continue, so a stored id is a fault only if it is still unused afterwards.
    if !stored_ids.is_empty() {
        let positions = read_positions(group, shards).await?;
        unused = read_unused(group, shards, &positions).await?;
    }
    Ok(unused::repeating(&unused, &stored_ids))
}

async fn read_unused(
    group: &Group<'_>,
    shards: &[Shard],
    positions: &[Positions],
) -> Result<Vec<Unused>, Error> {
    let parts = parts_of(group, shards).zip(positions);
    let unused = each(parts, async |((shard, part), positions)| {
        let mut unused = positions.unused(part);
        // A buffer that is damaged or unreadable has no ids left.
        let buffer = part.buffer.filter(|buffer| buffer.ids_left > 0);
        if let Some(buffer) = buffer.filter(|_| !shard.setup.has_stand_in) {
            let holder = Holder::Buffer(shard.id);
            let ranges = buffer::unused_ids(shard, &buffer.sequence).await?;
            unused.extend(ranges.into_iter().map(|bounds| Unused { holder, bounds }));
        }
        Ok(unused)
    });
    Ok(unused.await?.concat())
}
