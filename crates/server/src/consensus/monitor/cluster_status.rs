//! Collects the status of all members for operators. It backs `/v1/cluster`.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join, join_all, maybe_done, select};
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use super::Monitor;
use crate::config::Exposure;
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{
    Call, ClusterView, LeaderReport, LogStatus, MemberView, NodeStatus, Reply,
};
use crate::consensus::read::ReadError;
use crate::store::LogSpan;
use crate::types::{LogId, Member, NodeId};

/// How long to wait for the members' status. It is shorter than the clients' hedging delay, so that
/// one silent member does not make this node look slow. A member that has not responded is shown as
/// late while it is in contact, and as unreachable afterwards.
/// Test: `frozen_member_is_reported_unreachable`.
const STATUS_TIMEOUT: Duration = Duration::from_millis(700);
/// How long before its deadline the leader stops waiting for members. The peer server abandons a
/// call at the deadline, which would discard the status of the members that did reply.
const REPLY_MARGIN: Duration = Duration::from_millis(2);
/// Maximum time that the leader waits for the first acknowledgment of a member that responds. It
/// covers the pause between replication attempts, so that an election or a restart does not show a
/// healthy member as catching up. After this time the member's lag is reported as unknown.
/// Test: `voter_without_an_acknowledgment_is_unavailable`.
const FIRST_ACK_TIMEOUT: Duration = Duration::from_millis(250);

impl Monitor {
    /// Returns the leader's view of the cluster. If no leader replies, this node queries the members
    /// itself. Fails with [`ReadError::Overloaded`] if too many queries are in flight.
    pub(crate) async fn cluster(&self, deadline: Instant) -> Result<ClusterView, ReadError> {
        let _permit = self.limiter.acquire_status_query(deadline).await?;
        let mut view = self.view(deadline).await;
        self.add_connection_failures(&mut view);
        Ok(view)
    }

    /// Returns the deadline of a status query that starts now. At a follower, it allows for one
    /// round trip to the leader, and one from there to the members.
    pub(crate) fn status_deadline(&self) -> Instant {
        let relay_time = match self.handle.leader() {
            Leader::Remote(..) => self.handle.timing().round_trip() * 2,
            Leader::Local(_) | Leader::Unknown => Duration::ZERO,
        };
        Instant::now() + STATUS_TIMEOUT + relay_time
    }

    /// Adds the failed connections that this node has found. The leader cannot poll a member that
    /// it does not reach, but this node may.
    pub(super) fn add_connection_failures(&self, view: &mut ClusterView) {
        for (to, sources) in self.connection_failures() {
            let failed = view.report.failed_connections.entry(to);
            failed.or_default().extend(sources);
        }
    }

    pub(super) async fn view(&self, deadline: Instant) -> ClusterView {
        let leader = self.handle.leader();
        let restart_by = halfway_to(deadline);
        let mut view = pin!(self.view_from(&leader, deadline));
        // The members' replies can reveal a later leader, which needs time for its own queries.
        let replaced = timeout_at(restart_by, self.handle.wait_for_other_leader(&leader));
        let view = match select(view.as_mut(), pin!(replaced)).await {
            Either::Left((view, _)) => view,
            Either::Right((Ok(()), _)) => {
                return self.view_from(&self.handle.leader(), deadline).await;
            }
            Either::Right((Err(_elapsed), _)) => return view.await,
        };
        let latest = self.handle.leader();
        if latest == leader || restart_by <= Instant::now() {
            return view;
        }
        self.view_from(&latest, deadline).await
    }

    /// Returns the view of `leader`, or this node's if it does not reply as the leader.
    async fn view_from(&self, leader: &Leader, deadline: Instant) -> ClusterView {
        match leader {
            Leader::Local(_) => {
                let view = self.report_status(deadline).await;
                if view.leader.is_some() {
                    return view;
                }
            }
            Leader::Remote(id, member) => return self.relayed_view(*id, member, deadline).await,
            Leader::Unknown => {}
        }
        self.query_members(self.local_view(), deadline).await
    }

