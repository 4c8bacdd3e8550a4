//! Decides whether a client may use a node's last addresses while DNS fails or is slow.
//!
//! Such an address may belong to another cluster by now. The fence is not enough: it would follow a
//! cluster with a higher epoch, and fail the call for any other. The client therefore probes the
//! address before it sends a request there.

use std::net::SocketAddr;
use std::time::Duration;

use highwater_common::connection::ConnectionFailure;
use highwater_common::wire::ProblemFacts;
use reqwest::header::HeaderValue;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::attempt::{Attempt, AttemptKind, UNAUTHENTICATED};
use crate::cluster_check::{Identity, identity_request};
use crate::connections::Connections;
use crate::response::AttemptOutcome;
use crate::{Client, NodeUrl, SetbackReason};

/// The greatest age of addresses that a client uses if it knows no cluster to compare them with.
/// For older ones, it waits for the lookup.
/// Test: `client_that_knows_no_cluster_uses_only_recent_addresses`.
pub(crate) const UNPROBED_AGE_MAX: Duration = Duration::from_secs(60);

/// A request for the cluster at one address of a node.
struct Probe {
    client: Client,
    node: NodeUrl,
    address: SocketAddr,
    authorization: Option<HeaderValue>,
    deadline: Instant,
    /// The cluster that must respond.
    cluster: String,
}

impl Client {
    /// Prepares another connection for an attempt whose lookup has failed or is slow.
    ///
    /// # Errors
    /// The reason why the node has no usable address.
    pub(crate) async fn approve_last_address(
        &self,
        attempt: &Attempt<'_>,
    ) -> Result<(), ConnectionFailure> {
        let shared = self.shared();
        let resolver = &shared.resolver;
        let host = attempt.node.host();
        let Some(last) = resolver.last_addresses(host) else {
            let failure = resolver.failure(host);
            return Err(failure.unwrap_or(ConnectionFailure::UnknownHost));
        };
        let cluster = (shared.fence.expected_cluster()).or_else(|| shared.nodes.learned_from());
        let addresses = match cluster {
            Some(cluster) => {
                let found = self.find_cluster(&cluster, &last.addresses, attempt).await;
                vec![found.ok_or(ConnectionFailure::NotAtLastAddress)?]
            }
            None if last.at.elapsed() <= UNPROBED_AGE_MAX => last.addresses,
            None => {
                let ended = timeout_at(attempt.deadline, resolver.wait_for_lookup(host)).await;
                return ended.map_err(|_elapsed| ConnectionFailure::LookupTimedOut);
            }
        };
        resolver.approve(host, attempt.node.port(), addresses);
        Ok(())
    }

    /// Probes the addresses concurrently, and returns the first one that passes.
    async fn find_cluster(
        &self,
        cluster: &str,
        addresses: &[SocketAddr],
        attempt: &Attempt<'_>,
    ) -> Option<SocketAddr> {
        let mut probes = JoinSet::new();
        for &address in addresses {
            let probe = Probe {
                client: self.clone(),
                node: attempt.node.clone(),
                address,
                authorization: attempt.authorization.clone(),
                deadline: attempt.deadline,
                cluster: cluster.to_owned(),
            };
            probes.spawn(async move { probe.passes().await.then_some(address) });
        }
        while let Some(probed) = probes.join_next().await {
            if let Ok(Some(address)) = probed {
                return Some(address);
            }
        }
        None
    }
}

impl Probe {
    async fn passes(&self) -> bool {
        let client = &self.client;
        let shared = client.shared();
        let Ok(connections) =
            Connections::to_address(self.address, client.deadline, &shared.security)
        else {
            return false;
        };
        let attempt = Attempt {
            request: &identity_request(),
            node: &self.node,
            authorization: self.authorization.clone(),
            kind: AttemptKind::Lone,
            deadline: self.deadline,
        };
        let facts = &mut ProblemFacts::default();
        match client.exchange(&connections, &attempt, facts).await {
            AttemptOutcome::Success(response) => {
                let identity = response.peek_body::<Identity>();
                identity.is_some_and(|identity| identity.cluster == self.cluster)
            }
            // A proxy may forward only leases. The fence still checks each grant.
            AttemptOutcome::NotApplied {
                reason: SetbackReason::Foreign { .. },
                ..
            } => true,
            AttemptOutcome::Rejected(problem) if problem.status == UNAUTHENTICATED => {
                // The next attempt uses the new token, if the file has one.
                let rejected = self.authorization.as_ref();
                shared.credentials.reload(rejected, self.deadline).await;
                false
            }
            _ => false,
        }
    }
}
