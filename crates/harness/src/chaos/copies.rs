//! Faults with disk snapshots of several nodes: rolling the nodes back, and starting the copies at
//! other addresses. Neither may repeat an id or stop an intact member.
//!
//! No other fault runs concurrently, because each is safe only while an intact node is reachable.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::context::{Claim, POLL_INTERVAL, RunContext, STEP_TIMEOUT, StepOutcome};
use super::corruption;
use super::directories::StartOutcome;
use crate::HarnessError;
use crate::node::NodeProcess;

/// The number of entries that a rolled-back node loses at least. A node may not know that its last
/// few entries are committed.
const LOST_ENTRIES: u64 = 20;

/// A non-empty subset of some nodes, drawn before the nodes are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Subset(pub(super) u8);

impl Subset {
    fn of(self, nodes: &[u64]) -> Vec<u64> {
        let subsets = (1_usize << nodes.len().min(8)) - 1;
        let mask = usize::from(self.0).checked_rem(subsets).unwrap_or(0) + 1;
        let chosen = nodes
            .iter()
            .enumerate()
            .filter(|(at, _)| mask >> at & 1 == 1);
        chosen.map(|(_, node)| *node).collect()
    }
}

/// What happens to the intact leader while other nodes are rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Witness {
    /// It keeps running, and remembers what the others acknowledged.
    Runs,
    /// It restarts, so only its log shows that the others lost entries.
    Restarts,
}

/// A node's data directory and a copy of it.
struct DiskSnapshot {
    node: u64,
    directory: PathBuf,
    copy: PathBuf,
}