    /// Returns the view of the leader `id`, or this node's if it does not reply as the leader.
    async fn relayed_view(&self, id: NodeId, member: &Member, deadline: Instant) -> ClusterView {
        // The leader waits for a silent member until its own deadline, so give it only half of the
        // time. Its reply then arrives before this node gives up.
        let halfway = halfway_to(deadline);
        let mut reply = pin!(self.query_leader(id, member, halfway, deadline));
        let mut own = pin!(maybe_done(self.query_members(self.local_view(), deadline)));
        let reported = match timeout_at(halfway, &mut reply).await {
            Ok(reported) => reported,
            // The leader itself may be silent, so use the other half for the members too.
            Err(_elapsed) => match select(reply, own.as_mut()).await {
                Either::Left((reported, _)) => reported,
                Either::Right(((), reply)) => reply.await,
            },
        };
        let is_late = reported.is_none();
        if let Some(view) = reported.filter(|view| view.leader.is_some()) {
            return view;
        }
        own.as_mut().await;
        let mut view = own.take_output().unwrap_or_default();
        if is_late {
            self.excuse_late_leader(&mut view);
        }
        view
    }

    /// Requests the status that the leader can collect by `collect_by`, and waits for it until
    /// `deadline`.
    async fn query_leader(
        &self,
        id: NodeId,
        member: &Member,
        collect_by: Instant,
        deadline: Instant,
    ) -> Option<ClusterView> {
        let call = Call::Cluster {
            left_ms: left_ms(collect_by),
        };
        let report = async {
            // A leader whose release is too old has no status, and may not decode the next call.
            self.handle.status_of(id, member, deadline).await?;
            self.report_of(id, member, deadline).await
        };
        match join(self.handle.call(id, member, call, deadline), report).await {
            (Ok(Reply::Cluster(view)), Some(report)) => Some(ClusterView { report, ..view }),
            _ => None,
        }
    }

