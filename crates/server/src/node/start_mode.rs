//! Decides whether a node may start a new cluster. A node that lost its data must not, because it
//! would repeat ids (uniqueness, I1).
//!
//! An empty directory looks the same on a first start and after a lost volume, so there are two
//! defenses:
//!
//! - The operator can forbid bootstrapping ([`BootstrapGuard`]).
//! - A new cluster's nodes are on probation. A node listens for the peers of an older cluster
//!   before it first serves, and exits if one dials it during probation. It stores the conflict, so
//!   it also refuses every later start.
//!
//! After probation, a dial from another cluster is only rejected and logged.

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Node, ServerError};
use crate::config::{BootstrapGuard, ClusterMode, Config, JoinConfig};
use crate::consensus::{self, ForeignDials, InitialMembers, MemberAddresses};
use crate::host;
use crate::store::{BootstrapState, DataDir, ForeignDial, FormationRecord, Identity, Store};
use crate::types::{ClusterId, NodeId};

/// How long one process of a new cluster's node must run before dials from other clusters stop
/// being fatal. It is uptime and not wall-clock time, because a stopped node cannot be dialed.
const PROBATION: Duration = Duration::from_secs(600);

/// Why a node must not run from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// `--require-init` is set and the directory was not prepared.
    #[error(
        "{} contains no cluster data, and --require-init forbids creating a new cluster; mount or \
         put back the data directory, or replace the node with a new one using --join; run \
         highwater init only for the first start of a new cluster",
        path.display()
    )]
    NotInitialized {
        /// The data directory.
        path: PathBuf,
    },
    /// `--cluster-id` is set and the directory belongs to no cluster.
    #[error(
        "{} contains no data for cluster {pinned}, which --cluster-id requires; mount or put back \
         the data directory, or replace the node with a new one using --join",
        path.display()
    )]
    NoCluster {
        /// The data directory.
        path: PathBuf,
        /// The configured cluster.
        pinned: ClusterId,
    },
    /// `--cluster-id` is set and the directory belongs to another cluster.
    #[error(
        "{} belongs to cluster {found}, but --cluster-id is {pinned}; correct --data-dir or \
         --cluster-id",
        path.display()
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The directory's cluster.
        found: ClusterId,
        /// The configured cluster.
        pinned: ClusterId,
    },
    /// Another cluster dialed this node during probation.
    #[error(
        "this node has probably lost its data and would grant duplicate ids: it created the new \
         cluster {own} in an empty directory, but node {} of cluster {} expects its node {} at \
         this address; mount or put back the original data directory, or empty {} and replace the \
         node with a new one (start it with --join, then run highwater member replace {}); start \
         with --cluster-id {own} only if the clusters are unrelated",
        dial.from, dial.cluster, dial.to, path.display(), dial.to
    )]
    Conflict {
        /// The data directory.
        path: PathBuf,
        /// The new cluster.
        own: ClusterId,
        dial: ForeignDial,
    },
}

/// How the node gets its id.
pub(super) enum StartMode {
    Known(InitialMembers),
    /// The node joins through these nodes, and their cluster assigns the id.
    Join(JoinConfig),
}

/// Opens the data directory if the configuration allows this node to run from it.
pub(super) fn open_directory(config: &Config) -> Result<DataDir, ServerError> {
    if DataDir::is_new(&config.data_dir) {
        // Nothing is created for a start that is refused: the path may be the mount point of a
        // missing volume.
        check(config, None, None)?;
    }
    let dir = DataDir::open(&config.data_dir)?;
    Store::check_no_orphan(&dir)?;
    let cluster = dir.identity().formation.as_ref();
    let cluster = cluster.map(|record| record.cluster);
    check(config, cluster, dir.bootstrap_state()?)?;
    Ok(dir)
}

/// Applies the guards to a directory with this cluster and bootstrap state.
fn check(
    config: &Config,
    cluster: Option<ClusterId>,
    state: Option<BootstrapState>,
) -> Result<(), BootstrapError> {
    let BootstrapGuard {
        cluster_id,
        require_init,
    } = config.bootstrap;
    let path = config.data_dir.clone();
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
        (None, ..) if matches!(config.mode, ClusterMode::Join(_)) => Ok(()),
        (None, Some(pinned), _) => Err(BootstrapError::NoCluster { path, pinned }),
        (None, None, _) if require_init && state != Some(BootstrapState::Allowed) => {
            Err(BootstrapError::NotInitialized { path })
        }
        (None, None, _) => Ok(()),
    }
}

/// Returns the state that a directory should have, given the state found in it.
fn next_state(
    config: &Config,
    identity: &Identity,
    found: Option<BootstrapState>,
) -> Option<BootstrapState> {
    // The system picks a new port at each start, so no peer can know this address from an earlier
    // one.
    let has_ephemeral_peer_port =
        config.mode == ClusterMode::Standalone && config.peer_listen.port() == 0;
    let probation = (!has_ephemeral_peer_port).then_some(BootstrapState::Probation);
    match (&identity.formation, found) {
        (None, _) if matches!(config.mode, ClusterMode::Join(_)) => None,
        (None, Some(BootstrapState::Allowed)) => found,
        // The operator has confirmed that this is the intended cluster.
        (Some(_), _) if config.bootstrap.cluster_id.is_some() => None,
        // The original directory was copied back over the new one.
        (Some(own), Some(BootstrapState::Conflict(dial))) if dial.cluster == own.cluster => None,
        (None, _) | (Some(_), Some(BootstrapState::Allowed)) => probation,
        (Some(_), _) => found,
    }
}

