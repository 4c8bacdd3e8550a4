//! Queries each `--join` node separately. One client for all of them would stop at the first
//! response, which may be this node's own.

use futures::stream::{FuturesUnordered, StreamExt as _};
use highwater_client::{Client, ClientError, SetbackReason};
use highwater_common::secrets::TokenSecret;
use highwater_common::wire::{ClusterBody, ProblemCode};

use crate::config::JoinConfig;
use crate::node::startup::JoinError;
use crate::node::startup::join::{client, describe, lacks_tls};

/// What one `--join` node reports about itself.
#[derive(Debug)]
pub(super) enum Report {
    /// The node is running and has no data.
    Vacant,
    /// The node is starting with data, or is about to create or join a cluster. Holds its message.
    Starting(String),
    /// The node serves this cluster, with or without a quorum.
    Member(Box<ClusterBody>),
    /// No connection could be made, for this reason. The node may have data.
    Unreachable(String),
    /// The response shows none of these, for this reason.
    Unclear(String),
}

/// One `--join` node.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) url: String,
    pub(super) client: Client,
}

impl Target {
    async fn query(&self) -> Report {
        let error = match self.client.probe_cluster_status().await {
            Ok(status) => return Report::Member(Box::new(status)),
            Err(error) => error,
        };
        let ClientError::Unavailable { last, .. } = &error else {
            return Report::Unclear(error.to_string());
        };
        match &last.reason {
            // That node runs, and may serve a cluster.
            _ if lacks_tls(last) => Report::Unclear(describe(last)),
            // A proxy without a backend responds with a 5xx status.
            SetbackReason::NotConnected { .. } | SetbackReason::Foreign { status: 500.. } => {
                Report::Unreachable(last.to_string())
            }
            SetbackReason::Problem(problem) if problem.code == ProblemCode::Starting.name() => {
                if problem.waiting_for_cluster {
                    return Report::Vacant;
                }
                Report::Starting(problem.detail.clone())
            }
            _ => Report::Unclear(last.to_string()),
        }
    }
}

/// The `--join` nodes.
#[derive(Debug)]
pub(super) struct Survey(Vec<Target>);

impl Survey {
    pub(super) fn new(all: &JoinConfig, token: Option<&TokenSecret>) -> Result<Self, JoinError> {
        let mut targets = Vec::new();
        for url in &all.urls {
            let one = JoinConfig {
                urls: vec![url.clone()],
                ..all.clone()
            };
            let url = url.clone();
            let client = client(&one, token)?;
            targets.push(Target { url, client });
        }
        Ok(Self(targets))
    }

    /// Queries all nodes concurrently, and returns the first report for which `select` returns a
    /// value.
    pub(super) async fn find<'a, T>(
        &'a self,
        mut select: impl FnMut(&'a Target, Report) -> Option<T>,
    ) -> Option<T> {
        let mut reports = FuturesUnordered::new();
        for target in &self.0 {
            reports.push(async move { (target, target.query().await) });
        }
        while let Some((target, report)) = reports.next().await {
            if let Some(found) = select(target, report) {
                return Some(found);
            }
        }
        None
    }
}
