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
use crate::config::{ClusterMode, Config};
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

/// Applies the bootstrap protection to a directory with this cluster and bootstrap state.
pub(super) fn check(
    config: &Config,
    cluster: Option<ClusterId>,
    state: Option<BootstrapState>,
) -> Result<(), BootstrapError> {
    let result = match cluster {
        Some(own) => check_directory_with_data(config, own, state),
        None => check_empty_directory(config, state),
    };
    tracing::debug!(
        cluster = cluster.map(tracing::field::display),
        bootstrap_state = state.map(tracing::field::debug),
        pinned_cluster = config.bootstrap.cluster_id.map(tracing::field::display),
        require_init = config.bootstrap.require_init,
        joins = config.join().is_some(),
        may_start = result.is_ok(),
        "checked the data directory"
    );
    result
}

/// Fails if an empty directory must not start a new cluster. It may have replaced a lost one.
fn check_empty_directory(
    config: &Config,
    state: Option<BootstrapState>,
) -> Result<(), BootstrapError> {
    let path = absolute(&config.data_dir);
    // Joining never starts a cluster.
    if config.join().is_some() {
        return Ok(());
    }
    // `--cluster-id` names a cluster that exists, and a new one would get another id.
    if let Some(pinned) = config.bootstrap.cluster_id {
        return Err(BootstrapError::NoCluster { path, pinned });
    }
    // The operator has declared a throwaway cluster. Only probation can detect a lost directory.
    if !config.bootstrap.require_init {
        return Ok(());
    }
    // The permission of `highwater init` is in the directory, so it is lost with the data.
    if state != Some(BootstrapState::Allowed) {
        return Err(BootstrapError::NotInitialized { path });
    }
    Ok(())
}

