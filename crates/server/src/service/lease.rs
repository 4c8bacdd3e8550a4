//! Leases: [`Service::lease`] for one sequence, and [`Service::lease_many`] for several in one
//! commit.
//!
//! Both check the caller's scopes, charge the token's and the node's quotas, and take one of three
//! paths:
//! - Leases of uncached sequences become one command, which `Service::submit` passes to the batcher
//!   and so to the Raft log.
//! - A single lease of a cached sequence without an idempotency key goes to
//!   `batcher::CachedHandle`. The leader serves it from a window, with no log entry of its own.
//! - A keyed or multi-sequence lease that involves a cached sequence goes to
//!   `Service::lease_from_windows` in `cached_leases`, which takes values from windows and then
//!   commits a command.
//!
//! A lease of a time-based sequence that must wait for the clock is retried until its deadline.
//!
//! Both then record the grants in the metrics and the grant log.

use std::time::Duration;
use std::{iter, slice};

use highwater_common::sequence::{NUMBER_SAFE_MAX, Range, RangeCount, SequenceName};
use highwater_common::wire::{IdempotencyKey, Urgency};
use tokio::time::{Instant, sleep};

use super::bulk::Leases;
use super::error::unexpected_outcome;
use super::idempotency::KeyText;
use super::replays::Exceeded;
use super::{Caller, Execution, Permission, RequestContext, Service, ServiceError};
use crate::batcher::Committed;
use crate::table::{
    Command, EntryId, Grant, GrantPart, GrantParts, KeyedReply, Outcome, Refusal, RequestKey,
    TimeRefusal,
};

/// The pause before a lease that must wait for the clock is proposed again.
const CLOCK_PAUSE: Duration = Duration::from_millis(50);

/// The result of a successful lease request.
#[derive(Debug)]
pub(crate) struct Leased<G> {
    pub(crate) granted: G,
    /// The entry that granted the values or reserved their window.
    pub(crate) entry: EntryId,
    pub(crate) execution: Execution,
}

/// One lease and the range that it was granted.
#[derive(Debug)]
pub(crate) struct GrantedLease {
    pub(crate) part: GrantPart,
    pub(crate) grant: Grant,
    /// Whether the sequence is cached.
    pub(crate) cached: bool,
}

/// A lease that has passed the scope check and is charged to the quotas.
#[derive(Debug)]
pub(crate) struct ChargedLease(GrantPart);

impl ChargedLease {
    /// Returns one lease to submit in place of several, if they have one sequence and fit a range.
    pub(crate) fn merge(leases: &[Self]) -> Option<Self> {
        let [Self(GrantPart { sequence, .. }), _, ..] = leases else {
            return None;
        };
        let count =
            |Self(part): &Self| (part.sequence == *sequence).then_some(u64::from(part.count.get()));
        let total = leases.iter().map(count).sum::<Option<u64>>()?;
        Some(Self(GrantPart {
            sequence: sequence.clone(),
            count: RangeCount::try_from(total).ok()?,
        }))
    }
}

impl<G> Leased<G> {
    fn with<T>(&self, granted: T) -> Leased<T> {
        Leased {
            granted,
            entry: self.entry,
            execution: self.execution,
        }
    }
}

impl Leased<Vec<Grant>> {
    /// Returns the grant of a single lease.
    fn only_grant(&self) -> Result<Grant, ServiceError> {
        self.granted.first().copied().ok_or_else(unexpected_outcome)
    }
}

impl Leased<GrantedLease> {
    fn as_slice(&self) -> Leased<&[GrantedLease]> {
        self.with(slice::from_ref(&self.granted))
    }
}

