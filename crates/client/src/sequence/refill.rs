//! The refill task. Each handle has one, which leases one range at a time, ahead of demand.
//!
//! The task wakes when the buffer runs low, leases a range through the client and puts it into the
//! buffer. Callers do not see failures while ids remain. A waiting caller receives a transient
//! error once it has waited for the client's deadline, and receives a rejection or a fencing error
//! immediately.
//!
//! For a [reserve](super::reserve), the task also reads the sequence and leases top-ups. No caller
//! needs those yet, so none receives a failed read or a rejected top-up.

use std::collections::BTreeSet;
use std::future::{Future, pending};
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use highwater_common::sequence::RangeCount;
use highwater_common::wire::{Problem, ProblemOutcome, Urgency};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::sleep_until;

use super::buffer::Piece;
use super::reserve::{Need, Reading, Reserve, Shortfall};
use super::size::Sizer;
use super::supply::{Supply, Waiter};
use super::{NextError, telemetry};
use crate::api::reads::Consistency;
use crate::attempt::last_error::is_error_response;
use crate::cluster::nodes::with_jitter;
use crate::types::error::ClientError;
use crate::types::grant::Grant;

/// The backoff after the first failure. It is short because the failed call has already retried
/// every node for its whole deadline.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// The longest backoff, used only while no caller is waiting. A new waiter interrupts it.
/// Test: `empty_handle_reports_outage_and_recovers`.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How often a lease may shrink to fit a limit, a quota or the rest of a sequence. The last attempt
/// requests one id. After that, the caller gets the rejection.
/// Test: `handle_uses_sequence_up_to_its_last_id`.
const SMALLER_LEASES_MAX: u32 = 5;
/// The divisor for a lease that competes with other workers for a rate quota.
const CONTENDED_DIVISOR: u32 = 4;
/// How long a waiter outlasts its deadline if no cause is known yet. The lease that it triggered
/// started a moment later, and is about to fail with the cause.
const ERROR_GRACE: Duration = Duration::from_millis(20);

/// The state of one handle's refill task.
#[derive(Debug)]
pub(super) struct Refill {
    supply: Arc<Supply>,
    sizer: Sizer,
    /// The highest id granted so far.
    highest: Option<u64>,
    /// How many changes to the sequence the last lease accounted for.
    changes: u64,
    /// `None` unless the last lease failed with a transient error.
    failures: Option<Failures>,
    /// The causes of a short reserve that have been logged.
    logged: BTreeSet<Shortfall>,
    /// Whether the start of an outage has been logged, and its end has not.
    has_logged_outage: bool,
}

/// A run of consecutive leases that failed with transient errors.
#[derive(Debug)]
struct Failures {
    last: ClientError,
    count: u32,
}

/// The next step after a failed lease.
#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// Lease again.
    Retry,
    /// Stop until a caller requests ids again.
    Idle,
}

impl Refill {
    pub(super) fn new(supply: Arc<Supply>, sizer: Sizer) -> Self {
        Self {
            supply,
            sizer,
            highest: None,
            changes: 0,
            failures: None,
            logged: BTreeSet::new(),
            has_logged_outage: false,
        }
    }

