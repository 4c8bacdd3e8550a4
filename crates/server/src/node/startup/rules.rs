//! The rules that decide whether a node may run. They use no disk or network, and `tests` lists their cases
//! in one table.
//!
//! Invariant: a node that lost its data does not start a new cluster unnoticed, and a cluster does
//! not serve alongside its restored successor. Either would repeat ids (uniqueness, I1).

#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use super::{BootstrapError, JoinError, absolute};
use crate::config::{BootstrapGuard, ClusterMode, Config};
use crate::store::BootstrapState;
use crate::types::ClusterId;

/// Who manages the membership of a node that runs with `--join`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinMode {
    /// The operator.
    Manual,
    /// The node itself (`--auto-join`).
    Automatic,
}

/// The cluster in this node's data directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnCluster {
    pub(super) id: ClusterId,
    pub(super) epoch: u64,
    /// Whether `--cluster-id` names this cluster.
    pub(super) is_pinned: bool,
    /// Whether this node created the cluster and is its only member.
    pub(super) is_alone: bool,
}

/// The cluster that a `--join` node reports.
#[derive(Debug, Clone, Copy)]
pub(super) struct OtherCluster<'a> {
    pub(super) id: &'a str,
    pub(super) epoch: u64,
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

/// Returns the reason why a node with data must stop, given the cluster of a `--join` node.
pub(super) fn conflict(
    own: &OwnCluster,
    other: &OtherCluster<'_>,
    mode: JoinMode,
) -> Option<JoinError> {
    if own.is_pinned || other.id == own.id.to_string() {
        return None;
    }
    let (age, is_alone) = (own.epoch.cmp(&other.epoch), own.is_alone);
    let (own, other) = (own.id, other.id.to_owned());
    match (age, mode) {
        // A node that lost its data starts at the first epoch, so it can never stop a member this
        // way.
        (Ordering::Less, _) => Some(JoinError::Superseded { own, other }),
        // The `--join` node may be the one that lost its data.
        _ if !is_alone => None,
        // All nodes have the same `--join` list, so a restored node can meet its predecessor there.
        // The predecessor stops itself.
        (Ordering::Greater, JoinMode::Automatic) => None,
        // The node was meant to join, but was first started without `--join` or with `init`.
        _ => Some(JoinError::NeverJoined { own, other }),
    }
}
