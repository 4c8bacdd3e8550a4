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

/// The greatest age of addresses that a client uses without a probe. For older ones, a client that
/// knows no cluster waits for the lookup.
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

/// The reason why an address has not passed its probe.
enum Objection {
    /// A node there belongs to another cluster, or rejects the token.
    Disputed(SetbackReason),
    Failed(SetbackReason),
}

impl Client {
    /// Prepares another connection for an attempt whose lookup has failed or is slow.
    ///
    /// # Errors
    /// The reason why the node has no usable address.
    pub(crate) async fn approve_last_address(
        &self,
        attempt: &Attempt<'_>,
    ) -> Result<(), SetbackReason> {
        let shared = self.shared();
        let resolver = &shared.resolver;
        let host = attempt.node.host();
        let Some(last) = resolver.last_addresses(host) else {
            let failure = resolver.failure(host);
            return Err(not_connected(
                failure.unwrap_or(ConnectionFailure::UnknownHost).message(),
            ));
        };
        let cluster = (shared.fence.expected_cluster()).or_else(|| shared.nodes.learned_from());
        let is_recent = last.at.elapsed() <= UNPROBED_AGE_MAX;
        let port = attempt.node.port();
        let addresses = match cluster {
            // DNS has confirmed the address since, so the cluster may have been restored under this name.
            Some(_)
                if is_recent
                    && resolver
                        .disputed_at(host, port)
                        .is_some_and(|at| at < last.at) =>
            {
                last.addresses
            }
            Some(cluster) => vec![
                self.find_cluster(&cluster, &last.addresses, attempt)
                    .await?,
            ],
            None if is_recent => last.addresses,
            None => {
                let ended = timeout_at(attempt.deadline, resolver.wait_for_lookup(host)).await;
                return ended.map_err(|_elapsed| {
                    not_connected(ConnectionFailure::LookupTimedOut.message())
                });
            }
        };
        resolver.approve(host, port, addresses);
        Ok(())
    }

    /// Probes the addresses concurrently, and returns the first one that passes.
    async fn find_cluster(
        &self,
        cluster: &str,
        addresses: &[SocketAddr],
        attempt: &Attempt<'_>,
    ) -> Result<SocketAddr, SetbackReason> {
        let resolver = &self.shared().resolver;
        let node = attempt.node;
        let started = std::time::Instant::now();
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
            probes.spawn(async move { probe.run().await.map(|()| address) });
        }
        let mut reason = SetbackReason::Elapsed;
        while let Some(Ok(probed)) = probes.join_next().await {
            match probed {
                Ok(address) => {
                    resolver.set_dispute(node.host(), node.port(), None);
                    return Ok(address);
                }
                Err(Objection::Failed(failure)) => reason = failure,
                Err(Objection::Disputed(dispute)) => {
                    resolver.set_dispute(node.host(), node.port(), Some(started));
                    reason = dispute;
                }
            }
        }
        let detail = match reason {
            // A node's own error explains more than the lookup does.
            SetbackReason::Problem(_) => return Err(reason),
            SetbackReason::NotConnected { cause } | SetbackReason::Lost { cause } => cause,
            SetbackReason::Elapsed => "it did not respond in time".to_owned(),
            SetbackReason::Foreign { status } => {
                format!("another server responds there with HTTP {status}")
            }
        };
        Err(not_connected(&format!(
            "{}: {detail}",
            ConnectionFailure::NotAtLastAddress.message()
        )))
    }
}

impl Probe {
    async fn run(&self) -> Result<(), Objection> {
        let client = &self.client;
        let shared = client.shared();
        let connections = Connections::to_address(self.address, client.deadline, &shared.security);
        let connections =
            connections.map_err(|error| Objection::Failed(not_connected(&error.to_string())))?;
        let attempt = Attempt {
            request: &identity_request(),
            node: &self.node,
            authorization: self.authorization.clone(),
            kind: AttemptKind::Lone,
            deadline: self.deadline,
        };
        let facts = &mut ProblemFacts::default();
        match client.exchange(&connections, &attempt, facts).await {
            AttemptOutcome::Success(response) => match response.peek_body::<Identity>() {
                Some(identity) if identity.cluster == self.cluster => Ok(()),
                Some(Identity { cluster, .. }) => Err(Objection::Disputed(not_connected(
                    &format!("it belongs to cluster {cluster}"),
                ))),
                None => {
                    let status = response.status().as_u16();
                    Err(Objection::Failed(SetbackReason::Foreign { status }))
                }
            },
            // A proxy may forward only leases. The fence still checks each grant.
            AttemptOutcome::NotApplied {
                reason: SetbackReason::Foreign { .. },
                ..
            } => Ok(()),
            AttemptOutcome::Rejected(problem) if problem.status == UNAUTHENTICATED => {
                // The next attempt uses the new token, if the file has one.
                let rejected = self.authorization.as_ref();
                shared.credentials.reload(rejected, self.deadline).await;
                Err(Objection::Disputed(SetbackReason::Problem(problem)))
            }
            AttemptOutcome::Rejected(problem) => {
                Err(Objection::Failed(SetbackReason::Problem(problem)))
            }
            AttemptOutcome::NotApplied { reason, .. } | AttemptOutcome::Unknown { reason, .. } => {
                Err(Objection::Failed(reason))
            }
        }
    }
}

fn not_connected(cause: &str) -> SetbackReason {
    let cause = cause.to_owned();
    SetbackReason::NotConnected { cause }
}
