//! Errors from opening and using a sequence handle.

use std::io;

use highwater_common::sequence::NameError;

use crate::types::build_error::BuildError;
use crate::types::error::ClientError;

/// An error from requesting ids from a [`Sequence`](super::Sequence).
#[derive(Debug, Clone, thiserror::Error)]
pub enum NextError {
    /// The handle needed a lease from the cluster, and the lease failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The handle is closed.
    #[error("the sequence handle is closed: open a new one from the client")]
    Closed,
    /// This process is a forked child and could not start its own background thread. The next call
    /// tries again.
    #[error(
        "cannot start the refill thread after a fork from process {parent}: check the limits on \
         threads and open files"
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
        "invalid range size {smallest} to {largest}: the minimum must be at least 1 and no \
         greater than the maximum"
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
    #[error("cannot start the refill thread")]
    Thread {
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// An error from [`SequenceBuilder::open_with_reserve`](super::SequenceBuilder::open_with_reserve).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReserveError {
    /// The handle also has a `max_age`.
    #[error(
        "a handle cannot have both a reserve and a max_age: keep the reserve to cover outages, or \
         max_age to order ids"
    )]
    MaxAge,
    /// The handle could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
}
