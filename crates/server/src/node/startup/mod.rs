//! How a node becomes part of a cluster, and when it must not run.
//!
//! An empty directory looks the same on a first start and after a lost volume. A node that lost its
//! data must not start a new cluster, because it would repeat ids (uniqueness, I1).
//! [`BootstrapGuard`](crate::config::BootstrapGuard) forbids that, and probation is the fallback.
//!
//! - `rules`: the decisions, as pure functions. The other modules gather their inputs.
//! - `probation`: a new cluster's node listens for the peers of an older cluster.
//! - `host_check`, `survey`: which cluster runs on each listed host.
//! - `join`, `join_addresses`: `--join`.
//! - `auto_join`: `--auto-join`, which also applies to a directory that was reset.
//!
//! `highwater init` stores its permission in the data directory, so that it is lost with the data.
//! A "first start" flag could be left on by mistake. Without a guard, the only evidence of a lost
//! volume is a dial from the old peers. An unrelated cluster with a stale address looks the same,
//! so such a dial is fatal only during probation.

mod auto_join;
mod error;
mod host_check;
mod join;
mod join_addresses;
mod probation;
mod rules;
mod survey;

use std::path::{self, Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

pub(super) use self::auto_join::{JoinProgress, Lobby};
pub(super) use self::error::{BootstrapError, JoinError};
pub(super) use self::host_check::HostCheck;
pub(super) use self::join::Joiner;
use self::join_addresses::{check_peer_address, wait_for_addresses};
pub(super) use self::probation::Probation;
use super::{Node, ServerError};
use crate::config::{ClusterMode, Config, JoinConfig};
use crate::consensus::{self, Consensus, InitialMembers, MemberAddresses};
use crate::service::ServiceError;
use crate::store::{
    BootstrapState, DataDir, FormationRecord, Identity, Store, StoreError, was_reset,
};
use crate::types::{ClusterId, Member, NodeId};

/// How the node gets its id.
pub(super) enum StartMode {
    Known(InitialMembers),
    /// The node joins through these nodes, and their cluster assigns the id.
    Join(JoinConfig),
}

/// Opens the data directory if the configuration allows this node to run from it.
pub(super) fn open_directory(config: &Config) -> Result<DataDir, ServerError> {
    if DataDir::is_new(&config.data_dir) && !was_reset(&config.data_dir) {
        // Nothing is created for a start that is refused: the path may be the mount point of a
        // missing volume.
        rules::check(config, None, None)?;
    }
    let dir = DataDir::open(&config.data_dir)?;
    Store::check_no_orphan(&dir)?;
    if cluster_of(&dir).is_none() && config.join().is_none() && was_reset(dir.path()) {
        let path = absolute(dir.path());
        return Err(StoreError::WasReset { path }.into());
    }
    rules::check(config, cluster_of(&dir), dir.bootstrap_state()?)?;
    Ok(dir)
}

/// Returns the path of the data directory for a message, which must reveal a wrong working directory.
/// The node opens the configured path, because it may not have access to that directory's parents.
pub(super) fn absolute(data_dir: &Path) -> PathBuf {
    path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_path_buf())
}

fn cluster_of(dir: &DataDir) -> Option<ClusterId> {
    let record = dir.identity().formation.as_ref();
    record.map(|record| record.cluster)
}

/// Replaces the bootstrap state on a blocking thread.
async fn store_state(dir: &DataDir, state: Option<BootstrapState>) -> Result<(), StoreError> {
    let locked = dir.clone();
    let stored = crate::host::blocking(move || locked.set_bootstrap_state(state)).await;
    stored.map_err(StoreError::io("write", dir.path()))?
}

impl Node {
    /// Returns the initial members, or the nodes to join through.
    pub(super) fn start_mode(&self) -> StartMode {
        let Some(record) = &self.dir.identity().formation else {
            return match self.config.join() {
                Some(join) => StartMode::Join(join.clone()),
                None => StartMode::Known(self.configured_plan()),
            };
        };
        let configured = self.configured_plan();
        // The id of a node that has joined, or was restored in place, is not in its configuration.
        let has_assigned_id = self.config.join().is_some() || was_reset(self.dir.path());
        if has_assigned_id && record.node != configured.node {
            return StartMode::Known(self.single_member_plan(record.node));
        }
        StartMode::Known(configured)
    }