impl Service {
    /// Leases a range of one sequence. A retry with the same `key` returns the same range.
    pub(crate) async fn lease(
        &self,
        context: RequestContext<'_>,
        part: GrantPart,
        key: Option<&IdempotencyKey>,
    ) -> Result<Leased<GrantedLease>, ServiceError> {
        let caller = context.caller;
        caller.check_sequence(Permission::Lease, &part.sequence)?;
        match self.charge_quotas(caller, iter::once(&part), context.urgency) {
            Ok(()) => self.lease_charged(context, ChargedLease(part), key).await,
            Err(exceeded) => Box::pin(self.lease_over_quota(exceeded, context, part, key)).await,
        }
    }

    /// Fails with the quota's error, unless the lease is the retry of a granted one.
    async fn lease_over_quota(
        &self,
        exceeded: Exceeded,
        context: RequestContext<'_>,
        part: GrantPart,
        key: Option<&IdempotencyKey>,
    ) -> Result<Leased<GrantedLease>, ServiceError> {
        let Some(key) = key else {
            return Err(exceeded.into());
        };
        let started = Instant::now();
        let parts = GrantParts::from(part.clone());
        let key = KeyText::new(key, context.caller).of_lease(&parts);
        let replay = self.replay_over_quota(exceeded, key, &parts, context);
        let leased = grants(replay.await?)?;
        let cached = self.consensus.tables().is_cached(&part.sequence);
        let grant = leased.only_grant()?;
        let leased = leased.with(GrantedLease {
            part,
            grant,
            cached,
        });
        self.record_grants(context, leased.as_slice(), started)
            .await;
        Ok(leased)
    }

    /// Checks the caller's scopes, and charges one lease request to the quotas.
    pub(crate) fn charge_lease(
        &self,
        caller: &Caller,
        part: GrantPart,
        urgency: Urgency,
    ) -> Result<ChargedLease, ServiceError> {
        caller.check_sequence(Permission::Lease, &part.sequence)?;
        self.charge_quotas(caller, iter::once(&part), urgency)?;
        Ok(ChargedLease(part))
    }

    /// Completes [`Self::lease`] after [`Self::charge_lease`].
    pub(crate) async fn lease_charged(
        &self,
        context: RequestContext<'_>,
        ChargedLease(part): ChargedLease,
        key: Option<&IdempotencyKey>,
    ) -> Result<Leased<GrantedLease>, ServiceError> {
        let started = Instant::now();
        let caller = context.caller;
        let cached = self.consensus.tables().is_cached(&part.sequence);
        let committed = loop {
            let committed = match key {
                Some(key) => {
                    let parts = GrantParts::from(part.clone());
                    let key = KeyText::new(key, caller).of_lease(&parts);
                    Box::pin(self.grant_all(Some(key), &parts, context)).await
                }
                None if cached => self.grant_cached(&part, context).await,
                None => self.grant(&part, context).await,
            };
            if !can_wait_for_clock(&committed, context.deadline) {
                break committed;
            }
            Box::pin(sleep(CLOCK_PAUSE)).await;
        };
        let leased = committed
            .and_then(|committed| grants(committed).map_err(ServiceError::without_position))
            .map_err(|error| self.refine_exhausted(error, &part.sequence))?;
        let grant = leased.only_grant()?;
        let leased = leased.with(GrantedLease {
            part,
            grant,
            cached,
        });
        self.record_grants(context, leased.as_slice(), started)
            .await;
        Ok(leased)
    }

