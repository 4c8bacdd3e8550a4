//! Waiters, which are notified when their command is durable or has failed.

use std::io;

use openraft::storage::IOFlushed;
use tokio::sync::OwnedSemaphorePermit;

use super::{Done, WriterCommand};
use crate::types::TypeConfig;

/// The callback or channel to notify when a command is durable.
pub(super) enum Waiter {
    Append(IOFlushed<TypeConfig>, OwnedSemaphorePermit),
    Done(Done),
}

impl WriterCommand {
    /// Returns the command's waiter, if it has one.
    pub(super) fn into_waiter(self) -> Option<Waiter> {
        match self {
            Self::Append {
                flushed, permit, ..
            } => Some(Waiter::Append(flushed, permit)),
            Self::SaveVote { done, .. }
            | Self::Truncate { done, .. }
            | Self::SetSnapshot { done, .. } => Some(Waiter::Done(done)),
            Self::SaveCommitted { .. } | Self::Purge { .. } => None,
        }
    }
}

impl Waiter {
    pub(super) fn notify(self, result: io::Result<()>) {
        match self {
            Self::Append(flushed, permit) => {
                drop(permit);
                flushed.io_completed(result);
            }
            // The caller may have stopped waiting.
            Self::Done(done) => {
                done.send(result).ok();
            }
        }
    }
}
