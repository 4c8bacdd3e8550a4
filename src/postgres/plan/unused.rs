//! Finds the buffers and native sequences whose unused ids are not theirs alone.
//!
//! A mark says nothing about the ids that it has already passed. Rows that were loaded with their ids, a
//! late shard or a restarted sequence can therefore store an id that a shard has yet to return.

use std::collections::BTreeSet;

use super::group::{Group, Local, Part};
use crate::postgres::error::Error;
use crate::postgres::margin::CounterId;
use crate::postgres::shard::{ShardId, each};
use crate::postgres::{buffer, positions};

/// A buffer or a native sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    Buffer(ShardId),
    Sequence(CounterId),
}

/// Consecutive ids that their holder has not returned yet.
#[derive(Debug, Clone, Copy)]
struct Unused {
    holder: Holder,
    bounds: [u64; 2],
}

impl Unused {
    fn overlaps(&self, [first, last]: [u64; 2]) -> bool {
        let [own_first, own_last] = self.bounds;
        own_first <= last && first <= own_last
    }
}

impl Part<'_> {
    async fn read_unused(&self) -> Result<Vec<Unused>, Error> {
        let shard = self.shard();
        let mut unused = Vec::new();
        // A buffer that is damaged or unreadable has no ids left.
        let buffer = self.buffer.filter(|it| it.ids_left > 0);
        if let Some(buffer) = buffer.filter(|_| !shard.setup.has_stand_in) {
            let holder = Holder::Buffer(shard.id);
            let ranges = buffer::unused_ids(shard, &buffer.sequence).await?;
            unused.extend(ranges.into_iter().map(|bounds| Unused { holder, bounds }));
        }
        for Local {
            sequence, range, ..
        } in &self.locals
        {
            if let Some(range) = range.filter(|it| it.confines(sequence)) {
                unused.push(Unused {
                    holder: Holder::Sequence((shard.id, sequence.oid)),
                    bounds: [positions::next_value(shard, sequence).await?, range.last],
                });
            }
        }
        Ok(unused)
    }
}

impl Group<'_> {
    /// Returns each holder of an unused id that a shard stores, or that another holder has too.
    pub(super) async fn find_repeating(&self) -> Result<BTreeSet<Holder>, Error> {
        let mut unused = self.read_unused().await?;
        let ranges: Vec<_> = unused.iter().map(|it| it.bounds).collect();
        let stored_ids = each(&self.parts, async |part| {
            positions::stored_ids_within(part.shard(), &Vec::from_iter(part.keys()), &ranges).await
        });
        let stored_ids = stored_ids.await?.concat();
        // Inserts continue, so a stored id is a fault only if it is still unused afterwards.
        if !stored_ids.is_empty() {
            unused = self.read_unused().await?;
        }
        let repeats = |own: &&Unused| {
            let mut others = unused.iter().filter(|it| it.holder != own.holder);
            stored_ids.iter().any(|id| own.overlaps([*id, *id]))
                || others.any(|it| own.overlaps(it.bounds))
        };
        Ok(unused.iter().filter(repeats).map(|it| it.holder).collect())
    }

    async fn read_unused(&self) -> Result<Vec<Unused>, Error> {
        Ok(each(&self.parts, Part::read_unused).await?.concat())
    }
}
