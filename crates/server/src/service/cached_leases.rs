//! Keyed and multi-sequence leases of cached sequences. The leader first takes values from its
//! windows, then one command through the batcher grants them.
//!
//! Taken values cannot be returned, and a command that grants above the high-water mark closes the
//! window. A dry run therefore rejects or replays the request before any value is taken, so a
//! rejected request changes nothing (I5). A cached sequence is granted above its mark only if its
//! windows are heavily contended.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::slice;

use highwater_common::sequence::{Range, RangeCount, SequenceName, Settings};
use highwater_common::wire::ProblemOutcome;
use tokio::time::Instant;

use super::{Caller, RequestContext, Service, ServiceError};
use crate::batcher::{Committed, SubmitError};
use crate::consensus::CachedReply;
use crate::table::{
    Command, EntryId, GrantPart, GrantParts, Outcome, Refusal, RequestKey, Reservable, Table,
    WindowPart, WindowParts, WindowRange,
};
use crate::telemetry::metrics::Loss;

/// How many times a request takes values from one sequence's windows before it falls back to a
/// grant above the mark.
const WINDOW_TRIES: usize = 2;

/// Consecutive leases of one cached sequence. They are taken as one range, so that all of them fit
/// or none is taken.
#[derive(Debug)]
struct Claim {
    /// The sequence and the sum of the counts.
    total: GrantPart,
    /// The position of each lease in the request, and its count.
    leases: Vec<(u32, RangeCount)>,
    /// Whether the sequence is too close to `max_value` for another window, so that the leader may
    /// reject the claim.
    may_fail: bool,
    tries_left: usize,
    state: ClaimState,
}

/// The source of a claim's values.
#[derive(Debug, Clone, Copy)]
enum ClaimState {
    /// The claim needs values from a window.
    Open,
    /// The leader has taken these values from a window.
    Taken(WindowRange),
    /// The command grants the claim above the mark instead of from a window.
    AboveMark,
}

/// What a request needs, according to one version of the table.
#[derive(Debug)]
enum Plan {
    /// Values for these claims, and then a command.
    Take(Vec<Claim>),
    /// Only this rejection or replay, which changes nothing.
    Unchanged(Box<Committed>),
}

impl Service {
    /// Grants a set of leases of which at least one is for a cached sequence.
    pub(super) async fn lease_from_windows(
        &self,
        key: Option<RequestKey>,
        parts: &GrantParts,
        create: Option<Settings>,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        let mut claims = match self.plan_claims(key, parts, create, context).await? {
            Plan::Take(claims) => claims,
            Plan::Unchanged(committed) => {
                self.refund_replay(&committed, parts, context);
                return Ok(*committed);
            }
        };
        let committed = loop {
            if let Err(error) = self.charge_failed_claims(context.caller, &mut claims) {
                break Err(error);
            }
            if let Err(error) = self.take_claims(&mut claims, context.deadline).await {
                break self.replay_or(error, key, parts, context).await;
            }
            let command = Command::GrantFromWindows {
                key,
                parts: with_taken(parts, &claims),
                create,
            };
            let committed = self.submit(command, context).await;
            let Some(closed) = closed_sequence(&committed, parts) else {
                break committed;
            };
            // The values of the other sequences remain valid for the next attempt.
            self.discard(
                claims
                    .iter_mut()
                    .filter(|claim| claim.total.sequence == *closed),
            );
        };
        if grants_nothing(&committed) {
            self.discard(claims.iter_mut());
        }
        committed
    }

    /// Decides whether the request needs values, before any are taken.
    async fn plan_claims(
        &self,
        key: Option<RequestKey>,
        parts: &GrantParts,
        create: Option<Settings>,
        context: RequestContext<'_>,
    ) -> Result<Plan, ServiceError> {
        let tables = self.consensus.tables();
        if let Some(claims) = tables.with_table(|table| self.single_claim(table, key, parts)) {
            return Ok(Plan::Take(claims));
        }
        let dry_run = |table: &Table| {
            let best_case = Command::GrantFromWindows {
                key,
                parts: table.best_case(parts),
                create,
            };
            let best_case = best_case.with_token(context.caller.token());
            self.plan_by_dry_run(table, &best_case, parts)
        };
        // A stale table may admit the request, because the state machine checks it again.
        if let Plan::Take(claims) = dry_run(&tables.table()) {
            return Ok(Plan::Take(claims));
        }
        // Only a table that has all committed entries may reject or replay the request.
        let table = self.table_for_write(context.deadline).await?;
        Ok(dry_run(&table))
    }

