//! Status queries to the nodes of a local cluster, and the accessors that chaos and demo runs need.
//!
//! A `StatusClient` does not borrow the cluster, so a slow query never blocks the code that starts
//! and kills nodes.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use highwater_client::connections::{Connections, Security};
use highwater_common::wire::ClusterBody;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Method, Response};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::LocalCluster;
use crate::HarnessError;
use crate::node::{NodeProcess, Program};

/// Timeout for one request to one node.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A client that queries the status of the nodes that existed when it was created.
#[derive(Debug, Clone)]
pub(crate) struct StatusClient {
    http: Connections,
    authorization: Option<HeaderValue>,
    nodes: Vec<(u64, String)>,
}

/// Builds the HTTP client for status queries.
pub(super) fn http(security: &Security) -> Result<Connections, HarnessError> {
    Ok(Connections::without_keep_alive(REQUEST_TIMEOUT, security)?)
}

impl LocalCluster {
    /// Switches the cluster's URLs to `https://` and verifies the nodes against the CA certificates
    /// in `authorities`. Pass `--tls-cert` and `--tls-key` to the nodes with [`Self::serve_with`].
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the file is unreadable or invalid.
    pub fn call_over_tls(&mut self, authorities: &Path) -> Result<(), HarnessError> {
        self.http = http(&Security::tls(Some(authorities))?)?;
        self.scheme = "https";
        Ok(())
    }

    /// Sets the function that maps a node's directory name to extra environment variables. Applies
    /// to nodes started after this call.
    #[doc(hidden)]
    pub fn set_environment(
        &mut self,
        environment: impl Fn(&str) -> Vec<(OsString, OsString)> + Send + Sync + 'static,
    ) {
        self.environment = Box::new(environment);
    }

    /// Returns the binary that the nodes run.
    pub(crate) fn program(&self) -> Program {
        self.program.clone()
    }

    /// Returns the address of the node's API listener.
    pub(crate) fn api_address(&self, id: u64) -> Option<SocketAddr> {
        self.node(id).map(|node| node.api.address())
    }

    /// Returns the ids of the nodes that were started and have not been seen to exit.
    pub(crate) fn running(&self) -> Vec<u64> {
        let running = self.nodes.iter().filter(|node| node.is_running());
        running.map(|node| node.id).collect()
    }

    /// Returns the base name of the node's data directory and log file.
    pub(crate) fn name(&self, id: u64) -> Option<&str> {
        self.node(id).map(NodeProcess::name)
    }

    /// Returns the last line of the node's log.
    pub(crate) fn last_line(&self, id: u64) -> Option<String> {
        self.node(id).map(NodeProcess::last_line)
    }

    /// Fails with the node's last log line if it has exited unexpectedly.
    pub(crate) fn check_node_alive(&mut self, id: u64) -> Result<(), HarnessError> {
        let mut node = self.nodes.iter_mut().filter(|node| node.id == id);
        node.try_for_each(NodeProcess::check_alive)
    }

    /// Builds the error for a node that did not become ready in time.
    pub(crate) fn not_ready(&self, id: u64, within: Duration) -> HarnessError {
        match self.node(id) {
            Some(node) => node.not_ready(within),
            None => HarnessError::NoNode { node: id },
        }
    }

    /// Returns a status client for the current set of nodes.
    pub(crate) fn status_client(&self) -> StatusClient {
        let url = |id| Some((id, self.url(id)?));
        StatusClient {
            http: self.http.clone(),
            authorization: self.authorization.clone(),
            nodes: self.ids().into_iter().filter_map(url).collect(),
        }
    }
}

impl StatusClient {
    /// Returns the leader. If several nodes claim to be leader, the highest term wins, because a
    /// deposed leader may not have noticed yet.
    pub(crate) async fn leader(&self) -> Option<u64> {
        let claims = self
            .nodes
            .iter()
            .map(|(id, url)| self.leader_term(*id, url));
        let claims = join_all(claims).await;
        claims.into_iter().flatten().max().map(|(_, leader)| leader)
    }

    /// Returns the node's term and id if it reports itself as leader. Reports from other nodes may
    /// be stale.
    async fn leader_term(&self, id: u64, url: &str) -> Option<(u64, u64)> {
        let cluster = self.status_of(url).await?;
        (cluster.leader == Some(id)).then_some((cluster.term, id))
    }

    /// Returns the cluster status as seen by each reachable node.
    pub(crate) async fn statuses(&self) -> Vec<ClusterBody> {
        let request = self.nodes.iter().map(|(_, url)| self.status_of(url));
        join_all(request).await.into_iter().flatten().collect()
    }

    /// Returns the number of nodes that see all members, and no failed connection between them.
    pub(crate) async fn count_fully_connected(&self) -> usize {
        let request = self.nodes.iter().map(async |(_, url)| {
            let url = format!("{url}/v1/cluster");
            self.get_json::<ClusterBody>(&url).await
        });
        let statuses = join_all(request).await.into_iter().flatten();
        let connected = statuses.filter(|status| {
            let mut members = status.members.iter();
            status.peer_connection_failures.is_empty()
                && members.all(|member| member.reachable == Some(true))
        });
        connected.count()
    }

    async fn status_of(&self, url: &str) -> Option<ClusterBody> {
        self.get_json(&format!("{url}/v1/cluster")).await
    }

    async fn get_json<T: DeserializeOwned>(&self, url: &str) -> Option<T> {
        let answer = async { self.get(url).await?.json().await.ok() };
        timeout(REQUEST_TIMEOUT, answer).await.ok()?
    }

    /// Sends a GET request and returns the response unless it is an error.
    async fn get(&self, url: &str) -> Option<Response> {
        let mut request = self.http.request(Method::GET, url.parse().ok()?);
        if let Some(shown) = &self.authorization {
            request = request.header(AUTHORIZATION, shown);
        }
        let answer = self.http.send(request.build().ok()?).await.ok()?;
        answer.error_for_status().ok()
    }

    /// Returns the first node that does not report ready.
    pub(crate) async fn first_unready(&self) -> Option<u64> {
        let request = self
            .nodes
            .iter()
            .map(async |(id, url)| (!self.check_readyz(url).await).then_some(*id));
        join_all(request).await.into_iter().flatten().next()
    }

    /// Returns whether the node reports ready.
    pub(crate) async fn is_ready(&self, node: u64) -> bool {
        match self.nodes.iter().find(|(id, _)| *id == node) {
            Some((_, url)) => self.check_readyz(url).await,
            None => false,
        }
    }

    async fn check_readyz(&self, url: &str) -> bool {
        let url = format!("{url}/readyz");
        let request = timeout(REQUEST_TIMEOUT, self.get(&url)).await;
        matches!(request, Ok(Some(_)))
    }
}
