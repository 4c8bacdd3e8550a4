//! The beat of a run: again and again the leader is killed, of five nodes one more with it, and what was killed comes back.

use std::time::Duration;

use tokio::time::Instant;

use super::nodes::Nodes;
use super::view::KillStatus;
use crate::chaos::HarnessError;

const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// From kill to kill, as a part of the run and within bounds: several kills also in a short run.
const KILLS_PER_RUN: u32 = 6;
const KILL_PERIOD_MIN: Duration = Duration::from_secs(1);
const KILL_PERIOD_MAX: Duration = Duration::from_secs(5);
/// Who takes part is given time to see what comes of it.
const TIME_AFTER_INPUT: Duration = Duration::from_secs(20);

/// Where in its beat a run is.
#[derive(Debug)]
pub(super) struct Nemesis {
    period: Duration,
    until: Instant,
    step: Step,
    paused: bool,
    /// Since when a leader has been looked for in vain.
    leaderless_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// All is well until the next kill.
    Idle { next: Instant },
    /// What was killed at its time stays down for a while.
    Down { killed: Instant, until: Instant },
    /// It was started again.
    Restarting { killed: Instant },
}

impl Nemesis {
    /// From now on for this long.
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

    /// Whether the run is over.
    pub(super) fn is_finished(&self) -> bool {
        self.until <= Instant::now()
    }

    /// Goes on for a while at least.
    pub(super) fn extend(&mut self) {
        self.until = self.until.max(Instant::now() + TIME_AFTER_INPUT);
    }

    /// When the run is over.
    pub(super) fn until(&self) -> Instant {
        self.until
    }

    /// Pauses, or goes on.
    pub(super) fn toggle_pause(&mut self) -> &'static str {
        self.paused = !self.paused;
        if self.paused {
            "you paused the kills"
        } else {
            "you let the kills go on"
        }
    }

    /// Does what it is time for, and tells what is next.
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
        // After the last kill there is time to see that service resumed.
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
            if LEADER_TIMEOUT < since.elapsed() {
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
