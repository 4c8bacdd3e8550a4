//! Limits concurrent handshakes, because unauthenticated clients can start any number of them.

use std::collections::VecDeque;

use tokio_util::sync::CancellationToken;

/// The handshakes in progress, oldest first.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    unfinished: VecDeque<CancellationToken>,
    max: usize,
}

impl HandshakeLimiter {
    /// Creates a limiter that allows `max` concurrent handshakes.
    pub(crate) fn new(max: usize) -> Self {
        Self {
            unfinished: VecDeque::new(),
            max,
        }
    }

    /// Registers a new handshake, and cancels the oldest one if the limit is reached. The handshake
    /// counts until the returned token is cancelled.
    pub(crate) fn begin(&mut self) -> CancellationToken {
        self.unfinished.retain(|other| !other.is_cancelled());
        if self.max <= self.unfinished.len()
            && let Some(oldest) = self.unfinished.pop_front()
        {
            oldest.cancel();
        }
        let token = CancellationToken::new();
        self.unfinished.push_back(token.clone());
        token
    }
}
