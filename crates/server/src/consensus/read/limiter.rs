//! Limits the reads and cluster status queries that a node has in flight (bounded resources, I9).
//!
//! They share the connection for calls, and its in-flight limit, with batches and votes. Without a
//! limit of their own, a burst of reads could keep a follower from forwarding its batches and a
//! candidate from being elected.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::ReadError;
use crate::consensus::peer::frame::IN_FLIGHT_MAX;

/// Maximum number of ReadIndex requests in flight. Each takes one round trip, so this is enough for
/// any number of readers. A further one waits, and gets 503 at its deadline.
/// Test: `reads_and_status_queries_have_separate_limits`.
pub(super) const READS_MAX: usize = 64;
/// Maximum number of cluster status queries in flight. A further one waits, and gets 503 at its
/// deadline.
/// Test: `reads_and_status_queries_have_separate_limits`.
pub(super) const STATUS_QUERIES_MAX: usize = 16;

const _: () = assert!(READS_MAX + STATUS_QUERIES_MAX < IN_FLIGHT_MAX / 2);

/// Permits for reads and cluster status queries. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct ReadLimiter {
    reads: Arc<Semaphore>,
    status_queries: Arc<Semaphore>,
}

impl Default for ReadLimiter {
    fn default() -> Self {
        Self {
            reads: Arc::new(Semaphore::new(READS_MAX)),
            status_queries: Arc::new(Semaphore::new(STATUS_QUERIES_MAX)),
        }
    }
}

impl ReadLimiter {
    /// Waits for a permit for a read. Fails with [`ReadError::Overloaded`] at the deadline.
    pub(super) async fn acquire_read(
        &self,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, ReadError> {
        permit(&self.reads, deadline).await
    }

    /// Waits for a permit for a cluster status query. Fails with [`ReadError::Overloaded`] at the
    /// deadline.
    pub(crate) async fn acquire_status_query(
        &self,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, ReadError> {
        permit(&self.status_queries, deadline).await
    }
}

async fn permit(
    semaphore: &Arc<Semaphore>,
    deadline: Instant,
) -> Result<OwnedSemaphorePermit, ReadError> {
    let permit = timeout_at(deadline, Arc::clone(semaphore).acquire_owned()).await;
    // The semaphores are never closed.
    permit
        .ok()
        .and_then(Result::ok)
        .ok_or(ReadError::Overloaded)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_and_status_queries_have_separate_limits() {
        let reads = ReadLimiter::default();
        let deadline = Instant::now() + Duration::from_secs(5);
        let mut held = Vec::new();
        for _ in 0..READS_MAX {
            held.push(reads.acquire_read(deadline).await.unwrap());
        }
        for _ in 0..STATUS_QUERIES_MAX {
            held.push(reads.acquire_status_query(deadline).await.unwrap());
        }

        assert_eq!(
            reads.acquire_read(deadline).await.unwrap_err(),
            ReadError::Overloaded
        );
        assert_eq!(
            reads
                .acquire_status_query(deadline)
                .await
                .unwrap_err()
                .to_string(),
            "the read timed out in this node's queue"
        );

        held.clear();
        let deadline = Instant::now() + Duration::from_secs(5);
        drop(reads.acquire_read(deadline).await.unwrap());
        drop(reads.acquire_status_query(deadline).await.unwrap());
    }
}
