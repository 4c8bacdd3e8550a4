//! Cluster bootstrap: nodes with the same cluster file form one cluster. They may start in any
//! order and crash at any step.
//!
//! - Each node makes its incarnation durable before it sends any message.
//! - Each node repeatedly probes all others for their identity and formation record.
//! - The node with the lowest id creates the only record (cluster id, members and incarnations),
//!   once every other node has replied without one.
//! - Every other node adopts a reported record if it contains the node's own incarnation. It makes
//!   the record durable before reporting it to others.
//! - The node with the lowest id initializes Raft, but only after all nodes have the record.
//!
//! The only state is the formation record in the data directory, so there is no component.
//!
//! The protocol is pull-based and has one message, so every step can be interrupted and repeated.
//!
//! Invariant: a node takes part in Raft only under the incarnation that the cluster has on record.
//! A node that lost its disk has a new incarnation, while every copy of the record contains the old
//! one. Any node with the record therefore rejects it, so it can neither vote nor bootstrap again
//! (no regression of vote or log, I7; peer identity, I12). No decision is ever based on an empty
//! log.

pub(super) mod initial_members;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use highwater_common::dns::LookupFault;
use openraft::errors::{InitializeError, RaftError};
use tokio::sync::watch;
use tracing::debug;

use self::initial_members::InitialMembers;
use super::handle::RaftHandle;
use super::peer::messages::{Probe, ProbeReply};
use super::peer::probe::{ProbeError, probe};
use crate::host;
use crate::security::PeerAuth;
use crate::store::{DataDir, FormationRecord, Identity, StoreError};
use crate::types::{Address, ClusterId, Incarnation, Member, NodeId};

/// Timeout of each probe. A member that does not reply in time is probed again.
/// Test: `probe_times_out`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between rounds of probes.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

// Reasons that are logged while bootstrap waits for a member.
const UNREACHABLE: &str = "unreachable";
const UNRESOLVED: &str = "the DNS lookup of its host name fails or is slow";
const OTHER_FILE: &str = "cluster file differs: use the same file on all nodes";
/// A member that loses its directory after the record was created cannot return, and the cluster
/// never starts without it.
const UNREACHABLE_BEFORE_INIT: &str = "unreachable: start the node; if it lost its data \
    directory, see docs/operate/troubleshoot.md#recovery";
const NOT_ADOPTED: &str = "has not stored the formation record yet";
const OTHER_CLUSTER: &str = "belongs to another cluster: start it with the correct data directory";

/// An error that prevents this node from being part of the cluster.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    /// The directory belongs to a different node id than the configured one.
    #[error(
        "this data directory belongs to node {found}, not node {requested}: restart it with \
         --node {found} or --join as before, or use a separate data directory for node \
         {requested}"
    )]
    OtherNode {
        /// The configured node id.
        requested: NodeId,
        /// The node id in the directory's formation record.
        found: NodeId,
    },
    /// The cluster has a different incarnation on record for this node id.
    #[error(
        "node {node} has lost its data: node {reported_by} of cluster {cluster} has it on record \
         as incarnation {known}, but this data directory is incarnation {own}; put the original \
         data directory back, or replace the node with a new one; see \
         docs/operate/troubleshoot.md#recovery"
    )]
    Wiped {
        /// This node.
        node: NodeId,
        /// The node that reported the formation record.
        reported_by: NodeId,
        /// The cluster of that record.
        cluster: ClusterId,
        /// This node's incarnation according to that record.
        known: Incarnation,
        /// The incarnation of this directory.
        own: Incarnation,
    },
    /// The cluster was formed without this node id.
    #[error("cluster {cluster} was formed without node {node}: join it as a new node")]
    NotInRecord {
        /// This node.
        node: NodeId,
        /// The cluster of the reported record.
        cluster: ClusterId,
    },
    /// Two members report different records.
    #[error(
        "the cluster files list members of two different clusters, {one} and {other}: use a \
         separate file for each cluster"
    )]
    TwoClusters {
        /// The cluster reported first.
        one: ClusterId,
        /// The conflicting cluster.
        other: ClusterId,
    },
    /// The record could not be stored.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Raft rejected the initial membership.
    #[error("raft rejected the initial membership: {reason}")]
    Initialize {
        /// openraft's error message.
        reason: String,
    },
}

