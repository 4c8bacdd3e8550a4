//! Counts handshakes, of which strangers begin as many as they like.

use std::collections::VecDeque;

use tokio_util::sync::CancellationToken;

/// The handshakes that are not finished, the oldest first.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    unfinished: VecDeque<CancellationToken>,
    max: usize,
}

impl HandshakeLimiter {
    /// None yet, and at most so many.
    pub(crate) fn new(max: usize) -> Self {
        Self {
            unfinished: VecDeque::new(),
            max,
        }
    }

    /// Counts one more, which ends the oldest where there are too many. It is over when it is cancelled.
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
