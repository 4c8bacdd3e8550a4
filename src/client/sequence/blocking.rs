//! Values for code that is not asynchronous.

use std::future::Future;
use std::iter;

use tokio::task::coop::unconstrained;

use super::{NextError, Sequence};
use crate::client::Grant;
use crate::sequence::{Range, RangeCount};

/// A handle whose calls hold their thread until they are done: see [`Sequence::blocking`]. Ranges are fetched on another thread,
/// so it may be called within a runtime, of which it then holds a thread.
#[derive(Debug, Clone, Copy)]
pub struct BlockingSequence<'a> {
    sequence: &'a Sequence,
}

impl<'a> BlockingSequence<'a> {
    pub(super) fn new(sequence: &'a Sequence) -> Self {
        Self { sequence }
    }

    /// [`Sequence::next_id`].
    ///
    /// # Errors
    /// [`NextError`] where the ranges are used up and there was no other within the client's deadline.
    #[inline]
    pub fn next_id(self) -> Result<u64, NextError> {
        match self.sequence.try_next_id() {
            Some(id) => Ok(id),
            None => block_on(self.sequence.wait()),
        }
    }

    /// [`Sequence::next_ids`].
    ///
    /// # Errors
    /// [`NextError`] where the ranges are used up and there was no other within the client's deadline.
    pub fn next_ids(self, count: u32) -> Result<Vec<u64>, NextError> {
        block_on(self.sequence.next_ids(count))
    }

    /// [`Sequence::lease`].
    ///
    /// # Errors
    /// As for [`Client::lease`](crate::client::Client::lease).
    pub fn lease(self, count: RangeCount) -> Result<Grant, NextError> {
        block_on(self.sequence.lease(count))
    }

    /// [`Sequence::ids`].
    pub fn ids(self) -> impl Iterator<Item = Result<u64, NextError>> + use<'a> {
        iter::from_fn(move || match self.next_id() {
            Err(NextError::Closed) => None,
            next => Some(next),
        })
    }

    /// [`Sequence::close`].
    pub fn close(self) -> Vec<Range> {
        block_on(self.sequence.close())
    }
}

/// Holds this thread until it is done.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    // A task of tokio's that has waited often is told to let others go on, and woken only once it has: which it cannot, here.
    pollster::block_on(unconstrained(work))
}
