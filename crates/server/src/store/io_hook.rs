//! Hooks around disk operations. In production they time each operation. Tests use them to observe,
//! delay or fail an fsync, and to disable the superblock check at startup.

use std::io;

use super::io_timer::{IoGuard, IoTimer};

/// A disk operation that the store is about to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IoStep {
    /// An fsync of the database.
    Database {
        /// The number of key writes and removals.
        operations: usize,
        /// The size of the changes, as `WriteBatch::cost` counts it.
        cost: usize,
    },
    /// A write of a superblock slot.
    Superblock,
    /// A write of a group to the journal.
    Group {
        /// The number of database keys that the group writes.
        operations: usize,
    },
}

#[cfg(test)]
type Callback = std::sync::Arc<dyn Fn(IoStep) -> io::Result<()> + Send + Sync>;

/// Whether startup checks the database against the superblock's hard state.
#[cfg(test)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SuperblockCheck {
    #[default]
    Enabled,
    Disabled,
}

/// The timer for disk operations and, in tests, a callback before each one.
#[derive(Clone, Default)]
pub(crate) struct IoHook {
    timer: IoTimer,
    #[cfg(test)]
    callback: Option<Callback>,
    #[cfg(test)]
    superblock_check: SuperblockCheck,
}

impl IoHook {
    /// Creates a hook that runs the callback before each operation, on the thread that performs it.
    #[cfg(test)]
    pub(crate) fn new(callback: impl Fn(IoStep) -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self {
            timer: IoTimer::default(),
            callback: Some(std::sync::Arc::new(callback)),
            superblock_check: SuperblockCheck::Enabled,
        }
    }

    /// Returns the timer for disk operations.
    pub(crate) fn timer(&self) -> &IoTimer {
        &self.timer
    }

    /// Starts timing a disk operation. Dropping the guard ends it.
    pub(crate) fn start_io(&self) -> IoGuard<'_> {
        self.timer.start()
    }

    /// Creates a hook that enables or disables the superblock check at startup.
    #[cfg(test)]
    pub(crate) fn with_superblock_check(superblock_check: SuperblockCheck) -> Self {
        Self {
            superblock_check,
            ..Self::default()
        }
    }

    /// Returns whether startup checks the database against the superblock.
    #[cfg(test)]
    pub(crate) fn superblock_check(&self) -> SuperblockCheck {
        self.superblock_check
    }

    /// Runs the test callback before an operation, and returns any error that it injects.
    #[cfg(test)]
    pub(crate) fn before(&self, step: IoStep) -> io::Result<()> {
        self.callback
            .as_ref()
            .map_or(Ok(()), |callback| callback(step))
    }

    #[cfg(not(test))]
    pub(crate) fn before(&self, _step: IoStep) -> io::Result<()> {
        Ok(())
    }
}

impl std::fmt::Debug for IoHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("IoHook")
    }
}
