//! Checks which cluster runs on each host in the cluster file or the `--join` list. `rules` decides
//! whether the result stops this node, and whether a restored node may begin to grant.
//!
//! A cluster file has peer addresses, so its hosts are probed there, which needs no `--ca-cert`.
//! Only the API reports the epoch, so it is queried once a probe has found another cluster.

use std::time::Duration;

use futures::future::join_all;
use highwater_common::wire::ClusterBody;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use super::join_addresses::url_address;
use super::rules::{self, Host, OwnCluster, Stage};
use super::survey::{Report, Survey};
use super::{BootstrapError, absolute, store_state};
use crate::config::ClusterMode;
use crate::consensus::{self, Consensus, Gate};
use crate::node::prerequisites::access_file;
use crate::node::{Node, ServerError};
use crate::store::{BootstrapState, FormationRecord};
use crate::telemetry::log_throttle::LogThrottle;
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
    survey: OnceCell<Option<Survey>>,
}

impl<'a> HostCheck<'a> {
    pub(in crate::node) fn new(node: &'a Node, record: &'a FormationRecord) -> Self {
        Self {
            node,
            record,
            survey: OnceCell::new(),
        }
    }

    /// Rejects the directory of an unrelated cluster before anything is written to it.
    pub(super) async fn before_opening(&self) -> Result<(), ServerError> {
        let Node { config, dir, .. } = self.node;
        let state = dir.bootstrap_state()?;
        // A restored node waits for its hosts instead.
        if state.is_some_and(BootstrapState::is_unused_restore) {
            return Ok(());
        }
        // A file that matches the directory needs no probe.
        if !rules::lists_unknown_hosts(config, self.record) {
            return Ok(());
        }
        let hosts = self.probe_peers().await;
        tracing::debug!(
            ?hosts,
            "probed the hosts of a cluster file that differs from the directory"
        );
        Ok(rules::check_cluster_file(config, self.record, &[], &hosts)?)
    }

    /// Checks the hosts once. `wait_for_failure` finds those that do not respond in time.
    pub(in crate::node) async fn before_serving(
        &self,
        consensus: &Consensus,
    ) -> Result<(), ServerError> {
        // The operator has named the cluster that this node belongs to.
        if self.node.config.bootstrap.cluster_id.is_some() {
            return Ok(());
        }
        // A restored node waits for its hosts instead.
        if consensus.membership.restore_gate.check().is_err() {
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
            if consensus.reaches_all_peers()
                && !rules::lists_unknown_hosts(&self.node.config, self.record)
            {
                continue;
            }
            if let Err(error) = self.check(consensus, Stage::Serving, &mut throttle).await {
                return error;
            }
        }
    }

    /// Fails if a listed host that runs another cluster must stop this node.
    async fn check(
        &self,
        consensus: &Consensus,
        own_stage: Stage,
        throttle: &mut LogThrottle,
    ) -> Result<(), ServerError> {
        let config = &self.node.config;
        let hosts = self.find_hosts().await;
        let stage = rules::cluster_stage(self.record.cluster, &hosts, own_stage);
        for host in &hosts {
            if host.cluster == self.record.cluster {
                continue;
            }
            let own = self.own_cluster(consensus).await;
            let result = rules::check_host(config, &own, host, stage)
                .and_then(|()| rules::check_cluster_file(config, self.record, &own.peers, &hosts));
            if let Err(error) = result {
                tracing::debug!(?host, ?own, ?stage, "a listed host stops this node");
                return Err(error.into());
            }
            if throttle.is_due(host.api.as_str(), Instant::now()) {
                tracing::debug!(?host, ?own, ?stage, "a listed host does not stop this node");
                tracing::warn!(
                    api = %host.api,
                    other = %host.cluster,
                    "ignoring a listed host that runs another cluster"
                );
            }
        }
        Ok(())
    }

    async fn own_cluster(&self, consensus: &Consensus) -> OwnCluster {
        let table = consensus.tables().table();
        let peers = consensus.other_members().await;
        let started_alone = self.record.members.len() == 1;
        let has_admitted = self.record.node.get().saturating_add(1) < table.nodes().next();
        OwnCluster {
            id: self.record.cluster,
            epoch: table.header().epoch,
            was_always_alone: started_alone && peers.is_empty() && !has_admitted,
            peers,
        }
    }

