//! The attempts that one call has in flight, and the time at which it starts another.
//!
//! A client cannot tell a slow cluster from a frozen node, so it keeps waiting for an attempt while
//! it starts the next one (Dean and Barroso, "The Tail at Scale", 2013). Unanswered attempts start
//! after 0, 1, 2, 4, 8 and so on times the hedging delay. That limits them to 4 with the default
//! deadline, and to 8 with the longest.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_core::future::BoxFuture;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::types::limits::hedging_delay;
use crate::types::node_url::NodeUrl;

/// Whether another attempt of the call is in flight.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AttemptKind {
    Lone,
    Hedged,
}

/// The unanswered attempts of one call, oldest first. Dropping them closes their connections.
pub(crate) struct InFlight<'a, T> {
    delay: Duration,
    attempts: Vec<Running<'a, T>>,
}

struct Running<'a, T> {
    sent: Sent<'a>,
    result: BoxFuture<'a, T>,
}

/// Where and when an attempt started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sent<'a> {
    pub(crate) node: &'a NodeUrl,
    pub(crate) at: Instant,
}

impl<'a, T> InFlight<'a, T> {
    /// Creates the set for a call with this time limit.
    pub(crate) fn new(time_limit: Duration) -> Self {
        Self {
            delay: hedging_delay(time_limit),
            attempts: Vec::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Returns the kind of an attempt that starts now.
    pub(crate) fn next_kind(&self) -> AttemptKind {
        if self.is_empty() {
            AttemptKind::Lone
        } else {
            AttemptKind::Hedged
        }
    }

    pub(crate) fn has_attempt_at(&self, node: &NodeUrl) -> bool {
        self.attempts
            .iter()
            .any(|attempt| attempt.sent.node == node)
    }

    pub(crate) fn oldest(&self) -> Option<Sent<'a>> {
        self.attempts.first().map(|attempt| attempt.sent)
    }

    pub(crate) fn start(
        &mut self,
        node: &'a NodeUrl,
        attempt: impl Future<Output = T> + Send + 'a,
    ) {
        let at = Instant::now();
        self.attempts.push(Running {
            sent: Sent { node, at },
            result: Box::pin(attempt),
        });
    }

    /// Returns the first time from `earliest` on at which another attempt may start at `node`.
    pub(crate) fn next_start(&self, node: &NodeUrl, earliest: Instant) -> Instant {
        let is_busy = self.has_attempt_at(node);
        let mut counted: Vec<Sent<'a>> = Vec::new();
        for Running { sent, .. } in &self.attempts {
            // Attempts that pile up at a frozen node must not delay the other nodes.
            if is_busy || counted.iter().all(|older| older.node != sent.node) {
                counted.push(*sent);
            }
        }
        let Some(newest) = counted.last() else {
            return earliest;
        };
        let doublings = counted.len().saturating_sub(2).min(16);
        earliest.max(newest.at + self.delay * (1_u32 << doublings))
    }

    /// Returns the result of the next attempt that ends before `time`.
    pub(crate) async fn next_result_before(&mut self, time: Instant) -> Option<T> {
        // tokio rounds timers up to the next millisecond, which would delay every first attempt.
        if self.is_empty() && time <= Instant::now() {
            consume_budget().await;
            return None;
        }
        timeout_at(time, self.next_result()).await.ok()
    }

    /// Returns the result of the next attempt that ends. Never returns if none is in flight.
    pub(crate) async fn next_result(&mut self) -> T {
        poll_fn(|context| {
            for (index, attempt) in self.attempts.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.result.as_mut().poll(context) {
                    self.attempts.remove(index);
                    return Poll::Ready(result);
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unanswered_attempts_start_at_doubling_times() {
        for (limit_ms, expected) in [
            (600, vec![0, 200, 400]),
            (5_000, vec![0, 800, 1_600, 3_200]),
            (
                60_000,
                vec![0, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200],
            ),
        ] {
            let limit = Duration::from_millis(limit_ms);
            let node: NodeUrl = "a:1".parse().unwrap();
            let began = Instant::now();
            let mut in_flight = InFlight::<()>::new(limit);
            let mut starts = Vec::new();

            while in_flight.next_start(&node, began) < began + limit {
                let start = in_flight.next_start(&node, began);
                assert_eq!(in_flight.next_result_before(start).await, None);
                starts.push(began.elapsed().as_millis());
                in_flight.start(&node, pending());
            }

            assert_eq!(starts, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hedge_that_fails_is_replaced_immediately() {
        let node: NodeUrl = "a:1".parse().unwrap();
        let began = Instant::now();
        let mut in_flight = InFlight::new(Duration::from_secs(5));
        in_flight.start(&node, pending());
        in_flight
            .next_result_before(in_flight.next_start(&node, began))
            .await;
        in_flight.start(&node, ready("refused"));

        assert_eq!(in_flight.next_result().await, "refused");

        assert_eq!(in_flight.next_start(&node, began), Instant::now());
    }
}
