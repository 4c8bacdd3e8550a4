//! The rules that decide whether a node may run. They use no disk or network, and `tests` lists their cases
//! in one table.
//!
//! Invariant: a node that lost its data does not start a new cluster unnoticed, and a cluster does
//! not serve alongside its restored successor. Either would repeat ids (uniqueness, I1).
//!
//! A listed host that is no longer a member is ignored. Operators do not update the lists when they
//! remove a member, and may use its machine for anything. `check_cluster_file` has one exception.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::{BootstrapError, JoinError, absolute};
use crate::config::{BootstrapGuard, ClusterMode, Config};
use crate::consensus::{RestoreQuorum, RestoreWait};
use crate::store::{BootstrapState, FormationRecord};
use crate::types::{Address, ClusterId, Member, NodeId};

/// Whether this node, or a listed host of its cluster, has begun to serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Starting,
    Serving,
}

/// The cluster in this node's data directory.
#[derive(Debug)]
pub(super) struct OwnCluster {
    pub(super) id: ClusterId,
    pub(super) epoch: u64,
    /// The other current members.
    pub(super) peers: Vec<(NodeId, Member)>,
    /// Whether this node created the cluster, and no node has ever joined it.
    pub(super) was_always_alone: bool,
}

/// The node that runs on a host in the cluster file or the `--join` list.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) api: Address,
    pub(super) peer: Option<Address>,
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    /// The epoch of its cluster, if the API has reported it.
    pub(super) epoch: Option<u64>,
    /// Whether its cluster was restored and has not begun to grant.
    pub(super) is_waiting: bool,
}

impl Host {
    fn has_address_of(&self, member: &Member) -> bool {
        self.api == member.api || self.peer.as_ref() == Some(&member.peer)
    }

    fn is_among(&self, members: &[(NodeId, Member)]) -> bool {
        members.iter().any(|(_, it)| self.has_address_of(it))
    }
}

/// Applies the guards to a directory with this cluster and bootstrap state.
pub(super) fn check(
    config: &Config,
    cluster: Option<ClusterId>,
    state: Option<BootstrapState>,
) -> Result<(), BootstrapError> {
    let BootstrapGuard {
        cluster_id,
        require_init,
    } = config.bootstrap;
    let path = absolute(&config.data_dir);
    match (cluster, cluster_id, state) {
        (Some(found), Some(pinned), _) if found != pinned => Err(BootstrapError::OtherCluster {
            path,
            found,
            pinned,
        }),
        (Some(own), None, Some(BootstrapState::Conflict(dial))) if dial.cluster != own => {
            Err(BootstrapError::Conflict { path, own, dial })
        }
        (Some(_), _, Some(BootstrapState::Outdated(other))) => {
            let rival = other.to_string();
            Err(BootstrapError::Outdated { path, rival })
        }
        (Some(_), ..) => Ok(()),
        // Joining never starts a cluster.
        (None, ..) if config.join().is_some() => Ok(()),
        (None, Some(pinned), _) => Err(BootstrapError::NoCluster { path, pinned }),
        (None, None, _) if require_init && state != Some(BootstrapState::Allowed) => {
            Err(BootstrapError::NotInitialized { path })
        }
        (None, None, _) => Ok(()),
    }
}

/// Returns whether the system picks a new peer port at each start, so that no peer can know it.
pub(super) fn has_ephemeral_peer_port(config: &Config) -> bool {
    config.mode == ClusterMode::Standalone && config.peer_listen.port() == 0
}

/// Returns the state that a directory of this cluster should have, given the state found in it.
pub(super) fn next_state(
    config: &Config,
    cluster: Option<ClusterId>,
    found: Option<BootstrapState>,
) -> Option<BootstrapState> {
    let probation = (!has_ephemeral_peer_port(config)).then_some(BootstrapState::Probation);
    match (cluster, found) {
        (None, _) if config.join().is_some() => None,
        (None, Some(BootstrapState::Allowed)) => found,
        // A node that lists no hosts has none to wait for.
        (Some(_), Some(BootstrapState::Restored { .. })) => {
            found.filter(|_| 0 < listed_count(config))
        }
        // The operator has confirmed that this is the intended cluster.
        (Some(_), _) if config.bootstrap.cluster_id.is_some() => None,
        // The original directory was copied back over the new one.
        (Some(own), Some(BootstrapState::Conflict(dial))) if dial.cluster == own => None,
        (None, _) | (Some(_), Some(BootstrapState::Allowed)) => probation,
        (Some(_), _) => found,
    }
}

