//! Operations on the cluster as a whole: readiness, membership, leadership, backup and restore.

use std::io::{self, Write};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::time::timeout_at;

use super::error::unexpected_outcome;
use super::{Caller, Permission, RequestContext, Service, ServiceError, ServiceHandle, now_ms};
use crate::batcher::SubmitError;
use crate::consensus::{MemberChange, MemberChangeOutcome, Stall};
use crate::store::{Backup, DiskState};
use crate::table::{Command, FeatureLevel, NodeInfo, Outcome, RestoreSteps, Table};
use crate::telemetry::metrics::ClusterLoad;
use crate::types::{NodeId, OtherSentinel};

/// The reason why a node should not receive requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotReady {
    Starting,
    HistoryConflict,
    Draining,
    DiskStuck,
    NoLeader,
    /// This node hears from the leader, but cannot connect to it.
    LeaderUnreachable,
    /// This node does not hear from the leader, which cannot connect to it.
    UnreachableFromLeader,
    Stalled(Stall),
    DiskFull,
    /// An `--auto-join` node is not a voter yet, or has not replaced its predecessor.
    Joining,
    /// An `--auto-join` node stays a learner because a voter is unavailable.
    VoterUnavailable,
    /// An `--auto-join` node cannot replace its predecessor, which is running.
    SharedPeerAddress,
}

/// The id assigned to a joining node, and the members that it can contact.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) id: u64,
    pub(crate) members: Vec<(u64, NodeInfo)>,
}

impl ServiceHandle {
    /// Succeeds if a request sent now would reach a leader that commits, and neither this node's disk
    /// nor its log is stalled.
    ///
    /// Logs the result if it differs from the previous one. Readiness is evaluated on demand, so a
    /// change appears in the log at the next probe, login or health check.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        let readiness = self.evaluate_readiness();
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return readiness;
        }
        // The lock keeps the lines of concurrent checks in the order of the recorded changes.
        let mut logged = self.logged_readiness.lock().ignore_poison();
        if *logged != Some(readiness) {
            *logged = Some(readiness);
            match readiness {
                Ok(()) => tracing::debug!("node is ready"),
                Err(reason) => tracing::debug!(?reason, "node is not ready"),
            }
        }
        readiness
    }

    fn evaluate_readiness(&self) -> Result<(), NotReady> {
        let service = self.service().map_err(|error| match error {
            ServiceError::HistoryConflict(_) => NotReady::HistoryConflict,
            _ => NotReady::Starting,
        })?;
        if service.stopping.is_cancelled() {
            return Err(NotReady::Draining);
        }
        let consensus = &service.consensus;
        let disk = consensus.monitor.disk().log_state();
        // Check this first: a stuck disk can also keep the node from hearing from its leader.
        if disk == DiskState::Stuck {
            return Err(NotReady::DiskStuck);
        }
        let stall = consensus.monitor.stall();
        // The disks of the other voters can do the same.
        if stall == Some(Stall::Disks) {
            return Err(NotReady::Stalled(Stall::Disks));
        }
        if !consensus.has_leader_contact() {
            if consensus.monitor.is_unreachable_from_leader() {
                return Err(NotReady::UnreachableFromLeader);
            }
            return Err(NotReady::NoLeader);
        }
        if consensus.is_leader_unreachable() {
            return Err(NotReady::LeaderUnreachable);
        }
        if let Some(stall) = stall {
            return Err(NotReady::Stalled(stall));
        }
        if disk == DiskState::Full {
            return Err(NotReady::DiskFull);
        }
        if !service.batcher.has_session() {
            return Err(NotReady::Starting);
        }
        // A follower can get its session before it has applied the initial feature level.
        if consensus.tables().with_table(Table::is_new) {
            return Err(NotReady::Starting);
        }
        let promotion = self.promotion.as_ref();
        promotion.map_or(Ok(()), |state| *state.borrow())
    }

    /// Returns the other members that are known to serve Sentinel.
    pub(crate) async fn other_sentinels(self) -> Vec<OtherSentinel> {
        match self.service() {
            Ok(service) => service.consensus.sentinels.others().await,
            Err(_) => Vec::new(),
        }
    }

    /// Returns the cluster's recent load with the age of each sample, even during recovery.
    pub(crate) fn load_history(
        &self,
        caller: &Caller,
    ) -> Result<Vec<(Duration, ClusterLoad)>, ServiceError> {
        caller.check(Permission::Read)?;
        Ok(self.running()?.consensus.monitor.history.samples())
    }

    /// Returns a function that records in the metrics that a backup has been sent in full. It does
    /// not hold the service, so a slow reader cannot delay shutdown.
    pub(crate) fn backup_recorder(&self) -> impl FnOnce() + Send + use<> {
        let metrics = self.metrics.clone();
        move || metrics.set_last_backup(i64::try_from(now_ms() / 1_000).unwrap_or(i64::MAX))
    }
}