impl Node {
    /// Brings the `bootstrap` file up to date. Called before the directory enters a cluster, so
    /// that a crash cannot skip probation, and afterwards, so that the permission of
    /// `highwater init` is used only once.
    pub(super) fn update_bootstrap_state(&mut self) -> Result<(), ServerError> {
        let found = self.dir.bootstrap_state()?;
        let next = next_state(&self.config, self.dir.identity(), found);
        if next != found {
            self.dir.set_bootstrap_state(next)?;
        }
        self.on_probation = next.is_some();
        Ok(())
    }

    /// Forms the cluster if necessary and opens the store. On probation, waits long enough for any
    /// running peer of an older cluster to dial this node.
    pub(super) async fn form_and_open(
        &mut self,
        plan: &InitialMembers,
        identity: &watch::Sender<Identity>,
    ) -> Result<(FormationRecord, Store), ServerError> {
        let record = consensus::form(&mut self.dir, plan, identity).await?;
        self.update_bootstrap_state()?;
        // The time starts here because the writes above block the thread that accepts peers.
        let redial = consensus::redial_time(self.config.timing, self.sockets.peers.ip()?);
        let deadline = Instant::now() + redial;
        let store = Store::open_async(&self.dir, self.config.level_max).await?;
        // A restarted member of a larger cluster does not wait: it cannot grant alone, and its
        // peers need it back.
        let must_wait = store.vote.is_none() || record.members.len() == 1;
        if self.on_probation
            && must_wait
            && let Ok(dial) = timeout_at(deadline, self.foreign_dials.wait()).await
        {
            return Err(store_conflict(&self.dir, record.cluster, dial).await.into());
        }
        Ok((record, store))
    }

    /// Resolves if another cluster dials this node during probation.
    pub(super) async fn failed_probation(&self) -> BootstrapError {
        if self.on_probation
            && let Some(record) = &self.dir.identity().formation
            && let Some(dial) = probation(&self.dir, &self.foreign_dials).await
        {
            // Stop granting before waiting for the disk.
            self.service.send_replace(None);
            return store_conflict(&self.dir, record.cluster, dial).await;
        }
        pending().await
    }

    /// Returns whether the node needs other nodes before its directory can become part of a
    /// cluster.
    pub(super) fn waits_for_others(&self) -> bool {
        self.dir.identity().formation.is_none() && self.config.mode != ClusterMode::Standalone
    }

    /// Returns the initial members, or the nodes to join through.
    pub(super) fn start_mode(&self) -> StartMode {
        match &self.config.mode {
            ClusterMode::Standalone => StartMode::Known(self.single_member_plan(NodeId::from(1))),
            ClusterMode::Formation { node, members } => {
                let planned = members.iter();
                let planned = planned.map(|(id, member)| (*id, MemberAddresses::from(member)));
                StartMode::Known(InitialMembers {
                    node: *node,
                    members: planned.collect(),
                    peer_auth: self.peer_auth.clone(),
                })
            }
            ClusterMode::Join(join_config) => match &self.dir.identity().formation {
                Some(record) => StartMode::Known(self.single_member_plan(record.node)),
                None => StartMode::Join(join_config.clone()),
            },
        }
    }

    /// Returns a plan with this node as the only member.
    pub(super) fn single_member_plan(&self, node: NodeId) -> InitialMembers {
        InitialMembers {
            node,
            members: [(node, self.sockets.advertised_addresses())].into(),
            peer_auth: self.peer_auth.clone(),
        }
    }
}

/// Returns a dial that arrives during probation. If none does, ends probation permanently.
async fn probation(dir: &DataDir, dials: &ForeignDials) -> Option<ForeignDial> {
    let dial = timeout(PROBATION, dials.wait()).await.ok();
    if dial.is_none() {
        store_state(dir, None).await;
    }
    dial
}

async fn store_conflict(dir: &DataDir, own: ClusterId, dial: ForeignDial) -> BootstrapError {
    store_state(dir, Some(BootstrapState::Conflict(dial))).await;
    let path = dir.path().to_path_buf();
    BootstrapError::Conflict { path, own, dial }
}

/// Writes the state on a blocking thread. If that fails, the directory stays on probation, which is
/// safe.
async fn store_state(dir: &DataDir, state: Option<BootstrapState>) {
    let dir = dir.clone();
    if let Ok(Err(error)) = host::blocking(move || dir.set_bootstrap_state(state)).await {
        tracing::error!(%error, "cannot save the bootstrap state; the next start will be on probation again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn probation_ends_permanently_unless_another_cluster_dials() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DataDir::open(directory.path()).unwrap();
        let on_probation = Some(BootstrapState::Probation);
        dir.set_bootstrap_state(on_probation).unwrap();
        let dials = ForeignDials::default();
        let dial = ForeignDial {
            cluster: ClusterId::generate(),
            from: 2.into(),
            to: 1.into(),
        };
        let dial_late = async {
            tokio::time::sleep(PROBATION - Duration::from_secs(1)).await;
            dials.record(dial);
        };

        let (seen, ()) = tokio::join!(probation(&dir, &dials), dial_late);
        assert_eq!(seen, Some(dial));
        assert_eq!(dir.bootstrap_state().unwrap(), on_probation);

        assert_eq!(probation(&dir, &ForeignDials::default()).await, None);
        assert_eq!(dir.bootstrap_state().unwrap(), None);
    }
}