/// Checks the cluster that a new node is about to join against `--cluster-id`.
pub(super) fn check_pinned(pinned: Option<ClusterId>, found: &str) -> Result<(), JoinError> {
    match pinned {
        Some(pinned) if pinned.to_string() != found => Err(JoinError::OtherCluster {
            pinned,
            other: found.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Fails if this node must stop because of a listed host that runs another cluster.
pub(super) fn check_host(
    config: &Config,
    own: &OwnCluster,
    host: &Host,
    stage: Stage,
) -> Result<(), JoinError> {
    let is_evidence = if host.is_among(&own.peers) {
        // A restore that grants nothing may be a mistake, so it does not stop a running cluster. It
        // only keeps the old cluster from being revived.
        !host.is_waiting || stage == Stage::Starting
    } else {
        // Until a cluster has a second member, the list names its intended members.
        own.was_always_alone && !host.is_waiting
    };
    let (true, None, Some(epoch)) = (is_evidence, config.bootstrap.cluster_id, host.epoch) else {
        return Ok(());
    };
    // With `--auto-join` all nodes have the same list, so a restored node can meet its predecessor
    // there. The predecessor stops itself.
    let is_joiner = config
        .join()
        .is_some_and(|join| !join.is_automatic || own.epoch == epoch);
    let (is_older, is_alone) = (own.epoch < epoch, own.was_always_alone);
    let (own, other, address) = (own.id, host.cluster, host.api.clone());
    // A node that lost its data starts at the first epoch, so it can never stop a member this way.
    if is_older {
        return Err(JoinError::Superseded {
            own,
            other,
            address,
        });
    }
    if is_alone && is_joiner {
        return Err(JoinError::NeverJoined {
            own,
            other,
            address,
        });
    }
    Ok(())
}

/// Fails if the operator gave this node the wrong directory or cluster file: no other listed host
/// is in its cluster, and at least half are in another. Fewer may be the misconfigured ones.
///
/// A directory records only its initial and current members, so a host that was added to the file
/// later still counts after its removal.
pub(super) fn check_cluster_file(
    config: &Config,
    record: &FormationRecord,
    peers: &[(NodeId, Member)],
    hosts: &[Host],
) -> Result<(), JoinError> {
    let (same, mut others): (Vec<_>, Vec<_>) = hosts
        .iter()
        .partition(|host| host.cluster == record.cluster);
    let was_member = |host: &Host| record.members.values().any(|it| host.has_address_of(it));
    others.retain(|host| host.is_among(peers) || !was_member(host));
    let is_outnumbered = same.len() == 1 && listed_count(config) <= 2 * others.len();
    match others.first() {
        Some(host) if is_outnumbered && config.join().is_none() => Err(JoinError::OtherFile {
            node: record.node,
            own: record.cluster,
            other: host.cluster,
        }),
        _ => Ok(()),
    }
}

/// Fails while the restored cluster `own` must not begin to grant. Only listed hosts count, because
/// two majorities overlap only if they come from the same list.
pub(super) fn check_restore(
    config: &Config,
    own: ClusterId,
    hosts: &[Host],
    quorum: RestoreQuorum,
) -> Result<(), RestoreWait> {
    let others = hosts.iter().filter(|host| host.cluster != own);
    // A cluster that may have granted ids is reported first, because it must not be reset.
    match others.min_by_key(|host| (host.is_waiting, host.api.as_str())) {
        Some(host) if host.is_waiting => return Err(RestoreWait::SecondRestore(host.api.clone())),
        Some(host) => return Err(RestoreWait::OtherCluster(host.api.clone())),
        None => {}
    }
    // Several URLs may lead to one node.
    let joined: BTreeSet<NodeId> = hosts.iter().map(|host| host.node).collect();
    let (joined, listed) = (joined.len(), listed_count(config));
    if quorum == RestoreQuorum::Majority && 2 * joined <= listed {
        return Err(RestoreWait::Minority { joined, listed });
    }
    Ok(())
}

fn listed_count(config: &Config) -> usize {
    match &config.mode {
        ClusterMode::Standalone => 0,
        ClusterMode::Formation { members, .. } => members.len(),
        ClusterMode::Join(join) => join.urls.len(),
    }
}
