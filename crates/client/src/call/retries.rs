//! Limits a client's retry rate, so that a recovering cluster does not receive all failed requests
//! at once.
//!
//! The limiter is a token bucket in its virtual-scheduling form, the generic cell rate algorithm
//! (GCRA) of ITU-T I.371. A single timestamp records how far the retries are ahead of the allowed
//! rate.

use std::sync::Mutex;
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

/// The burst size. It is large because all in-flight calls of a worker retry together when a node
/// fails. After it, the client sends one retry per millisecond.
/// Test: `retries_are_paced_after_the_burst`.
const RETRIES_MAX: u32 = 1_000;
/// The interval between retries once the burst is used up.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// The retry rate limiter shared by all calls of a client.
#[derive(Debug, Default)]
pub(crate) struct RetryLimiter {
    /// The time at which the bucket is full again.
    full_at: Mutex<Option<Instant>>,
}

impl RetryLimiter {
    /// Reserves one retry and returns the earliest time at which it may be sent.
    pub(crate) fn reserve(&self, now: Instant) -> Instant {
        let mut full_at = self.full_at.lock().ignore_poison();
        let next = full_at.map_or(now, |full_at| full_at.max(now)) + RETRY_INTERVAL;
        *full_at = Some(next);
        let burst = RETRY_INTERVAL * RETRIES_MAX;
        next.checked_sub(burst).map_or(now, |from| from.max(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_paced_after_the_burst() {
        let retries = RetryLimiter::default();
        let now = Instant::now();

        let from: Vec<Duration> = (0..1_003).map(|_| retries.reserve(now) - now).collect();

        assert!(from.iter().take(1_000).all(Duration::is_zero));
        let millis = |millis| Duration::from_millis(millis);
        assert_eq!(from[1_000..], [millis(1), millis(2), millis(3)]);
        // The bucket refills in about one second.
        let later = now + Duration::from_secs(2);
        assert_eq!(retries.reserve(later), later);
    }
}
