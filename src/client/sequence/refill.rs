//! The one task that leases for a handle: a range at a time, ahead of use, through whichever node serves it.
//!
//! A failure is heard of by those that wait, each once it has waited for the client's deadline, and by nobody while there are
//! values. A refusal, which another try does not change, is told to them at once.

use std::future::{Future, pending};
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::Rng as _;
use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::buffer::Piece;
use super::meter;
use super::size::Sizer;
use super::supply::Supply;
use crate::client::{ClientError, Grant, Setback, SetbackReason, quota};
use crate::sequence::RangeCount;
use crate::wire::Problem;

/// How long it rests after a first failure: the call itself has asked every node, again and again, for its whole deadline.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// The longest rest, where nobody waits. Who begins to wait ends it.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How often a lease shrinks to fit a limit, a quota or the rest of a sequence. The last attempt requests one value.
const SMALLER_LEASES_MAX: u32 = 5;
/// The divisor for a lease that competes with other workers for a rate quota.
const CONTENDED_DIVISOR: u32 = 4;

/// The task of one handle.
#[derive(Debug)]
pub(super) struct Refill {
    supply: Arc<Supply>,
    sizer: Sizer,
    /// The highest value granted so far.
    highest: Option<u64>,
    /// How many changes to the sequence the last lease accounted for.
    changes: u64,
    /// Why the last lease failed, and how often leases have failed since one did not.
    failures: Option<(ClientError, u32)>,
}

