//! Tests whether the members' certificates still allow new peer connections.
//!
//! Open connections outlive a certificate, so a cluster can look healthy although no restarted node
//! could rejoin. A new TLS handshake tests both sides, and works with peers of every release.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::Monitor;
use crate::host::Socket;
use crate::security::PeerAuthError;
use crate::types::{Address, NodeId};

/// How long the results are reused, so that status requests cannot flood the peer ports.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The results of the latest handshakes.
#[derive(Debug, Default)]
pub(super) struct TlsCheck {
    failures: BTreeMap<NodeId, String>,
    refreshed: Option<Instant>,
}

impl Monitor {
    /// Returns the members with which a new TLS handshake fails, and the reasons.
    pub(crate) async fn tls_failures(&self, deadline: Instant) -> BTreeMap<NodeId, String> {
        let peers = self.handle.peers();
        if !peers.peer_auth().uses_certificates() {
            return BTreeMap::new();
        }
        let mut check = self.tls_check.lock().await;
        if check
            .refreshed
            .is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL)
        {
            let membership = self.handle.membership();
            let previous = &check.failures;
            let others = membership.nodes().filter(|(id, _)| **id != peers.node());
            let attempts = others.map(async |(id, member)| {
                let member = peers.destination(*id, member)?;
                let failure = match timeout_at(deadline, self.tls_failure(&member.peer)).await {
                    Ok(failure) => failure,
                    // A timeout says nothing about the certificates, so the last result stands.
                    Err(_elapsed) => previous.get(id).cloned(),
                };
                failure.map(|failure| (*id, failure))
            });
            let failures = join_all(attempts).await;
            check.failures = failures.into_iter().flatten().collect();
            check.refreshed = Some(Instant::now());
        }
        check.failures.clone()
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