    /// Opens the gate of a restored node once the rules allow it.
    async fn wait_for_majority(&self, consensus: &Consensus) -> Result<(), ServerError> {
        let Some(BootstrapState::Restored { backup_epoch }) = self.node.dir.bootstrap_state()?
        else {
            return Ok(());
        };
        let own = self.record.cluster;
        let gate = &consensus.membership.restore_gate;
        let mut throttle = LogThrottle::default();
        while let Gate::Closed { quorum, .. } = gate.state() {
            let hosts = self.find_hosts().await;
            if let Some(rival) = rules::find_granting_restore(own, backup_epoch, &hosts) {
                tracing::debug!(?rival, backup_epoch, "another restore has begun to grant");
                return Err(self.give_up(rival).await);
            }
            let result = rules::check_restore(&self.node.config, own, &hosts, quorum);
            match &result {
                Ok(()) => {
                    tracing::debug!(?hosts, ?quorum, "enough hosts have joined the restore");
                    // The file goes first, so that a cluster that has granted never waits again.
                    store_state(&self.node.dir, None).await?;
                    tracing::info!("the restored cluster begins to grant ids");
                }
                Err(wait) if throttle.is_due(&wait.to_string(), Instant::now()) => {
                    tracing::debug!(?hosts, ?quorum, "the restore must wait");
                    tracing::warn!(error = %wait, hint = wait.advice(), "not granting ids yet");
                }
                Err(_) => {}
            }
            gate.record(quorum, result);
            sleep(RESTORE_INTERVAL).await;
        }
        Ok(())
    }

    /// Marks this restore as outdated, and returns the error. The mark is stored, because the
    /// rival's hosts could be reset and then join this cluster.
    async fn give_up(&self, rival: &Host) -> ServerError {
        let outdated = BootstrapState::Outdated(rival.cluster);
        if let Err(error) = store_state(&self.node.dir, Some(outdated)).await {
            return error.into();
        }
        let path = absolute(&self.node.config.data_dir);
        let rival = format!("{} at {}", rival.cluster, rival.api);
        BootstrapError::Outdated { path, rival }.into()
    }

    /// Returns the listed hosts that respond and belong to a cluster, including this one.
    async fn find_hosts(&self) -> Vec<Host> {
        if let ClusterMode::Join(_) = self.node.config.mode {
            return self.query_apis().await;
        }
        let mut hosts = self.probe_peers().await;
        if hosts.iter().all(|host| host.cluster == self.record.cluster) {
            return hosts;
        }
        // One API of a cluster speaks for all its hosts, and the highest epoch is the current one.
        for reported in self.query_apis().await {
            let Some(epoch) = reported.epoch else {
                continue;
            };
            for host in &mut hosts {
                let is_news = host.epoch.is_none_or(|known| known < epoch);
                if host.cluster == reported.cluster && is_news {
                    host.epoch = Some(epoch);
                    host.is_waiting = reported.is_waiting;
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
            let record = if id == node {
                self.record.clone()
            } else {
                consensus::identify(&self.node.peer_auth, &listed.peer, *id).await?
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
        // A client reads its CA certificates, and this node may be serving.
        let build = || {
            let join = join.clone();
            let token = self.node.admin_token.clone();
            let build = move || Survey::new(&join, token.as_ref()).ok();
            access_file("the file of CA certificates", build)
        };
        let mut hosts = Vec::new();
        if let Some(survey) = self.survey.get_or_init(build).await {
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

fn parse_host(api: Address, status: &ClusterBody) -> Option<Host> {
    // A node that has not received the log knows neither its own entry nor the epoch.
    let entry = status.members.iter().find(|it| it.id == status.node);
    Some(Host {
        api,
        peer: entry.and_then(|entry| entry.peer.parse().ok()),
        cluster: status.cluster.parse().ok()?,
        node: status.node.into(),
        epoch: entry.map(|_| status.epoch),
        is_waiting: status.restore_wait.is_some(),
    })
}
