//! The rule that keeps large requests from delaying Raft and other clients: work whose size the
//! client chooses waits in a queue that small requests never enter.
//!
//! Each shared resource has one queue: [`turn`] for the runtime's threads, [`Service::admit_leases`]
//! for the log, and `Service::scan` for the other CPUs. No place in a queue is held while waiting
//! for a client.
//!
//! Work is counted in items, such as commands or rows, of roughly a microsecond each. A clock would
//! mistake a small request for a large one whenever the thread is preempted.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::{Service, ServiceError};
use crate::batcher::SubmitError;
use crate::consensus::ReadError;
use crate::host;
use crate::table::Table;

/// The items that all large requests together process between two polls of the sockets. hyper polls a
/// response body again without yielding, so bodies can get several slices. A connection then waits
/// for its turn.
/// Tests: `large_requests_share_one_slice_per_step_of_a_small_request`,
/// `connection_that_never_waits_still_yields`.
pub(crate) const SLICE_ITEMS_MAX: usize = 64;
/// The number of parsed or encoded bytes that count as one item.
pub(crate) const ITEM_BYTES: usize = 64;
/// Maximum leases that a request submits together without queuing.
/// Test: `large_leases_beyond_the_shared_limit_wait_and_succeed`.
const SMALL_LEASES_MAX: u32 = 4;
/// Maximum leases in flight of all larger requests, and so ahead of a small one in the batcher. A
/// further request waits.
/// Test: `wait_in_a_full_bulk_queue_ends_at_the_deadline`.
const BULK_LEASES_MAX: u32 = 1_024;

/// How a request submits its leases.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Leases {
    /// As the parts of one command.
    Together(usize),
    /// As one command each, which costs about 4 times as much.
    Separate(usize),
}

impl Leases {
    /// Returns the places that the request takes in the queue, or `None` if it need not queue.
    fn places(self) -> Option<u32> {
        let (count, weight) = match self {
            Self::Together(count) => (count, 1),
            Self::Separate(count) => (count, 4),
        };
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        (count > SMALL_LEASES_MAX).then(|| count.saturating_mul(weight).min(BULK_LEASES_MAX))
    }
}

/// The queue for the runtime, which belongs to the process.
static TURNS: Mutex<()> = Mutex::const_new(());

/// Waits until the caller may process `items`, which it must do before it awaits anything else. Less
/// than a slice never waits.
///
/// Yielding alone would let every large request run between any two steps of a small one. Here only
/// the head of the queue yields, once per slice, and the others sleep.
pub(crate) async fn turn(items: usize) {
    if items < SLICE_ITEMS_MAX {
        return;
    }
    let _head = TURNS.lock().await;
    for _ in 0..items / SLICE_ITEMS_MAX {
        yield_now().await;
    }
}

/// The queues for one node's log and table.
#[derive(Debug)]
pub(super) struct Queues {
    leases: Arc<Semaphore>,
    scans: Arc<Semaphore>,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            leases: Arc::new(Semaphore::new(BULK_LEASES_MAX.try_into().unwrap_or(0))),
            scans: Arc::new(Semaphore::new(1)),
        }
    }
}

impl Service {
    /// Waits until a request may submit these leases. Keep the result until they finish.
    pub(crate) async fn admit_leases(
        &self,
        leases: Leases,
        deadline: Instant,
    ) -> Result<Option<OwnedSemaphorePermit>, ServiceError> {
        let Some(places) = leases.places() else {
            return Ok(None);
        };
        let permit = acquire(&self.bulk.leases, places, deadline).await;
        Ok(Some(permit.ok_or(SubmitError::ExpiredInQueue)?))
    }

    /// Runs work that may read the whole table on a blocking thread, one scan at a time.
    pub(super) async fn scan<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce(&Table) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let permit = acquire(&self.bulk.scans, 1, deadline).await;
        let permit = permit.ok_or(ReadError::Overloaded)?;
        // A clone keeps the old copies of changed pages, so queued requests must not hold one.
        let table = self.consensus.tables().table();
        let scan = host::blocking(move || {
            // The thread outlives a cancelled request.
            let _permit = permit;
            work(&table)
        });
        scan.await.map_err(|_shutdown| ServiceError::Starting)
    }
}

async fn acquire(
    queue: &Arc<Semaphore>,
    count: u32,
    deadline: Instant,
) -> Option<OwnedSemaphorePermit> {
    let permit = Arc::clone(queue).acquire_many_owned(count);
    timeout_at(deadline, permit).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn large_requests_share_one_slice_per_step_of_a_small_request() {
        let slices = Arc::new(AtomicUsize::new(0));
        let mut large = JoinSet::new();
        for _ in 0..200 {
            let slices = Arc::clone(&slices);
            large.spawn(async move {
                turn(SLICE_ITEMS_MAX).await;
                slices.fetch_add(1, Ordering::Relaxed);
            });
        }

        for steps in 1..=20 {
            yield_now().await;
            assert!(turn(SLICE_ITEMS_MAX - 1).now_or_never().is_some());
            assert!(slices.load(Ordering::Relaxed) <= steps);
        }
        large.join_all().await;
    }

    #[test]
    fn separate_leases_take_more_places_unless_they_are_few() {
        let places = |kind: fn(usize) -> Leases| [4, 5, 300].map(|count| kind(count).places());

        assert_eq!(places(Leases::Together), [None, Some(5), Some(300)]);
        assert_eq!(places(Leases::Separate), [None, Some(20), Some(1_024)]);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_in_a_full_bulk_queue_ends_at_the_deadline() {
        let queue = Queues::default().leases;
        let deadline = Instant::now();
        let all = acquire(&queue, BULK_LEASES_MAX, deadline).await.unwrap();

        assert!(acquire(&queue, 1, deadline).await.is_none());
        drop(all);
        assert!(acquire(&queue, 1, deadline).await.is_some());
    }
}
