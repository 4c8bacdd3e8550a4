//! Decides how many rounds a task keeps in flight. A round is any exchange that takes a network
//! round trip and serves many requests: a batch, a log entry or a leadership check.
//!
//! On a fast link a task keeps few rounds in flight, because the requests that wait for one round
//! share the next. On a slow link that wait costs up to a whole round trip, so rounds overlap.
//!
//! The measured round trip decides only when a round starts. No guarantee depends on it.
//!
//! A task has up to 2 rounds in flight per millisecond of the round trip. Up to half of that limit,
//! rounds start immediately. Further ones are spread over one round trip, or a burst would use up
//! the limit and later requests would wait for the first reply. On a fast link, fewer and larger
//! entries are more efficient, and a second entry in flight is no faster.

use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

/// Maximum number of rounds in flight per task, on any link. Further requests stay queued.
/// Test: `slow_link_overlaps_a_limited_number_of_rounds_and_spreads_half_of_them`.
const ROUNDS_IN_FLIGHT_MAX: u32 = 16;
/// The shortest round trip at which a link counts as slow. A busy CPU can add a millisecond or two
/// to a measurement on loopback.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(3);

/// The rounds that one task has in flight.
#[derive(Debug)]
pub(crate) struct Pipeline<F> {
    rounds: FuturesUnordered<F>,
    fast_link_limit: usize,
    last_start: Instant,
}

/// The next event in a [`Pipeline`].
#[derive(Debug)]
pub(crate) enum Step<W, R> {
    /// Work has arrived, and the caller may start a round for it.
    Start(W),
    /// A round has finished with this result. Rounds may finish in any order.
    Finished(R),
}

impl<F: Future> Pipeline<F> {
    /// Creates a pipeline that keeps up to `fast_link_limit` rounds in flight on a fast link.
    pub(crate) fn new(fast_link_limit: usize) -> Self {
        debug_assert!(fast_link_limit > 0, "no round could ever start");
        Self {
            rounds: FuturesUnordered::new(),
            fast_link_limit,
            last_start: Instant::now(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    /// Adds a round. It runs while the caller awaits [`Pipeline::next`] or [`Pipeline::finish`].
    /// Call it at most once for each [`Step::Start`].
    pub(crate) fn start(&mut self, round: F) {
        debug_assert!(
            u32::try_from(self.rounds.len()).is_ok_and(|rounds| rounds < ROUNDS_IN_FLIGHT_MAX),
            "I9: too many rounds in flight"
        );
        self.last_start = Instant::now();
        self.rounds.push(round);
    }

    /// Waits until a round finishes, or until another may start and `work` has arrived. `work` must
    /// be cancel safe.
    pub(crate) async fn next<W>(
        &mut self,
        round_trip: Duration,
        work: impl Future<Output = W>,
    ) -> Step<W, F::Output> {
        let start = self.spacing(round_trip).map(|gap| self.last_start + gap);
        let work = async {
            match start {
                Some(start) if start <= Instant::now() => {}
                Some(start) => sleep_until(start).await,
                None => pending().await,
            }
            work.await
        };
        tokio::select! {
            biased;
            Some(result) = self.rounds.next() => Step::Finished(result),
            work = work => Step::Start(work),
        }
    }

    /// Waits until a round finishes. Returns `None` if none is in flight.
    pub(crate) async fn finish(&mut self) -> Option<F::Output> {
        self.rounds.next().await
    }

    /// Returns the minimum time between the last round and the next, or `None` at the limit.
    ///
    /// A slow link allows two rounds per millisecond of its round trip, so an inflated measurement
    /// costs little batching. The second half of them is spread over one round trip. Otherwise a
    /// burst of requests would use up the limit, and later ones would wait for the first reply.
    fn spacing(&self, round_trip: Duration) -> Option<Duration> {
        if self.rounds.len() < self.fast_link_limit {
            return Some(Duration::ZERO);
        }
        if round_trip < SLOW_ROUND_TRIP {
            return None;
        }
        let in_flight = u32::try_from(self.rounds.len()).ok()?;
        let millis = u32::try_from(round_trip.as_millis()).unwrap_or(u32::MAX);
        let half = millis.min(ROUNDS_IN_FLIGHT_MAX / 2);
        if 2 * half <= in_flight {
            return None;
        }
        if in_flight < half {
            return Some(Duration::ZERO);
        }
        round_trip.checked_div(half)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::timeout;

    use super::*;

    /// Offers unlimited work whose rounds never finish. Returns the start of each round in ms.
    async fn starts(fast_link_limit: usize, round_trip: Duration) -> Vec<u128> {
        let mut pipeline = Pipeline::new(fast_link_limit);
        let begin = Instant::now();
        let mut starts = Vec::new();
        let forever = Duration::from_secs(60);
        while let Ok(Step::Start(())) = timeout(forever, pipeline.next(round_trip, ready(()))).await
        {
            pipeline.start(pending::<()>());
            starts.push(begin.elapsed().as_millis());
        }
        starts
    }

    #[tokio::test(start_paused = true)]
    async fn fast_link_keeps_the_limit_of_the_task() {
        for round_trip in [Duration::ZERO, Duration::from_micros(2_999)] {
            assert_eq!(starts(1, round_trip).await, [0]);
            assert_eq!(starts(4, round_trip).await, [0; 4]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_link_overlaps_a_limited_number_of_rounds_and_spreads_half_of_them() {
        assert_eq!(starts(1, SLOW_ROUND_TRIP).await, [0, 0, 0, 1, 2, 3]);

        let starts = starts(1, Duration::from_millis(80)).await;

        assert_eq!(starts[..8], [0; 8]);
        assert_eq!(starts[8..], [10, 20, 30, 40, 50, 60, 70, 80]);
    }
}