    /// Leases several ranges atomically: all are granted, or none.
    pub(crate) async fn lease_many(
        &self,
        context: RequestContext<'_>,
        parts: GrantParts,
        key: Option<&IdempotencyKey>,
    ) -> Result<Leased<Vec<GrantedLease>>, ServiceError> {
        let started = Instant::now();
        let caller = context.caller;
        for (position, part) in (0..).zip(parts.iter()) {
            let allowed = caller.check_sequence(Permission::Leases, &part.sequence);
            allowed.map_err(|denied| denied.at(Some(position)))?;
        }
        let key = key.map(|key| KeyText::new(key, caller).of_leases(&parts));
        let committed = match self.charge_quotas(caller, parts.iter(), context.urgency) {
            Ok(()) => self.grant_many(key, &parts, context).await,
            Err(exceeded) => match key {
                Some(key) => Box::pin(self.replay_over_quota(exceeded, key, &parts, context)).await,
                None => Err(exceeded.into()),
            },
        };
        let leased = committed.and_then(grants).map_err(|error| {
            let mut positions = (0..).zip(parts.iter());
            match positions.find(|(position, _)| error.position() == Some(*position)) {
                Some((_, part)) => self.refine_exhausted(error, &part.sequence),
                None => error,
            }
        })?;
        let parts = Vec::from(parts);
        if parts.len() != leased.granted.len() {
            return Err(unexpected_outcome());
        }
        let granted = parts.into_iter().zip(&leased.granted);
        let granted: Vec<GrantedLease> = granted
            .map(|(part, &grant)| GrantedLease {
                cached: self.consensus.tables().is_cached(&part.sequence),
                part,
                grant,
            })
            .collect();
        self.record_grants(context, leased.with(granted.as_slice()), started)
            .await;
        Ok(leased.with(granted))
    }

    /// Waits for the turn of several charged leases, and grants them.
    async fn grant_many(
        &self,
        key: Option<RequestKey>,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        let _admitted = self
            .admit_leases(Leases::Together(parts.iter().len()), context.deadline)
            .await?;
        loop {
            let committed = self.grant_all(key, parts, context).await;
            if !can_wait_for_clock(&committed, context.deadline) {
                return committed;
            }
            sleep(CLOCK_PAUSE).await;
        }
    }

    /// Returns the range that a lease would get according to this node's table, which may be stale.
    pub(crate) fn expected_range(
        &self,
        context: RequestContext<'_>,
        part: &GrantPart,
    ) -> Result<Option<Range>, ServiceError> {
        context
            .caller
            .check_sequence(Permission::Lease, &part.sequence)?;
        let tables = self.consensus.tables();
        let (settings, high) = match tables.with_table(|table| table.get(&part.sequence)) {
            Some(found) if found.retired => return Ok(None),
            Some(found) => (found.settings, found.high),
            None => match self.settings_for(&part.sequence, context.protocol) {
                // The lease would create the sequence, which then has no mark.
                Some(settings) => (settings, None),
                None => return Ok(None),
            },
        };
        let Some(first) = settings.next_above(high) else {
            return Ok(None);
        };
        Ok(Range::starting_at(first, part.count, settings.increment()))
    }

    /// Marks an exhaustion error if a plain alter cannot raise the sequence's `max_value`.
    fn refine_exhausted(&self, error: ServiceError, name: &SequenceName) -> ServiceError {
        let max_value = || {
            let tables = self.consensus.tables();
            tables.with_table(|table| table.get(name).map(|found| found.settings.max_value()))
        };
        let position = error.position();
        let refined = match error.without_position() {
            ServiceError::Refused(refusal @ Refusal::Exhausted { .. }) => match max_value() {
                Some(NUMBER_SAFE_MAX) => ServiceError::ExhaustedAsNumbers(refusal),
                Some(u64::MAX) => ServiceError::ExhaustedAtLimit(refusal),
                _ => ServiceError::Refused(refusal),
            },
            error => error,
        };
        refined.at(position)
    }

