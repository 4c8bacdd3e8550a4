//! Detects an operation outside the cluster that does not complete, such as a read from a hung
//! volume.
//!
//! A stall is measured in checks and not in time, so that a paused process does not blame its host.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;

/// The pause between checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks after which a starting node names the file that it waits for.
/// Test: `only_work_that_stays_pending_is_reported`.
const PENDING_CHECKS_MAX: u32 = 5;

/// Waits for `work`, and calls `on_stall` once if it stalls.
pub(crate) async fn supervise<T>(work: impl Future<Output = T>, on_stall: impl FnOnce()) -> T {
    let mut work = pin!(work);
    for _ in 0..PENDING_CHECKS_MAX {
        if let Ok(result) = timeout(CHECK_INTERVAL, &mut work).await {
            return result;
        }
    }
    on_stall();
    work.await
}

/// The counts of the blocking operations of other threads, from which a [`Detector`] finds a stall.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    started: AtomicU64,
    completed: AtomicU64,
}

impl Activity {
    pub(crate) const fn new() -> Self {
        Self {
            started: AtomicU64::new(0),
            completed: AtomicU64::new(0),
        }
    }

    /// Runs an operation that may block.
    pub(crate) fn track<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.started.fetch_add(1, Ordering::Relaxed);
        let result = operation();
        self.completed.fetch_add(1, Ordering::Relaxed);
        result
    }
}

/// The observer of one [`Activity`].
#[derive(Debug, Default)]
pub(crate) struct Detector {
    /// The operations that had completed at the previous check.
    completed: u64,
}

impl Detector {
    /// Returns whether an operation is pending, and none has completed since the previous check.
    pub(crate) fn check(&mut self, activity: &Activity) -> bool {
        let completed = activity.completed.load(Ordering::Relaxed);
        let is_pending = activity.started.load(Ordering::Relaxed) > completed;
        let has_progressed = completed != self.completed;
        self.completed = completed;
        is_pending && !has_progressed
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[test]
    fn activity_is_stalled_only_while_an_operation_is_pending_and_none_completes() {
        let activity = Activity::new();
        let mut detector = Detector::default();
        let mut check = || detector.check(&activity);

        let when_idle = [(); 9].map(|()| check());
        let when_pending = activity.track(|| [(); 2].map(|()| check()));
        let when_busy = [(); 9].map(|()| activity.track(&mut check));

        assert_eq!(when_idle, [false; 9]);
        assert_eq!(when_pending, [true; 2]);
        assert_eq!(when_busy, [false; 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_work_that_stays_pending_is_reported() {
        for (seconds, is_expected) in [(4, false), (6, true)] {
            let mut is_reported = false;

            supervise(sleep(Duration::from_secs(seconds)), || is_reported = true).await;

            assert_eq!(is_reported, is_expected);
        }
    }
}
