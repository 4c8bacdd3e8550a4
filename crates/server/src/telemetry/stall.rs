//! Detects an operation outside the cluster that does not complete, such as a read from a hung
//! volume.
//!
//! A stall is measured in checks and not in time, so that a paused process does not blame its host.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// The pause between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks after which a pending operation counts as stalled.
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

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_work_that_stays_pending_is_reported() {
        for (seconds, is_expected) in [(4, false), (6, true)] {
            let mut is_reported = false;

            supervise(sleep(Duration::from_secs(seconds)), || is_reported = true).await;

            assert_eq!(is_reported, is_expected);
        }
    }
}
