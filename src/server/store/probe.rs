//! Where the store tells that it asks the disk for something. Tests look into its syncs here, stall them and make them
//! fail, and stop its ears.

use std::io;

use super::disk::{IoGuard, IoTimer};
use super::superblock::HardState;

/// A moment at which the store asks the disk for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IoStep {
    /// The database's changes are about to be made durable.
    Database {
        /// How many keys they touch.
        operations: usize,
        /// Their bytes, as the sync rules count them.
        cost: usize,
    },
    /// A superblock slot is about to be written.
    Superblock,
    /// A group is about to be written into the journal.
    Group {
        /// How many keys of the database it touches.
        operations: usize,
    },
}

#[cfg(test)]
type Callback = std::sync::Arc<dyn Fn(IoStep) -> io::Result<()> + Send + Sync>;

/// Whether a start hears what the superblock says against the database.
#[cfg(test)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SuperblockCheck {
    #[default]
    Enabled,
    Disabled,
}

/// The pulse, and a test's hook.
#[derive(Clone, Default)]
pub(crate) struct IoHook {
    timer: IoTimer,
    #[cfg(test)]
    callback: Option<Callback>,
    #[cfg(test)]
    superblock_check: SuperblockCheck,
}

impl IoHook {
    /// Calls the hook at each step, on the thread that takes it.
    #[cfg(test)]
    pub(crate) fn new(callback: impl Fn(IoStep) -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self {
            timer: IoTimer::default(),
            callback: Some(std::sync::Arc::new(callback)),
            superblock_check: SuperblockCheck::Enabled,
        }
    }

    /// Since when the disk has not answered.
    pub(super) fn timer(&self) -> &IoTimer {
        &self.timer
    }

    /// The disk is asked from now until what this returns is dropped.
    pub(super) fn start_io(&self) -> IoGuard<'_> {
        self.timer.start()
    }

    /// Lets a start hear the superblock, or not.
    #[cfg(test)]
    pub(super) fn with_superblock_check(superblock_check: SuperblockCheck) -> Self {
        Self {
            superblock_check,
            ..Self::default()
        }
    }

    /// What the superblock is heard to have promised. The snapshot's name is always heard: nothing else has it.
    #[cfg(test)]
    pub(super) fn state_to_verify(&self, hard_state: HardState) -> HardState {
        match self.superblock_check {
            SuperblockCheck::Enabled => hard_state,
            SuperblockCheck::Disabled => HardState {
                snapshot: hard_state.snapshot,
                ..HardState::default()
            },
        }
    }

    #[cfg(not(test))]
    pub(super) fn state_to_verify(&self, hard_state: HardState) -> HardState {
        hard_state
    }

    /// The step is about to be taken.
    ///
    /// # Errors
    /// What a test plants.
    #[cfg(test)]
    pub(super) fn before(&self, step: IoStep) -> io::Result<()> {
        self.callback
            .as_ref()
            .map_or(Ok(()), |callback| callback(step))
    }

    #[cfg(not(test))]
    pub(super) fn before(&self, _step: IoStep) -> io::Result<()> {
        Ok(())
    }
}

impl std::fmt::Debug for IoHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Probe")
    }
}
