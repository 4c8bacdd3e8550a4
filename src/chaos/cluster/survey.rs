//! What a run asks of a cluster beside what tests do, and what running nodes say of themselves, asked without holding up
//! whoever starts and ends them.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Method, Response};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{LocalCluster, NodeProcess, Program};
use crate::chaos::HarnessError;
use crate::client::connections::{Connections, Security};
use crate::wire::ClusterBody;

/// How long one question to one node may take.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Nodes that can be asked: those that there were when it was made.
#[derive(Debug, Clone)]
pub(in crate::chaos) struct StatusClient {
    http: Connections,
    authorization: Option<HeaderValue>,
    nodes: Vec<(u64, String)>,
}

/// What questions are asked with.
pub(super) fn http(security: &Security) -> Result<Connections, HarnessError> {
    Ok(Connections::without_keep_alive(REQUEST_TIMEOUT, security)?)
}

impl LocalCluster {
    /// Has its nodes called at `https://` from now on, whose certificates are from an authority in this file: their
    /// `--tls-cert` and `--tls-key` are to be given by [`Self::serve_with`].
    ///
    /// # Errors
    /// [`HarnessError`] where the file is of no use.
    pub fn call_over_tls(&mut self, authorities: &Path) -> Result<(), HarnessError> {
        self.http = http(&Security::tls(Some(authorities))?)?;
        self.scheme = "https";
        Ok(())
    }

    /// Gives the process of each node what this says, by the name of its directory, into its environment from now on.
    pub(in crate::chaos) fn set_environment(
        &mut self,
        environment: impl Fn(&str) -> Vec<(OsString, OsString)> + Send + Sync + 'static,
    ) {
        self.environment = Box::new(environment);
    }

    /// What every node is started by.
    pub(in crate::chaos) fn program(&self) -> Program {
        self.program.clone()
    }

    /// Where a node listens for workers.
    pub(in crate::chaos) fn api_address(&self, id: u64) -> Option<SocketAddr> {
        self.node(id).map(|node| node.api.address())
    }

    /// The ids of those that run, as far as is known.
    pub(in crate::chaos) fn running(&self) -> Vec<u64> {
        let running = self.nodes.iter().filter(|node| node.is_running());
        running.map(|node| node.id).collect()
    }

    /// What its directory and its log are called.
    pub(in crate::chaos) fn name(&self, id: u64) -> Option<&str> {
        self.node(id).map(NodeProcess::name)
    }

    /// The last line that it logged.
    pub(in crate::chaos) fn last_line(&self, id: u64) -> Option<String> {
        self.node(id).map(NodeProcess::last_line)
    }

    /// Says so where this node ended by itself.
    ///
    /// # Errors
    /// [`HarnessError`] with the last line of its log.
    pub(in crate::chaos) fn check_node_alive(&mut self, id: u64) -> Result<(), HarnessError> {
        let mut node = self.nodes.iter_mut().filter(|node| node.id == id);
        node.try_for_each(NodeProcess::check_alive)
    }

    /// What to say of a node that was waited for in vain.
    pub(in crate::chaos) fn not_ready(&self, id: u64, within: Duration) -> HarnessError {
        match self.node(id) {
            Some(node) => node.not_ready(within),
            None => HarnessError::NoNode { node: id },
        }
    }

    /// The nodes as they are now.
    pub(in crate::chaos) fn status_client(&self) -> StatusClient {
        let url = |id| Some((id, self.url(id)?));
        StatusClient {
            http: self.http.clone(),
            authorization: self.authorization.clone(),
            nodes: self.ids().into_iter().filter_map(url).collect(),
        }
    }
}

impl StatusClient {
    /// Which node leads. Of several the newest: one that was deposed may not know it yet.
    pub(in crate::chaos) async fn leader(&self) -> Option<u64> {
        let claims = join_all(self.nodes.iter().map(|node| self.leader_term(node))).await;
        claims.into_iter().flatten().max().map(|(_, leader)| leader)
    }

    /// The term in which the node leads, by its own word: what others say of it may be old.
    async fn leader_term(&self, node: &(u64, String)) -> Option<(u64, u64)> {
        let (id, cluster) = (node.0, self.status_of(node).await?);
        (cluster.leader == Some(id)).then_some((cluster.term, id))
    }

    /// The cluster as each node that answers sees it.
    pub(in crate::chaos) async fn statuses(&self) -> Vec<ClusterBody> {
        let request = self.nodes.iter().map(|node| self.status_of(node));
        join_all(request).await.into_iter().flatten().collect()
    }

    async fn status_of(&self, (_, url): &(u64, String)) -> Option<ClusterBody> {
        self.get_json(&format!("{url}/v1/cluster")).await
    }

    async fn get_json<T: DeserializeOwned>(&self, url: &str) -> Option<T> {
        let answer = async { self.get(url).await?.json().await.ok() };
        timeout(REQUEST_TIMEOUT, answer).await.ok()?
    }

    /// What is answered, if that is a success.
    async fn get(&self, url: &str) -> Option<Response> {
        let mut request = self.http.request(Method::GET, url.parse().ok()?);
        if let Some(shown) = &self.authorization {
            request = request.header(AUTHORIZATION, shown);
        }
        let answer = self.http.send(request.build().ok()?).await.ok()?;
        answer.error_for_status().ok()
    }

    /// The first that does not say that it is ready.
    pub(in crate::chaos) async fn first_unready(&self) -> Option<u64> {
        let request = self
            .nodes
            .iter()
            .map(async |(id, url)| (!self.check_readyz(url).await).then_some(*id));
        join_all(request).await.into_iter().flatten().next()
    }

    /// Whether this node says that it is ready.
    pub(in crate::chaos) async fn is_ready(&self, node: u64) -> bool {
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