    /// Refills the buffer on demand until the handle is closed. Returns a range that arrived after
    /// the close, if any.
    pub(super) async fn run(mut self, mut closing: oneshot::Receiver<()>) -> Option<Piece> {
        let supply = Arc::clone(&self.supply);
        loop {
            tokio::select! {
                _ = &mut closing => return None,
                () = supply.wait_for_demand() => {}
            }
            supply.record_remaining_time();
            self.update_reserve(None, |reserve, _| reserve.take_shortfall());
            while supply.need().or_else(|| supply.finish_refill()).is_some() {
                let slot = tokio::select! {
                    biased;
                    slot = wait_for_slot(&supply) => slot,
                    _ = &mut closing => return None,
                };
                // Without the claim, each caller would wake this task from its backoff.
                supply.stock().buffer().claim_refill();
                // Callers may have changed the buffer during the wait.
                let Some(need) = supply.need() else {
                    continue;
                };
                // Finish a lease in flight even if the handle closes, so that `close` can report
                // its ids as unused.
                let fetched = match need {
                    Need::Read => tokio::select! {
                        _ = &mut closing => return None,
                        () = self.read() => Ok(None),
                    },
                    Need::Range => self.fetch(None).await,
                    Need::TopUp(count) => self.fetch(Some(count)).await,
                };
                drop(slot);
                supply.record_remaining_time();
                match fetched {
                    Ok(None) => {}
                    Ok(unused) => return unused,
                    Err(error) => {
                        let next_step = tokio::select! {
                            _ = &mut closing => return None,
                            next_step = self.back_off(error) => next_step,
                        };
                        if next_step == NextStep::Idle {
                            supply.cancel_refill();
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Reads the sequence, and sets the target of the reserve.
    async fn read(&mut self) {
        let supply = Arc::clone(&self.supply);
        let failure = self.failures.as_ref().map(|failures| failures.last.clone());
        let reads = supply.client().reads(Consistency::Local);
        let status = reads.status_with(supply.sequence(), Urgency::Optional);
        let status = run_with_waiter_timeouts(&supply, failure, status).await;
        self.pause_after_quota(status.as_ref().err());
        let reading = match &status {
            Ok(status) if status.time.is_some() => Reading::TimeBased,
            Ok(status) => Reading::Counter {
                remaining: status.remaining.get().unwrap_or(u64::MAX),
            },
            Err(_) => Reading::Failed,
        };
        self.update_reserve(status.err().as_ref(), |reserve, _| {
            reserve.record_read(reading)
        });
    }

    fn pause_after_quota(&self, error: Option<&ClientError>) {
        if error.and_then(ClientError::rejection_code) == Some("quota") {
            self.supply.client().shared().slots.pause();
        }
    }

    /// Updates the reserve, and logs the first time that each cause limits it.
    fn update_reserve(
        &mut self,
        error: Option<&ClientError>,
        update: impl FnOnce(&mut Reserve, u64) -> Option<Shortfall>,
    ) {
        let update = |reserve: &mut Reserve, left| Some((update(reserve, left)?, reserve.target()));
        if let Some((cause, target)) = self.supply.stock().with_reserve(update)
            && self.logged.insert(cause)
        {
            telemetry::warn_of_shortfall(self.supply.sequence(), cause, target, error);
        }
    }

    /// Leases a range of the usual size, or a `top_up` of up to that many ids, and puts it into the
    /// buffer. Returns the range instead if the handle was closed in the meantime.
    async fn fetch(&mut self, top_up: Option<u64>) -> Result<Option<Piece>, ClientError> {
        let supply = Arc::clone(&self.supply);
        let started = Instant::now();
        let version = supply.version();
        if mem::replace(&mut self.changes, version.changes) != version.changes {
            self.sizer.forget_limit();
        }
        let failure = self.failures.as_ref().map(|failures| failures.last.clone());
        let (count, urgency) = match top_up {
            Some(wanted) => (self.sizer.top_up(started, wanted), Urgency::Optional),
            None => (self.next_range_size(started), Urgency::Needed),
        };
        let leased = run_with_waiter_timeouts(&supply, failure, self.lease(count, urgency));
        let grant = match leased.await {
            Ok(grant) => grant,
            // The error may predate the change, so try again.
            Err(ClientError::Refused { .. }) if supply.version() != version => return Ok(None),
            // The next range is due immediately, and shows whether the cause lasts.
            Err(error @ ClientError::Refused { .. }) if top_up.is_some() => {
                self.pause_after_quota(Some(&error));
                self.update_reserve(Some(&error), Reserve::record_rejection);
                return Ok(None);
            }
            Err(error) => {
                if error
                    .problem()
                    .is_some_and(|problem| problem.code == "retired")
                {
                    supply.discard();
                }
                return Err(error);
            }
        };
        telemetry::record_lease(supply.sequence(), grant.count(), started.elapsed());
        if mem::take(&mut self.has_logged_outage) {
            telemetry::log_end_of_outage(supply.sequence());
        }
        if self.failures.take().is_some() {
            self.sizer
                .restart_measurement(Instant::now(), supply.used());
        }
        self.sizer.record_grant(Instant::now());
        self.highest = Some(grant.last());
        supply.last_error().record_success();
        let range = Piece {
            first: grant.first(),
            increment: grant.increment(),
            count: grant.count(),
        };
        let plan = top_up
            .is_none()
            .then(|| self.sizer.plan(started, range.count));
        let late = supply.put(range, grant.id_form(), plan, version).err();
        if top_up.is_some() && late.is_none() {
            self.update_reserve(None, Reserve::record_top_up);
        }
        Ok(late)
    }

    fn next_range_size(&mut self, now: Instant) -> RangeCount {
        let used = self.supply.used();
        // The usage rate during an outage does not reflect demand, so the size then stays.
        if self.failures.is_none() {
            self.sizer.next(now, used);
        }
        self.sizer.cover(now, used, self.supply.start_lease())
    }

    /// Leases `count` ids, or fewer if a limit, a quota or the end of the sequence requires it.
    async fn lease(&mut self, count: RangeCount, urgency: Urgency) -> Result<Grant, ClientError> {
        let mut unknown = None;
        match self
            .shrink_until_granted(count, urgency, &mut unknown)
            .await
        {
            Err(error) if error.outcome() == ProblemOutcome::NotApplied => {
                Err(unknown.unwrap_or(error))
            }
            done => done,
        }
    }

    /// Stores in `unknown` the error of a larger lease that may have been applied.
    async fn shrink_until_granted(
        &mut self,
        mut count: RangeCount,
        urgency: Urgency,
        unknown: &mut Option<ClientError>,
    ) -> Result<Grant, ClientError> {
        let client = self.supply.client().clone();
        let sequence = self.supply.sequence().clone();
        let mut tries_left = SMALLER_LEASES_MAX;
        loop {
            let last_error = self.supply.last_error();
            let leased =
                client.lease_for_refill(&sequence, count, urgency, self.highest, last_error);
            let error = match leased.await {
                Err(error) if tries_left > 0 => error,
                done => return done,
            };
            if error.outcome() == ProblemOutcome::Unknown {
                *unknown = Some(error.clone());
            }
            let max_count = match error.rejection_code().zip(error.problem()) {
                Some(("quota", problem)) => self.fit_quota(problem, count.get(), urgency),
                Some(("invalid_count" | "exhausted", _)) => {
                    self.fit_sequence(count.get(), urgency).await?
                }
                _ => 0,
            };
            let max_count = if tries_left == 1 {
                max_count.min(1)
            } else {
                max_count
            };
            let Ok(smaller) = RangeCount::try_from(u64::from(max_count)) else {
                return Err(error);
            };
            count = smaller;
            tries_left -= 1;
        }
    }

    /// Returns the count to request after a quota rejected `count`, or 0 if no lease can succeed.
    fn fit_quota(&mut self, problem: &Problem, count: u32, urgency: Urgency) -> u32 {
        let as_count = |limit: Option<u64>| u32::try_from(limit?).ok();
        let limit = match as_count(problem.ids_per_second) {
            // A top-up must not compete with workers that need ids now.
            Some(rate) if count <= rate && urgency == Urgency::Optional => return 0,
            Some(rate) if count <= rate => return count.div_ceil(CONTENDED_DIVISOR),
            // One second's quota keeps each wait well within the default deadline.
            Some(rate) => rate,
            // The request limit has rejected it, which a smaller lease would exceed too.
            None if urgency == Urgency::Optional && problem.lease_max.is_none() => return 0,
            None => {
                let reported = as_count(problem.lease_max).filter(|max_count| *max_count < count);
                reported.unwrap_or(count / 2)
            }
        };
        self.sizer.limit(Instant::now(), limit);
        limit
    }

    /// Returns the count to request after the sequence rejected `count`, or 0 if it is exhausted.
    async fn fit_sequence(&mut self, count: u32, urgency: Urgency) -> Result<u32, ClientError> {
        let reads = self.supply.client().reads(Consistency::Linearizable);
        let state = reads.status_with(self.supply.sequence(), urgency).await?;
        if state.max_lease < count {
            self.sizer.limit(Instant::now(), state.max_lease);
        }
        let left = match state.remaining.get().unwrap_or(u64::MAX) {
            // The last ids of a cached sequence are reserved, and do not count as remaining.
            0 if state.cache > 0 => count / 2,
            left => u32::try_from(left).unwrap_or(u32::MAX),
        };
        Ok(left.min(state.max_lease).min(count))
    }

    /// Fails all waiters after a permanent error, or the expired waiters after a transient one.
    /// Then waits until the next attempt is due.
    async fn back_off(&mut self, error: ClientError) -> NextStep {
        telemetry::record_failure(self.supply.sequence(), &error);
        let failed_before = self.failures.take().map_or(0, |failures| failures.count);
        let has_reserve = self.supply.stock().with_reserve(|reserve, _| {
            reserve.record_failure();
            reserve.exceeds_lead()
        });
        // Callers notice nothing while the reserve lasts.
        if has_reserve
            && self.supply.remaining() > 0
            && !mem::replace(&mut self.has_logged_outage, true)
        {
            let time_left = self.supply.stock().remaining_time();
            telemetry::warn_of_outage(self.supply.sequence(), time_left, &error);
        }
        // A retry would hide that an attempt without a response may have taken the last ids.
        let is_exhausted = error.rejection_code() == Some("exhausted");
        // Like a rejection, a fenced grant reaches only the callers that lack ids. After a repeat,
        // that is every caller.
        let is_permanent = is_exhausted
            || matches!(
                error,
                ClientError::Refused { .. } | ClientError::Fenced { .. }
            );
        if is_permanent {
            self.supply
                .wake_waiters(|_| Some(Err(error.clone().into())));
        } else {
            self.supply.wake_waiters(|waiter| {
                let is_due = waiter.until <= Instant::now();
                is_due.then(|| Err(with_cause(error.clone(), &self.supply, waiter)))
            });
            self.failures = Some(Failures {
                last: error,
                count: failed_before + 1,
            });
        }
        let delay = if is_permanent {
            BACKOFF_MAX
        } else if self.supply.has_waiters() {
            BACKOFF_FIRST
        } else {
            let delay = BACKOFF_FIRST.saturating_mul(1 << failed_before.min(10));
            delay.min(BACKOFF_MAX)
        };
        let until = Instant::now() + with_jitter(delay);
        // Wake by the earliest waiter's deadline, so that the next attempt can fail that waiter on
        // time.
        let until = self
            .supply
            .earliest_deadline()
            .map_or(until, |due| until.min(due));
        tokio::select! {
            () = sleep_until(until.into()) => {}
            () = self.supply.wait_for_demand() => {}
            () = self.supply.changed() => {}
        }
        // With `max_age`, a range that no caller waits for would probably expire unused.
        if (is_permanent || self.supply.has_max_age()) && !self.supply.has_waiters() {
            self.failures = None;
            NextStep::Idle
        } else {
            NextStep::Retry
        }
    }
}

/// Waits for one of the client's slots while only the reserve needs a refill. Returns `None` as soon
/// as callers need one. The wait releases the refill claim.
async fn wait_for_slot(supply: &Supply) -> Option<SemaphorePermit<'_>> {
    let mut slot = pin!(supply.client().shared().slots.acquire());
    while supply.stock().is_above_lead() {
        // Callers wake this task only while no refill is claimed.
        supply.finish_refill();
        if !supply.stock().is_above_lead() {
            break;
        }
        tokio::select! {
            slot = &mut slot => return slot,
            () = supply.wait_for_demand() => {}
        }
    }
    None
}

/// Runs `work`, and meanwhile fails each waiter whose deadline passes.
pub(super) async fn run_with_waiter_timeouts<T>(
    supply: &Supply,
    failure: Option<ClientError>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        let due = supply.earliest_deadline();
        let first_due = async {
            match due {
                Some(due) if failure.is_none() => sleep_until((due + ERROR_GRACE).into()).await,
                Some(due) => sleep_until(due.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            done = &mut work => return done,
            // A new waiter has arrived, so recompute the earliest deadline.
            () = supply.wait_for_demand() => {}
            () = first_due => supply.wake_waiters(|waiter| {
                let is_due = waiter.until <= Instant::now();
                is_due.then(|| Err(with_cause(elapsed(supply, failure.as_ref()), supply, waiter)))
            }),
        }
    }
}

/// Gives a waiter's timeout the error response that delayed it, unless the timeout has its own.
fn with_cause(mut error: ClientError, supply: &Supply, waiter: &Waiter) -> NextError {
    let began = waiter.until - supply.client().deadline();
    if let ClientError::Unavailable { last, .. } | ClientError::Unknown { last, .. } = &mut error
        && !is_error_response(last)
        && let Some(response) = supply.last_error().cause_of_wait(began)
    {
        **last = response;
    }
    error.into()
}

/// Returns the error for a waiter whose deadline passes while a lease is in flight.
fn elapsed(supply: &Supply, failure: Option<&ClientError>) -> ClientError {
    let client = supply.client();
    failure
        .cloned()
        .unwrap_or_else(|| ClientError::Unavailable {
            deadline: client.deadline(),
            attempts: 1,
            last: Box::new(client.setback_without_response(client.first_node())),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FakeCluster;
    use crate::sequence::builder::Retention;

    #[tokio::test(start_paused = true)]
    async fn backoff_is_short_while_a_caller_waits() {
        let client = FakeCluster::new().client_builder().build().unwrap();
        let supply = Supply::new(client, "photos".parse().unwrap(), Retention::default());
        let (sender, _receiver) = oneshot::channel();
        supply.add_waiter_for_test(Instant::now() + BACKOFF_MAX * 10, sender);
        let error = elapsed(&supply, None);
        let mut refill = Refill::new(Arc::new(supply), Sizer::new(1..=10, None));
        refill.failures = Some(Failures {
            last: error.clone(),
            count: 10,
        });
        let started = tokio::time::Instant::now();

        assert_eq!(refill.back_off(error).await, NextStep::Retry);

        assert!(
            started.elapsed() < BACKOFF_FIRST * 2,
            "{:?}",
            started.elapsed()
        );
    }
}
