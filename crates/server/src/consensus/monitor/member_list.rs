//! Converts a view of the cluster to the form that `GET /v1/cluster` reports.
//!
//! The rules of health read only that form, so a node's own decisions agree with its status.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_common::health::{Failure, Members, Voters};
use highwater_common::wire::{MemberBody, MemberRole, PeerConnectionFailureBody};

use crate::consensus::peer::messages::{ClusterView, MemberView};
use crate::types::{LogId, NodeId};

/// The members of a view, with the faults between them.
#[derive(Debug)]
pub(crate) struct MemberList {
    pub(crate) members: Vec<MemberBody>,
    pub(crate) stalled: Vec<u64>,
    pub(crate) lagging: Vec<u64>,
    pub(crate) late: Vec<u64>,
    pub(crate) failed_connections: Vec<PeerConnectionFailureBody>,
}

impl MemberList {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let numbers = |ids: &BTreeSet<NodeId>| ids.iter().copied().map(NodeId::get).collect();
        let members = view.members.iter();
        let members = members.map(|(id, member)| describe_member(*id, view.leader, member));
        let failed = view.report.failed_connections.iter();
        let failed = failed.map(|(node, sources)| PeerConnectionFailureBody {
            node: node.get(),
            unreachable_from: numbers(sources),
        });
        let late = view.members.iter().filter(|(_, member)| member.is_late());
        Self {
            members: members.collect(),
            stalled: numbers(&view.report.stalled),
            lagging: numbers(&view.report.lagging),
            late: late.map(|(id, _)| id.get()).collect(),
            failed_connections: failed.collect(),
        }
    }

    /// Returns the reason why a node is unavailable, or `None` if it is available.
    pub(crate) fn failure(&self, id: NodeId) -> Option<Failure> {
        self.borrowed().failure_of(id.get())
    }

    /// Returns the number of the leader's entries that a member lacks, if it is known.
    pub(crate) fn lag(&self, id: NodeId) -> Option<u64> {
        self.members.iter().find(|it| it.id == id.get())?.lag
    }

    /// Returns the current voters.
    pub(crate) fn voters(&self) -> Voters {
        self.borrowed().voters()
    }

    /// Returns the voters of a membership in which exactly these nodes vote.
    pub(crate) fn as_voters(&self, ids: impl Iterator<Item = NodeId>) -> Voters {
        self.borrowed().as_voters(ids.map(NodeId::get))
    }

    /// Returns a voter that is unavailable, if there is one.
    pub(crate) fn unavailable_voter(&self) -> Option<NodeId> {
        self.voters().failed().next().map(|(id, _)| id.into())
    }

    fn borrowed(&self) -> Members<'_> {
        Members {
            list: &self.members,
            stalled: &self.stalled,
            lagging: &self.lagging,
            late: &self.late,
            failed_connections: &self.failed_connections,
        }
    }
}

fn describe_member(id: NodeId, leader: Option<NodeId>, view: &MemberView) -> MemberBody {
    let role = if leader == Some(id) {
        MemberRole::Leader
    } else if view.votes {
        MemberRole::Follower
    } else {
        MemberRole::Learner
    };
    let log = view.status.as_ref().map(|status| status.log);
    let load = view.status.as_ref().map(|status| status.load);
    MemberBody {
        id: id.get(),
        role,
        incarnation: view.member.incarnation.to_string(),
        api: view.member.api.to_string(),
        peer: view.member.peer.to_string(),
        reachable: view.reachable,
        match_index: view.matched,
        lag: view.lag(),
        applied_index: view
            .status
            .as_ref()
            .and_then(|status| Some(LogId::from(status.applied?).index())),
        state_hash: view
            .status
            .as_ref()
            .map(|status| status.state_hash.to_string()),
        log_entries: log.map(|log| log.entries),
        log_bytes: log.map(|log| log.bytes),
        log_bytes_appended: log.map(|log| log.appended_bytes),
        snapshot_index: log.and_then(|log| log.snapshot_index),
        insecure: view.status.as_ref().map(|status| status.insecure),
        feature_level_max: view.status.as_ref().map(|status| status.level_max.get()),
        disk: view.status.as_ref().map(|status| status.disk.into()),
        sync_ms: load.and_then(|load| millis(load.sync_us)),
        uptime_seconds: load.map(|load| load.uptime_seconds),
        grants_per_second: load.map(|load| load.grants_per_second),
        ids_per_second: load.map(|load| load.ids_per_second),
        refusals_per_second: load.map(|load| load.refusals_per_second),
        p50_ms: load.and_then(|load| millis(load.p50_us)),
        p99_ms: load.and_then(|load| millis(load.p99_us)),
        version: view.status.as_ref().map(|status| status.version.clone()),
    }
}

fn millis(micros: Option<u64>) -> Option<f64> {
    Some(Duration::from_micros(micros?).as_secs_f64() * 1_000.0)
}