    /// Charges leases to the caller's quota and to this node's quotas. If one of them rejects the
    /// leases, none is charged for their values. Otherwise the charge stands even if they then fail.
    fn charge_quotas<'a>(
        &self,
        caller: &Caller,
        parts: impl Iterator<Item = &'a GrantPart> + Clone,
        urgency: Urgency,
    ) -> Result<(), Exceeded> {
        let by_token = caller.charge_ids(parts.clone(), urgency);
        by_token.map_err(Exceeded::Token)?;
        self.quotas.charge(parts.clone(), urgency).map_err(|error| {
            caller.refund_ids(parts);
            Exceeded::Node(error)
        })
    }

    /// Charges values that a request discards to the caller's quota and to this node's quotas.
    /// Returns false, and charges none, if the values exceed one of them.
    pub(super) fn charge_discarded(
        &self,
        caller: &Caller,
        name: &SequenceName,
        values: u64,
    ) -> bool {
        if !caller.charge_discarded(values) {
            return false;
        }
        let is_charged = self.quotas.charge_discarded(name, values);
        if !is_charged {
            caller.refund_discarded(values);
        }
        is_charged
    }

    /// Grants one lease from a cached sequence's window, without a commit of its own. Falls back to
    /// the log if the leader reports that the sequence is not cached.
    async fn grant_cached(
        &self,
        part: &GrantPart,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        let token = context.caller.token();
        let deadline = context.deadline;
        match self.cached.lease(part.clone(), token, deadline).await? {
            Some(committed) => Ok(committed),
            None => Box::pin(self.grant(part, context)).await,
        }
    }

    /// Grants one lease through the log. With auto-create, retries for an unknown sequence with
    /// a command that creates it.
    async fn grant(
        &self,
        part: &GrantPart,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        let grant = Command::Grant {
            sequence: part.sequence.clone(),
            count: part.count,
        };
        let committed = self.submit(grant, context).await?;
        let unknown = committed.outcome == Outcome::Refused(Refusal::UnknownSequence);
        if unknown
            && self
                .settings_for(&part.sequence, context.protocol)
                .is_some()
        {
            // Create and grant in one command, so that a rejected request creates nothing (I5).
            return Box::pin(self.grant_all(None, &part.clone().into(), context)).await;
        }
        Ok(committed)
    }

    /// Grants several leases, or one keyed lease, in one command.
    async fn grant_all(
        &self,
        key: Option<RequestKey>,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        let create = self.settings_to_create(parts, context).await?;
        let ranges = parts.iter().len();
        let charge = match key {
            Some(key) => self.charge_key(key, ranges, context).await?,
            None => None,
        };
        let is_cached = |part: &GrantPart| self.consensus.tables().is_cached(&part.sequence);
        let committed = if parts.iter().any(is_cached) {
            Box::pin(self.lease_from_windows(key, parts, create, context)).await
        } else {
            let command = match key {
                Some(key) => Command::GrantAllKeyed {
                    key,
                    parts: parts.clone(),
                    create,
                },
                None => Command::GrantAll {
                    parts: parts.clone(),
                    create,
                },
            };
            let committed = self.submit(command, context).await;
            committed.inspect(|committed| self.refund_replay(committed, parts, context))
        };
        if let Some(charge) = charge {
            charge.settle(&committed);
        }
        committed
    }
}

/// Returns whether the lease was rejected because of the clock, and has time for another attempt.
fn can_wait_for_clock(committed: &Result<Committed, ServiceError>, deadline: Instant) -> bool {
    let Ok(Committed {
        outcome: Outcome::Refused(refusal) | Outcome::RefusedAt { refusal, .. },
        ..
    }) = committed
    else {
        return false;
    };
    matches!(
        refusal,
        Refusal::Time(TimeRefusal::NoClock | TimeRefusal::TooFast)
    ) && Instant::now() + 2 * CLOCK_PAUSE < deadline
}

fn grants(Committed { outcome, entry }: Committed) -> Result<Leased<Vec<Grant>>, ServiceError> {
    let (granted, entry, execution) = match outcome {
        Outcome::Granted(grant) => (vec![grant], entry, Execution::Fresh),
        Outcome::GrantedAll { grants } => (grants, entry, Execution::Fresh),
        Outcome::Replayed {
            entry,
            reply: KeyedReply::Granted(grants),
        } => (grants, entry, Execution::Replayed),
        Outcome::Refused(refusal) => return Err(ServiceError::Refused(refusal)),
        Outcome::RefusedAt { position, refusal } => {
            return Err(ServiceError::Refused(refusal).at(Some(position)));
        }
        _ => return Err(unexpected_outcome()),
    };
    Ok(Leased {
        granted,
        entry,
        execution,
    })
}
