//! Linearizable reads and leadership confirmation.
//!
//! [`Reads`] owns the requests that wait for the next round of confirmation (`leader_check`) and
//! the permits for reads in flight (`limiter`). `read_index` builds linearizable reads on both.
//! `apply_barrier` waits until the other members have applied an entry.
//!
//! Invariant: a request is confirmed only by a round that began after the request arrived
//! (ordering, I2; linearizable reads, I6).

pub(super) mod apply_barrier;
mod leader_check;
pub(super) mod limiter;
mod read_index;

use std::sync::Arc;

use self::leader_check::LeaderCheck;
use self::limiter::ReadLimiter;
use super::handle::RaftHandle;

/// The failure to linearize a read. A read changes nothing, so it is always safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    /// No leader was confirmed, or its read index was not applied, before the deadline.
    #[error("timed out waiting for a leader to confirm the read")]
    NoLeader,
    /// This node hears from the leader, but cannot ask it to confirm the read.
    #[error("this node cannot connect to the leader")]
    LeaderUnreachable,
    /// The read was queued behind others until its deadline.
    #[error("the read timed out in this node's queue")]
    Overloaded,
    /// A leader confirmed the read, but this node cannot apply the leader's entries.
    #[error("this node's disk is not responding")]
    DiskStuck,
    /// Raft has stopped, and the process is about to exit.
    #[error("raft has stopped")]
    Stopped,
}

/// The component that confirms leadership and linearizes reads.
#[derive(Debug)]
pub(crate) struct Reads {
    handle: Arc<RaftHandle>,
    limiter: ReadLimiter,
    leader_check: LeaderCheck,
}

impl Reads {
    pub(super) fn new(handle: Arc<RaftHandle>, limiter: ReadLimiter) -> Self {
        Self {
            handle,
            limiter,
            leader_check: LeaderCheck::default(),
        }
    }

    /// Returns the queue of requests for leadership confirmation.
    pub(super) fn leader_check(&self) -> &LeaderCheck {
        &self.leader_check
    }
}
