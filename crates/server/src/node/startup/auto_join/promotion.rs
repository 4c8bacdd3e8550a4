//! Makes an `--auto-join` node a voter, in place of its predecessors.
//!
//! A predecessor is a member with this node's peer address and a lower id: this node before it lost
//! its data. The handshake checks ids, so a predecessor is unreachable although its address is not.
//!
//! Invariant: the number of voters grows automatically only while all voters are available. A node
//! at a new address may be the replacement of the unavailable voter. Adding it would keep that voter
//! and can raise the quorum, and its readiness would invite the next replacement. Only the operator
//! knows whether the voter is gone, so the node stays a learner and is not ready.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::consensus::{
    ClusterView, Consensus, MemberChange, MemberError, MemberList, MemberRefusal,
};
use crate::node::startup::join::{Joiner, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::service::NotReady;
use crate::tasks::Tasks;
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::{NodeId, StoredMembership};

/// The pause between steps.
const STEP_INTERVAL: Duration = Duration::from_millis(100);

/// The stages that an `--auto-join` process has reached. Clones share them.
#[derive(Debug, Clone)]
pub(in crate::node) struct JoinProgress {
    /// Cancelled once this process has been confirmed as a member.
    pub(super) confirmed: CancellationToken,
    /// `Ok` once this node is a voter and has no predecessor.
    pub(in crate::node) promotion: watch::Sender<Result<(), NotReady>>,
}

impl Default for JoinProgress {
    fn default() -> Self {
        Self {
            confirmed: CancellationToken::new(),
            promotion: watch::Sender::new(Err(NotReady::Joining)),
        }
    }
}

/// The reason why a step changed nothing.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(
        "voter {voter} is unavailable; start it, or run highwater member replace {voter} --with \
         {node} if it is gone; do not stop another voter before then"
    )]
    VoterUnavailable { voter: NodeId, node: NodeId },
    #[error(
        "node {0} is running with the same peer address; give each node its own --peer-advertise"
    )]
    SharedPeerAddress(NodeId),
    /// A condition that clears without the operator.
    #[error("{0}")]
    Transient(String),
}

/// The result of a successful step.
enum Step {
    Unfinished,
    Finished,
}

impl Joiner {
    /// Starts the promotion, which runs until it is complete or the node begins to shut down.
    pub(in crate::node::startup) fn promote_automatically(
        &self,
        tasks: &Tasks,
        stopping: CancellationToken,
    ) {
        let promotion = Promotion {
            consensus: self.consensus.clone(),
            progress: self.progress.clone(),
        };
        tasks.spawn(async move {
            stopping.run_until_cancelled(promotion.run()).await;
        });
    }
}

struct Promotion {
    consensus: Consensus,
    progress: JoinProgress,
}

impl Promotion {
    async fn run(&self) {
        let mut throttle = LogThrottle::default();
        loop {
            let (reason, pause) = match self.step().await {
                Ok(Step::Finished) => break,
                Ok(Step::Unfinished) => (NotReady::Joining, STEP_INTERVAL),
                Err(obstacle) => {
                    obstacle.log(&mut throttle);
                    match obstacle {
                        Obstacle::VoterUnavailable { .. } => {
                            (NotReady::VoterUnavailable, RETRY_INTERVAL)
                        }
                        Obstacle::SharedPeerAddress(_) => {
                            (NotReady::SharedPeerAddress, RETRY_INTERVAL)
                        }
                        Obstacle::Transient(_) => (NotReady::Joining, STEP_INTERVAL),
                    }
                }
            };
            self.progress
                .promotion
                .send_modify(|state| *state = Err(reason));
            sleep(pause).await;
        }
        self.progress.promotion.send_modify(|state| *state = Ok(()));
    }

    /// Returns the membership once this node has caught up with the leader.
    async fn current_membership(&self) -> Option<StoredMembership> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.consensus.reads.linearize(deadline).await.ok()?;
        self.consensus.applied_membership()
    }

    /// Requests the next membership change, or reports that none is left.
    async fn step(&self) -> Result<Step, Obstacle> {
        let node = self.consensus.node();
        let Some(membership) = self.current_membership().await else {
            return Ok(Step::Unfinished);
        };
        let Some(own) = membership.get_node(&node) else {
            return Ok(Step::Unfinished);
        };
        self.progress.confirmed.cancel();
        let is_voter = |id: &NodeId| membership.voter_ids().any(|voter| voter == *id);
        // A voter is replaced first, so that the number of voters stays the same.
        let predecessor = membership
            .nodes()
            .filter(|(id, member)| **id < node && member.peer == own.peer)
            .map(|(id, _)| *id)
            .max_by_key(is_voter);
        let change = match predecessor {
            Some(old) => {
                self.check_unreachable(old).await?;
                if is_voter(&old) {
                    MemberChange::Replace { old, new: node }
                } else {
                    // Replacing a learner would add a voter.
                    MemberChange::Remove { node: old }
                }
            }
            None if is_voter(&node) => return Ok(Step::Finished),
            None => promotion(node, &self.leader_view().await?)?,
        };
        let deadline = Instant::now() + REQUEST_TIMEOUT * 2;
        let changed = self
            .consensus
            .membership
            .change_member(change, deadline)
            .await;
        changed.map_err(|error| match error {
            MemberError::Refused(MemberRefusal::VoterUnavailable { voter }) => {
                Obstacle::VoterUnavailable { voter, node }
            }
            error => Obstacle::Transient(error.to_string()),
        })?;
        match predecessor {
            Some(old) => {
                tracing::info!(%node, peer = %old, "replaced the previous node at this address");
            }
            None => tracing::info!(%node, "promoted this node to voter"),
        }
        Ok(Step::Unfinished)
    }

    /// Fails unless the leader has just failed to reach this member.
    async fn check_unreachable(&self, old: NodeId) -> Result<(), Obstacle> {
        let view = self.leader_view().await?;
        match view.members.get(&old).and_then(|member| member.reachable) {
            Some(false) => Ok(()),
            Some(true) => Err(Obstacle::SharedPeerAddress(old)),
            None => Err(Obstacle::Transient(format!(
                "the leader has not reported on node {old}"
            ))),
        }
    }

    async fn leader_view(&self) -> Result<ClusterView, Obstacle> {
        let view = self
            .consensus
            .monitor
            .cluster(Instant::now() + REQUEST_TIMEOUT);
        match view.await {
            Ok(view) if view.is_from_leader() => Ok(view),
            Ok(_) => Err(Obstacle::Transient(
                "no leader has reported on the members".to_owned(),
            )),
            Err(error) => Err(Obstacle::Transient(error.to_string())),
        }
    }
}

/// Returns the request that promotes `node`. The leader checks the voters again while it holds the
/// membership lock.
fn promotion(node: NodeId, view: &ClusterView) -> Result<MemberChange, Obstacle> {
    if let Some(voter) = MemberList::of(view).unavailable_voter() {
        return Err(Obstacle::VoterUnavailable { voter, node });
    }
    Ok(MemberChange::AutoPromote { node })
}

impl Obstacle {
    fn log(&self, throttle: &mut LogThrottle) {
        let error = self.to_string();
        if !throttle.is_due(&error, Instant::now()) {
            return;
        }
        if let Self::Transient(_) = self {
            tracing::info!(error, "waiting to complete this node's membership");
        } else {
            tracing::warn!(error, "waiting to complete this node's membership");
        }
    }
}
