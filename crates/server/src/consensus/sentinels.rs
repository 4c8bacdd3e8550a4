//! Learns where the other members serve Redis and Sentinel.
//!
//! The addresses are not part of the membership. A node queries its peers for them, and only while
//! it has Sentinel clients.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::handle::{Leader, RaftHandle};
use super::peer::messages::{Call, Reply};
use crate::types::{Member, NodeId, OtherSentinel, SentinelAddresses};

/// How long the replies are used before the peers are queried again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a refresh waits for a peer, in addition to its round trip. The node then uses the
/// addresses that it last received.
/// Test: `clients_leave_a_frozen_node`.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// The Sentinel addresses of this node and of its peers.
#[derive(Debug)]
pub(crate) struct Sentinels {
    handle: Arc<RaftHandle>,
    own: OnceLock<SentinelAddresses>,
    others: Mutex<Replies>,
}

/// The latest reply of each peer. It is kept while the peer is unreachable.
#[derive(Debug, Default)]
struct Replies {
    addresses: BTreeMap<NodeId, Option<SentinelAddresses>>,
    refreshed: Option<Instant>,
}

impl Sentinels {
    pub(super) fn new(handle: Arc<RaftHandle>) -> Self {
        Self {
            handle,
            own: OnceLock::new(),
            others: Mutex::default(),
        }
    }

    /// Sets the addresses that this node reports to the sentinels of its peers.
    pub(crate) fn set_own(&self, addresses: SentinelAddresses) {
        self.own.get_or_init(|| addresses);
    }

    /// Returns this node's addresses, if it serves Sentinel.
    pub(crate) fn own(&self) -> Option<SentinelAddresses> {
        self.own.get().cloned()
    }

    /// Returns the other members that are known to serve Sentinel.
    pub(crate) async fn others(&self) -> Vec<OtherSentinel> {
        let mut replies = self.others.lock().await;
        let age = replies.refreshed.map(|at| at.elapsed());
        if age.is_none_or(|age| age >= REFRESH_INTERVAL) {
            let membership = self.handle.membership();
            let peers = membership.nodes();
            let peers = peers.filter(|(id, _)| **id != self.handle.node() && !self.is_down(**id));
            let queries =
                peers.map(async |(id, member)| Some((*id, self.query(*id, member).await?)));
            let received = join_all(queries).await.into_iter().flatten();
            replies.addresses.extend(received);
            let is_member = |id: &NodeId| membership.get_node(id).is_some();
            replies.addresses.retain(|id, _| is_member(id));
            replies.refreshed = Some(Instant::now());
        }
        let leader = self.handle.leader();
        let others = replies.addresses.iter().filter_map(|(id, addresses)| {
            Some(OtherSentinel {
                addresses: addresses.clone()?,
                is_leader: matches!(leader, Leader::Remote(leader, _) if leader == *id),
                is_down: self.is_down(*id),
            })
        });
        others.collect()
    }

    fn is_down(&self, id: NodeId) -> bool {
        self.handle.peers().reachability().contains(&(id, false))
    }

    /// Returns `None` if the peer does not reply, and `Some(None)` if it has no usable addresses.
    async fn query(&self, id: NodeId, member: &Member) -> Option<Option<SentinelAddresses>> {
        let deadline = Instant::now() + REFRESH_TIMEOUT + self.handle.round_trip();
        match self.handle.call(id, member, Call::Sentinel, deadline).await {
            Ok(Reply::Sentinel(addresses)) => Some(addresses),
            Ok(_) | Err(_) => None,
        }
    }
}
