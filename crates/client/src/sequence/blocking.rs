//! The blocking interface to a sequence handle, for synchronous code.

use std::future::Future;
use std::iter;

use highwater_common::sequence::{Range, RangeCount};
use tokio::task::coop::unconstrained;

use super::{NextError, Sequence};
use crate::types::grant::Grant;

/// A blocking view of a [`Sequence`], returned by [`Sequence::blocking`].
///
/// Refills run on a separate thread, so these methods do not deadlock inside an async runtime. They
/// do block one of its threads while they wait.
#[derive(Debug, Clone, Copy)]
pub struct BlockingSequence<'a> {
    sequence: &'a Sequence,
}

impl<'a> BlockingSequence<'a> {
    pub(super) fn new(sequence: &'a Sequence) -> Self {
        Self { sequence }
    }

    /// Returns the next id, blocking if the buffer is empty. See [`Sequence::next_id`].
    ///
    /// # Errors
    /// As for [`Sequence::next_id`].
    #[inline]
    pub fn next_id(self) -> Result<u64, NextError> {
        match self.sequence.try_next_id() {
            Some(id) => Ok(id),
            None => block_on(self.sequence.wait()),
        }
    }

    /// Returns the next `count` ids, blocking until they are available. See [`Sequence::next_ids`].
    ///
    /// # Errors
    /// As for [`Sequence::next_ids`].
    pub fn next_ids(self, count: u32) -> Result<Vec<u64>, NextError> {
        block_on(self.sequence.next_ids(count))
    }

    /// Leases a separate range, blocking until the cluster responds. See [`Sequence::lease`].
    ///
    /// # Errors
    /// As for [`Client::lease`](crate::Client::lease).
    pub fn lease(self, count: RangeCount) -> Result<Grant, NextError> {
        block_on(self.sequence.lease(count))
    }

    /// Returns a blocking iterator over the handle's ids. It continues after an error and ends when
    /// the handle is closed.
    pub fn ids(self) -> impl Iterator<Item = Result<u64, NextError>> + use<'a> {
        iter::from_fn(move || match self.next_id() {
            Err(NextError::Closed) => None,
            next => Some(next),
        })
    }

    /// Closes the handle and returns its unused ids, blocking until a refill in flight completes.
    /// See [`Sequence::close`].
    pub fn close(self) -> Vec<Range> {
        block_on(self.sequence.close())
    }
}

/// Blocks the current thread until `work` completes.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    // Disable tokio's cooperative budget. A task that exhausts it is woken only after it yields to
    // the runtime, which a blocked thread never does.
    pollster::block_on(unconstrained(work))
}
