//! Checks which cluster runs on each host in the cluster file or the `--join` list. `rules` decides
//! whether the result stops this node, and whether a restored node may begin to grant.
//!
//! A cluster file has peer addresses, so its hosts are probed there, which needs no `--ca-cert`.
//! Only the API reports the epoch, so it is queried once a probe has found another cluster.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use highwater_common::wire::ClusterStatusBody;
use tokio::time::{Instant, sleep};

use super::join_addresses::url_address;
use super::rules::{self, Host, OwnCluster, Stage};
use super::survey::{Report, Survey};
use super::{BootstrapError, absolute};
use crate::config::ClusterMode;
use crate::consensus::{self, Consensus, LogThrottle};
use crate::host;
use crate::node::{Node, ServerError};
use crate::store::{BootstrapState, FormationRecord, StoreError};
use crate::types::Address;

/// The pause between checks of a node that lacks a connection to a member, or has no other member.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between checks of a restored node that waits for the other hosts.
const RESTORE_INTERVAL: Duration = Duration::from_millis(200);

/// The check of the listed hosts, for a node whose directory belongs to a cluster.
pub(in crate::node) struct HostCheck<'a> {
    node: &'a Node,
    record: &'a FormationRecord,
    /// Holds `None` if the cluster file has an API address that is not valid in a URL.
    survey: OnceLock<Option<Survey>>,
}

impl<'a> HostCheck<'a> {
    pub(in crate::node) fn new(node: &'a Node, record: &'a FormationRecord) -> Self {
        Self {
            node,
            record,
            survey: OnceLock::new(),
        }
    }

    /// Rejects the directory of an unrelated cluster before anything is written to it.
    pub(super) async fn before_opening(&self) -> Result<(), ServerError> {
        let Node { config, dir, .. } = self.node;
        let state = dir.bootstrap_state()?;
        if self.lists_unknown_hosts() && !state.is_some_and(BootstrapState::is_unused_restore) {
            rules::check_cluster_file(config, self.record, &[], &self.probe_peers().await)?;
        }
        Ok(())
    }

    /// Checks the hosts once. `wait_for_failure` finds those that do not respond in time.
    pub(in crate::node) async fn before_serving(
        &self,
        consensus: &Consensus,
    ) -> Result<(), ServerError> {
        let is_pinned = self.node.config.bootstrap.cluster_id.is_some();
        if is_pinned || consensus.membership.restore_gate.check().is_err() {
            return Ok(());
        }
        self.check(consensus, Stage::Starting, &mut LogThrottle::default())
            .await
    }

