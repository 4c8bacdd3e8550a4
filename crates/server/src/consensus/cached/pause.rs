//! Lets the proposer pause windows while an entry that could close them is in flight.

use super::WindowCache;
use crate::table::{Batch, BatchOutcome};

impl WindowCache {
    /// Pauses the windows that these batches could close. Call it before proposing the batches. If
    /// it returns true, call [`WindowCache::resume`] before proposing the next entry.
    pub(crate) fn pause<'a>(&self, batches: impl Iterator<Item = &'a Batch>) -> bool {
        self.windows()
            .pause(batches.flat_map(|batch| &batch.commands))
    }

    /// Closes the paused windows that these batches have made unusable, and resumes the others. The
    /// caller must pass every batch that may have been applied, with its outcome if that is known.
    pub(crate) fn resume<'a>(
        &self,
        batches: impl Iterator<Item = (&'a Batch, Option<&'a BatchOutcome>)>,
    ) {
        let (mut windows, tables) = (self.windows(), self.handle.tables());
        for (batch, outcome) in batches {
            let (index, outcomes) = match outcome {
                Some(BatchOutcome::Stale) => continue,
                Some(BatchOutcome::Applied(answered)) => {
                    (answered.entry.index, answered.outcomes.as_slice())
                }
                None => (0, [].as_slice()),
            };
            for (position, command) in batch.commands.iter().enumerate() {
                let applied = outcomes.get(position).map(|outcome| (index, outcome));
                tables.with_table(|table| windows.apply_outcome(command, applied, table));
            }
        }
        windows.resume();
    }
}
