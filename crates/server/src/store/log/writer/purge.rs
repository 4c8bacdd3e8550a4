//! The writer's handling of purges, truncations and snapshot changes. Records are removed from the
//! database in batches that each fit one fsync.

use std::io;
use std::ops::RangeBounds;

use super::Writer;
use crate::formats::LogIdFormat;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::store::db::{End, META_BYTES_MAX, MetaKey};
use crate::store::log::cache::next_index;
use crate::store::snapshot::file::SnapshotName;
use crate::types::LogId;

impl Writer {
    /// Durably advances the purge marker. The records below it are removed afterwards, in batches.
    pub(super) fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if Some(upto) <= self.hard_state.purged {
            return Ok(());
        }
        self.make_room(META_BYTES_MAX)?;
        self.pending
            .changes
            .put_meta(MetaKey::Purged, &LogIdFormat::from(upto));
        self.hard_state.purged = Some(upto);
        self.remove_upto = Some(upto.index());
        let is_beyond = next_index(self.hard_state.last) <= upto.index();
        if is_beyond {
            self.hard_state.last = Some(upto);
        }
        self.checkpoint()?;
        if is_beyond {
            // Remove the old records now. Otherwise the next append would leave a hole after them.
            self.remove_all_purged()?;
        }
        Ok(())
    }

    /// Truncates the log. Lowers the hard state first, then removes records from the end backward,
    /// so that a crash at any point leaves no hole.
    pub(super) fn truncate(&mut self, after: Option<LogId>) -> io::Result<()> {
        let last = after.max(self.hard_state.purged);
        if self.hard_state.last <= last {
            return Ok(());
        }
        self.hard_state.last = last;
        #[cfg(test)]
        if Bug::TruncateNotSynced.is_injected() {
            while self.remove(next_index(last).., End::Back)? == RemovalResult::Some {}
            return Ok(());
        }
        self.write_both_slots()?;
        while self.remove(next_index(last).., End::Back)? == RemovalResult::Some {}
        Ok(())
    }

    pub(super) fn set_snapshot(&mut self, name: SnapshotName) -> io::Result<()> {
        self.hard_state.snapshot = Some(name);
        self.write_both_slots()
    }

    /// Writes the hard state to both slots, before the caller removes data that the older slot
    /// references. If the newer slot is corrupted later, the other must not require data that was
    /// removed deliberately.
    fn write_both_slots(&mut self) -> io::Result<()> {
        self.journaled.hard_state = self.hard_state;
        self.superblock.write(&self.hard_state)?;
        self.superblock.write(&self.hard_state)
    }

    pub(super) fn remove_purged_batch(&mut self) -> io::Result<()> {
        if let Some(upto) = self.remove_upto
            && self.remove(..=upto, End::Front)? == RemovalResult::Nothing
        {
            self.remove_upto = None;
        }
        Ok(())
    }

    pub(super) fn remove_all_purged(&mut self) -> io::Result<()> {
        while self.remove_upto.is_some() {
            self.remove_purged_batch()?;
        }
        Ok(())
    }

    fn remove(&self, range: impl RangeBounds<u64>, end: End) -> io::Result<RemovalResult> {
        let changes = self.shared.database.removals(range, end)?;
        if changes.is_empty() {
            return Ok(RemovalResult::Nothing);
        }
        self.shared.database.commit(changes)?;
        Ok(RemovalResult::Some)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemovalResult {
    Nothing,
    Some,
}
