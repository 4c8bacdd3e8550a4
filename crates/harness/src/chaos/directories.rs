//! Data directory faults: restarting a node on a stale, wiped or corrupt directory.
//!
//! A node that has lost its persisted vote or acknowledged entries must refuse to start, and its
//! error must say how to recover (I7, vote, log and snapshot never regress).

use std::fs;
use std::path::{Path, PathBuf};

use highwater_common::wire::{MemberBody, MemberRole};
use tokio::time::{Instant, sleep};

use super::context::{Claim, POLL_INTERVAL, RunContext, STEP_TIMEOUT, StepOutcome};
use super::corruption;
use super::schedule::{Damage, StaleRecovery, Victim};
use crate::HarnessError;

/// Recovery advice that a startup error must contain. The first is for a corrupt, incomplete or
/// stale directory. The second is for an empty one, if the reachable peers know the node only from
/// the log.
const RECOVERY_HINTS: [&str; 2] = ["replace the node with a new one", "join it as a new node"];

/// The result of starting a node on its directory.
pub(super) enum StartOutcome {
    /// The node exited with this last log line.
    Refused(String),
    /// The node became ready.
    Ready,
    /// The node neither exited nor became ready in time.
    TimedOut,
}

impl RunContext<'_> {
    /// Kills a node, damages its directory and restarts it. Replaces the node if it refuses to
    /// start.
    pub(super) async fn damage_directory(
        &self,
        victim: Victim,
        fault: Damage,
    ) -> Result<StepOutcome, HarnessError> {
        let _membership_guard = self.membership_lock.lock().await;
        let Some(held) = self.claim_victim(victim, Claim::Exclusive).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        let directory = self.kill_and_get_directory(node).await?;
        let failed = HarnessError::file(&directory, "corrupt");
        let description = match fault {
            Damage::Wiped => {
                fs::remove_dir_all(&directory).map(|()| "deleted its data directory".to_owned())
            }
            Damage::FlippedBits(seed) => {
                corruption::flip_bits(&directory, seed).map(|(file, flips)| {
                    self.update_tally(|tally| tally.flips += flips);
                    format!("flipped {flips} bits in {}", file.display())
                })
            }
            Damage::TornTail(seed) => corruption::tear_tail(&directory, seed)
                .map(|bytes| format!("destroyed the last {bytes} bytes of its database")),
        };
        let description = description.map_err(failed)?;
        self.log(format_args!("killed node {node} and {description}"));
        match self.start_and_wait(node).await? {
            StartOutcome::Refused(line) => {
                self.log(format_args!("node {node} refused to start: {line}"));
                self.replace(node).await?;
            }
            StartOutcome::Ready if fault == Damage::Wiped => {
                self.report_violation(
                    "I7",
                    format!("node {node} became ready although its data directory was deleted"),
                );
            }
            StartOutcome::Ready => {
                self.update_tally(|tally| tally.healed += 1);
                self.log(format_args!("node {node} restarted with its state intact"));
            }
            StartOutcome::TimedOut => {}
        }
        Ok(StepOutcome::Happened)
    }

    /// Restarts a node on a stale copy of its directory. The node is killed, copied, run until it
    /// has acknowledged more entries, killed again and restarted on the copy.
    ///
    /// No other fault runs concurrently, and all other voters hold the whole log first. The peers
    /// have therefore seen the node acknowledge more than the copy holds. Even if they forget that,
    /// no data is at risk, because they all have the entries that the node lost.
    pub(super) async fn old_directory(
        &self,
        victim: Victim,
        recovery: StaleRecovery,
    ) -> Result<StepOutcome, HarnessError> {
        let _membership_guard = self.membership_lock.lock().await;
        let Some(held) = self.claim_victim(victim, Claim::Exclusive).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        let directory = self.kill_and_get_directory(node).await?;
        let older = directory.with_extension("old");
        let newer = directory.with_extension("new");
        let failed = || HarnessError::file(&directory, "copy");
        corruption::copy(&directory, &older).map_err(failed())?;
        if !self.advance_log(node).await? {
            fs::remove_dir_all(&older).map_err(failed())?;
            self.cluster.lock().await.start(&[node])?;
            return Ok(StepOutcome::NoEffect(
                "the voters did not catch up in time".to_owned(),
            ));
        }
        fs::rename(&directory, &newer).map_err(failed())?;
        fs::rename(&older, &directory).map_err(failed())?;
        self.log(format_args!(
            "restarting node {node} on a stale copy of its data directory"
        ));
        let start = self.start_and_wait(node).await?;
        let StartOutcome::Refused(line) = start else {
            if matches!(start, StartOutcome::Ready) {
                self.update_tally(|tally| tally.healed += 1);
            }
            fs::remove_dir_all(&newer).map_err(failed())?;
            return Ok(StepOutcome::Happened);
        };
        self.log(format_args!("node {node} refused to start: {line}"));
        if recovery == StaleRecovery::PutBack {
            fs::remove_dir_all(&directory).map_err(failed())?;
            fs::rename(&newer, &directory).map_err(failed())?;
            self.cluster.lock().await.start(&[node])?;
        } else {
            fs::remove_dir_all(&newer).map_err(failed())?;
            self.replace(node).await?;
        }
        Ok(StepOutcome::Happened)
    }

    /// Restarts a killed node until it has acknowledged a new entry, kills it again, and waits
    /// until the other voters hold every entry that it could have. Returns `false` on timeout.
    async fn advance_log(&self, node: u64) -> Result<bool, HarnessError> {
        let Some(held) = self.wait_for_other_voters(node, 0).await? else {
            return Ok(false);
        };
        self.cluster.lock().await.start(&[node])?;
        let more = self.wait_for_match_index(node, held + 1).await?;
        self.kill_and_get_directory(node).await?;
        Ok(more && self.wait_for_other_voters(node, held + 1).await?.is_some())
    }

    async fn kill_and_get_directory(&self, node: u64) -> Result<PathBuf, HarnessError> {
        let mut cluster = self.cluster.lock().await;
        cluster.kill(&[node]).await?;
        self.update_tally(|tally| tally.kills += 1);
        let directory = cluster.data_dir(node).map(Path::to_owned);
        directory.ok_or(HarnessError::NoNode { node })
    }

    /// Starts a node and waits until it is ready or exits.
    pub(super) async fn start_and_wait(&self, node: u64) -> Result<StartOutcome, HarnessError> {
        self.cluster.lock().await.start(&[node])?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            let mut cluster = self.cluster.lock().await;
            let exit = cluster.poll_exit(node)?;
            let status_client = cluster.status_client();
            drop(cluster);
            if let Some((status, line)) = exit {
                self.update_tally(|tally| tally.refused += 1);
                if status.code() != Some(1)
                    || !RECOVERY_HINTS.iter().any(|hint| line.contains(hint))
                {
                    let text = format!(
                        "node {node} refused to start without exit code 1 and recovery advice: {line}"
                    );
                    self.report_violation("I7", text);
                }
                return Ok(StartOutcome::Refused(line));
            }
            if status_client.is_ready(node).await {
                return Ok(StartOutcome::Ready);
            }
            sleep(POLL_INTERVAL).await;
        }
        let text = format!("node {node} neither became ready nor exited within {STEP_TIMEOUT:?}");
        self.report_violation("I10", text);
        Ok(StartOutcome::TimedOut)
    }

    /// Waits until the leader reports a match index of at least `index` for `node`.
    async fn wait_for_match_index(&self, node: u64, index: u64) -> Result<bool, HarnessError> {
        let holds = |members: &[MemberBody]| {
            let mut own = members.iter().filter(|member| member.id == node);
            own.any(|member| member.match_index.is_some_and(|matched| index <= matched))
        };
        Ok(self.wait_for_members(holds).await?.is_some())
    }

    /// Waits until all voters except `node` reach a target index, and returns it. The target is
    /// their highest match index at the first poll, but at least `least`.
    pub(super) async fn wait_for_other_voters(
        &self,
        node: u64,
        least: u64,
    ) -> Result<Option<u64>, HarnessError> {
        let mut wanted = None;
        let hold = |members: &[MemberBody]| {
            let others = members.iter().filter(|member| member.id != node);
            let voters = others.filter(|member| member.role != MemberRole::Learner);
            let held: Option<Vec<u64>> = voters.map(|member| member.match_index).collect();
            let Some(held) = held else {
                return false;
            };
            let Some(&most) = held.iter().max() else {
                return false;
            };
            let wanted = *wanted.get_or_insert(most.max(least));
            held.iter().all(|index| wanted <= *index)
        };
        Ok(self.wait_for_members(hold).await?.and(wanted))
    }

    /// Polls the member list until `wanted` accepts it. Returns `None` on timeout.
    async fn wait_for_members(
        &self,
        mut wanted: impl FnMut(&[MemberBody]) -> bool,
    ) -> Result<Option<()>, HarnessError> {
        let client = self.client().await?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(members) = client.members().list().await
                && wanted(&members)
            {
                return Ok(Some(()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }
}
