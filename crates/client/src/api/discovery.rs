//! Member discovery, which adds the members' advertised addresses to the configured ones.
//!
//! A configured URL may lead to a reverse proxy. The advertised addresses may then be unreachable
//! or use another scheme, and trying them would waste a call's deadline or fail the call.
//!
//! The client adopts a loopback address only if it was configured with one, because on another
//! machine that address is a different host.

use std::time::Duration;

use highwater_common::wire::ClusterBody;
use reqwest::Method;
use tokio::time::Instant;

use crate::attempt::Attempt;
use crate::attempt::hedging::AttemptKind;
use crate::attempt::request::{Effect, Request};
use crate::attempt::response::AttemptOutcome;
use crate::client::Client;
use crate::net::transport::Transport;
use crate::types::error::ClientError;
use crate::types::node_url::NodeUrl;

/// How long a node may take to respond at its advertised address.
const PROBE_TIME: Duration = Duration::from_secs(2);

impl Client {
    /// Fetches the cluster's members and uses their addresses in addition to the configured ones.
    /// After its first [`Sequence`](crate::Sequence) handle is opened, a client does this
    /// automatically once a minute.
    ///
    /// A client behind a reverse proxy learns no addresses. That is the case if a configured URL
    /// has a path prefix, or if the responding node is unreachable at its advertised address.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no node responds.
    pub async fn learn_members(&self) -> Result<(), ClientError> {
        self.shared().resolver.retry_resolving_names();
        let cluster = self.cluster().await?;
        let nodes = &self.shared().nodes;
        nodes.record_cluster(&cluster.cluster);
        if !nodes.has_prefix() && self.reaches_directly(&cluster).await {
            let scheme = self.shared().member_scheme;
            let members = cluster.members.iter();
            nodes.learn(members.filter_map(|member| scheme.member_url(&member.api)));
        }
        // A member that this client has never used may be needed while DNS is down.
        if matches!(self.transport, Transport::Network) {
            let known = nodes.known();
            let hosts: Vec<_> = known.iter().map(NodeUrl::host).collect();
            self.shared().resolver.refresh(&hosts);
        }
        Ok(())
    }

    /// Returns false if the node that sent `cluster` does not respond at its advertised address.
    /// The probe carries no token, because the address may belong to another server.
    async fn reaches_directly(&self, cluster: &ClusterBody) -> bool {
        let mut members = cluster.members.iter();
        let responder = members.find(|member| member.id == cluster.node);
        let scheme = self.shared().member_scheme;
        let url = responder.and_then(|member| scheme.member_url(&member.api));
        let Some(url) = url.filter(|url| self.shared().nodes.would_learn(url)) else {
            return true;
        };
        let request = Request::new(Method::GET, "/livez".to_owned(), Effect::None);
        let attempt = Attempt {
            request: &request,
            node: &url,
            cluster: None,
            authorization: None,
            kind: AttemptKind::Lone,
            deadline: Instant::now() + self.deadline.min(PROBE_TIME),
        };
        match self.send_attempt(&attempt).await.outcome {
            AttemptOutcome::Success(response) => response.node_id() == Some(cluster.node),
            _ => false,
        }
    }
}
