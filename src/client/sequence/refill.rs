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
const REST_FIRST: Duration = Duration::from_millis(100);
/// The longest rest, where nobody waits. Who begins to wait ends it.
const REST_MAX: Duration = Duration::from_secs(5);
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
enum After {
    /// Another try.
    Again,
    /// None, until values are asked for again.
    Over,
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
                () = supply.woken() => {}
            }
            while supply.is_low() || supply.refilled() {
                // A lease that was begun is waited for also where the handle is closed: its values are to be told of.
                match self.fetch().await {
                    Ok(None) => {}
                    Ok(unused) => return unused,
                    Err(error) => {
                        let after = tokio::select! {
                            _ = &mut closing => return None,
                            after = self.rest(error) => after,
                        };
                        if after == After::Over {
                            supply.refilled();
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
        let begun = Instant::now();
        let version = supply.version();
        if mem::replace(&mut self.changes, version.changes) != version.changes {
            self.sizer.forget_limit();
        }
        let failure = self.failures.as_ref().map(|(error, _)| error.clone());
        let count = match &failure {
            // How many are used while there are none says nothing.
            Some(_) => self.sizer.again(),
            None => self.sizer.next(begun, supply.used()),
        };
        let grant = match attend(&supply, failure, self.lease(count)).await {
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
        meter::leased(supply.sequence(), grant.count(), begun.elapsed());
        if self.failures.take().is_some() {
            self.sizer.begin_again(Instant::now(), supply.used());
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
            let most = match problem.code.as_str() {
                "quota" => self.fit_quota(&problem, count.get()),
                "invalid_count" | "exhausted" => self.fit_sequence(count.get()).await?,
                _ => 0,
            };
            let most = if tries_left == 1 { most.min(1) } else { most };
            let Ok(smaller) = RangeCount::try_from(u64::from(most)) else {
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
                let reported = quota::lease_max(problem).filter(|most| *most < count);
                reported.unwrap_or(count / 2)
            }
        };
        self.sizer.limit(Instant::now(), limit);
        limit
    }

    /// Returns the count to request after the sequence rejected `count`, or 0 if it is exhausted.
    async fn fit_sequence(&mut self, count: u32) -> Result<u32, ClientError> {
        let shown = self.supply.client().show_sequence(self.supply.sequence());
        let shown = shown.await?;
        if shown.max_lease < count {
            self.sizer.limit(Instant::now(), shown.max_lease);
        }
        let left = match shown.remaining.get().unwrap_or(u64::MAX) {
            // The last values of a cached sequence are reserved, and do not count as remaining.
            0 if 0 < shown.cache => count / 2,
            left => u32::try_from(left).unwrap_or(u32::MAX),
        };
        Ok(left.min(shown.max_lease).min(count))
    }

    /// Tells who has to know, and waits until another try makes sense.
    async fn rest(&mut self, error: ClientError) -> After {
        meter::failed(self.supply.sequence(), &error);
        let failed_before = self.failures.take().map_or(0, |(_, times)| times);
        let is_final = matches!(
            error,
            ClientError::Refused { .. } | ClientError::Fenced { .. }
        );
        if is_final {
            self.supply.answer(|_| Some(Err(error.clone().into())));
        } else {
            self.supply.answer(|waiting| {
                let is_due = waiting.until <= Instant::now();
                is_due.then(|| Err(error.clone().into()))
            });
            self.failures = Some((error, failed_before + 1));
        }
        let rest = if is_final {
            REST_MAX
        } else if self.supply.is_awaited() {
            REST_FIRST
        } else {
            let rest = REST_FIRST.saturating_mul(1 << failed_before.min(10));
            rest.min(REST_MAX)
        };
        // Workers that failed together shall not come back together.
        let until = Instant::now() + rest.mul_f64(rand::rng().random_range(1.0..1.25));
        // Who has waited for long enough is told by the next try.
        let until = self.supply.due().map_or(until, |due| until.min(due));
        tokio::select! {
            () = sleep_until(until.into()) => {}
            () = self.supply.woken() => {}
            () = self.supply.changed() => {}
        }
        if is_final && !self.supply.is_awaited() {
            After::Over
        } else {
            After::Again
        }
    }
}

/// Does the work, and tells those meanwhile who have waited for long enough.
pub(super) async fn attend<T>(
    supply: &Supply,
    failure: Option<ClientError>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        let due = supply.due();
        let first_due = async {
            match due {
                Some(due) => sleep_until(due.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            done = &mut work => return done,
            // Another waits, for a time of its own.
            () = supply.woken() => {}
            () = first_due => supply.answer(|waiting| {
                let is_due = waiting.until <= Instant::now();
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
    async fn whoever_waits_is_not_left_to_the_longest_rest_between_leases_that_fail() {
        let client = FakeCluster::new().client_builder().build().unwrap();
        let supply = Supply::new(client, "photos".parse().unwrap());
        let (answer, _answered) = oneshot::channel();
        supply.await_for_test(Instant::now() + REST_MAX * 10, answer);
        let error = elapsed(&supply, None);
        let mut refill = Refill::new(Arc::new(supply), Sizer::new(1..=10));
        refill.failures = Some((error.clone(), 10));
        let begun = tokio::time::Instant::now();

        assert_eq!(refill.rest(error).await, After::Again);

        assert!(begun.elapsed() < REST_FIRST * 2, "{:?}", begun.elapsed());
    }
}