impl Service {
    /// Fails if this node has halted because of a history conflict.
    pub(super) fn check_history(&self) -> Result<(), ServiceError> {
        let conflict = self.consensus.history.halt_reason();
        conflict.map_or(Ok(()), |conflict| Err(Box::new(conflict).into()))
    }

    /// Assigns an id to a joining node that supports feature levels up to `level_max`. The leader
    /// adds the node as a learner once it sees the entry.
    ///
    /// An error in `level_max` is returned after the read, so an unavailable cluster is reported
    /// first.
    pub(crate) async fn admit<E: From<ServiceError>>(
        &self,
        context: RequestContext<'_>,
        node: NodeInfo,
        level_max: Result<FeatureLevel, E>,
    ) -> Result<Admitted, E> {
        self.authorize_change(context).await?;
        let level = self.read_latest(context).await?.header().level;
        // A node that does not support the cluster's level could not read the replicated state.
        level_max?.check(level).map_err(ServiceError::from)?;
        let announced = self.consensus.membership.wait_for_own_addresses();
        let announced = timeout_at(context.deadline, announced).await;
        announced.map_err(|_elapsed| ServiceError::Starting)?;
        let id = match self.submit(Command::Admit { node }, context).await?.outcome {
            Outcome::Admitted { id } => id,
            Outcome::Refused(refusal) => return Err(ServiceError::Refused(refusal).into()),
            _ => return Err(unexpected_outcome().into()),
        };
        let table = self.read_latest(context).await;
        let table = table
            .map_err(|error| error.after("the node has an id, but the members were not read"))?;
        let members = table.nodes().iter().filter(|(_, node)| node.member);
        let members = members.map(|(id, node)| (*id, node.info.clone())).collect();
        Ok(Admitted { id, members })
    }

    /// Changes the membership. Returns false if the change was already in effect.
    pub(crate) async fn change_member(
        &self,
        context: RequestContext<'_>,
        change: MemberChange,
    ) -> Result<bool, ServiceError> {
        self.authorize_change(context).await?;
        let outcome = self
            .consensus
            .membership
            .change_member(change, context.deadline);
        Ok(outcome.await? == MemberChangeOutcome::Changed)
    }

    /// Transfers leadership to `to`, or to any healthy voter. Returns the new leader.
    pub(crate) async fn transfer_leader(
        &self,
        context: RequestContext<'_>,
        to: Option<NodeId>,
    ) -> Result<NodeId, ServiceError> {
        self.authorize_change(context).await?;
        let leader = self
            .consensus
            .transfer
            .request_leader_transfer(to, context.deadline);
        Ok(leader.await?)
    }

    /// Lets a restored cluster grant without a majority of its hosts. Returns whether it was
    /// waiting for them.
    pub(crate) async fn force_quorum(
        &self,
        context: RequestContext<'_>,
    ) -> Result<bool, ServiceError> {
        self.authorize_change(context).await?;
        let forced = self.consensus.membership.restore_gate.force();
        let forced = timeout_at(context.deadline, forced).await;
        let forced = forced.map_err(|_elapsed| SubmitError::TimedOut)?;
        forced.map_err(|wait| ServiceError::NotForced(Box::new(wait)))
    }

    /// Records that every sequence of the old cluster is accounted for. Returns whether a restore
    /// was pending, and the steps as they were before.
    pub(crate) async fn finish_restore(
        &self,
        context: RequestContext<'_>,
    ) -> Result<(bool, RestoreSteps), ServiceError> {
        self.authorize_change(context).await?;
        let steps = self.read_latest(context).await?.restore_steps().clone();
        // Without a pending restore the command would only raise the feature level.
        if steps.pending().is_empty() {
            return Ok((false, steps));
        }
        match self.submit(Command::FinishRestore, context).await?.outcome {
            Outcome::RestoreFinished { changed } => Ok((changed, steps)),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Takes a consistent copy of the table, and returns a function that encodes it as a backup.
    /// The function blocks. It does not hold the service, so a slow reader cannot delay shutdown.
    pub(crate) async fn backup<W: Write>(
        &self,
        context: RequestContext<'_>,
    ) -> Result<impl FnOnce(W) -> io::Result<()> + Send + use<W>, ServiceError> {
        context.caller.check(Permission::Backup)?;
        self.read_latest(context).await?;
        let (table, last) = self.consensus.tables().table_at();
        let cluster = self.cluster;
        let taken_ms = now_ms();
        let rate_tracker = self.rate_tracker.clone();
        Ok(move |file| {
            let backup = Backup {
                cluster,
                taken_ms,
                growth: rate_tracker.growth(&table),
                last,
                table: table.restored(table.header().epoch),
            };
            backup.write(file)
        })
    }
}
