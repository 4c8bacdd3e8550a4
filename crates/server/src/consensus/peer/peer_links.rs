//! The links that a node keeps open to one peer, whether or not it is the leader.
//!
//! A leader change then needs no new connection, which a firewall with a full connection table would
//! block. Every node also knows in advance whether it could replicate to the peer.
//!
//! Each kind of traffic has its own connection, so that heartbeats never queue behind entries, and
//! votes behind neither. Only a snapshot opens a connection on demand.

use std::sync::Arc;

use super::link::{Destination, Link, Role};
use crate::tasks::Tasks;

/// The links to one peer.
#[derive(Debug)]
pub(super) struct PeerLinks {
    pub(super) calls: Arc<Link>,
    pub(super) heartbeats: Arc<Link>,
    pub(super) entries: Arc<Link>,
    path_check: Link,
    /// Each snapshot transfer in progress holds a clone.
    pub(super) snapshot_transfers: Arc<()>,
}

impl PeerLinks {
    /// Starts connecting in the background.
    pub(super) fn start(destination: &Destination, tasks: &Tasks) -> Self {
        let calls = Link::start(destination.clone(), tasks);
        let beside_calls = |role| calls.start_beside(destination.clone(), role, tasks);
        Self {
            heartbeats: Arc::new(beside_calls(Role::Messages)),
            entries: Arc::new(beside_calls(Role::Messages)),
            path_check: beside_calls(Role::PathCheck),
            calls: Arc::new(calls),
            snapshot_transfers: Arc::default(),
        }
    }

    /// Returns whether all links are open, so that this node could replicate to the peer.
    pub(super) fn are_open(&self) -> bool {
        let links = [
            &*self.calls,
            &self.heartbeats,
            &self.entries,
            &self.path_check,
        ];
        links.iter().all(|link| link.is_up() == Some(true))
    }

    /// Returns whether small packets reach the peer and large ones do not.
    pub(super) fn lose_large_packets(&self) -> bool {
        self.heartbeats.is_up() == Some(true) && self.path_check.has_failed_path_check()
    }

    /// Makes the next path check run soon.
    pub(super) fn request_path_check(&self) {
        self.path_check.request_path_check();
    }

    /// Returns whether the peer has accepted a snapshot transfer that has not ended.
    pub(super) fn is_sending_snapshot(&self) -> bool {
        Arc::strong_count(&self.snapshot_transfers) > 1
    }
}
