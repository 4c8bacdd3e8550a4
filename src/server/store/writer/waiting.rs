//! Those who wait until what they asked for is durable.

use std::io;

use openraft::storage::IOFlushed;
use tokio::sync::OwnedSemaphorePermit;

use super::{Command, Done};
use crate::server::types::TypeConfig;

/// Who is told when a part is durable.
pub(super) enum Waiter {
    Append(IOFlushed<TypeConfig>, OwnedSemaphorePermit),
    Done(Done),
}

impl Command {
    /// Who waits for it.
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
            // Who stopped waiting needs no answer.
            Self::Done(done) => {
                done.send(result).ok();
            }
        }
    }
}
