//! Tests whether the members' certificates still allow new peer connections.
//!
//! Open connections outlive a certificate, so a cluster can look healthy although no restarted node
//! could rejoin. A new TLS handshake tests both sides.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::handle::RaftHandle;
use crate::host::Socket;
use crate::security::PeerAuthError;
use crate::types::{Address, NodeId};

/// How long the results are reused, so that status requests cannot flood the peer ports.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The component that tests new TLS handshakes with the members.
#[derive(Debug)]
pub(crate) struct TlsCheck {
    handle: Arc<RaftHandle>,
    /// The results of the latest handshakes.
    failures: Mutex<BTreeMap<NodeId, String>>,
    /// The end of the latest handshakes. It is locked while handshakes are in progress.
    refreshed: tokio::sync::Mutex<Option<Instant>>,
    /// Requests handshakes in the background.
    demand: Notify,
}

impl TlsCheck {
    pub(super) fn new(handle: Arc<RaftHandle>) -> Self {
        Self {
            handle,
            failures: Mutex::default(),
            refreshed: tokio::sync::Mutex::default(),
            demand: Notify::new(),
        }
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.failures.lock().ignore_poison()
    }

    /// Returns the members with which a new TLS handshake fails, and the reasons.
    pub(crate) async fn failures(&self, deadline: Instant) -> BTreeMap<NodeId, String> {
        self.refresh(deadline).await;
        self.latest().clone()
    }

    /// Returns the latest result of [`TlsCheck::failures`], and requests a new one for the next
    /// caller.
    pub(crate) fn known_failures(&self) -> BTreeMap<NodeId, String> {
        self.demand.notify_one();
        self.latest().clone()
    }

    /// Serves the requests of [`TlsCheck::known_failures`]. Runs until the node stops.
    pub(super) async fn check_on_demand(&self) {
        loop {
            self.demand.notified().await;
            let within = self.handle.peers().limits().handshake;
            self.refresh(Instant::now() + within).await;
        }
    }

    async fn refresh(&self, deadline: Instant) {
        let peers = self.handle.peers();
        if !peers.peer_auth().uses_certificates() {
            return;
        }
        // The handshakes in progress may have a later deadline.
        let Ok(mut refreshed) = timeout_at(deadline, self.refreshed.lock()).await else {
            return;
        };
        if refreshed.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL) {
            return;
        }
        let membership = self.handle.membership();
        let others = membership.nodes().filter(|(id, _)| **id != peers.node());
        let attempts = others.map(async |(id, member)| {
            let member = peers.destination(*id, member)?;
            let failure = match timeout_at(deadline, self.failure(&member.peer)).await {
                Ok(failure) => failure,
                // A timeout says nothing about the certificates, so the last result stands.
                Err(_elapsed) => self.latest().get(id).cloned(),
            };
            failure.map(|failure| (*id, failure))
        });
        let failures = join_all(attempts).await;
        *self.latest() = failures.into_iter().flatten().collect();
        *refreshed = Some(Instant::now());
    }

    async fn failure(&self, address: &Address) -> Option<String> {
        let socket = Socket::connect(address).await.ok()?;
        let handshake = self.handle.peers().peer_auth().connect(socket, address);
        match Box::pin(handshake).await.err()? {
            PeerAuthError::Closed | PeerAuthError::Connection(_) => None,
            error => Some(error.to_string()),
        }
    }
}
