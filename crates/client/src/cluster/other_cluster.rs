//! Keeps a call with the client's cluster if one of its addresses leads to another cluster.
//!
//! That cluster may be a restored one, which the client must follow, or a staging clone, which
//! repeats ids. Both have a higher epoch, so the client leaves only a cluster that no longer runs.
//! See "Other clusters" in `docs/internals/clients.md`.

use std::net::SocketAddr;
use std::time::Duration;

use highwater_common::connection::ConnectionFailure;
use highwater_common::wire::{MemberRole, ProblemCode, hint};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::attempt::hedging::AttemptKind;
use crate::attempt::request::{Effect, Request, STATUS_PATH};
use crate::attempt::response::AttemptOutcome;
use crate::attempt::{Attempt, not_at_last_address};
use crate::client::Client;
use crate::cluster::check::mismatch;
use crate::net::resolver::Source;
use crate::types::error::SetbackReason;
use crate::types::limits::refresh_wait;
use crate::types::node_url::NodeUrl;

/// The part of `GET /v1/cluster` that shows whether a cluster runs.
#[derive(Debug, Deserialize)]
struct Status {
    cluster: String,
    members: Vec<Member>,
    #[serde(default)]
    late_members: Vec<u64>,
}

#[derive(Debug, Deserialize)]
struct Member {
    id: u64,
    role: MemberRole,
    reachable: Option<bool>,
}

impl Status {
    /// Ignores the leader, because an election has none, and a leader without a quorum still names
    /// itself.
    fn has_quorum(&self) -> bool {
        let members = self.members.iter();
        let voters = members.filter(|member| member.role != MemberRole::Learner);
        let running = voters
            .clone()
            .filter(|voter| voter.reachable == Some(true) || self.late_members.contains(&voter.id));
        running.count() > voters.count() / 2
    }
}

/// What one address has shown about the client's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Runs,
    /// A node is overloaded, or applies a quota.
    Limited,
    /// The address rejects the status request, but may still forward leases.
    Hidden,
    OtherCluster,
    /// Another service responds, or a node of the cluster that has no quorum.
    Absent,
    Silent,
}

impl Presence {
    fn of(outcome: &AttemptOutcome, cluster: &str) -> Self {
        let reason = match outcome {
            AttemptOutcome::Success(response) => {
                return match response.peek_body::<Status>() {
                    Some(status) if status.cluster != cluster => Self::OtherCluster,
                    Some(status) if status.has_quorum() => Self::Runs,
                    _ => Self::Absent,
                };
            }
            AttemptOutcome::Rejected(problem) => {
                return match ProblemCode::of(problem) {
                    Some(ProblemCode::OtherCluster) => Self::OtherCluster,
                    _ => Self::Hidden,
                };
            }
            AttemptOutcome::NotApplied { reason, .. } | AttemptOutcome::Unknown { reason, .. } => {
                reason
            }
        };
        match reason {
            SetbackReason::Problem(problem) => match ProblemCode::of(problem) {
                Some(ProblemCode::Quota | ProblemCode::Overloaded) => Self::Limited,
                _ => Self::Absent,
            },
            SetbackReason::Foreign { status: 300..500 } => Self::Hidden,
            SetbackReason::Foreign { .. } => Self::Absent,
            SetbackReason::NotConnected { .. }
            | SetbackReason::Lost { .. }
            | SetbackReason::Elapsed => Self::Silent,
        }
    }
}

/// The result of a search for the client's cluster.
#[derive(Debug, Clone, Copy)]
enum Search {
    Found,
    /// Holds an address that has responded, if possible for another cluster.
    NotFound(Option<SocketAddr>),
}

/// The status requests to the addresses of one URL.
#[derive(Debug, Clone)]
struct Query {
    client: Client,
    node: NodeUrl,
    cluster: String,
    authorization: Option<HeaderValue>,
    /// Whether an attempt of the call has failed at this URL.
    has_failed: bool,
    deadline: Instant,
}

