//! The demo's kill schedule. It repeatedly kills the leader (and one follower in a cluster of 5),
//! then restarts the killed nodes. It never kills a node that the quorum needs.

use std::time::Duration;

use tokio::time::Instant;

use super::nodes::Nodes;
use super::view::KillStatus;
use crate::HarnessError;

const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time between kills is the run's duration divided by this, clamped to the limits below, so
/// that even a short run has several kills.
const KILLS_PER_RUN: u32 = 6;
const KILL_PERIOD_MIN: Duration = Duration::from_secs(1);
const KILL_PERIOD_MAX: Duration = Duration::from_secs(5);
/// Minimum time left in the run after a key press, so that the user can see the effect.
const TIME_AFTER_INPUT: Duration = Duration::from_secs(20);

/// The state of the kill schedule.
#[derive(Debug)]
pub(super) struct Nemesis {
    period: Duration,
    until: Instant,
    step: Step,
    paused: bool,
    /// When the current search for a leader first failed.
    leaderless_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Waiting for the next kill.
    Idle { next: Instant },
    /// The killed nodes stay down until `until`.
    Down { killed: Instant, until: Instant },
    /// The killed nodes were restarted and are not ready yet.
    Restarting { killed: Instant },
}

impl Nemesis {
    /// Starts a schedule that runs for `duration`.
    pub(super) fn start(duration: Duration) -> Self {
        let now = Instant::now();
        let period = (duration / KILLS_PER_RUN).clamp(KILL_PERIOD_MIN, KILL_PERIOD_MAX);
        Self {
            period,
            until: now + duration,
            step: Step::Idle {
                next: now + period / 2,
            },
            paused: false,
            leaderless_since: None,
        }
    }

    /// Returns whether the run's time is up.
    pub(super) fn is_finished(&self) -> bool {
        self.until <= Instant::now()
    }

    /// Extends the run so that at least `TIME_AFTER_INPUT` remains.
    pub(super) fn extend(&mut self) {
        self.until = self.until.max(Instant::now() + TIME_AFTER_INPUT);
    }

    /// Returns the time at which the run ends.
    pub(super) fn until(&self) -> Instant {
        self.until
    }

    /// Pauses or resumes the kills, and returns a message for the event log.
    pub(super) fn toggle_pause(&mut self) -> &'static str {
        self.paused = !self.paused;
        if self.paused {
            "automatic kills paused"
        } else {
            "automatic kills resumed"
        }
    }

    /// Performs the kill or restart that is due, if any, and returns the schedule's status.
    pub(super) async fn tick(&mut self, nodes: &mut Nodes<'_>) -> Result<KillStatus, HarnessError> {
        let now = Instant::now();
        match self.step {
            Step::Idle { next } => return self.tick_idle(next, nodes).await,
            Step::Down { killed, until } if until <= now => {
                nodes.start_killed()?;
                self.step = Step::Restarting { killed };
            }
            Step::Restarting { killed } if nodes.are_recovered() => {
                let next = (killed + self.period).max(now + self.period / 3);
                self.step = Step::Idle { next };
            }
            Step::Down { .. } | Step::Restarting { .. } => {}
        }
        Ok(if self.paused {
            KillStatus::Paused
        } else {
            KillStatus::Recovering
        })
    }

    async fn tick_idle(
        &mut self,
        next: Instant,
        nodes: &mut Nodes<'_>,
    ) -> Result<KillStatus, HarnessError> {
        let now = Instant::now();
        let postponed = Step::Idle {
            next: next.max(now + self.period / 2),
        };
        if self.paused {
            self.step = postponed;
            return Ok(KillStatus::Paused);
        }
        if nodes.spare() == 0 {
            self.step = postponed;
            return Ok(KillStatus::Unsafe);
        }
        // Leave time after the last kill to show that the cluster recovers.
        if self.until < next + self.period {
            self.step = postponed;
            return Ok(KillStatus::Finished);
        }
        if next <= now {
            self.kill(next, nodes).await?;
        }
        Ok(KillStatus::Next(next.saturating_duration_since(now)))
    }

    async fn kill(&mut self, next: Instant, nodes: &mut Nodes<'_>) -> Result<(), HarnessError> {
        let Some(leader) = nodes.leader().await else {
            let since = *self.leaderless_since.get_or_insert_with(Instant::now);
            if since.elapsed() > LEADER_TIMEOUT {
                return Err(HarnessError::NoLeader {
                    within: LEADER_TIMEOUT,
                    logs: nodes.cluster.directory().to_owned(),
                });
            }
            return Ok(());
        };
        self.leaderless_since = None;
        if !nodes.kill_leader(leader).await?.is_empty() {
            self.step = Step::Down {
                killed: next,
                until: Instant::now() + self.period / 3,
            };
        }
        Ok(())
    }
}
