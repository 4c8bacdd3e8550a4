//! Errors from opening and using a sequence handle.

use std::io;

use highwater_common::sequence::NameError;

use crate::{BuildError, ClientError};

/// An error from requesting ids from a [`Sequence`](super::Sequence).
#[derive(Debug, Clone, thiserror::Error)]
pub enum NextError {
    /// The handle needed a lease from the cluster, and the lease failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The handle is closed.
    #[error("this handle is closed: ask its client for another")]
    Closed,
    /// This process is a forked child and could not start its own background thread. The next call
    /// tries again.
    #[error(
        "this process was forked from process {parent} and cannot start its own thread to lease ranges: check its limits on threads and open files"
    )]
    Forked {
        /// The id of the process that opened the handle.
        parent: u32,
    },
}

/// An error from opening a [`Sequence`](super::Sequence).
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The sequence name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The range of sizes is empty or includes 0.
    #[error(
        "ranges of {smallest} to {largest} values are none: the smallest has at least 1, the largest no less"
    )]
    Sizes {
        /// The given lower limit.
        smallest: u32,
        /// The given upper limit.
        largest: u32,
    },
    /// The HTTP client for the background thread could not be initialized.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// The background thread could not be started.
    #[error("the thread that fetches ranges cannot be started")]
    Thread {
        /// The underlying I/O error.
        source: io::Error,
    },
}