    /// Returns the claim for the common case: a single lease that clearly fits. This avoids a dry
    /// run, which copies part of the table.
    fn single_claim(
        &self,
        table: &Table,
        key: Option<RequestKey>,
        parts: &GrantParts,
    ) -> Option<Vec<Claim>> {
        // Several leases could each fit, and yet fail together.
        if parts.iter().len() != 1 {
            return None;
        }
        // A lease for which no window can be reserved may be rejected.
        if parts
            .iter()
            .any(|part| table.reservable(part) != Reservable::Yes)
        {
            return None;
        }
        if let Some(key) = key {
            // A known key is replayed or rejected.
            if table.keys().contains(key) {
                return None;
            }
            // A new key is rejected if the table has no room for it.
            if !self.key_shares.has_room(table, 1) {
                return None;
            }
        }
        Some(claims(table, parts))
    }

    /// Returns the request's claims. If a dry run of its best case changes nothing, returns that
    /// rejection or replay instead.
    fn plan_by_dry_run(&self, table: &Table, best_case: &Command, parts: &GrantParts) -> Plan {
        let outcome = self.dry_run(table, best_case);
        if !outcome.is_unchanged() {
            return Plan::Take(claims(table, parts));
        }
        // Only entries advance state time, so an idle table can look full after its keys have
        // become evictable.
        let looks_full = matches!(outcome, Outcome::Refused(Refusal::TooManyKeys { .. }));
        if looks_full && self.key_shares.has_room(table, parts.iter().len()) {
            return Plan::Take(claims(table, parts));
        }
        // A replay names its own entry, and a rejection has none.
        let entry = EntryId { term: 0, index: 0 };
        Plan::Unchanged(Box::new(Committed { outcome, entry }))
    }

    /// Returns the stored reply for the key if there is one, and `error` otherwise.
    ///
    /// The leader may have rejected a keyed lease because an earlier attempt took the last values,
    /// and that attempt may still be in flight. To preserve idempotency (I4), this checks the key
    /// through the log, with a command that can neither grant values nor close a window.
    async fn replay_or(
        &self,
        error: ServiceError,
        key: Option<RequestKey>,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        // A request without a key has no stored reply.
        if key.is_none() {
            return Err(error);
        }
        // Of the errors from `take_claims`, only the leader's rejections carry a position.
        if !matches!(error, ServiceError::At { .. }) {
            return Err(error);
        }
        let Some(range) = Range::starting_at(0, RangeCount::ONE, NonZeroU64::MIN) else {
            return Err(error);
        };
        // No window is reserved at log index 0.
        let taken = Some(WindowRange { index: 0, range });
        let parts = parts.map(|part| WindowPart {
            part: part.clone(),
            taken,
        });
        let create = None;
        let probed = self
            .submit(Command::GrantFromWindows { key, parts, create }, context)
            .await?;
        match probed.outcome {
            Outcome::Replayed { .. } | Outcome::Refused(Refusal::KeyReused) => Ok(probed),
            _ => Err(error),
        }
    }

    /// Takes values for each claim that has none. Claims that may fail go first, so that their
    /// failure wastes no other values.
    async fn take_claims(
        &self,
        claims: &mut [Claim],
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        let open = claims.iter_mut().filter(|claim| claim.is_open());
        let (mut first, mut rest): (Vec<_>, Vec<_>) = open.partition(|claim| claim.may_fail);
        for claim in &mut first {
            self.take_together(slice::from_mut(claim), deadline).await?;
        }
        if rest.is_empty() {
            return Ok(());
        }
        self.take_together(&mut rest, deadline).await
    }

    async fn take_together(
        &self,
        claims: &mut [&mut Claim],
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        let totals = claims.iter().map(|claim| claim.total.clone()).collect();
        let replies = self.cached.take(totals, deadline).await;
        let mut result = Ok(());
        for (claim, reply) in claims.iter_mut().zip(replies) {
            // Every reply is recorded, so that the values of a failed request are counted as lost.
            let recorded = claim.record(reply, self.batcher.no_leader_error());
            result = result.and(recorded);
        }
        result
    }

    /// Charges quotas for claims that have no tries left. A grant above the mark closes the window,
    /// so it costs one window of values. If the quotas cannot cover that, they are charged for
    /// another try instead.
    fn charge_failed_claims(
        &self,
        caller: &Caller,
        claims: &mut [Claim],
    ) -> Result<(), ServiceError> {
        for claim in claims {
            if !claim.is_open() || claim.tries_left > 0 {
                continue;
            }
            let name = &claim.total.sequence;
            let pay = |values| self.charge_discarded(caller, name, values);
            let (sequence, reservable) = self
                .consensus
                .tables()
                .with_table(|table| (table.get(name), table.reservable(&claim.total)));
            // Near `max_value`, only the window may still have enough values.
            let fits_above_mark = !matches!(reservable, Reservable::No(_));
            let window = sequence.map_or(0, |sequence| sequence.settings.cache());
            if fits_above_mark && pay(window) {
                claim.state = ClaimState::AboveMark;
            } else if pay(claim.total.count.get().into()) {
                claim.tries_left = 1;
            } else {
                return Err(ServiceError::Refused(Refusal::WindowClosed));
            }
        }
        Ok(())
    }

