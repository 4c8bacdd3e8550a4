//! A request inside the batcher: its command, its deadline and whether it has been sent.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::{Committed, SubmitError};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::Command;
use crate::telemetry::trace::Span;

/// A request that is queued or in flight.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) command: Command,
    /// A command that directly follows `command` in its batch. Its outcome is discarded.
    pub(super) follow_up: Option<Box<Command>>,
    /// The commands' share of the batcher's byte budget: one permit per encoded byte.
    pub(super) permit: OwnedSemaphorePermit,
    pub(super) deadline: Instant,
    pub(super) send_state: Arc<SendState>,
    /// The request's span, if the client sampled its trace.
    pub(super) traced: Option<Span>,
    pub(super) reply: oneshot::Sender<Result<Committed, SubmitError>>,
}

impl PendingRequest {
    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        iter::once(&self.command).chain(self.follow_up.as_deref())
    }

    pub(super) fn respond(self, result: Result<Committed, SubmitError>) {
        // A waiter that is gone has already reported its own result.
        drop(self.reply.send(result));
    }

    pub(super) fn fail_as_unknown(self) {
        self.respond(Err(SubmitError::LeaderLost));
    }
}

/// Whether a request is queued, sent or abandoned. The waiter and the batcher race to change it, so
/// a request that is abandoned while queued is never sent.
#[derive(Debug, Default)]
pub(super) struct SendState(AtomicU8);

impl SendState {
    const QUEUED: u8 = 0;
    const SENT: u8 = 1;
    const ABANDONED: u8 = 2;

    /// Marks the request as sent. Returns false if it was already abandoned.
    pub(super) fn claim(&self) -> bool {
        self.transition(Self::QUEUED, Self::SENT)
    }

    /// Marks the request as queued again, after every send was rejected before an append. Returns
    /// false if it was abandoned during the send, and must not be sent again.
    pub(super) fn release(&self) -> bool {
        self.transition(Self::SENT, Self::QUEUED)
    }

    /// Marks the request as abandoned. Returns true if it was queued and so will never be applied.
    /// Otherwise only the reply to the current send can show its outcome.
    pub(super) fn abandon(&self) -> bool {
        let before = self.0.swap(Self::ABANDONED, Ordering::AcqRel);
        #[cfg(test)]
        if Bug::UnknownReportedAsRejected.is_injected() {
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

/// A guard that abandons the request when its waiter returns or is cancelled. It has no effect once
/// the request has a result.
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
        assert!(
            !send_state.abandon(),
            "a sent request has an unknown outcome"
        );
        assert!(
            !send_state.release(),
            "an abandoned request must not be retried"
        );

        let send_state = SendState::default();
        assert!(send_state.abandon(), "an unsent request can be abandoned");
        assert!(!send_state.claim());
        assert!(send_state.is_abandoned());

        let send_state = SendState::default();
        assert!(send_state.claim() && send_state.release());
        assert!(send_state.abandon(), "a rejected request can be abandoned");
    }
}
