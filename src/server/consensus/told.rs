//! What was said in the log, so that what is found again and again is said once, and once more for whoever looks later.

use std::time::Duration;

use tokio::time::Instant;

/// What was said so long ago is said again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The most lines within that time, whoever causes them.
const LINES_MAX: usize = 16;

/// What was said last.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    key: Vec<(String, Instant)>,
}

impl LogThrottle {
    /// Whether a line about this is to be written now.
    pub(crate) fn is_due(&mut self, key: &str, now: Instant) -> bool {
        self.key.retain(|(_, at)| now < *at + REPEAT_INTERVAL);
        if LINES_MAX <= self.key.len() || self.key.iter().any(|(logged, _)| logged == key) {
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
