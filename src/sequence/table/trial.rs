//! Several leases of one command: each sees what those before it took, and nothing is taken before all are granted.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::Table;
use super::sequence::Sequence;
use crate::sequence::{Refusal, SequenceName, Settings};

/// Copies that several leases are taken from. They become the table only if none of the leases is refused.
#[derive(Default)]
pub(super) struct StagedGrants<'part> {
    pub(super) copies: BTreeMap<&'part SequenceName, Sequence>,
    /// How many of them the table does not have yet.
    new_count: usize,
}

impl<'part> StagedGrants<'part> {
    /// The copy of this sequence, made where there is none yet.
    pub(super) fn working_copy(
        &mut self,
        table: &Table,
        name: &'part SequenceName,
        create: Option<&Settings>,
    ) -> Result<&mut Sequence, Refusal> {
        let slot = match self.copies.entry(name) {
            Entry::Occupied(copied) => return Ok(copied.into_mut()),
            Entry::Vacant(slot) => slot,
        };
        let copy = match (table.get(name), create) {
            (Some(found), _) => found,
            (None, Some(settings)) => {
                table.check_capacity(self.new_count)?;
                self.new_count += 1;
                table.new_sequence(name, *settings)?
            }
            (None, None) => return Err(Refusal::UnknownSequence),
        };
        Ok(slot.insert(copy))
    }
}