    /// Returns this node's status.
    pub(crate) fn status(&self) -> NodeStatus {
        let metrics = self.handle.raft().metrics();
        let last_log_index = metrics.borrow_watched().last_log_index;
        let (table, applied) = self.handle.tables().table_at();
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            applied: applied.map(Into::into),
            last_log_index,
            state_hash: table.state_hash(),
            checkpoints: self.handle.tables().state_hashes(),
            disk: self.disk.state(),
            log: self.log_status(),
            level_max: self.level_max,
            insecure: self.handle.peers().exposure() == Exposure::Insecure,
            load: self.recent.load(),
        }
    }

    /// Returns the size of this node's log.
    pub(crate) fn log_status(&self) -> LogStatus {
        let LogSpan { entries, bytes } = self.log_size.above(None);
        LogStatus {
            entries,
            bytes,
            appended_bytes: self.log_size.appended_bytes(),
            snapshot_index: self.log_size.snapshot().map(|last| last.index()),
        }
    }

    /// Returns the result of [`Monitor::collect_status`] for an operator, in which a member that is
    /// in contact is late instead of unreachable.
    pub(crate) async fn report_status(&self, deadline: Instant) -> ClusterView {
        let mut view = self.collect_status(deadline).await;
        if view.leader.is_some() {
            self.excuse_late_members(&mut view);
        }
        view
    }

    /// Queries all members concurrently and adds their replication progress. Only the leader knows
    /// that progress, so any other node returns its local view.
    pub(crate) async fn collect_status(&self, deadline: Instant) -> ClusterView {
        let state = self.handle.raft().server_metrics().borrow_watched().state;
        if !state.is_leader() || self.handle.later_leader().is_some() {
            return self.local_view();
        }
        let deadline = deadline.checked_sub(REPLY_MARGIN).unwrap_or(deadline);
        let acks_by = deadline.min(Instant::now() + FIRST_ACK_TIMEOUT);
        let mut view = self.query_members(self.local_view(), deadline).await;
        let mut changes = self.handle.raft().data_metrics();
        loop {
            self.add_progress(&mut view);
            if view.leader.is_none() || !view.members.values().any(awaits_first_ack) {
                return view;
            }
            let Ok(Ok(())) = timeout_at(acks_by, changes.changed()).await else {
                return view;
            };
        }
    }

    /// Adds the leader and each member's replication progress, if this node is still the leader.
    pub(super) fn add_progress(&self, view: &mut ClusterView) {
        if self.handle.later_leader().is_some() {
            return;
        }
        let own = self.handle.node();
        // Each lag is compared with the length of the leader's log, so read both at the same time.
        if let Some(status) = view.members.get_mut(&own).and_then(|it| it.status.as_mut()) {
            status.log = self.log_status();
        }
        view.report = self.leader_report();
        let metrics = self.handle.raft().metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() {
            return;
        }
        let last = metrics.last_log_index;
        let matched = |id| Some(metrics.replication.as_ref()?.get(id)?.as_ref()?.index());
        view.leader = Some(own);
        for (id, member) in &mut view.members {
            member.leader_last = last;
            member.matched = if *id == own { last } else { matched(id) };
        }
    }

    /// Queries all members of `view` concurrently and adds their status.
    async fn query_members(&self, mut view: ClusterView, deadline: Instant) -> ClusterView {
        join_all(
            view.members
                .iter_mut()
                .map(|(id, member)| self.query_status(*id, member, deadline)),
        )
        .await;
        view
    }

    /// Queries one member's status and stores it in `view`.
    pub(super) async fn query_status(&self, id: NodeId, view: &mut MemberView, deadline: Instant) {
        view.status = if id == self.handle.node() {
            Some(self.status())
        } else {
            self.handle.status_of(id, &view.member, deadline).await
        };
        view.reachable = Some(view.status.is_some());
        let Some(status) = &view.status else {
            return;
        };
        if let Some(applied) = status.applied {
            self.learn_leader(applied.into(), id, &view.member, deadline)
                .await;
        }
    }

    /// Records the leader of an entry that the member `id` has applied, if Raft has missed it or
    /// lacks its addresses.
    async fn learn_leader(&self, applied: LogId, id: NodeId, member: &Member, deadline: Instant) {
        let leadership = *applied.committed_leader_id();
        let leader_id = leadership.node_id;
        let has_missed = self.handle.has_missed(leadership);
        if let Some(leader) = self.handle.membership().get_node(&leader_id) {
            if has_missed {
                self.handle.record_leader(leadership, leader.clone());
            }
            return;
        }
        // The log that the leader is sending contains its addresses.
        if !has_missed && self.handle.has_leader_contact() {
            return;
        }
        if leader_id == self.handle.node() {
            return;
        }
        // The leader joined after this node's last entry, so get its addresses from the member.
        let view = self.query_leader(id, member, halfway_to(deadline), deadline);
        let mut members = view.await.unwrap_or_default().members;
        if let Some(leader) = members.remove(&leader_id) {
            // If the leader rejects this node as rolled back, only a dial reveals that.
            self.handle.peers().link(leader_id, &leader.member);
            self.handle.record_leader(leadership, leader.member);
        }
    }

    /// Returns the members according to this node, without their status.
    pub(super) fn local_view(&self) -> ClusterView {
        let metrics = self.handle.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let view = |(id, member): (&NodeId, &Member)| {
            let view = MemberView {
                member: member.clone(),
                votes: voters.contains(id),
                reachable: None,
                matched: None,
                leader_last: None,
                status: None,
            };
            (*id, view)
        };
        ClusterView {
            leader: None,
            term: metrics.vote.leader_id.term,
            members: membership.nodes().map(view).collect(),
            report: LeaderReport::default(),
        }
    }
}

fn halfway_to(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 2
}

/// Returns whether the member responds, but has acknowledged no entry to the leader yet.
fn awaits_first_ack(member: &MemberView) -> bool {
    member.status.is_some() && member.matched.is_none()
}
