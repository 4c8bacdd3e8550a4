//! Leadership transfer: on request, before shutdown, after a fault or to a preferred node.
//!
//! [`LeaderTransfer`] owns the proposal lock and the state of the disk failover. `transfer` runs
//! one transfer, to the voter that `successor` chooses. `disk_failover` starts one if the leader's
//! disk is full or hangs, `unreachable` if too few voters can connect to the leader, and `priority`
//! if another voter has a higher leader priority.
//!
//! Invariant: a transfer holds back proposals only while it holds the lock, and each of its phases
//! has a timeout. A failed transfer therefore leaves a working leader (liveness, I10).

mod disk_failover;
mod priority;
mod successor;
pub(super) mod transfer;
mod unreachable;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::{Instant, timeout_at};

use self::disk_failover::DiskFailover;
use super::handle::RaftHandle;
use super::read::Reads;
use crate::store::Disk;

/// The component that transfers this node's leadership.
#[derive(Debug)]
pub(crate) struct LeaderTransfer {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    disk: Disk,
    proposal_lock: ProposalLock,
    disk_failover: DiskFailover,
    priority: AtomicU32,
}

impl LeaderTransfer {
    pub(super) fn new(handle: Arc<RaftHandle>, reads: Arc<Reads>, disk: Disk) -> Self {
        Self {
            handle,
            reads,
            disk,
            proposal_lock: ProposalLock::default(),
            disk_failover: DiskFailover::default(),
            priority: AtomicU32::new(0),
        }
    }

    /// Returns the lock that the proposer must hold for each entry in flight.
    pub(super) fn proposal_lock(&self) -> &ProposalLock {
        &self.proposal_lock
    }
}

/// The lock that excludes proposals during a leadership transfer. The entries in flight share it,
/// and a transfer holds it exclusively until it ends.
#[derive(Debug, Default)]
pub(super) struct ProposalLock(RwLock<()>);

impl ProposalLock {
    /// Acquires a share for one entry, unless a transfer holds the lock or is waiting for it.
    pub(super) fn try_share(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.0.try_read().ok()
    }

    /// Blocks new entries, and waits for all entries in flight until the deadline.
    pub(super) async fn acquire(&self, deadline: Instant) -> Option<RwLockWriteGuard<'_, ()>> {
        timeout_at(deadline, self.0.write()).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfer_blocks_new_entries_and_waits_for_all_entries_in_flight() {
        let lock = ProposalLock::default();
        let entries = [(); 3].map(|()| lock.try_share().unwrap());
        let mut transfer = pin!(lock.acquire(Instant::now() + Duration::from_secs(1)));

        for entry in entries {
            assert!(poll!(&mut transfer).is_pending());
            assert!(lock.try_share().is_none());
            drop(entry);
        }

        drop(transfer.await.unwrap());
        assert!(lock.try_share().is_some());
    }
}
