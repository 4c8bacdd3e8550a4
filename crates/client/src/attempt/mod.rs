//! Sends a request to one node, and waits for its response until the call's deadline.

pub(crate) mod hedging;
pub(crate) mod last_error;
pub(crate) mod request;
pub(crate) mod response;

use std::net::SocketAddr;
use std::time::Duration;

use highwater_common::connection::ConnectionFailure;
use highwater_common::wire::{CLUSTER_HEADER, HEDGED_HEADER, KEY_HEADER, OPTIONAL_HEADER};
use http::Extensions;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpInfo};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use tokio::time::{Instant, timeout_at};

use self::hedging::AttemptKind;
use self::request::Request;
use self::response::{AttemptOutcome, classify_response};
use crate::client::Client;
use crate::net::connections::Connections;
use crate::net::resolver::Source;
use crate::types::error::{Setback, SetbackReason};
use crate::types::node_url::NodeUrl;

/// The shortest request timeout that a node accepts.
pub(crate) const NODE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The least time with which any attempt starts.
pub(crate) const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(20);
/// The HTTP status for a missing or invalid token.
pub(crate) const UNAUTHENTICATED: u16 = 401;
/// The most time that the client allows for a response to arrive after the node's own timeout.
/// Test: `node_timeout_is_shorter_than_client_deadline`.
const MARGIN_MAX: Duration = Duration::from_millis(250);

/// One transmission of a request.
#[derive(Debug)]
pub(crate) struct Attempt<'a> {
    pub(crate) request: &'a Request,
    pub(crate) node: &'a NodeUrl,
    /// The cluster to name in the request.
    pub(crate) cluster: Option<&'a str>,
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) kind: AttemptKind,
    pub(crate) deadline: Instant,
}

/// The outcome of an attempt, and the source of its address.
pub(crate) struct Reply {
    pub(crate) outcome: AttemptOutcome,
    pub(crate) source: Source,
    connection: Option<CaptureConnection>,
}

impl Reply {
    /// Returns the address to which the attempt has connected.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let mut extras = Extensions::new();
        let connected = self.connection.as_ref()?.connection_metadata();
        connected.as_ref()?.get_extras(&mut extras);
        extras.get().map(HttpInfo::remote_addr)
    }
}

impl Client {
    /// Sends the attempt. The node's timeout is shorter than the client's, so that the node's own
    /// error arrives before the deadline.
    pub(crate) async fn send_attempt(&self, attempt: &Attempt<'_>) -> Reply {
        let resolver = &self.shared().resolver;
        let host = attempt.node.host();
        if attempt.cluster.is_none() && self.own_cluster().is_none() {
            resolver.expire(host);
        }
        let replacements = resolver.replacements();
        let (mut outcome, connection) = match self.state().connections() {
            Ok(connections) => self.exchange(&connections, attempt).await,
            Err(error) => (AttemptOutcome::not_connected(error.to_string()), None),
        };
        let source = resolver.source(host, replacements);
        if source == Source::LastAddress {
            outcome = self.classify_at_last_address(attempt, outcome);
        }
        Reply {
            outcome,
            source,
            connection,
        }
    }

    /// Sends the attempt to one address of its node, over a connection of its own.
    pub(crate) async fn send_to_address(
        &self,
        address: SocketAddr,
        attempt: &Attempt<'_>,
    ) -> AttemptOutcome {
        match Connections::to_address(address, self.deadline, &self.shared().security) {
            Ok(connections) => self.exchange(&connections, attempt).await.0,
            Err(error) => AttemptOutcome::not_connected(error.to_string()),
        }
    }

    /// Makes the next attempt at this node use a new connection, and its next address first.
    pub(crate) fn avoid_address(&self, node: &NodeUrl) {
        let shared = self.shared();
        shared.abandon_connections();
        shared.resolver.rotate(node.host());
    }