/// The next step of a node that has no formation record.
#[derive(Debug)]
enum Step {
    /// Adopt the record that a member reports.
    Adopt(FormationRecord),
    /// Create the cluster's only record.
    Create,
    /// Wait for these members, each for its reason.
    WaitForMembers(BTreeMap<NodeId, &'static str>),
    /// Wait for the node with the lowest id to create the record.
    WaitForRecord,
}

/// Ensures that the directory has a formation record, waiting indefinitely for the other members.
/// On error this node must not start.
///
/// The listener replies to probes from `identity`, which is updated once the record is durable.
/// `report_missing` receives a description of the members for which the node is waiting.
pub(crate) async fn form(
    dir: &mut DataDir,
    initial: &InitialMembers,
    identity: &watch::Sender<Identity>,
    report_missing: impl Fn(String),
) -> Result<FormationRecord, FormationError> {
    // A directory forms a cluster only once.
    if let Some(record) = &dir.identity().formation {
        debug!(
            cluster = %record.cluster,
            node = %record.node,
            "data directory already belongs to a cluster"
        );
        return own(record, initial.node);
    }
    let incarnation = dir.identity().incarnation;
    let mut wait_log = WaitLog::default();
    let record = loop {
        let replies = probe_all(initial, incarnation, &mut wait_log).await;
        match next_step(initial, incarnation, &replies)? {
            Step::Adopt(record) => {
                debug!(
                    cluster = %record.cluster,
                    %incarnation,
                    "adopting a member's formation record, which lists this data directory"
                );
                break record;
            }
            Step::Create => {
                debug!(
                    members = initial.members.len(),
                    %incarnation,
                    "creating the formation record: no member has one, and this id is the lowest"
                );
                break first_record(initial, incarnation, &replies);
            }
            Step::WaitForMembers(missing) => {
                wait_log.log_changes(&missing);
                let each = missing.iter().map(|(id, why)| format!("node {id} ({why})"));
                report_missing(each.collect::<Vec<_>>().join(", "));
            }
            Step::WaitForRecord => wait_log.log_wait_for_record(),
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    };
    dir.adopt(record.clone())?;
    identity.send_replace(dir.identity().clone());
    tracing::info!(cluster = %record.cluster, node = %initial.node, "cluster formed");
    warn_if_even(record.members.len());
    Ok(record)
}

/// Chooses the next step from one round of probes. Fails if this node must not start.
fn next_step(
    initial: &InitialMembers,
    own: Incarnation,
    replies: &Replies,
) -> Result<Step, FormationError> {
    // The cluster exists, and a second record would form a second one.
    if let Some(record) = reported_record(initial, own, replies)? {
        return Ok(Step::Adopt(record));
    }
    if may_form(initial, replies) {
        return Ok(Step::Create);
    }
    let missing = missing(initial, replies);
    if missing.is_empty() {
        return Ok(Step::WaitForRecord);
    }
    Ok(Step::WaitForMembers(missing))
}

/// Gives Raft its initial membership once every member has the record. Only the node with the
/// lowest id does so. Repeating the call is harmless.
pub(crate) async fn initialize(
    handle: &RaftHandle,
    initial: &InitialMembers,
    record: Option<&FormationRecord>,
) -> Result<(), FormationError> {
    let Some(record) = record else {
        return Ok(());
    };
    let is_initialized = handle.raft().is_initialized().await.unwrap_or(true);
    // Raft has a vote or a log already, or has stopped.
    if is_initialized {
        return Ok(());
    }
    // The other members receive the membership from the first leader.
    let lowest = record.members.keys().next();
    if lowest != Some(&record.node) {
        debug!(
            lowest = lowest.map(|id| id.get()),
            "waiting for a leader to send the membership"
        );
        return Ok(());
    }
    let mut wait_log = WaitLog::default();
    let Some(own) = record.members.get(&record.node) else {
        return Ok(());
    };
    while !all_have_adopted(record, initial, own.incarnation, &mut wait_log).await {
        tokio::time::sleep(ROUND_PAUSE).await;
    }
    debug!(
        members = record.members.len(),
        "initializing raft, because every member has the formation record"
    );
    match handle.raft().initialize(record.members.clone()).await {
        // `NotAllowed` means that an earlier run of this node, or a leader's first append, has
        // already initialized Raft.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(FormationError::Initialize {
            reason: error.to_string(),
        }),
    }
}

