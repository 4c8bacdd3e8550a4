//! How often a client may ask again: a cluster that comes back is not to be met by everything that failed meanwhile at once.
//!
//! A token bucket in its virtual-scheduling form, the generic cell rate algorithm of ITU-T I.371: one moment says how far the
//! retries are ahead of their rate.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// So many retries are made at once after a time without any: every call of a large worker asks another node when one dies.
const RETRIES_MAX: u32 = 1_000;
/// From then on one is made each so often.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// The retries of a client, over all its calls.
#[derive(Debug, Default)]
pub(super) struct RetryLimiter {
    /// When all of them will be there again.
    full_at: Mutex<Option<Instant>>,
}

impl RetryLimiter {
    /// From when on this retry may be made.
    pub(super) fn reserve(&self, now: Instant) -> Instant {
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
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
        // A second later they are all there again.
        let later = now + Duration::from_secs(2);
        assert_eq!(retries.reserve(later), later);
    }
}
