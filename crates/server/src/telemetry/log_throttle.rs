//! Throttles repeated log lines. A recurring condition is logged once per interval, so that it also
//! appears in recent logs.

use std::time::Duration;

use tokio::time::Instant;

/// The interval after which a line may be logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of lines per interval, across all keys. Further ones are not logged.
/// Test: `lines_per_minute_are_limited`.
const LINES_MAX: usize = 16;

/// The keys that were logged within the last interval.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    key: Vec<(String, Instant)>,
}

impl LogThrottle {
    /// Returns whether to log a line with this key now, and records it if so.
    pub(crate) fn is_due(&mut self, key: &str, now: Instant) -> bool {
        self.key.retain(|(_, at)| now < *at + REPEAT_INTERVAL);
        if self.key.len() >= LINES_MAX || self.key.iter().any(|(logged, _)| logged == key) {
            return false;
        }
        self.key.push((key.to_owned(), now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_line_is_logged_once_per_minute() {
        let mut throttle = LogThrottle::default();
        let start = Instant::now();
        let mut is_due = |key: &str, seconds| {
            let now = start + Duration::from_secs(seconds);
            throttle.is_due(key, now)
        };

        assert!(is_due("a", 0));
        assert!(is_due("b", 1));
        assert!(!is_due("a", 59));
        assert!(is_due("a", 60));
        assert!(!is_due("b", 60));
        assert!(is_due("b", 61));
    }

    #[test]
    fn lines_per_minute_are_limited() {
        let mut throttle = LogThrottle::default();
        let now = Instant::now();
        for number in 0..LINES_MAX {
            assert!(throttle.is_due(&number.to_string(), now));
        }

        assert!(!throttle.is_due("another", now));
        assert!(throttle.is_due("another", now + REPEAT_INTERVAL));
    }
}