    /// Returns the members in the cluster file, or else this node alone as node 1.
    fn configured_plan(&self) -> InitialMembers {
        let ClusterMode::Formation { node, members, .. } = &self.config.mode else {
            return self.single_member_plan(NodeId::from(1));
        };
        let planned = members.iter();
        let planned = planned.map(|(id, member)| (*id, MemberAddresses::from(member)));
        InitialMembers {
            node: *node,
            members: planned.collect(),
            peer_auth: self.peer_auth.clone(),
        }
    }

    /// Returns a plan with this node as the only member.
    fn single_member_plan(&self, node: NodeId) -> InitialMembers {
        InitialMembers {
            node,
            members: [(node, self.sockets.advertised_addresses())].into(),
            peer_auth: self.peer_auth.clone(),
        }
    }

    /// Returns whether the node needs other nodes before its directory can become part of a
    /// cluster.
    pub(super) fn waits_for_others(&self) -> bool {
        self.dir.identity().formation.is_none() && self.config.mode != ClusterMode::Standalone
    }

    /// Waits until the cluster assigns an id to this node, and stores it in the data directory.
    pub(super) async fn join(
        &mut self,
        join_config: &JoinConfig,
        identity: &watch::Sender<Identity>,
    ) -> Result<InitialMembers, ServerError> {
        let own = self.sockets.advertised_addresses();
        let MemberAddresses { api, peer } = wait_for_addresses(&own, &join_config.urls).await;
        check_peer_address(&self.config, &peer, &join_config.urls).await?;
        let own = Member {
            api,
            peer,
            incarnation: self.dir.identity().incarnation,
        };
        let client =
            join::client(join_config, self.admin_token.as_ref()).map_err(JoinError::from)?;
        let admission = join::request_admission(&client, own, &self.config);
        let record = self.sockets.reject_peers_during(admission).await??;
        let plan = self.single_member_plan(record.node);
        self.dir.adopt(record)?;
        identity.send_replace(self.dir.identity().clone());
        Ok(plan)
    }

    /// Forms the cluster if necessary and opens the store. On probation, waits long enough for any
    /// running peer of an older cluster to dial this node.
    pub(super) async fn form_and_open(
        &mut self,
        plan: &InitialMembers,
        identity: &watch::Sender<Identity>,
    ) -> Result<(FormationRecord, Store), ServerError> {
        let report = |missing| drop(self.absence.send_replace(ServiceError::Forming(missing)));
        let record = consensus::form(&mut self.dir, plan, identity, report).await?;
        self.absence.send_replace(ServiceError::Starting);
        HostCheck::new(self, &record).before_opening().await?;
        self.probation.update(&self.config, &self.dir)?;
        // The time starts here because the writes above block the thread that accepts peers.
        let deadline = Instant::now() + self.redial_time()?;
        let store = Store::open_async(&self.dir, self.config.level_max).await?;
        // A restarted member of a larger cluster does not wait: it cannot grant alone, and its
        // peers need it back.
        if store.vote.is_none() || record.members.len() == 1 {
            self.probation.listen_until(&self.dir, deadline).await?;
        }
        Ok((record, store))
    }

    /// Returns the time within which a running peer dials this node.
    pub(super) fn redial_time(&self) -> Result<Duration, ServerError> {
        if rules::has_ephemeral_peer_port(&self.config) {
            return Ok(Duration::ZERO);
        }
        Ok(consensus::redial_time(
            self.config.timing,
            self.sockets.peers.ip()?,
        ))
    }

    /// Returns the `Joiner` of a node that runs with `--join`, or was reset.
    pub(super) fn joiner(&self, record: FormationRecord, consensus: &Consensus) -> Option<Joiner> {
        Some(Joiner {
            config: self.config.join()?.clone(),
            token: self.admin_token.clone(),
            record,
            addresses: self.sockets.advertised_addresses(),
            consensus: consensus.clone(),
            progress: self.join_progress.clone(),
        })
    }
}
