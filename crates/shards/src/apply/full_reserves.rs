//! Finds the reserves that need no refill, in batches. That costs less than an attempt to fill each.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;

use crate::error::Error;
use crate::plan::Plan;
use crate::plan::preview::Action;
use crate::shard::{Shard, buffer, each};
use crate::state::database::ShardId;

/// The names of each shard's full reserves, among those of the sequences that need no change.
#[derive(Debug)]
pub(super) struct FullReserves(BTreeMap<ShardId, BTreeSet<String>>);

impl FullReserves {
    pub(super) async fn read(plan: &Plan<'_>) -> Result<Self, Error> {
        let sequences = plan.comparison.sequences.iter();
        let unchanged =
            sequences.filter(|it| it.action() == Action::None && !it.decision.is_native());
        let unchanged: Vec<_> = unchanged.collect();
        let found = each(plan.shards, async |shard| {
            let buffers = (unchanged.iter()).filter_map(|it| it.group.part(shard)?.buffer);
            let names: Vec<_> = buffers.map(|it| it.sequence.as_str()).collect();
            Ok((shard.id, buffer::full_reserves(shard, &names).await?))
        });
        Ok(Self(found.await?.into_iter().collect()))
    }

    pub(super) fn contains(&self, shard: &Shard, name: &SequenceName) -> bool {
        (self.0.get(&shard.id)).is_some_and(|names| names.contains(name.as_str()))
    }
}
