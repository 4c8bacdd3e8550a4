//! Reads the members from a node that reaches a majority and the leader, if the client has such a
//! node.
//!
//! A partitioned node reports that the quorum is lost, and lists the members that it last knew. A
//! node that cannot connect to the leader reports that there is none. In both cases, the other
//! nodes may be granting ids.

use std::time::Duration;

use highwater_common::health::Members;
use highwater_common::wire::{MemberBody, MemberRole};
use reqwest::Method;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::attempt::Attempt;
use crate::attempt::hedging::AttemptKind;
use crate::attempt::request::{Effect, Request};
use crate::attempt::response::{AttemptOutcome, SuccessResponse};
use crate::client::Client;
use crate::types::error::ClientError;
use crate::types::node_url::NodeUrl;

/// How long the client waits for the other nodes. It then returns the view of the first node.
/// Test: `view_of_a_minority_is_returned_if_no_node_reaches_a_majority`.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_millis(500);

/// The part of a response that shows how much of the cluster its node reaches.
#[derive(Debug, Deserialize)]
struct View {
    /// The list of members has no such field.
    cluster: Option<String>,
    members: Vec<MemberBody>,
}

/// How much of the cluster a node reaches, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Minority,
    /// The node reaches a majority, but the leader may be among the other voters.
    Majority,
    /// No other node can know more.
    Complete,
}

impl View {
    fn reach(&self) -> Reach {
        let voters = Members::listed(&self.members).voters();
        if voters.reachable() == voters.count() {
            return Reach::Complete;
        }
        if voters.reachable() < voters.quorum() {
            return Reach::Minority;
        }
        if self.members.iter().any(|it| it.role == MemberRole::Leader) {
            return Reach::Complete;
        }
        Reach::Majority
    }
}

impl Client {
    /// Reads a route that lists the members. If another node may reach more of the cluster, queries
    /// all nodes and prefers the first response that does.
    pub(crate) async fn read_members(&self, path: &str) -> Result<SuccessResponse, ClientError> {
        let deadline = Instant::now() + self.deadline;
        let request = Request::new(Method::GET, path.to_owned(), Effect::None);
        let response = self.call(request).await?;
        let nodes = self.shared().nodes.usable();
        let first = response.peek_body::<View>();
        let Some(first) = first.filter(|view| view.reach() < Reach::Complete) else {
            return Ok(response);
        };
        if nodes.iter().count() == 1 {
            return Ok(response);
        }
        let deadline = deadline.min(Instant::now() + OTHER_NODES_TIMEOUT);
        let mut queries = JoinSet::new();
        for node in nodes.iter() {
            let query = self
                .clone()
                .query_view(node.clone(), path.to_owned(), deadline);
            queries.spawn(query);
        }
        while let Ok(Some(Ok(replied))) = timeout_at(deadline, queries.join_next()).await {
            if let Some((node, other)) = replied
                && let Some(view) = other.peek_body::<View>()
                && view.cluster == first.cluster
                && view.reach() > first.reach()
            {
                self.shared().nodes.prefer(&node);
                return Ok(other);
            }
        }
        Ok(response)
    }

    async fn query_view(
        self,
        node: NodeUrl,
        path: String,
        deadline: Instant,
    ) -> Option<(NodeUrl, SuccessResponse)> {
        let request = Request::new(Method::GET, path, Effect::None);
        let cluster = self.own_cluster();
        let attempt = Attempt {
            request: &request,
            node: &node,
            cluster: cluster.as_deref(),
            authorization: self.shared().credentials.authorization(),
            kind: AttemptKind::Lone,
            deadline,
        };
        self.check_node(&attempt).await.ok()?;
        match self.send_attempt(&attempt).await.outcome {
            AttemptOutcome::Success(response) => Some((node, response)),
            _ => None,
        }
    }
}