/// Waits until Raft has a membership.
pub(crate) async fn wait_for_membership(handle: &RaftHandle) {
    let mut changes = handle.changes();
    while handle.membership().nodes().next().is_none() {
        handle.wait_for_change(&mut changes).await;
    }
}

/// Logs a warning if the cluster file lists nodes that are not members. Listing a node does not
/// make it a member.
pub(crate) async fn warn_about_non_members(handle: &RaftHandle, initial: &InitialMembers) {
    wait_for_membership(handle).await;
    let members = handle.other_members().await;
    let others = initial
        .members
        .iter()
        .filter(|(id, _)| **id != initial.node);
    // A host that was reset is a member under another id.
    let outsiders = others.filter(|(id, listed)| {
        let mut members = members.iter();
        !members.any(|(known, member)| known == *id || member.peer == listed.peer)
    });
    let outsiders: Vec<String> = outsiders.map(|(id, _)| id.to_string()).collect();
    if !outsiders.is_empty() {
        let what = format!(
            "the cluster runs without these nodes because they are not members: {}; add each \
             with serve --join on an empty data directory and then member add, or remove it from \
             the cluster file",
            outsiders.join(", ")
        );
        tracing::warn!(
            error = what,
            "cluster file lists nodes that are not members"
        );
    }
}

fn own(record: &FormationRecord, requested: NodeId) -> Result<FormationRecord, FormationError> {
    if record.node != requested {
        return Err(FormationError::OtherNode {
            requested,
            found: record.node,
        });
    }
    Ok(record.clone())
}

type Replies = BTreeMap<NodeId, ProbeReply>;

/// Returns the formation record of the node at a peer address, even if its id is not `expected`.
pub(crate) async fn identify(
    peer_auth: &PeerAuth,
    peer: &Address,
    expected: NodeId,
) -> Option<FormationRecord> {
    let send = |to| {
        // A node rejects a probe from its own id, and no node has id 0.
        let request = Probe {
            from: 0.into(),
            to,
            incarnation: Incarnation::from_bits(0),
            file_hash: [0; 32],
        };
        probe(peer_auth, peer, request, PROBE_TIMEOUT)
    };
    let reply = match send(expected).await {
        Err(ProbeError::Refused { other_node, .. }) => send(other_node?).await,
        reply => reply,
    };
    reply.ok()?.record
}

/// Probes all other members concurrently. Omits those that fail or do not reply in time.
async fn probe_all(
    initial: &InitialMembers,
    incarnation: Incarnation,
    wait_log: &mut WaitLog,
) -> Replies {
    let file_hash = initial.file_hash();
    let others = initial
        .members
        .iter()
        .filter(|(id, _)| **id != initial.node);
    let requested = others.map(|(id, member)| async move {
        let request = Probe {
            from: initial.node,
            to: *id,
            incarnation,
            file_hash,
        };
        let reply = probe(&initial.peer_auth, &member.peer, request, PROBE_TIMEOUT);
        (*id, reply.await)
    });
    let mut replies = Replies::new();
    for (id, result) in join_all(requested).await {
        match result {
            Ok(reply) => {
                replies.insert(id, reply);
            }
            Err(error) => wait_log.log_probe_failure(id, &error),
        }
    }
    replies
}

