//! Operator actions during a chaos run: adding, removing and replacing members, and transferring
//! leadership.

use std::cell::Cell;

use highwater_client::{Client, ClientError};
use highwater_common::wire::{MemberBody, MemberRole};
use tokio::time::{Instant, sleep};

use super::context::{
    Claim, ClaimGuard, POLL_INTERVAL, RunContext, STEP_TIMEOUT, StepOutcome, describe_exit,
};
use super::schedule::Victim;
use crate::HarnessError;

/// Text that the last log line of a removed node must contain.
const REMOVED: &str = "was removed from its cluster";

impl RunContext<'_> {
    /// Retries a request until it succeeds, because the nodes that it needs may be down for a
    /// while. Reports a liveness violation (I10) after `STEP_TIMEOUT`.
    async fn retry<T>(
        &self,
        description: &str,
        request: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<StepOutcome, HarnessError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            // Build a new client for each attempt, because the set of nodes changes.
            let client = self.client().await?;
            let Err(error) = request(&client).await else {
                return Ok(StepOutcome::Happened);
            };
            if deadline < Instant::now() {
                let text =
                    format!("{description} did not succeed within {STEP_TIMEOUT:?}: {error}");
                self.report_violation("I10", text.clone());
                return Ok(StepOutcome::NoEffect(text));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Joins a new learner and starts workers against it. The returned guard keeps other steps from
    /// removing or damaging the node before it is promoted, which would make the promotion wait
    /// forever.
    async fn join(&self) -> Result<Option<ClaimGuard<'_>>, HarnessError> {
        let number = self.cluster.lock().await.start_join()?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            let mut cluster = self.cluster.lock().await;
            if let Some(node) = cluster.poll_join(number).await? {
                let held = self.claim_node(node, Claim::Shared);
                let api = cluster.api_address(node);
                let protocols = cluster.protocol_addresses(node);
                drop(cluster);
                self.update_tally(|tally| tally.joined += 1);
                if let Some(api) = api {
                    self.workload.add_node(node, api, &protocols).await?;
                }
                return Ok(Some(held));
            }
            drop(cluster);
            sleep(POLL_INTERVAL).await;
        }
        self.report_violation(
            "I10",
            format!("a new node could not join within {STEP_TIMEOUT:?}"),
        );
        Ok(None)
    }

    /// Stops the workers and the process of a node that has left the cluster, and stops tracking
    /// it.
    async fn forget(&self, node: u64) -> Result<(), HarnessError> {
        self.workload.remove_node(node);
        let mut cluster = self.cluster.lock().await;
        cluster.kill(&[node]).await?;
        cluster.forget(node);
        self.update_tally(|tally| tally.left += 1);
        Ok(())
    }

    /// Replaces a permanently failed node with a new one. The caller must have held
    /// `membership_lock` since before it damaged the node, so that no other voter is removed in the
    /// meantime.
    pub(super) async fn replace(&self, old: u64) -> Result<(), HarnessError> {
        if let Some(held) = self.join().await? {
            let new = held.node;
            self.log(format_args!("replacing failed node {old} with node {new}"));
            let description = format!("replacing node {old} with node {new}");
            self.retry(&description, async |client| {
                client.members().replace(old, new).await
            })
            .await?;
        }
        self.forget(old).await
    }

    /// Waits for a removed node to exit, and checks that it gave its removal as the reason.
    async fn await_removed_exit(&self, node: u64) -> Result<(), HarnessError> {
        match self.wait_for_exit(node, STEP_TIMEOUT).await? {
            Some((Some(1), line)) if line.contains(REMOVED) => {}
            Some((code, line)) => {
                let code = describe_exit(code);
                let text = format!(
                    "removed node {node} exited with {code}, but must exit with code 1 and report its removal: {line}"
                );
                self.report_violation("I12", text);
            }
            None => {
                self.report_violation("I12", format!("node {node} kept running after its removal"));
            }
        }
        self.forget(node).await
    }

    pub(super) async fn member_add(&self) -> Result<StepOutcome, HarnessError> {
        let _membership_guard = self.membership_lock.lock().await;
        if self.has_voters_to_spare().await? {
            self.remove(Victim::Other(0)).await?;
        }
        self.add().await
    }

    pub(super) async fn member_remove(&self, victim: Victim) -> Result<StepOutcome, HarnessError> {
        let _membership_guard = self.membership_lock.lock().await;
        if !self.has_voters_to_spare().await? {
            self.add().await?;
        }
        self.remove(victim).await
    }

    /// Returns whether there are more voters than the planned cluster size. A node that lost its
    /// directory counts as a voter until it is replaced.
    async fn has_voters_to_spare(&self) -> Result<bool, HarnessError> {
        let voters = Cell::new(0);
        let listed = async |client: &Client| {
            let members = client.members().list().await?;
            let is_voter = |member: &&MemberBody| member.role != MemberRole::Learner;
            voters.set(members.iter().filter(is_voter).count());
            Ok(())
        };
        self.retry("listing the members", listed).await?;
        Ok(usize::try_from(self.plan.size.nodes()).is_ok_and(|planned| planned < voters.get()))
    }

    async fn add(&self) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.join().await? else {
            return Ok(StepOutcome::NoEffect(
                "the new node could not join".to_owned(),
            ));
        };
        let node = held.node;
        self.log(format_args!("node {node} joined; promoting it to voter"));
        let description = format!("promoting node {node}");
        let promoted = async |client: &Client| client.members().promote(node).await;
        self.retry(&description, promoted).await
    }

    async fn remove(&self, victim: Victim) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_victim(victim, Claim::Exclusive).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        self.log(format_args!("removing node {node}"));
        let description = format!("removing node {node}");
        let removed = async |client: &Client| client.members().remove(node).await;
        let outcome = self.retry(&description, removed).await?;
        if outcome == StepOutcome::Happened {
            self.await_removed_exit(node).await?;
        }
        Ok(outcome)
    }

    pub(super) async fn member_replace(&self, victim: Victim) -> Result<StepOutcome, HarnessError> {
        let _membership_guard = self.membership_lock.lock().await;
        let Some(held) = self.claim_victim(victim, Claim::Exclusive).await else {
            return Ok(StepOutcome::no_victim());
        };
        let Some(joined) = self.join().await? else {
            return Ok(StepOutcome::NoEffect(
                "the new node could not join".to_owned(),
            ));
        };
        let old = held.node;
        let new = joined.node;
        self.log(format_args!("replacing running node {old} with node {new}"));
        let description = format!("replacing node {old} with node {new}");
        let replaced = async |client: &Client| client.members().replace(old, new).await;
        let outcome = self.retry(&description, replaced).await?;
        if outcome == StepOutcome::Happened {
            self.await_removed_exit(old).await?;
        }
        Ok(outcome)
    }

    pub(super) async fn move_leader(&self) -> Result<StepOutcome, HarnessError> {
        self.log("transferring leadership");
        let moved = async |client: &Client| client.transfer_leader(None).await;
        self.retry("transferring leadership", moved).await
    }
}
