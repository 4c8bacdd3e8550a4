//! Why a handle gives no value.

use std::io;

use crate::client::{BuildError, ClientError};
use crate::sequence::NameError;

/// Why there is no value.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NextError {
    /// The ranges are used up, and there is no other.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The handle was closed.
    #[error("this handle is closed: ask its client for another")]
    Closed,
    /// This process is a forked child and could not start its own background thread. The next call tries again.
    #[error(
        "this process was forked from process {parent} and cannot start its own thread to lease ranges: check its limits on threads and open files"
    )]
    Forked {
        /// The process that made the client.
        parent: u32,
    },
}

/// Why there is no handle.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// There cannot be such a sequence.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The sizes of ranges leave none.
    #[error(
        "ranges of {smallest} to {largest} values are none: the smallest has at least 1, the largest no less"
    )]
    Sizes {
        /// The lower bound given.
        smallest: u32,
        /// The upper bound given.
        largest: u32,
    },
    /// The client has no connections of its own for the thread that fetches.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// The machine gave no thread.
    #[error("the thread that fetches ranges cannot be started")]
    Thread {
        /// What the system says.
        source: io::Error,
    },
}