/// Returns the record that the other members report, adapted for this node to adopt. Fails if the
/// records conflict or do not contain this node's incarnation.
fn reported_record(
    initial: &InitialMembers,
    own: Incarnation,
    replies: &Replies,
) -> Result<Option<FormationRecord>, FormationError> {
    let mut reported: Option<(NodeId, &FormationRecord)> = None;
    for (id, reply) in replies {
        let Some(record) = &reply.record else {
            continue;
        };
        // This node cannot know which of two clusters it is meant to be in.
        if let Some((_, earlier)) = reported
            && earlier.cluster != record.cluster
        {
            return Err(FormationError::TwoClusters {
                one: earlier.cluster,
                other: record.cluster,
            });
        }
        reported = Some((*id, record));
    }
    let Some((reported_by, record)) = reported else {
        return Ok(None);
    };
    let node = initial.node;
    // Listing a node in the cluster file does not make it a member of an existing cluster.
    let Some(known) = record.members.get(&node) else {
        return Err(FormationError::NotInRecord {
            node,
            cluster: record.cluster,
        });
    };
    // The member's votes and entries were in another data directory, so this node could vote twice.
    if known.incarnation != own {
        return Err(FormationError::Wiped {
            node,
            reported_by,
            cluster: record.cluster,
            known: known.incarnation,
            own,
        });
    }
    Ok(Some(FormationRecord {
        node,
        ..record.clone()
    }))
}

/// Returns whether this node may create the record, given that no reply contains one.
fn may_form(initial: &InitialMembers, replies: &Replies) -> bool {
    // Only one node may create a record, or the members could adopt different ones.
    let lowest = initial.members.keys().next();
    if lowest != Some(&initial.node) {
        return false;
    }
    // A member that has not replied may hold a record. A member with another cluster file may take
    // another id for the lowest.
    missing(initial, replies).is_empty()
}

/// Creates the record of a new cluster, with the incarnation that each member has reported.
fn first_record(initial: &InitialMembers, own: Incarnation, replies: &Replies) -> FormationRecord {
    debug_assert!(
        may_form(initial, replies),
        "only the lowest id creates the record, after all members have replied"
    );
    let members = initial.members.iter().map(|(id, member)| {
        // Only this node has no reply.
        let incarnation = replies.get(id).map_or(own, |reply| reply.incarnation);
        let member = Member {
            api: member.api.clone(),
            peer: member.peer.clone(),
            incarnation,
        };
        (*id, member.with_usable_addresses())
    });
    FormationRecord {
        cluster: ClusterId::generate(),
        node: initial.node,
        members: members.collect(),
    }
}

/// Returns the members that bootstrap still waits for, each with the reason.
fn missing(initial: &InitialMembers, replies: &Replies) -> BTreeMap<NodeId, &'static str> {
    let file_hash = initial.file_hash();
    let others = initial.members.keys().filter(|id| **id != initial.node);
    let why = |id: &NodeId| match replies.get(id) {
        None if is_unresolved(initial, *id) => Some((*id, UNRESOLVED)),
        None => Some((*id, UNREACHABLE)),
        Some(reply) if reply.file_hash != file_hash => Some((*id, OTHER_FILE)),
        Some(_) => None,
    };
    others.filter_map(why).collect()
}

/// Returns whether the lookups of a member's host name keep this node from probing it.
fn is_unresolved(initial: &InitialMembers, id: NodeId) -> bool {
    let member = initial.members.get(&id);
    let trouble = member.and_then(|member| host::resolver().trouble(member.peer.host()));
    // A slow lookup that has found addresses is no obstacle.
    trouble.is_some_and(|it| it.error.fault != LookupFault::Slow || !it.has_addresses)
}

