//! The recovery check at the end of a chaos run.
//!
//! After all faults are lifted, every node must serve requests (I10, liveness) and all members must
//! reach the same state (I8, determinism). Missing the deadline is a violation.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::{Client, Grant};
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::MemberBody;
use tokio::time::{Instant, sleep};

use super::ChaosInjection;
use super::context::{Finding, POLL_INTERVAL, RunContext};
use crate::HarnessError;
use crate::cluster::LocalCluster;
use crate::recorded_run::RecordedRun;

/// Time allowed for recovery. Covers restarts, elections and a snapshot transfer on a busy machine,
/// yet is short enough for a user to wait.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

impl RunContext<'_> {
    /// Lifts all faults, restarts all nodes, and checks that the cluster recovers. Runs the latency
    /// and firewall checks once the nodes are ready. Returns the time that the recovery took.
    pub(super) async fn check_recovery(&self) -> Result<Duration, HarnessError> {
        let started = Instant::now();
        let mut cluster = self.cluster.lock().await;
        self.lift_faults(&cluster)?;
        let ids = cluster.ids();
        for node in &ids {
            cluster.thaw(*node)?;
        }
        cluster.start(&ids)?;
        let nodes = NodeEndpoints {
            urls: ids.iter().copied().zip(cluster.urls()).collect(),
            recorded: self.workload.recorded,
        };
        drop(cluster);
        self.log(format_args!(
            "all faults lifted; waiting for nodes {ids:?} to recover"
        ));
        self.wait_until_ready().await;
        self.check_protocols_grant(&ids).await;
        let ready = Instant::now();
        // After a violation, latency may not be the only fault.
        if self.findings.borrow().is_empty() {
            self.check_grants_under_latency(&nodes).await?;
        }
        self.check_grants_behind_firewall(&nodes).await?;
        // The latency and firewall checks do not count as recovery time.
        let started = started + ready.elapsed();
        let deadline = started + RECOVERY_TIMEOUT;
        nodes.recorded.stop_workers().await?;
        let sequences = self.workload.sequences();
        let mut findings = Vec::new();
        let grant = nodes
            .final_leases(sequences, deadline, &mut findings)
            .await?;
        if self.plan.injection == ChaosInjection::Duplicate
            && let Some((grant, sequence)) = grant
        {
            self.log("injecting a duplicate: recording the last grant twice");
            nodes.recorded.record_duplicate(&grant, &sequence).await;
        }
        let members = wait_for_convergence(&self.client().await?, deadline, &mut findings).await;
        let members: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
        if !members.is_empty() && members != ids.iter().copied().collect() {
            let text = format!("nodes {ids:?} are running, but the members are {members:?}");
            findings.push(Finding::new("I12", text));
        }
        nodes
            .final_reads(sequences, deadline, &mut findings)
            .await?;
        for finding in findings {
            self.report_violation(finding.invariant, finding.text);
        }
        Ok(started.elapsed())
    }

    /// Lifts all link and disk faults.
    pub(super) fn lift_faults(&self, cluster: &LocalCluster) -> Result<(), HarnessError> {
        if let Some(network) = cluster.network() {
            network.heal();
        }
        self.disks.lift_all(cluster)
    }

    /// Waits until all nodes are ready. Reports a violation after `RECOVERY_TIMEOUT`.
    pub(super) async fn wait_until_ready(&self) {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let status_client = self.cluster.lock().await.status_client();
            let Some(unready) = status_client.first_unready().await else {
                return;
            };
            if deadline < Instant::now() {
                let line = self.cluster.lock().await.last_line(unready);
                let line = line.unwrap_or_default();
                let text =
                    format!("node {unready} was not ready after {RECOVERY_TIMEOUT:?}: {line}");
                self.report_violation("I10", text);
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The id and URL of each node, and the run that records the requests to them.
pub(super) struct NodeEndpoints<'a> {
    pub(super) urls: Vec<(u64, String)>,
    pub(super) recorded: &'a RecordedRun,
}

impl NodeEndpoints<'_> {
    /// Leases from every sequence through every node, retrying until the deadline, and records the
    /// results. Returns the last grant.
    pub(super) async fn final_leases(
        &self,
        sequences: &[SequenceName],
        deadline: Instant,
        findings: &mut Vec<Finding>,
    ) -> Result<Option<(Grant, SequenceName)>, HarnessError> {
        let mut last = None;
        for ((node, url), sequence) in self.node_sequence_pairs(sequences) {
            let name = format!("last-{node}");
            let worker = self.recorded.worker(name, *node, &[url], sequence)?;
            loop {
                let error = match worker.lease(RangeCount::ONE).await {
                    Ok(grant) => {
                        last = Some((grant, sequence.clone()));
                        break;
                    }
                    Err(error) => error,
                };
                if deadline < Instant::now() {
                    let text = format!("cannot lease from {sequence} through node {node}: {error}");
                    findings.push(Finding::new("I10", text));
                    break;
                }
            }
        }
        Ok(last)
    }

    /// Reads every high-water mark through every node, retrying until the deadline, and records
    /// each as a final read.
    pub(super) async fn final_reads(
        &self,
        sequences: &[SequenceName],
        deadline: Instant,
        findings: &mut Vec<Finding>,
    ) -> Result<(), HarnessError> {
        for ((node, url), sequence) in self.node_sequence_pairs(sequences) {
            let name = format!("last-{node}");
            let worker = self.recorded.worker(name, *node, &[url], sequence)?;
            while let Err(error) = worker.read_finally().await {
                if deadline < Instant::now() {
                    let text = format!("cannot read {sequence} through node {node}: {error}");
                    findings.push(Finding::new("I10", text));
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn node_sequence_pairs<'a>(
        &'a self,
        sequences: &'a [SequenceName],
    ) -> impl Iterator<Item = (&'a (u64, String), &'a SequenceName)> {
        let nodes = self.urls.iter();
        nodes.flat_map(move |node| sequences.iter().map(move |sequence| (node, sequence)))
    }
}

/// Waits until all members have applied the same index, then checks that their state hashes match
/// (I8, determinism). Returns the members.
pub(super) async fn wait_for_convergence(
    client: &Client,
    deadline: Instant,
    findings: &mut Vec<Finding>,
) -> Vec<MemberBody> {
    loop {
        let status = client.cluster().await;
        let members = status.map(|status| status.members).unwrap_or_default();
        let indexes: BTreeSet<_> = members.iter().map(|member| member.applied_index).collect();
        if indexes.len() == 1 && !indexes.contains(&None) {
            let hashes = members.iter().map(|member| &member.state_hash);
            if hashes.collect::<BTreeSet<_>>().len() > 1 {
                let text = format!("replicas diverged after applying the same log: {members:?}");
                findings.push(Finding::new("I8", text));
            }
            return members;
        }
        if deadline < Instant::now() {
            let text =
                format!("the members did not converge within {RECOVERY_TIMEOUT:?}: {members:?}");
            findings.push(Finding::new("I10", text));
            return members;
        }
        sleep(POLL_INTERVAL).await;
    }
}