    /// Names DNS in a failure at a last address, and keeps another service there from ending the
    /// call.
    fn classify_at_last_address(
        &self,
        attempt: &Attempt<'_>,
        outcome: AttemptOutcome,
    ) -> AttemptOutcome {
        let detail = match &outcome {
            AttemptOutcome::Success(response) if !response.is_answer_to(attempt.request) => {
                self.avoid_address(attempt.node);
                "another server responds there"
            }
            AttemptOutcome::NotApplied { reason, .. } | AttemptOutcome::Unknown { reason, .. } => {
                match reason {
                    SetbackReason::NotConnected { cause } if !names_dns(cause) => cause,
                    SetbackReason::Foreign { .. } => {
                        self.avoid_address(attempt.node);
                        return outcome;
                    }
                    _ => return outcome,
                }
            }
            AttemptOutcome::Success(_) | AttemptOutcome::Rejected(_) => return outcome,
        };
        AttemptOutcome::not_connected(not_at_last_address(detail))
    }

    /// Sends the attempt once, over one of these connections. Also returns that connection.
    async fn exchange(
        &self,
        connections: &Connections,
        attempt: &Attempt<'_>,
    ) -> (AttemptOutcome, Option<CaptureConnection>) {
        let &Attempt { request, node, .. } = attempt;
        let left = attempt.deadline.saturating_duration_since(Instant::now());
        let margin = MARGIN_MAX.min(left / 5);
        let node_timeout = left.saturating_sub(margin).max(NODE_TIMEOUT_MIN);
        let node_timeout = request.node_timeout.unwrap_or(node_timeout);
        let mut url = node.join(&request.path);
        url.query_pairs_mut()
            .extend_pairs(&request.query)
            .append_pair("timeout", &format!("{}ms", node_timeout.as_millis()));
        let hedged = HeaderValue::from_static(match attempt.kind {
            AttemptKind::Lone => "false",
            AttemptKind::Hedged => "true",
        });
        let mut builder = connections
            .request(request.method.clone(), url)
            .header(HEDGED_HEADER, hedged);
        if let Some(cluster) = attempt.cluster {
            builder = builder.header(CLUSTER_HEADER, cluster);
        }
        if request.is_optional() {
            builder = builder.header(OPTIONAL_HEADER, "true");
        }
        if let Some(authorization) = &attempt.authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }
        if let Some(key) = &request.key {
            builder = builder.header(KEY_HEADER, key.as_str());
        }
        if let Some(body) = &request.body {
            builder = builder
                .header(CONTENT_TYPE, "application/json")
                .body(body.clone());
        }
        let mut connection = None;
        let exchange = async {
            let response = self
                .transport
                .send(builder, connections, &mut connection)
                .await;
            classify_response(response, node, request.effect, request.response_mode).await
        };
        // Dropping an unfinished exchange closes its connection.
        let outcome = timeout_at(attempt.deadline, exchange).await;
        let outcome = outcome.unwrap_or_else(|_| self.handle_timeout(node, connection.as_ref()));
        (outcome, connection)
    }

    /// Returns the outcome of an attempt that timed out.
    fn handle_timeout(
        &self,
        node: &NodeUrl,
        connection: Option<&CaptureConnection>,
    ) -> AttemptOutcome {
        if connection.is_none_or(|connection| connection.connection_metadata().is_some()) {
            return AttemptOutcome::Unknown {
                reason: SetbackReason::Elapsed,
                retry_after: None,
            };
        }
        let failure = self.shared().resolver.failure(node.host());
        let failure = failure.unwrap_or(ConnectionFailure::TimedOut);
        AttemptOutcome::not_connected(failure.message().to_owned())
    }

    /// Returns the failure to report at a deadline if no attempt has ended. It names DNS if no node
    /// has a current address.
    pub(crate) fn setback_without_response(&self, node: NodeUrl) -> Setback {
        let shared = self.shared();
        let failure = |node: &NodeUrl| shared.resolver.failure(node.host());
        let all_fail = shared.nodes.usable().iter().all(|it| failure(it).is_some());
        let reason = match failure(&node).filter(|_| all_fail) {
            Some(failure) => SetbackReason::NotConnected {
                cause: failure.message().to_owned(),
            },
            None => SetbackReason::Elapsed,
        };
        Setback { node, reason }
    }
}

/// Returns the cause of a failure at a last address.
pub(crate) fn not_at_last_address(detail: &str) -> String {
    let cause = ConnectionFailure::NotAtLastAddress.message();
    format!("{cause}: {detail}")
}

fn names_dns(cause: &str) -> bool {
    use ConnectionFailure as F;
    matches!(
        F::from_message(cause),
        Some(F::UnknownHost | F::LookupTimedOut | F::NotAtLastAddress)
    )
}