/// Probes the other members, and returns whether each has stored this record.
async fn all_have_adopted(
    record: &FormationRecord,
    initial: &InitialMembers,
    own: Incarnation,
    wait_log: &mut WaitLog,
) -> bool {
    let replies = probe_all(initial, own, wait_log).await;
    let others = record.members.keys().filter(|id| **id != record.node);
    let lacking = others.filter_map(|id| match replies.get(id) {
        None if is_unresolved(initial, *id) => Some((*id, UNRESOLVED)),
        None => Some((*id, UNREACHABLE_BEFORE_INIT)),
        Some(reply) => match &reply.record {
            Some(held) if held.cluster == record.cluster => None,
            Some(_) => Some((*id, OTHER_CLUSTER)),
            None => Some((*id, NOT_ADOPTED)),
        },
    });
    let lacking: BTreeMap<NodeId, &'static str> = lacking.collect();
    wait_log.log_changes(&lacking);
    lacking.is_empty()
}

/// Warns about an even cluster size, which needs a larger majority than the next smaller odd size
/// and tolerates no more failures.
fn warn_if_even(nodes: usize) {
    if !nodes.is_multiple_of(2) {
        return;
    }
    let fewer = nodes.saturating_sub(1);
    let tolerated = fewer / 2;
    let what = format!(
        "{nodes} nodes tolerate no more failures than {fewer} (failures tolerated: {tolerated}): \
         use an odd number of nodes"
    );
    tracing::warn!(count = nodes, error = what, "even number of nodes");
}

/// The wait reasons that were logged last, so that they are logged on change and not in every
/// round.
#[derive(Debug, Default)]
struct WaitLog {
    last: BTreeMap<NodeId, &'static str>,
    /// The latest error of each member's probes.
    probe_failures: BTreeMap<NodeId, String>,
    has_logged_wait_for_record: bool,
}

impl WaitLog {
    fn log_changes(&mut self, waiting: &BTreeMap<NodeId, &'static str>) {
        if self.last == *waiting {
            return;
        }
        for (node, reason) in waiting {
            tracing::info!(%node, error = reason, "waiting for a member to form the cluster");
        }
        self.last.clone_from(waiting);
    }

    fn log_wait_for_record(&mut self) {
        // No member is missing now, so one that goes missing again is logged again.
        self.last.clear();
        if !self.has_logged_wait_for_record {
            self.has_logged_wait_for_record = true;
            debug!("all members replied: waiting for the lowest id to create the formation record");
        }
    }

