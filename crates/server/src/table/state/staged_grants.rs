//! Staging for commands with several leases. Each lease sees the effect of those before it, and the
//! table changes only if all succeed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use highwater_common::sequence::{SequenceName, Settings};

use super::Table;
use super::sequence::Sequence;
use crate::table::Refusal;

/// Working copies of the sequences that a command leases from. They are written to the table only
/// if no lease is rejected.
#[derive(Default)]
pub(super) struct StagedGrants<'part> {
    pub(super) copies: BTreeMap<&'part SequenceName, Sequence>,
    /// The number of copies that are not in the table yet.
    new_count: usize,
}

impl<'part> StagedGrants<'part> {
    /// Returns the working copy of a sequence. On first use, copies it from the table or
    /// auto-creates it with the settings in `create`.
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
        if let Some(found) = table.get(name) {
            return Ok(slot.insert(found));
        }
        // A purged name has lost its mark, so it would start over.
        if table.is_purged(name) {
            return Err(Refusal::Purged);
        }
        let Some(settings) = create else {
            return Err(Refusal::UnknownSequence);
        };
        table.check_capacity(self.new_count)?;
        self.new_count += 1;
        let copy = table.after_restores(name, Sequence::new(*settings), None)?;
        Ok(slot.insert(copy))
    }
}
