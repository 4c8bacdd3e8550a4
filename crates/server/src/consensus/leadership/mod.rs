//! Leadership transfer: on request, before shutdown, after a disk fault or to a preferred node.
//!
//! [`LeaderTransfer`] owns the proposal lock and the state of the disk failover. `transfer` runs
//! one transfer, and `disk_failover` starts one if the leader's disk is full or hangs. `priority`
//! starts one if another voter has a higher leader priority.
//!
//! Invariant: a transfer holds back proposals only while it holds the lock, and each of its phases
//! has a timeout. A failed transfer therefore leaves a working leader (liveness, I10).

mod disk_failover;
mod priority;
pub(super) mod transfer;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use self::disk_failover::DiskFailover;
use super::handle::RaftHandle;
use crate::store::Disk;

/// The component that transfers this node's leadership.
#[derive(Debug)]
pub(super) struct LeaderTransfer {
    handle: Arc<RaftHandle>,
    disk: Disk,
    proposal_lock: ProposalLock,
    disk_failover: DiskFailover,
    priority: AtomicU32,
}

impl LeaderTransfer {
    pub(super) fn new(handle: Arc<RaftHandle>, disk: Disk) -> Self {
        Self {
            handle,
            disk,
            proposal_lock: ProposalLock::default(),
            disk_failover: DiskFailover::default(),
            priority: AtomicU32::new(0),
        }
    }

    /// Returns the lock that the proposer must hold while an entry is in flight.
    pub(super) fn proposal_lock(&self) -> &ProposalLock {
        &self.proposal_lock
    }
}

/// The lock that excludes proposals during a leadership transfer. The proposer holds it while an
/// entry is in flight, and a transfer holds it until it ends.
#[derive(Debug)]
pub(super) struct ProposalLock(Semaphore);

impl Default for ProposalLock {
    fn default() -> Self {
        Self(Semaphore::new(1))
    }
}

impl ProposalLock {
    /// Acquires the lock unless another task holds it or is waiting for it.
    pub(super) fn try_acquire(&self) -> Option<SemaphorePermit<'_>> {
        self.0.try_acquire().ok()
    }

    async fn acquire(&self, deadline: Instant) -> Option<SemaphorePermit<'_>> {
        timeout_at(deadline, self.0.acquire()).await.ok()?.ok()
    }
}