impl Client {
    /// Sends an attempt of a call whose earlier attempts have failed at the URLs `failed`.
    pub(crate) async fn send_to_own_cluster(
        &self,
        attempt: &Attempt<'_>,
        failed: &[&NodeUrl],
    ) -> AttemptOutcome {
        let earlier_refusal = self.shared().resolver.take_refusal(attempt.node);
        let Some(cluster) = attempt.cluster else {
            return self.send_attempt(attempt).await.outcome;
        };
        let reply = self.send_attempt(attempt).await;
        if !is_refusal(attempt, &reply.outcome) {
            return reply.outcome;
        }
        self.avoid_address(attempt.node);
        let resolver = &self.shared().resolver;
        let confirmed =
            resolver.confirm(attempt.node, earlier_refusal, refresh_wait(self.deadline));
        if reply.source == Source::LastAddress && !confirmed.await {
            return AttemptOutcome::not_connected(not_at_last_address(
                "it leads to another cluster",
            ));
        }
        let search = Box::pin(self.search(cluster, attempt, failed));
        let Ok(Search::NotFound(Some(address))) = timeout_at(attempt.deadline, search).await else {
            // A client that has met only a minority of its nodes may be the one in the wrong cluster.
            self.shared().check.repeat_if_provisional();
            return AttemptOutcome::not_connected(
                ConnectionFailure::OtherCluster.message().to_owned(),
            );
        };
        // A pinned client's lease ends in `ClientError::Fenced`, which must contain a grant.
        if self.shared().fence.pinned().is_some() && !attempt.request.is_lease() {
            let detail = format!("{} does not belong to cluster {cluster}", attempt.node);
            return AttemptOutcome::Rejected(mismatch(detail, hint::CHECK_PIN));
        }
        // An agent has served the request. A further one could spend a range.
        let is_served = matches!(reply.outcome, AttemptOutcome::Success(_));
        if is_served && reply.address().is_some_and(|it| it.ip() == address.ip()) {
            return reply.outcome;
        }
        // The search may have used half of a read's limit, so this request gets the other half.
        let deadline = match self.read_limit {
            Some(limit) => attempt.deadline.min(Instant::now() + limit / 2),
            None => attempt.deadline,
        };
        let unnamed = Attempt {
            cluster: None,
            authorization: attempt.authorization.clone(),
            deadline,
            ..*attempt
        };
        Box::pin(self.send_to_address(address, &unnamed)).await
    }

    /// Searches for the client's cluster after the attempt's URL has refused. If it is not found,
    /// returns an address of that URL.
    async fn search(&self, cluster: &str, attempt: &Attempt<'_>, failed: &[&NodeUrl]) -> Search {
        let shared = self.shared();
        // After a switch by DNS, the learned members still belong to the old cluster.
        let may_be_switch =
            shared.fence.pinned().is_none() && shared.nodes.is_configured(attempt.node);
        let client = Self {
            deadline: self.deadline.min(self.read_limit.unwrap_or(Duration::MAX)),
            ..self.clone()
        };
        // A share of the time left would shrink with each retry, until no node could respond.
        let deadline = Instant::now() + client.deadline / 2;
        let mut queries = JoinSet::new();
        for node in self.nodes() {
            if may_be_switch && !shared.nodes.is_configured(&node) {
                continue;
            }
            let has_refused = node == *attempt.node;
            let query = Query {
                client: client.clone(),
                has_failed: has_refused || failed.contains(&&node),
                node,
                cluster: cluster.to_owned(),
                authorization: attempt.authorization.clone(),
                deadline,
            };
            queries.spawn(async move { (has_refused, query.run().await) });
        }
        let mut address = None;
        while let Some(Ok((has_refused, search))) = queries.join_next().await {
            match search {
                Search::Found => return Search::Found,
                Search::NotFound(responded) if has_refused => address = responded,
                Search::NotFound(_) => {}
            }
        }
        Search::NotFound(address)
    }
}

impl Query {
    async fn run(self) -> Search {
        let resolver = &self.client.shared().resolver;
        let resolved = resolver.resolve(self.node.host(), refresh_wait(self.client.deadline));
        let Ok(Ok(resolved)) = timeout_at(self.deadline, resolved).await else {
            return Search::NotFound(None);
        };
        let mut requests = JoinSet::new();
        for address in resolved.addresses {
            let query = self.clone();
            requests.spawn(async move { (address, query.ask(address).await) });
        }
        let mut responded = None;
        while let Some(Ok((address, presence))) = requests.join_next().await {
            match presence {
                Presence::Runs | Presence::Limited => return Search::Found,
                Presence::Hidden if !self.has_failed => return Search::Found,
                Presence::OtherCluster => responded = Some(address),
                Presence::Hidden | Presence::Absent => responded = responded.or(Some(address)),
                Presence::Silent => {}
            }
        }
        Search::NotFound(responded)
    }

    async fn ask(&self, address: SocketAddr) -> Presence {
        let request = Request::new(Method::GET, STATUS_PATH.to_owned(), Effect::None);
        let attempt = Attempt {
            request: &request.with_node_timeout(self.client.deadline / 4),
            node: &self.node,
            cluster: Some(&self.cluster),
            authorization: self.authorization.clone(),
            kind: AttemptKind::Lone,
            deadline: self.deadline,
        };
        let outcome = self.client.send_to_address(address, &attempt).await;
        Presence::of(&outcome, &self.cluster)
    }
}

/// Returns whether another cluster has responded to an attempt that names a cluster.
fn is_refusal(attempt: &Attempt<'_>, outcome: &AttemptOutcome) -> bool {
    match outcome {
        // An agent ignores the name, so only its grant shows that it serves another cluster.
        AttemptOutcome::Success(response) => {
            let request = attempt.request;
            (request.is_lease() || request.path == STATUS_PATH)
                && (response.cluster()).is_some_and(|found| Some(found) != attempt.cluster)
        }
        AttemptOutcome::Rejected(problem) => problem.code == ProblemCode::OtherCluster.name(),
        AttemptOutcome::NotApplied { .. } | AttemptOutcome::Unknown { .. } => false,
    }
}
