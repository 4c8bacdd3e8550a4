//! A handle's ids as an async stream.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::{NextError, Sequence};

type Next<'a> = Pin<Box<dyn Future<Output = Result<u64, NextError>> + Send + 'a>>;

/// A stream of a handle's ids, returned by [`Sequence::ids`]. It continues after an error and ends
/// when the handle is closed.
pub struct Ids<'a> {
    sequence: &'a Sequence,
    waiting: Option<Next<'a>>,
}

impl<'a> Ids<'a> {
    pub(super) fn new(sequence: &'a Sequence) -> Self {
        Self {
            sequence,
            waiting: None,
        }
    }
}

impl Stream for Ids<'_> {
    type Item = Result<u64, NextError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let ids = self.get_mut();
        if ids.waiting.is_none()
            && let Some(id) = ids.sequence.try_next_id()
        {
            return Poll::Ready(Some(Ok(id)));
        }
        let sequence = ids.sequence;
        let waiting = ids.waiting.get_or_insert_with(|| Box::pin(sequence.wait()));
        let next = ready!(waiting.as_mut().poll(context));
        ids.waiting = None;
        Poll::Ready(match next {
            Err(NextError::Closed) => None,
            next => Some(next),
        })
    }
}

impl fmt::Debug for Ids<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ids")
            .field("sequence", self.sequence)
            .finish_non_exhaustive()
    }
}