    fn log_probe_failure(&mut self, node: NodeId, error: &ProbeError) {
        let error = error.to_string();
        if self.probe_failures.get(&node) != Some(&error) {
            debug!(%node, error, "cannot probe a member");
            self.probe_failures.insert(node, error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::initial_members::MemberAddresses;
    use super::*;

    /// Returns a three-node cluster file as configured on `node`.
    fn initial(node: u64) -> InitialMembers {
        let member = |id: u64| {
            let address = |port: u64| format!("127.0.0.1:{port}").parse().unwrap();
            (
                NodeId::from(id),
                MemberAddresses {
                    api: address(7100 + id),
                    peer: address(7200 + id),
                },
            )
        };
        InitialMembers {
            node: node.into(),
            members: (1..=3).map(member).collect(),
            peer_auth: PeerAuth::default(),
        }
    }

    fn reply(node: u64, incarnation: Incarnation, record: Option<FormationRecord>) -> ProbeReply {
        ProbeReply {
            node: node.into(),
            incarnation,
            file_hash: initial(node).file_hash(),
            record,
        }
    }

    fn record_with(incarnations: [Incarnation; 3]) -> FormationRecord {
        let replies = [(2, 1), (3, 2)]
            .map(|(id, at)| (NodeId::from(id), reply(id, incarnations[at], None)))
            .into();
        first_record(&initial(1), incarnations[0], &replies)
    }

    fn three() -> [Incarnation; 3] {
        [(); 3].map(|()| Incarnation::generate())
    }

    #[test]
    fn only_the_lowest_id_creates_the_record_after_all_members_reply() {
        let [_, two, three] = three();
        let all: Replies = [
            (2.into(), reply(2, two, None)),
            (3.into(), reply(3, three, None)),
        ]
        .into();
        let some: Replies = [(2.into(), reply(2, two, None))].into();

        assert!(may_form(&initial(1), &all));
        assert!(!may_form(&initial(1), &some));
        let from_two: Replies = [
            (1.into(), reply(1, two, None)),
            (3.into(), reply(3, three, None)),
        ]
        .into();
        assert!(!may_form(&initial(2), &from_two));
    }

    #[test]
    fn bootstrap_waits_for_a_member_with_a_different_cluster_file() {
        let [_, two, three] = three();
        let mut other = reply(2, two, None);
        other.file_hash = [0; 32];
        let replies: Replies = [(2.into(), other), (3.into(), reply(3, three, None))].into();

        assert!(!may_form(&initial(1), &replies));
        assert_eq!(
            missing(&initial(1), &replies),
            [(2.into(), OTHER_FILE)].into()
        );
    }

    #[test]
    fn member_adopts_a_record_with_its_incarnation() {
        let incarnations = three();
        let record = record_with(incarnations);
        let replies: Replies = [(1.into(), reply(1, incarnations[0], Some(record.clone())))].into();

        let reported = reported_record(&initial(2), incarnations[1], &replies)
            .unwrap()
            .unwrap();

        assert_eq!(
            reported,
            FormationRecord {
                node: 2.into(),
                ..record
            }
        );
    }

    // databendlabs/openraft#2002: the incarnation identifies a wiped node, even if that node has
    // the lowest id.
    #[test]
    fn wiped_member_fails_on_a_record_with_its_old_incarnation() {
        let incarnations = three();
        let record = record_with(incarnations);
        let own = Incarnation::generate();
        for (node, known) in [(1, incarnations[0]), (3, incarnations[2])] {
            let reported = FormationRecord {
                node: 2.into(),
                ..record.clone()
            };
            let replies: Replies = [(2.into(), reply(2, incarnations[1], Some(reported)))].into();

            let error = reported_record(&initial(node), own, &replies).unwrap_err();

            let cluster = record.cluster;
            assert_eq!(
                error.to_string(),
                format!(
                    "node {node} has lost its data: node 2 of cluster {cluster} has it on record \
                     as incarnation {known}, but this data directory is incarnation {own}; put \
                     the original data directory back, or replace the node with a new one; see \
                     docs/operate/troubleshoot.md#recovery"
                )
            );
        }
    }

    #[test]
    fn conflicting_records_and_records_without_this_node_are_rejected() {
        let incarnations = three();
        let one = record_with(incarnations);
        let other = record_with(incarnations);
        let replies: Replies = [
            (2.into(), reply(2, incarnations[1], Some(one.clone()))),
            (3.into(), reply(3, incarnations[2], Some(other.clone()))),
        ]
        .into();

        let error = reported_record(&initial(1), incarnations[0], &replies).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!(
                "the cluster files list members of two different clusters, {} and {}: use a \
                 separate file for each cluster",
                one.cluster, other.cluster
            )
        );

        let mut without = one;
        without.members.remove(&NodeId::from(3));
        let replies: Replies =
            [(2.into(), reply(2, incarnations[1], Some(without.clone())))].into();
        let error = reported_record(&initial(3), incarnations[2], &replies).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!(
                "cluster {} was formed without node 3: join it as a new node",
                without.cluster
            )
        );
    }

    #[test]
    fn directory_of_another_node_is_rejected() {
        let record = record_with(three());

        let error = own(&record, 2.into()).unwrap_err();

        assert_eq!(
            error.to_string(),
            "this data directory belongs to node 1, not node 2: restart it with --node 1 or \
             --join as before, or use a separate data directory for node 2"
        );
    }
}
