//! Limits the refills that only the reserves of a client need, so that many names cannot exhaust its
//! connections or its token's request limit.

use std::sync::Mutex;
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

const SLOTS: usize = 4;
/// The time for which a slot stays unused after a quota has rejected its request.
const QUOTA_PAUSE: Duration = Duration::from_secs(1);

/// The slots of one client. Handles get them in the order of their requests.
#[derive(Debug)]
pub(crate) struct Slots {
    free: Semaphore,
    /// The end of the pause of each free slot that has one.
    pauses: Mutex<Vec<Instant>>,
}

impl Default for Slots {
    fn default() -> Self {
        Self {
            free: Semaphore::new(SLOTS),
            pauses: Mutex::default(),
        }
    }
}

impl Slots {
    /// Waits for a slot, which is free again when the result is dropped. Nothing closes the
    /// semaphore, so the result is never `None`.
    pub(super) async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        let slot = self.free.acquire().await.ok();
        let pause = self.pauses.lock().ignore_poison().pop();
        if let Some(end) = pause {
            sleep_until(end).await;
        }
        slot
    }

    /// Delays the next use of a slot that the caller holds.
    pub(super) fn pause(&self) {
        let end = Instant::now() + QUOTA_PAUSE;
        self.pauses.lock().ignore_poison().push(end);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slot_is_available_only_after_its_release_and_its_pause() {
        let slots = Slots::default();
        let mut held = Vec::new();
        for _ in 0..SLOTS {
            held.push(slots.acquire().await);
        }
        timeout(QUOTA_PAUSE * 10, slots.acquire())
            .await
            .unwrap_err();

        slots.pause();
        held.pop();

        let released = Instant::now();
        assert!(slots.acquire().await.is_some());
        assert_eq!(released.elapsed(), QUOTA_PAUSE);
    }
}
