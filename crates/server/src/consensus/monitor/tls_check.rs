//! Tests whether the members' certificates still allow new peer connections.
//!
//! Open connections outlive a certificate, so a cluster can look healthy although no restarted node
//! could rejoin. A new TLS handshake tests both sides.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Monitor;
use crate::host::Socket;
use crate::security::PeerAuthError;
use crate::types::{Address, NodeId};

/// How long the results are reused, so that status requests cannot flood the peer ports.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the check.
#[derive(Debug, Default)]
pub(super) struct TlsCheck {
    /// The results of the latest handshakes.
    failures: Mutex<BTreeMap<NodeId, String>>,
    /// The end of the latest handshakes. It is locked while handshakes are in progress.
    refreshed: tokio::sync::Mutex<Option<Instant>>,
    /// Requests handshakes in the background.
    demand: Notify,
}

impl TlsCheck {
    fn failures(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.failures.lock().ignore_poison()
    }
}

impl Monitor {
    /// Returns the members with which a new TLS handshake fails, and the reasons.
    pub(crate) async fn tls_failures(&self, deadline: Instant) -> BTreeMap<NodeId, String> {
        self.refresh_tls_failures(deadline).await;
        self.tls_check.failures().clone()
    }

    /// Returns the latest result of [`Monitor::tls_failures`], and requests a new one for the next
    /// caller.
    pub(crate) fn known_tls_failures(&self) -> BTreeMap<NodeId, String> {
        self.tls_check.demand.notify_one();
        self.tls_check.failures().clone()
    }

    /// Serves the requests of [`Monitor::known_tls_failures`]. Runs until the node stops.
    pub(crate) async fn check_tls_on_demand(&self) {
        loop {
            self.tls_check.demand.notified().await;
            let within = self.handle.peers().limits().handshake;
            self.refresh_tls_failures(Instant::now() + within).await;
        }
    }

    async fn refresh_tls_failures(&self, deadline: Instant) {
        let peers = self.handle.peers();
        if !peers.peer_auth().uses_certificates() {
            return;
        }
        // The handshakes in progress may have a later deadline.
        let Ok(mut refreshed) = timeout_at(deadline, self.tls_check.refreshed.lock()).await else {
            return;
        };
        if refreshed.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL) {
            return;
        }
        let membership = self.handle.membership();
        let others = membership.nodes().filter(|(id, _)| **id != peers.node());
        let attempts = others.map(async |(id, member)| {
            let member = peers.destination(*id, member)?;
            let failure = match timeout_at(deadline, self.tls_failure(&member.peer)).await {
                Ok(failure) => failure,
                // A timeout says nothing about the certificates, so the last result stands.
                Err(_elapsed) => self.tls_check.failures().get(id).cloned(),
            };
            failure.map(|failure| (*id, failure))
        });
        let failures = join_all(attempts).await;
        *self.tls_check.failures() = failures.into_iter().flatten().collect();
        *refreshed = Some(Instant::now());
    }

    async fn tls_failure(&self, address: &Address) -> Option<String> {
        let socket = Socket::connect(address).await.ok()?;
        let handshake = self.handle.peers().peer_auth().connect(socket, address);
        match Box::pin(handshake).await.err()? {
            PeerAuthError::Closed | PeerAuthError::Connection(_) => None,
            error => Some(error.to_string()),
        }
    }
}