/// What comes after a failure.
#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// Another try.
    Retry,
    /// None, until values are asked for again.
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
        }
    }

    /// Leases whenever values are wanted, until the handle is closed. What it was granted then, which is nobody's.
    pub(super) async fn run(mut self, mut closing: oneshot::Receiver<()>) -> Option<Piece> {
        let supply = Arc::clone(&self.supply);
        loop {
            tokio::select! {
                _ = &mut closing => return None,
                () = supply.wait_for_demand() => {}
            }
            while supply.is_low() || supply.finish_refill() {
                // A lease that was begun is waited for also where the handle is closed: its values are to be told of.
                match self.fetch().await {
                    Ok(None) => {}
                    Ok(unused) => return unused,
                    Err(error) => {
                        let next_step = tokio::select! {
                            _ = &mut closing => return None,
                            next_step = self.back_off(error) => next_step,
                        };
                        if next_step == NextStep::Idle {
                            supply.finish_refill();
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Leases a range. What of it is nobody's, because the handle was closed.
    async fn fetch(&mut self) -> Result<Option<Piece>, ClientError> {
        let supply = Arc::clone(&self.supply);
        let started = Instant::now();
        let version = supply.version();
        if mem::replace(&mut self.changes, version.changes) != version.changes {
            self.sizer.forget_limit();
        }
        let failure = self.failures.as_ref().map(|(error, _)| error.clone());
        let count = match &failure {
            // How many are used while there are none says nothing.
            Some(_) => self.sizer.current(),
            None => self.sizer.next(started, supply.used()),
        };
        let grant = match run_with_waiter_timeouts(&supply, failure, self.lease(count)).await {
            Ok(grant) => grant,
            // The error may predate the change, so try again.
            Err(ClientError::Refused { .. }) if supply.version() != version => return Ok(None),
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
        meter::record_lease(supply.sequence(), grant.count(), started.elapsed());
        if self.failures.take().is_some() {
            self.sizer
                .restart_measurement(Instant::now(), supply.used());
        }
        self.highest = Some(grant.last());
        let range = Piece {
            first: grant.first(),
            increment: grant.increment(),
            count: grant.count(),
        };
        let low_at = self.sizer.low_at(range.count);
        Ok(supply.put(range, grant.id_form(), low_at, version).err())
    }

    /// Leases `count` values, or fewer if a limit, a quota or the end of the sequence requires it.
    async fn lease(&mut self, mut count: RangeCount) -> Result<Grant, ClientError> {
        let (client, sequence) = (self.supply.client().clone(), self.supply.sequence().clone());
        let mut tries_left = SMALLER_LEASES_MAX;
        loop {
            let problem = match client
                .lease_for_refill(&sequence, count, self.highest)
                .await
            {
                Err(ClientError::Refused { problem }) if 0 < tries_left => problem,
                done => return done,
            };
            let max_count = match problem.code.as_str() {
                "quota" => self.fit_quota(&problem, count.get()),
                "invalid_count" | "exhausted" => self.fit_sequence(count.get()).await?,
                _ => 0,
            };
            let max_count = if tries_left == 1 {
                max_count.min(1)
            } else {
                max_count
            };
            let Ok(smaller) = RangeCount::try_from(u64::from(max_count)) else {
                return Err(ClientError::Refused { problem });
            };
            count = smaller;
            tries_left -= 1;
        }
    }

    /// Returns the count to request after a quota rejected `count`, or 0 if no lease can succeed.
    fn fit_quota(&mut self, problem: &Problem, count: u32) -> u32 {
        let limit = match quota::ids_per_second(problem) {
            Some(rate) if count <= rate => return count.div_ceil(CONTENDED_DIVISOR),
            // One second's quota keeps each wait well within the default deadline.
            Some(rate) => rate,
            None => {
                let reported = quota::lease_max(problem).filter(|max_count| *max_count < count);
                reported.unwrap_or(count / 2)
            }
        };
        self.sizer.limit(Instant::now(), limit);
        limit
    }

    /// Returns the count to request after the sequence rejected `count`, or 0 if it is exhausted.
    async fn fit_sequence(&mut self, count: u32) -> Result<u32, ClientError> {
        let state = self.supply.client().show_sequence(self.supply.sequence());
        let state = state.await?;
        if state.max_lease < count {
            self.sizer.limit(Instant::now(), state.max_lease);
        }
        let left = match state.remaining.get().unwrap_or(u64::MAX) {
            // The last values of a cached sequence are reserved, and do not count as remaining.
            0 if 0 < state.cache => count / 2,
            left => u32::try_from(left).unwrap_or(u32::MAX),
        };
        Ok(left.min(state.max_lease).min(count))
    }

    /// Tells who has to know, and waits until another try makes sense.
    async fn back_off(&mut self, error: ClientError) -> NextStep {
        meter::record_failure(self.supply.sequence(), &error);
        let failed_before = self.failures.take().map_or(0, |(_, times)| times);
        let is_permanent = matches!(
            error,
            ClientError::Refused { .. } | ClientError::Fenced { .. }
        );
        if is_permanent {
            self.supply
                .wake_waiters(|_| Some(Err(error.clone().into())));
        } else {
            self.supply.wake_waiters(|waiter| {
                let is_due = waiter.until <= Instant::now();
                is_due.then(|| Err(error.clone().into()))
            });
            self.failures = Some((error, failed_before + 1));
        }
        let delay = if is_permanent {
            BACKOFF_MAX
        } else if self.supply.has_waiters() {
            BACKOFF_FIRST
        } else {
            let delay = BACKOFF_FIRST.saturating_mul(1 << failed_before.min(10));
            delay.min(BACKOFF_MAX)
        };
        // Workers that failed together shall not come back together.
        let until = Instant::now() + delay.mul_f64(rand::rng().random_range(1.0..1.25));
        // Who has waited for long enough is told by the next try.
        let until = self
            .supply
            .earliest_deadline()
            .map_or(until, |due| until.min(due));
        tokio::select! {
            () = sleep_until(until.into()) => {}
            () = self.supply.wait_for_demand() => {}
            () = self.supply.changed() => {}
        }
        if is_permanent && !self.supply.has_waiters() {
            NextStep::Idle
        } else {
            NextStep::Retry
        }
    }
}

/// Does the work, and tells those meanwhile who have waited for long enough.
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
                Some(due) => sleep_until(due.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            done = &mut work => return done,
            // Another waits, for a time of its own.
            () = supply.wait_for_demand() => {}
            () = first_due => supply.wake_waiters(|waiter| {
                let is_due = waiter.until <= Instant::now();
                is_due.then(|| Err(elapsed(supply, failure.as_ref()).into()))
            }),
        }
    }
}

/// What a caller is told whose time is over while a lease is under way.
fn elapsed(supply: &Supply, failure: Option<&ClientError>) -> ClientError {
    let client = supply.client();
    failure
        .cloned()
        .unwrap_or_else(|| ClientError::Unavailable {
            deadline: client.deadline(),
            attempts: 1,
            last: Box::new(Setback {
                node: client.first_node(),
                reason: SetbackReason::Elapsed,
            }),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::FakeCluster;

    #[tokio::test(start_paused = true)]
    async fn backoff_is_short_while_a_caller_waits() {
        let client = FakeCluster::new().client_builder().build().unwrap();
        let supply = Supply::new(client, "photos".parse().unwrap());
        let (sender, _receiver) = oneshot::channel();
        supply.add_waiter_for_test(Instant::now() + BACKOFF_MAX * 10, sender);
        let error = elapsed(&supply, None);
        let mut refill = Refill::new(Arc::new(supply), Sizer::new(1..=10));
        refill.failures = Some((error.clone(), 10));
        let started = tokio::time::Instant::now();

        assert_eq!(refill.back_off(error).await, NextStep::Retry);

        assert!(
            started.elapsed() < BACKOFF_FIRST * 2,
            "{:?}",
            started.elapsed()
        );
    }
}