/// Fails if a directory of the cluster `own` must not run.
fn check_directory_with_data(
    config: &Config,
    own: ClusterId,
    state: Option<BootstrapState>,
) -> Result<(), BootstrapError> {
    let path = absolute(&config.data_dir);
    if let Some(pinned) = config.bootstrap.cluster_id
        && pinned != own
    {
        return Err(BootstrapError::OtherCluster {
            path,
            found: own,
            pinned,
        });
    }
    match state {
        // An older cluster expected a member here, so this one may repeat its ids.
        Some(BootstrapState::Conflict(dial)) => {
            // The operator has confirmed that the clusters are unrelated.
            if config.bootstrap.cluster_id.is_some() {
                return Ok(());
            }
            // The original directory was copied back over the new one.
            if dial.cluster == own {
                return Ok(());
            }
            Err(BootstrapError::Conflict { path, own, dial })
        }
        // Another restore has granted the ids that this one would. No option overrides that.
        Some(BootstrapState::Outdated(other)) => {
            let rival = other.to_string();
            Err(BootstrapError::Outdated { path, rival })
        }
        Some(
            BootstrapState::Allowed | BootstrapState::Probation | BootstrapState::Restored { .. },
        )
        | None => Ok(()),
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
    match cluster {
        Some(own) => next_state_with_data(config, own, found),
        None => next_state_when_empty(config, found),
    }
}

fn next_state_when_empty(config: &Config, found: Option<BootstrapState>) -> Option<BootstrapState> {
    // Joining starts no cluster, so it needs neither a permission nor probation.
    if config.join().is_some() {
        return None;
    }
    // The permission of `highwater init` lasts until the cluster exists.
    if found == Some(BootstrapState::Allowed) {
        return found;
    }
    state_of_new_cluster(config)
}

fn next_state_with_data(
    config: &Config,
    own: ClusterId,
    found: Option<BootstrapState>,
) -> Option<BootstrapState> {
    match found? {
        // A node that lists no hosts has none to wait for.
        BootstrapState::Restored { .. } if listed_count(config) == 0 => None,
        // `--cluster-id` does not end this wait, because a second restore could be pinned too.
        BootstrapState::Restored { .. } => found,
        // The operator has confirmed that this is the intended cluster.
        _ if config.bootstrap.cluster_id.is_some() => None,
        // The original directory was copied back over the new one.
        BootstrapState::Conflict(dial) if dial.cluster == own => None,
        // The permission is used up.
        BootstrapState::Allowed => state_of_new_cluster(config),
        BootstrapState::Probation | BootstrapState::Conflict(_) | BootstrapState::Outdated(_) => {
            found
        }
    }
}

/// Returns probation, unless no peer of an older cluster could dial this node.
fn state_of_new_cluster(config: &Config) -> Option<BootstrapState> {
    if has_ephemeral_peer_port(config) {
        return None;
    }
    Some(BootstrapState::Probation)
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
    // The operator has named the cluster that this node belongs to.
    if config.bootstrap.cluster_id.is_some() {
        return Ok(());
    }
    if !can_stop_this_node(own, host, stage) {
        return Ok(());
    }
    // Without its epoch, a successor cannot be told from a node that lost its data.
    let Some(host_epoch) = host.epoch else {
        return Ok(());
    };
    // Each restore raises the epoch. A node that lost its data starts at the first epoch, so it can
    // never stop a member this way.
    if own.epoch < host_epoch {
        return Err(JoinError::Superseded {
            own: own.id,
            other: host.cluster,
            address: host.api.clone(),
        });
    }
    // A cluster that has had a second member stops only for its successor.
    if !own.was_always_alone {
        return Ok(());
    }
    // A node that is configured to join, but has a cluster of its own, once started without the
    // option.
    let Some(join) = config.join() else {
        return Ok(());
    };
    // With `--auto-join` all nodes have the same list, so a restored node can meet its predecessor
    // there. The predecessor stops itself.
    if join.is_automatic && host_epoch < own.epoch {
        return Ok(());
    }
    Err(JoinError::NeverJoined {
        own: own.id,
        other: host.cluster,
        address: host.api.clone(),
    })
}

/// Returns whether the cluster on this host says anything about this node's cluster.
fn can_stop_this_node(own: &OwnCluster, host: &Host, stage: Stage) -> bool {
    let is_member = host.is_among(&own.peers);
    // A restore that grants nothing may be a mistake, so it does not stop a running cluster. It
    // only keeps the old cluster from being revived.
    if host.is_waiting {
        return is_member && stage == Stage::Starting;
    }
    // Until a cluster has a second member, the list names its intended members.
    is_member || own.was_always_alone
}

/// Returns `Serving` if a listed host already serves this cluster, and otherwise this node's stage.
pub(super) fn cluster_stage(own: ClusterId, hosts: &[Host], own_stage: Stage) -> Stage {
    // Only a host that serves the API reports an epoch.
    let serves = |host: &Host| host.cluster == own && host.epoch.is_some();
    if hosts.iter().any(serves) {
        return Stage::Serving;
    }
    own_stage
}

/// Returns whether the directory's record lacks at least half of the hosts in the cluster file.
pub(super) fn lists_unknown_hosts(config: &Config, record: &FormationRecord) -> bool {
    let ClusterMode::Formation { members, join, .. } = &config.mode else {
        return false;
    };
    // A node that joins automatically only looks for its cluster there, so the two need not match.
    if join.is_automatic {
        return false;
    }
    let is_recorded = |peer: &Address| {
        let mut recorded = record.members.values();
        recorded.any(|member| member.peer.as_str() == peer.as_str())
    };
    let unknown = members.values().filter(|listed| !is_recorded(&listed.peer));
    members.len() <= 2 * unknown.count()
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
    // `check_host` covers a list that only says where to join.
    if config.join().is_some() {
        return Ok(());
    }
    // `hosts` includes this node. A second host of its cluster confirms the directory and the file.
    let in_own_cluster = hosts.iter().filter(|host| host.cluster == record.cluster);
    if in_own_cluster.count() != 1 {
        return Ok(());
    }
    let was_removed = |host: &Host| {
        let was_member = record.members.values().any(|it| host.has_address_of(it));
        was_member && !host.is_among(peers)
    };
    let others: Vec<&Host> = hosts
        .iter()
        .filter(|host| host.cluster != record.cluster)
        .filter(|host| !was_removed(host))
        .collect();
    let Some(other) = others.first() else {
        return Ok(());
    };
    // A minority may be the misconfigured hosts.
    if 2 * others.len() < listed_count(config) {
        return Ok(());
    }
    Err(JoinError::OtherFile {
        node: record.node,
        own: record.cluster,
        other: other.cluster,
    })
}

/// Returns a host of another cluster that was also restored after the backup, and has begun to
/// grant. The restored cluster `own` would repeat its ids, so it must never grant.
pub(super) fn find_granting_restore(
    own: ClusterId,
    backup_epoch: u64,
    hosts: &[Host],
) -> Option<&Host> {
    hosts.iter().find(|host| {
        let is_later_restore = host.epoch.is_some_and(|epoch| backup_epoch < epoch);
        host.cluster != own && is_later_restore && !host.is_waiting
    })
}

/// Fails while the restored cluster `own` must not begin to grant. Only listed hosts count, because
/// two majorities overlap only if they come from the same list.
pub(super) fn check_restore(
    config: &Config,
    own: ClusterId,
    hosts: &[Host],
    quorum: RestoreQuorum,
) -> Result<(), RestoreWait> {
    let mut others: Vec<&Host> = hosts.iter().filter(|host| host.cluster != own).collect();
    // The hosts respond in any order, and the reason should stay the same.
    others.sort_by_key(|host| host.api.as_str());
    // A cluster that may have granted ids is reported first, because it must not be reset.
    if let Some(host) = others.iter().find(|host| !host.is_waiting) {
        return Err(RestoreWait::OtherCluster(host.api.clone()));
    }
    if let Some(host) = others.first() {
        return Err(RestoreWait::SecondRestore(host.api.clone()));
    }
    // The operator has declared that the hosts which do not respond are lost.
    if quorum == RestoreQuorum::Forced {
        return Ok(());
    }
    // Several URLs may lead to one node.
    let nodes: BTreeSet<NodeId> = hosts.iter().map(|host| host.node).collect();
    let joined = nodes.len();
    let listed = listed_count(config);
    if 2 * joined <= listed {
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
