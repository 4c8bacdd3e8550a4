//! The readiness of the configured nodes, for `highwater wait`.

use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, StatusCode};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::attempt::response::read_body;
use crate::client::Client;
use crate::types::error::{Setback, SetbackReason};
use crate::types::node_url::NodeUrl;

impl Client {
    /// Requests `/readyz` once at every configured URL, and succeeds with the first that is ready.
    /// Otherwise it returns the failure at each URL.
    #[doc(hidden)]
    pub async fn probe_readiness(&self) -> Result<(), Vec<String>> {
        let nodes = &self.shared().nodes;
        let mut probes = JoinSet::new();
        for node in nodes.known().iter().filter(|url| nodes.is_configured(url)) {
            probes.spawn(self.clone().probe_node(node.clone()));
        }
        let mut failures = Vec::new();
        while let Some(probed) = probes.join_next().await {
            match probed {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(failure)) => failures.push(failure),
                Err(error) => failures.push(error.to_string()),
            }
        }
        failures.sort();
        Err(failures)
    }

    async fn probe_node(self, node: NodeUrl) -> Result<(), String> {
        let response = timeout(self.deadline, self.request_readiness(&node)).await;
        match response.unwrap_or(Err(SetbackReason::Elapsed)) {
            Ok(Readiness::Ready) => Ok(()),
            Ok(Readiness::NotReady { reason }) => Err(format!("{node} is not ready: {reason:?}")),
            Err(reason) => Err(Setback { node, reason }.to_string()),
        }
    }

    /// Sends the request without a token, which the route does not need.
    async fn request_readiness(&self, node: &NodeUrl) -> Result<Readiness, SetbackReason> {
        let connections = self.state().connections();
        let connections = connections.map_err(|error| SetbackReason::NotConnected {
            cause: error.to_string(),
        })?;
        let request = connections.request(Method::GET, node.join("/readyz"));
        let sent = self.transport.send(request, &connections, &mut None).await;
        let mut response = sent?;
        let body = read_body(&mut response).await?;
        // A node gives its reason as text, whereas a proxy's own error is a page.
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_text = content_type.is_some_and(|it| it.as_bytes().starts_with(b"text/plain"));
        match response.status() {
            StatusCode::OK => Ok(Readiness::Ready),
            StatusCode::SERVICE_UNAVAILABLE if is_text => Ok(Readiness::NotReady {
                reason: String::from_utf8_lossy(&body).trim_end().to_owned(),
            }),
            status => Err(SetbackReason::Foreign {
                status: status.as_u16(),
            }),
        }
    }
}

/// A node's response to `/readyz`.
enum Readiness {
    Ready,
    NotReady { reason: String },
}