    /// Counts the values that these claims have taken as lost, and reopens those claims.
    fn discard<'a>(&self, claims: impl Iterator<Item = &'a mut Claim>) {
        let mut values = 0;
        for claim in claims {
            if let ClaimState::Taken(taken) = claim.state {
                values += taken.range.count();
                claim.state = ClaimState::Open;
            }
        }
        self.metrics.windows.lost(Loss::Refused, values);
    }
}

impl Claim {
    fn is_open(&self) -> bool {
        matches!(self.state, ClaimState::Open)
    }

    fn taken(&self) -> Option<WindowRange> {
        match self.state {
            ClaimState::Taken(taken) => Some(taken),
            ClaimState::Open | ClaimState::AboveMark => None,
        }
    }

    /// Records the leader's reply. Fails with `no_leader` if there was none.
    fn record(&mut self, reply: CachedReply, no_leader: SubmitError) -> Result<(), ServiceError> {
        match reply {
            CachedReply::Granted(grant, entry) => {
                self.state = ClaimState::Taken(WindowRange {
                    index: entry.index,
                    range: grant.range,
                });
                self.tries_left -= 1;
            }
            CachedReply::NotCached => self.state = ClaimState::AboveMark,
            CachedReply::Refused(refusal) => {
                let position = self.leases.first().map(|(position, _)| *position);
                return Err(ServiceError::Refused(refusal).at(position));
            }
            CachedReply::DiskFull => return Err(SubmitError::DiskFull.into()),
            CachedReply::NotTaken | CachedReply::Unconfirmed => return Err(no_leader.into()),
        }
        Ok(())
    }

    /// Adds a lease. Returns false, and adds nothing, if the sum would exceed `max_lease`.
    fn try_extend(&mut self, position: u32, count: RangeCount, max_lease: RangeCount) -> bool {
        let total = u64::from(self.total.count.get()) + u64::from(count.get());
        let Ok(total) = RangeCount::try_from(total) else {
            return false;
        };
        if max_lease < total {
            return false;
        }
        self.total.count = total;
        self.leases.push((position, count));
        true
    }

    /// Splits the taken range among the claim's leases, and yields each with its position.
    fn split(&self) -> impl Iterator<Item = (u32, WindowRange)> {
        let mut first = self.taken().map(|taken| taken.range.first());
        self.leases.iter().map_while(move |(position, count)| {
            let WindowRange { index, range } = self.taken()?;
            let range = Range::starting_at(first?, *count, range.increment())?;
            first = range.last().checked_add(range.increment().get());
            Some((*position, WindowRange { index, range }))
        })
    }
}

/// Combines the leases of each cached sequence into as few claims as its `max_lease` allows.
fn claims(table: &Table, parts: &GrantParts) -> Vec<Claim> {
    let mut claims: Vec<Claim> = Vec::new();
    for (position, part) in (0..).zip(parts.iter()) {
        // The command itself grants from a missing or uncached sequence.
        let Some(sequence) = table.get(&part.sequence) else {
            continue;
        };
        if !table.is_cached(&part.sequence) {
            continue;
        }
        let last = claims
            .iter_mut()
            .rfind(|claim| claim.total.sequence == part.sequence);
        let max_lease = sequence.settings.max_lease();
        if let Some(last) = last
            && last.try_extend(position, part.count, max_lease)
        {
            continue;
        }
        claims.push(Claim {
            total: part.clone(),
            leases: vec![(position, part.count)],
            may_fail: false,
            tries_left: WINDOW_TRIES,
            state: ClaimState::Open,
        });
    }
    for claim in &mut claims {
        claim.may_fail = table.reservable(&claim.total) != Reservable::Yes;
    }
    claims
}

fn with_taken(parts: &GrantParts, claims: &[Claim]) -> WindowParts {
    let taken: BTreeMap<u32, WindowRange> = claims.iter().flat_map(Claim::split).collect();
    let mut positions = 0_u32..;
    parts.map(|part| WindowPart {
        part: part.clone(),
        taken: positions
            .next()
            .and_then(|position| taken.get(&position).copied()),
    })
}

/// Returns the sequence whose window closed after its values were taken and before the command was
/// applied.
fn closed_sequence<'a>(
    committed: &Result<Committed, ServiceError>,
    parts: &'a GrantParts,
) -> Option<&'a SequenceName> {
    let Outcome::RefusedAt {
        position,
        refusal: Refusal::WindowClosed,
    } = committed.as_ref().ok()?.outcome
    else {
        return None;
    };
    Some(&parts.iter().nth(position.try_into().ok()?)?.sequence)
}

/// Returns true if the command certainly granted nothing.
fn grants_nothing(committed: &Result<Committed, ServiceError>) -> bool {
    match committed {
        Ok(committed) => !matches!(committed.outcome, Outcome::GrantedAll { .. }),
        Err(error) => error.outcome() == ProblemOutcome::NotApplied,
    }
}
