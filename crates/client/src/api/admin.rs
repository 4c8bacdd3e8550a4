//! Requests that only the CLI and the nodes send.

use std::time::Duration;

use highwater_common::sequence::TokenName;
use highwater_common::wire::{
    ClusterBody, FinishedRestoreBody, ForcedQuorumBody, SequenceLimitBody, SetSequenceLimitBody,
};
use reqwest::Method;
use tokio::time::timeout;

use crate::attempt::NODE_TIMEOUT_MIN;
use crate::attempt::request::{Effect, Request};
use crate::attempt::response::{ChangeStatus, SuccessResponse};
use crate::client::Client;
use crate::types::error::ClientError;

impl Client {
    /// Runs a read, and returns `None` if it takes longer than `limit`. Unlike a read that its
    /// caller cancels, it can follow a restore while a listed host is silent.
    ///
    /// The client keeps its deadline. A shorter one would cut the cluster check short, and would
    /// move other calls away from a healthy node whose status waits for a silent member.
    #[doc(hidden)]
    pub async fn read_within<F: Future>(
        &self,
        limit: Duration,
        read: impl FnOnce(Self) -> F,
    ) -> Option<F::Output> {
        let client = Self {
            read_limit: Some(limit),
            ..self.clone()
        };
        timeout(limit, read(client)).await.ok()
    }

    /// Returns the cluster's id. Unlike [`Client::cluster`], it does not wait for a frozen member.
    #[doc(hidden)]
    pub async fn cluster_id(&self) -> Result<String, ClientError> {
        let request = Request::new(Method::GET, "/v1/cluster".to_owned(), Effect::None);
        let response = self
            .call(request.with_node_timeout(NODE_TIMEOUT_MIN))
            .await?;
        response.parse_body(|status: ClusterBody| Some(status.cluster))
    }

    /// Requests [`Client::cluster`] once.
    #[doc(hidden)]
    pub async fn probe_cluster_status(&self) -> Result<ClusterBody, ClientError> {
        let request = Request::new(Method::GET, "/v1/cluster".to_owned(), Effect::None);
        self.call(request.without_retries()).await?.parse_body(Some)
    }

    /// Lets a restored cluster grant ids without a majority of its listed hosts.
    #[doc(hidden)]
    pub async fn force_quorum(&self) -> Result<(ChangeStatus, ForcedQuorumBody), ClientError> {
        let response = self.change_cluster("/v1/cluster/force-quorum").await?;
        let change = response.change();
        let changed = change.is_made();
        response.parse_body(|_: ForcedQuorumBody| Some((change, ForcedQuorumBody { changed })))
    }

    /// Declares that every sequence of the old cluster is accounted for.
    #[doc(hidden)]
    pub async fn finish_restore(&self) -> Result<(ChangeStatus, FinishedRestoreBody), ClientError> {
        let response = self.change_cluster("/v1/cluster/finish-restore").await?;
        let change = response.change();
        let changed = change.is_made();
        response.parse_body(|body| Some((change, FinishedRestoreBody { changed, ..body })))
    }

    async fn change_cluster(&self, path: &str) -> Result<SuccessResponse, ClientError> {
        let request = Request::new(Method::POST, path.to_owned(), Effect::Idempotent)
            .unchanged_if(SuccessResponse::has_changed_false)
            .long_running();
        self.call(request).await
    }

    /// Returns a token's sequence limit, after setting it if `limit` is given.
    #[doc(hidden)]
    pub async fn sequence_limit(
        &self,
        token: &TokenName,
        limit: Option<u64>,
    ) -> Result<SequenceLimitBody, ClientError> {
        let path = format!("/v1/tokens/{token}/sequence-limit");
        let request = match limit {
            None => Request::new(Method::GET, path, Effect::None),
            Some(limit) => Request::new(Method::PUT, path, Effect::Idempotent)
                .with_body(&SetSequenceLimitBody { limit }),
        };
        self.call(request).await?.parse_body(Some)
    }
}