    /// Lets a restored node grant once enough hosts have joined. Resolves if this node must stop.
    pub(in crate::node) async fn wait_for_failure(&self, consensus: &Consensus) -> ServerError {
        if let Err(error) = self.wait_for_majority(consensus).await {
            return error;
        }
        let mut throttle = LogThrottle::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            // No other cluster can have the address of a connected member.
            if (!consensus.reaches_all_peers() || self.lists_unknown_hosts())
                && let Err(error) = self.check(consensus, Stage::Serving, &mut throttle).await
            {
                return error;
            }
        }
    }

    async fn check(
        &self,
        consensus: &Consensus,
        mut stage: Stage,
        throttle: &mut LogThrottle,
    ) -> Result<(), ServerError> {
        let (config, record) = (&self.node.config, self.record);
        let hosts = self.find_hosts().await;
        if hosts
            .iter()
            .any(|it| it.cluster == record.cluster && it.epoch.is_some())
        {
            stage = Stage::Serving;
        }
        for host in hosts.iter().filter(|host| host.cluster != record.cluster) {
            let table = consensus.tables().table();
            let peers = consensus.other_members().await;
            let has_admitted = record.node.get().saturating_add(1) < table.nodes().next();
            let own = OwnCluster {
                id: record.cluster,
                epoch: table.header().epoch,
                was_always_alone: record.members.len() == 1 && peers.is_empty() && !has_admitted,
                peers,
            };
            rules::check_host(config, &own, host, stage)?;
            rules::check_cluster_file(config, record, &own.peers, &hosts)?;
            if throttle.is_due(host.api.as_str(), Instant::now()) {
                let (api, other) = (&host.api, host.cluster);
                tracing::warn!(%api, %other, "ignoring a listed host that runs another cluster");
            }
        }
        Ok(())
    }

    async fn wait_for_majority(&self, consensus: &Consensus) -> Result<(), ServerError> {
        let Some(BootstrapState::Restored { backup_epoch }) = self.node.dir.bootstrap_state()?
        else {
            return Ok(());
        };
        let (gate, config) = (&consensus.membership.restore_gate, &self.node.config);
        let mut throttle = LogThrottle::default();
        while gate.check().is_err() {
            let quorum = gate.quorum();
            let hosts = self.find_hosts().await;
            // This is stored, because the other cluster's hosts could be reset and then join this one.
            let mut others = hosts.iter().filter(|it| it.cluster != self.record.cluster);
            if let Some(host) = others.find(|it| !it.is_waiting && Some(backup_epoch) < it.epoch) {
                self.store(Some(BootstrapState::Outdated(host.cluster)))
                    .await?;
                let path = absolute(&config.data_dir);
                let rival = format!("{} at {}", host.cluster, host.api);
                return Err(BootstrapError::Outdated { path, rival }.into());
            }
            let result = rules::check_restore(config, self.record.cluster, &hosts, quorum);
            match &result {
                Ok(()) => {
                    self.store(None).await?;
                    tracing::info!("the restored cluster begins to grant ids");
                }
                Err(wait) if throttle.is_due(&wait.to_string(), Instant::now()) => {
                    tracing::warn!(error = %wait, hint = wait.advice(), "not granting ids yet");
                }
                Err(_) => {}
            }
            gate.record(quorum, result);
            sleep(RESTORE_INTERVAL).await;
        }
        Ok(())
    }

    async fn store(&self, state: Option<BootstrapState>) -> Result<(), StoreError> {
        let dir = self.node.dir.clone();
        let stored = host::blocking(move || dir.set_bootstrap_state(state)).await;
        stored.map_err(StoreError::io("write", self.node.dir.path()))?
    }

    /// Returns whether the directory's record lacks at least half of the hosts in the cluster file.
    fn lists_unknown_hosts(&self) -> bool {
        let ClusterMode::Formation { members, join, .. } = &self.node.config.mode else {
            return false;
        };
        let known: BTreeSet<_> = self
            .record
            .members
            .values()
            .map(|it| it.peer.as_str())
            .collect();
        let unknown = members
            .values()
            .filter(|it| !known.contains(it.peer.as_str()));
        !join.is_automatic && members.len() <= 2 * unknown.count()
    }

    /// Returns the listed hosts that respond and belong to a cluster, including this one.
    async fn find_hosts(&self) -> Vec<Host> {
        if let ClusterMode::Join(_) = self.node.config.mode {
            return self.query_apis().await;
        }
        let mut hosts = self.probe_peers().await;
        if hosts.iter().any(|host| host.cluster != self.record.cluster) {
            for reported in self.query_apis().await {
                let is_same = |host: &&mut Host| host.cluster == reported.cluster;
                for host in hosts.iter_mut().filter(is_same) {
                    if host.epoch < reported.epoch {
                        (host.epoch, host.is_waiting) = (reported.epoch, reported.is_waiting);
                    }
                }
            }
        }
        hosts
    }

    async fn probe_peers(&self) -> Vec<Host> {
        let ClusterMode::Formation { node, members, .. } = &self.node.config.mode else {
            return Vec::new();
        };
        let probes = members.iter().map(async |(id, listed)| {
            let record = match id == node {
                true => self.record.clone(),
                false => consensus::identify(&self.node.peer_auth, &listed.peer, *id).await?,
            };
            Some(Host {
                api: listed.api.clone(),
                peer: Some(listed.peer.clone()),
                cluster: record.cluster,
                node: record.node,
                epoch: None,
                is_waiting: false,
            })
        });
        let found = join_all(probes.collect::<Vec<_>>()).await;
        found.into_iter().flatten().collect()
    }

    async fn query_apis(&self) -> Vec<Host> {
        let (ClusterMode::Join(join) | ClusterMode::Formation { join, .. }) =
            &self.node.config.mode
        else {
            return Vec::new();
        };
        let build = || Survey::new(join, self.node.admin_token.as_ref()).ok();
        let mut hosts = Vec::new();
        if let Some(survey) = self.survey.get_or_init(build) {
            let collect = survey.find(|target, report| {
                if let Report::Member(status) = report {
                    hosts.extend(parse_host(url_address(&target.url)?, &status));
                }
                None::<()>
            });
            collect.await;
        }
        hosts
    }
}

fn parse_host(api: Address, status: &ClusterStatusBody) -> Option<Host> {
    let cluster = &status.cluster;
    // A node that has not received the log knows neither its own entry nor the epoch.
    let entry = cluster.members.iter().find(|it| it.id == cluster.node);
    Some(Host {
        api,
        peer: entry.and_then(|entry| entry.peer.parse().ok()),
        cluster: cluster.cluster.parse().ok()?,
        node: cluster.node.into(),
        epoch: entry.map(|_| cluster.epoch),
        is_waiting: status.restore_wait.is_some(),
    })
}