impl RunContext<'_> {
    /// Restarts any nodes except the leader on older copies of their directories, all at once. Each
    /// must catch up, or exit and get its directory back.
    pub(super) async fn roll_back(
        &self,
        subset: Subset,
        witness: Witness,
    ) -> Result<StepOutcome, HarnessError> {
        let Some(leader) = self.leader().await else {
            return Ok(StepOutcome::NoEffect("there was no leader".to_owned()));
        };
        let mut others = self.cluster.lock().await.running();
        others.retain(|node| *node != leader);
        let nodes = subset.of(&others);
        let _claims: Vec<_> = (nodes.iter())
            .map(|node| self.claim_node(*node, Claim::Exclusive))
            .collect();
        let snapshots = self.snapshot_disks(&nodes, "old").await?;
        let has_advanced = match self.wait_for_other_voters(0, 0).await? {
            Some(held) => self
                .wait_for_other_voters(0, held + LOST_ENTRIES)
                .await?
                .is_some(),
            None => false,
        };
        self.cluster.lock().await.kill(&nodes).await?;
        self.update_tally(|tally| tally.kills += nodes.len() as u64);
        // Only the leader is certain to have every committed entry.
        if !has_advanced || self.leader().await != Some(leader) {
            snapshots
                .iter()
                .try_for_each(|snapshot| remove(&snapshot.copy))?;
            self.cluster.lock().await.start(&nodes)?;
            return Ok(StepOutcome::NoEffect(
                "the leader changed or stalled".to_owned(),
            ));
        }
        if witness == Witness::Restarts {
            self.restart_gracefully(leader).await?;
        }
        self.log(format_args!("rolling back nodes {nodes:?}"));
        try_join_all(snapshots.iter().map(|snapshot| self.start_on(snapshot))).await?;
        Ok(StepOutcome::Happened)
    }

    /// Starts copies of any nodes at other addresses, while one original is paused. The members must
    /// keep running, and keep their addresses.
    pub(super) async fn start_copies(
        &self,
        subset: Subset,
        pause: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        // A peer that still takes a member for absent after an earlier fault would accept its copy.
        if !self.wait_until_connected().await {
            let reason = "the members were not all connected";
            return Ok(StepOutcome::NoEffect(reason.to_owned()));
        }
        let nodes = subset.of(&self.cluster.lock().await.running());
        let snapshots = self.snapshot_disks(&nodes, "copy").await?;
        let cluster = self.cluster.lock().await;
        let paused = nodes.first().copied().unwrap_or_default();
        cluster.freeze(paused, STEP_TIMEOUT).await?;
        let copies = snapshots
            .iter()
            .map(|it| cluster.start_copy(it.node, &it.copy));
        let mut copies = copies.collect::<Result<Vec<_>, _>>()?;
        drop(cluster);
        self.log(format_args!(
            "started copies of nodes {nodes:?}, and paused node {paused}"
        ));
        sleep(pause).await;
        self.cluster.lock().await.thaw(paused)?;

        for copy in &mut copies {
            self.wait_for_rejection(copy).await?;
        }
        let members = self.client().await?.members().list().await;
        for member in members.iter().flatten() {
            if copies
                .iter()
                .any(|copy| copy.peer.address().to_string() == member.peer)
            {
                self.report_violation("I12", format!("a copy replaced node {}", member.id));
            }
        }
        drop(copies);
        snapshots
            .iter()
            .try_for_each(|snapshot| remove(&snapshot.copy))?;
        Ok(StepOutcome::Happened)
    }

    /// Waits until all running nodes are connected to each other. Returns `false` on timeout.
    async fn wait_until_connected(&self) -> bool {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            let cluster = self.cluster.lock().await;
            let running = cluster.running().len();
            let status_client = cluster.status_client();
            drop(cluster);
            if status_client.count_fully_connected().await == running {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Copies the directories of running nodes, each while its process is paused.
    async fn snapshot_disks(
        &self,
        nodes: &[u64],
        extension: &str,
    ) -> Result<Vec<DiskSnapshot>, HarnessError> {
        let cluster = self.cluster.lock().await;
        let mut snapshots = Vec::new();
        for node in nodes.iter().copied() {
            let directory = cluster
                .data_dir(node)
                .ok_or(HarnessError::NoNode { node })?;
            let copy = directory.with_extension(extension);
            cluster.freeze(node, STEP_TIMEOUT).await?;
            corruption::copy(directory, &copy).map_err(HarnessError::file(directory, "copy"))?;
            cluster.thaw(node)?;
            let directory = directory.to_owned();
            snapshots.push(DiskSnapshot {
                node,
                directory,
                copy,
            });
        }
        Ok(snapshots)
    }

    /// Restarts a node with SIGTERM, and waits until Raft runs on it.
    async fn restart_gracefully(&self, node: u64) -> Result<(), HarnessError> {
        let _claim = self.claim_node(node, Claim::Exclusive);
        let mut cluster = self.cluster.lock().await;
        cluster.terminate(&[node], STEP_TIMEOUT).await?;
        cluster.start(&[node])?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        let status_client = cluster.status_client();
        while !status_client
            .statuses()
            .await
            .iter()
            .any(|status| status.node == node)
        {
            if deadline < Instant::now() {
                return Err(cluster.not_ready(node, STEP_TIMEOUT));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a stopped node on the copy. If it refuses, starts it on its own directory again.
    async fn start_on(&self, snapshot: &DiskSnapshot) -> Result<(), HarnessError> {
        let DiskSnapshot {
            node,
            directory,
            copy,
        } = snapshot;
        let newer = directory.with_extension("new");
        let rename = |from, to| fs::rename(from, to).map_err(HarnessError::file(from, "move"));
        rename(directory, &newer)?;
        rename(copy, directory)?;
        let StartOutcome::Refused(line) = self.start_and_wait(*node).await? else {
            self.log(format_args!("node {node} caught up"));
            return remove(&newer);
        };
        self.log(format_args!("node {node} refused to start: {line}"));
        remove(directory)?;
        rename(&newer, directory)?;
        self.cluster.lock().await.start(&[*node])
    }

    async fn wait_for_rejection(&self, copy: &mut NodeProcess) -> Result<(), HarnessError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while copy.poll_exit()?.is_none() {
            if deadline < Instant::now() {
                self.report_violation("I12", format!("{} was not rejected", copy.name()));
                return copy.wait_or_kill(deadline).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.update_tally(|tally| tally.refused += 1);
        self.log(format_args!("{} exited: {}", copy.name(), copy.last_line()));
        Ok(())
    }
}

fn remove(directory: &Path) -> Result<(), HarnessError> {
    fs::remove_dir_all(directory).map_err(HarnessError::file(directory, "remove"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn subsets_are_all_the_non_empty_ones() {
        let subsets = (0..=u8::MAX).map(|bits| Subset(bits).of(&[4, 7]));

        let expected = [vec![4], vec![4, 7], vec![7]];
        assert_eq!(subsets.collect::<BTreeSet<_>>(), expected.into());
        assert_eq!(Subset(3).of(&[]), [0; 0]);
    }
}
