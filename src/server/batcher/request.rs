//! A request on its way: what it asks, by when, and whether it was sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::{Committed, SubmitError};
#[cfg(test)]
use crate::planted::Bug;
use crate::sequence::Command;
use crate::server::trace::Span;

/// A request that waits.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) command: Command,
    /// Its bytes in the budget of all that wait.
    pub(super) _permit: OwnedSemaphorePermit,
    pub(super) deadline: Instant,
    pub(super) send_state: Arc<SendState>,
    /// Where its caller records it.
    pub(super) traced: Option<Span>,
    pub(super) reply: oneshot::Sender<Result<Committed, SubmitError>>,
}

impl PendingRequest {
    pub(super) fn respond(self, result: Result<Committed, SubmitError>) {
        // Who has stopped waiting was told at the deadline that the outcome is unknown.
        drop(self.reply.send(result));
    }

    pub(super) fn fail_as_unknown(self) {
        self.respond(Err(SubmitError::LeaderLost));
    }
}

/// Where a request stands between the one who waits for it and the batcher: exactly one of the two decides
/// whether it is sent or given up.
#[derive(Debug, Default)]
pub(super) struct SendState(AtomicU8);

impl SendState {
    const QUEUED: u8 = 0;
    const SENT: u8 = 1;
    const ABANDONED: u8 = 2;

    /// The batcher is about to send it. False where it was given up before.
    pub(super) fn claim(&self) -> bool {
        self.transition(Self::QUEUED, Self::SENT)
    }

    /// Every send so far was refused before it was appended. False where its waiter has gone, told that the outcome
    /// is unknown.
    pub(super) fn release(&self) -> bool {
        self.transition(Self::SENT, Self::QUEUED)
    }

    /// Its waiter gives up. True where it was not sent, and now never will be; otherwise nobody knows.
    pub(super) fn abandon(&self) -> bool {
        let before = self.0.swap(Self::ABANDONED, Ordering::AcqRel);
        #[cfg(test)]
        if Bug::UnknownToldAsRefused.is_injected() {
            return true;
        }
        before == Self::QUEUED
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.0.load(Ordering::Acquire) == Self::ABANDONED
    }

    fn transition(&self, from: u8, to: u8) -> bool {
        self.0
            .compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}

/// Gives up for whoever waits no more, however that came. Once there is an answer it means nothing.
#[derive(Debug)]
pub(super) struct AbandonOnDrop<'a>(pub(super) &'a SendState);

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_abandoned_while_queued_is_never_sent() {
        let send_state = SendState::default();
        assert!(send_state.claim());
        assert!(!send_state.abandon(), "it was sent: nobody knows");
        assert!(!send_state.release(), "its waiter has gone");

        let send_state = SendState::default();
        assert!(send_state.abandon(), "it was never sent");
        assert!(!send_state.claim());
        assert!(send_state.is_abandoned());

        let send_state = SendState::default();
        assert!(send_state.claim() && send_state.release());
        assert!(send_state.abandon(), "its only send was refused");
    }
}
