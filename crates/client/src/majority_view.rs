//! Reads the members from a node that reaches a majority, if the client has such a node.
//!
//! A partitioned node reports that the quorum is lost, and lists the members that it last knew,
//! although the other nodes may be granting ids.

use std::time::Duration;

use highwater_common::health::Voters;
use highwater_common::wire::{MemberBody, ProblemFacts};
use reqwest::Method;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::attempt::{Attempt, AttemptKind};
use crate::request::{Effect, Request};
use crate::response::{AttemptOutcome, SuccessResponse};
use crate::{Client, ClientError, NodeUrl};

/// How long the client waits for the other nodes. It then returns the view of the minority.
/// Test: `view_of_a_minority_is_returned_if_no_node_reaches_a_majority`.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_millis(500);

/// The part of a response that shows how much of the cluster its node reaches.
#[derive(Debug, Deserialize)]
struct View {
    /// The list of members has no such field.
    cluster: Option<String>,
    members: Vec<MemberBody>,
}

impl View {
    fn is_of_minority(&self) -> bool {
        let voters = Voters::of(&self.members);
        voters.count() > 0 && voters.reachable() < voters.quorum()
    }
}

impl Client {
    /// Reads a route that lists the members. If its node reaches only a minority of the voters,
    /// queries all nodes and prefers the response of one that reaches a majority.
    pub(crate) async fn read_members(&self, path: &str) -> Result<SuccessResponse, ClientError> {
        let deadline = Instant::now() + self.deadline;
        let request = Request::new(Method::GET, path.to_owned(), Effect::None);
        let response = self.call(request).await?;
        let nodes = self.shared().nodes.usable();
        let Some(minority) = response.peek_body().filter(View::is_of_minority) else {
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
                && view.cluster == minority.cluster
                && !view.is_of_minority()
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
        let attempt = Attempt {
            request: &request,
            node: &node,
            authorization: self.shared().credentials.authorization(),
            kind: AttemptKind::Lone,
            deadline,
        };
        self.check_node(&attempt).await.ok()?;
        let facts = &mut ProblemFacts::default();
        match self.send_attempt(&attempt, facts).await {
            AttemptOutcome::Success(response) => Some((node, response)),
            _ => None,
        }
    }
}
