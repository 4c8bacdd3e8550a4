//! Process faults of a chaos run: SIGKILL, SIGTERM and SIGSTOP.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

use super::context::{Claim, RunContext, STEP_TIMEOUT, StepOutcome, describe_exit};
use super::schedule::Victim;
use crate::HarnessError;

impl RunContext<'_> {
    pub(super) async fn kill(
        &self,
        victim: Victim,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_for_kill(victim).await else {
            return Ok(StepOutcome::no_victim());
        };
        let role = match victim {
            Victim::Leader => "leader",
            Victim::Other(_) => "follower",
        };
        self.log(format_args!("killing node {} ({role})", held.node));
        self.cluster.lock().await.kill(&[held.node]).await?;
        self.update_tally(|tally| tally.kills += 1);
        sleep(lasts).await;
        self.cluster.lock().await.start(&[held.node])?;
        Ok(StepOutcome::Happened)
    }

    /// Kills all nodes at once, as in a power outage. Lifts disk faults before the restart, as a
    /// reboot would.
    pub(super) async fn kill_all(&self, lasts: Duration) -> Result<StepOutcome, HarnessError> {
        let mut cluster = self.cluster.lock().await;
        let running = cluster.running();
        self.log(format_args!("killing all nodes: {running:?}"));
        cluster.kill(&running).await?;
        self.update_tally(|tally| tally.kills += running.len() as u64);
        // Hold the cluster lock, so that no other step starts a node.
        sleep(lasts).await;
        self.disks.lift_all(&cluster)?;
        cluster.start(&running)?;
        Ok(StepOutcome::Happened)
    }

    pub(super) async fn terminate(
        &self,
        victim: Victim,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_victim(victim, Claim::Exclusive).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        self.log(format_args!("sending SIGTERM to node {node}"));
        self.cluster.lock().await.signal(node, Signal::TERM)?;
        let outcome = match self.wait_for_exit(node, STEP_TIMEOUT).await? {
            Some((Some(0), _)) => StepOutcome::Happened,
            Some((code, line)) => {
                let code = describe_exit(code);
                let text = format!("node {node} exited with {code} on SIGTERM: {line}");
                self.report_violation("I10", text);
                StepOutcome::Happened
            }
            None => {
                let text = format!("node {node} did not exit within {STEP_TIMEOUT:?} of SIGTERM");
                self.report_violation("I10", text);
                self.cluster.lock().await.kill(&[node]).await?;
                StepOutcome::Happened
            }
        };
        sleep(lasts).await;
        self.cluster.lock().await.start(&[node])?;
        Ok(outcome)
    }

    pub(super) async fn stop(
        &self,
        victim: Victim,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_victim(victim, Claim::Shared).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        self.log(format_args!("pausing node {node} for {lasts:?}"));
        let frozen = self.cluster.lock().await.freeze(node, STEP_TIMEOUT).await;
        sleep(lasts).await;
        // The node may have been killed in the meantime, in which case this has no effect.
        self.cluster.lock().await.thaw(node)?;
        frozen.map(|()| StepOutcome::Happened)
    }
}
