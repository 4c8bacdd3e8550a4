//! Compares the marks of two tables, so that a restore or a backup never discards the record of an
//! id that it would grant again (uniqueness, I1).

use highwater_common::sequence::SequenceName;

use super::{Sequence, Table};

impl Table {
    /// Returns the first name and mark of `other` that this table would not continue above at the
    /// time `unix_ms`.
    pub fn first_uncovered_mark(&self, other: &Self, unix_ms: u64) -> Option<(SequenceName, u64)> {
        other.iter().find_map(|(name, sequence)| {
            let mark = sequence.high?;
            // A purged name never grants again.
            if self.is_purged(name) {
                return None;
            }
            let own = self
                .get(name)
                .unwrap_or_else(|| self.recreate(name, &sequence, unix_ms));
            // `None`, which is no mark, is below every value.
            (own.position(unix_ms) < Some(mark)).then(|| (name.clone(), mark))
        })
    }

    /// Returns the sequence that a missing name would get from its old settings, including the
    /// advance and the floor of a restore.
    fn recreate(&self, name: &SequenceName, old: &Sequence, unix_ms: u64) -> Sequence {
        let high = old.redo(self.restore_steps.for_name(name), None, unix_ms);
        Sequence { high, ..*old }
    }
}
