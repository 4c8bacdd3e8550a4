//! Executes the fault schedule. The four lanes run concurrently, and each finishes one step before
//! it starts the next.
//!
//! A step lasts as long as the event that it waits for, such as a membership change, so the
//! schedule cannot be one timed list. A lane claims a node, so that two faults do not conflict on
//! it.

use std::time::Duration;

use futures::future::Either;
use tokio::time::{Instant, sleep};

use super::ChaosInjection;
use super::context::{RunContext, StepOutcome};
use super::kind::Lane;
use super::schedule::{Fault, Step};
use crate::{DiskAction, HarnessError};

/// Maximum extra time for a lane in which a selected kind has not taken effect yet. A slow machine
/// needs longer for a round.
const OVERTIME_MAX: Duration = Duration::from_secs(120);

impl RunContext<'_> {
    /// Runs all lanes until the duration has passed and every selected kind has taken effect, or
    /// until `OVERTIME_MAX` has passed too.
    pub(super) async fn run_lanes(&self) -> Result<(), HarnessError> {
        let [processes, links, host, members] = Lane::ALL.map(|lane| self.run_lane(lane));
        // Box the futures, which are large.
        tokio::try_join!(
            Box::pin(processes),
            Box::pin(links),
            Box::pin(host),
            Box::pin(members),
        )?;
        Ok(())
    }

    async fn run_lane(&self, lane: Lane) -> Result<(), HarnessError> {
        for step in self.plan.schedule.lane(lane) {
            if self.is_lane_finished(lane) {
                break;
            }
            sleep(step.pause).await;
            self.coverage.borrow_mut().record_attempt(step.kind);
            let outcome = match self.plan.injection {
                ChaosInjection::Idle => {
                    StepOutcome::NoEffect("--plant idle skips every fault".to_owned())
                }
                _ => self.inject(step).await?,
            };
            match outcome {
                StepOutcome::Happened => self.coverage.borrow_mut().record_effect(step.kind),
                StepOutcome::NoEffect(reason) => {
                    self.log(format_args!("{} had no effect: {reason}", step.kind));
                }
            }
        }
        Ok(())
    }

    fn is_lane_finished(&self, lane: Lane) -> bool {
        let end = self.started + self.plan.schedule.duration;
        let is_missing = self.missing().iter().any(|kind| kind.lane() == lane);
        let overtime = if is_missing && self.plan.injection != ChaosInjection::Idle {
            OVERTIME_MAX
        } else {
            Duration::ZERO
        };
        end + overtime <= Instant::now()
    }

    async fn inject(&self, Step { fault, lasts, .. }: Step) -> Result<StepOutcome, HarnessError> {
        // These faults are safe only while no other fault is active.
        let _guard = match fault {
            Fault::OldDirectory(..) | Fault::Rollback(..) | Fault::Copies(_) => {
                Either::Left(self.step_lock.write().await)
            }
            _ => Either::Right(self.step_lock.read().await),
        };
        match fault {
            Fault::Kill(victim) => self.kill(victim, lasts).await,
            Fault::KillAll => self.kill_all(lasts).await,
            Fault::Terminate(victim) => self.terminate(victim, lasts).await,
            Fault::FailingSync(victim, call, nth) => {
                self.failing_sync(victim, call, nth, lasts).await
            }
            Fault::FullDisk(victim) => self.full_disk(victim, lasts).await,
            Fault::OldDirectory(victim, recovery) => self.old_directory(victim, recovery).await,
            Fault::Rollback(subset, witness) => self.roll_back(subset, witness).await,
            Fault::Copies(subset) => self.start_copies(subset, lasts).await,
            Fault::Damage(victim, damage) => self.damage_directory(victim, damage).await,
            Fault::Links(scope, fault) => self.fault_links(scope, fault, lasts).await,
            Fault::Firewall(scope, fault) => self.fault_connections(scope, fault, lasts).await,
            Fault::LostReplies(every) => self.lost_replies(every, lasts).await,
            Fault::Stop(victim) => self.stop(victim, lasts).await,
            Fault::SlowSync(victim, delay_ms) => {
                self.stall_syncs(victim, DiskAction::Slow(delay_ms), lasts)
                    .await
            }
            Fault::HungSync(victim) => self.stall_syncs(victim, DiskAction::Hang, lasts).await,
            Fault::Clock(victim, seconds) => self.skew_clock(victim, seconds, lasts).await,
            Fault::MemberAdd => self.member_add().await,
            Fault::MemberRemove(victim) => self.member_remove(victim).await,
            Fault::MemberReplace(victim) => self.member_replace(victim).await,
            Fault::Backup(victim) => self.backup(victim).await,
            Fault::MoveLeader => self.move_leader().await,
        }
    }
}
