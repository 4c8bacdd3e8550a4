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

use super::name_gate::uncounted_names;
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
    /// Whether the claim is granted above the mark instead of from a window.
    skips_window: bool,
    taken: Option<WindowRange>,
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
        let command = |parts| Command::GrantFromWindows { key, parts, create };
        let tables = self.consensus.tables();
        let mut claims = match tables.with_table(|table| self.single_claim(table, key, parts)) {
            Some(claims) => claims,
            None => {
                let dry_run = |table: &Table| {
                    let best_case =
                        command(table.best_case(parts)).with_token(context.caller.token());
                    self.claims_or_outcome(table, &best_case, parts)
                };
                let local = dry_run(&tables.table());
                // Only a table that has all committed entries may reject or replay the request.
                let confirmed = match local {
                    Ok(claims) => Ok(claims),
                    Err(_) => dry_run(&self.table_for_write(context.deadline).await?.0),
                };
                match confirmed {
                    Ok(claims) => claims,
                    Err(unchanged) => return Ok(*unchanged),
                }
            }
        };
        let committed = loop {
            if let Err(error) = self.charge_failed_claims(context.caller, &mut claims) {
                break Err(error);
            }
            if let Err(error) = self.take_claims(&mut claims, context.deadline).await {
                break self.replay_or(error, key, parts, context).await;
            }
            let committed = self
                .submit(command(with_taken(parts, &claims)), context)
                .await;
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

    /// Returns the claim for the common case: a single lease that clearly fits. This avoids a dry
    /// run, which copies part of the table.
    fn single_claim(
        &self,
        table: &Table,
        key: Option<RequestKey>,
        parts: &GrantParts,
    ) -> Option<Vec<Claim>> {
        let is_new = |key| !table.keys().contains(key) && self.key_shares.has_room(table, 1);
        let fits = |part: &GrantPart| table.reservable(part) == Reservable::Yes;
        let is_plain = parts.iter().len() == 1 && parts.iter().all(fits) && key.is_none_or(is_new);
        is_plain.then(|| claims(table, parts))
    }

    /// Returns the request's claims. If a dry run of its best case changes nothing, returns that
    /// rejection or replay instead.
    fn claims_or_outcome(
        &self,
        table: &Table,
        best_case: &Command,
        parts: &GrantParts,
    ) -> Result<Vec<Claim>, Box<Committed>> {
        let room = match uncounted_names(table, best_case) {
            0 => Ok(()),
            names => table.check_unreserved(names),
        };
        let outcome = room.map_or_else(Outcome::Refused, |()| self.dry_run(table, best_case));
        // Only entries advance state time, so an idle table can look full after its keys have
        // become evictable.
        let is_outdated = matches!(outcome, Outcome::Refused(Refusal::TooManyKeys { .. }))
            && self.key_shares.has_room(table, parts.iter().len());
        if outcome.is_unchanged() && !is_outdated {
            // A replay names its own entry, and a rejection has none.
            let entry = EntryId { term: 0, index: 0 };
            return Err(Box::new(Committed { outcome, entry }));
        }
        Ok(claims(table, parts))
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
        // Of the errors from `take_claims`, only the leader's rejections carry a position.
        let (Some(_), ServiceError::At { .. }) = (key, &error) else {
            return Err(error);
        };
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
        let is_open = |claim: &&mut Claim| claim.taken.is_none() && !claim.skips_window;
        let open = claims.iter_mut().filter(is_open);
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
            let recorded = claim.record(reply);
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
            if claim.taken.is_some() || claim.skips_window || 0 < claim.tries_left {
                continue;
            }
            let name = &claim.total.sequence;
            let pay = |values| {
                caller.charge_discarded(values) && self.quotas.charge_discarded(name, values)
            };
            let (sequence, reservable) = self
                .consensus
                .tables()
                .with_table(|table| (table.get(name), table.reservable(&claim.total)));
            // Near `max_value`, only the window may still have enough values.
            let fits_above_mark = !matches!(reservable, Reservable::No(_));
            if fits_above_mark && pay(sequence.map_or(0, |sequence| sequence.settings.cache())) {
                claim.skips_window = true;
            } else if pay(claim.total.count.get().into()) {
                claim.tries_left = 1;
            } else {
                return Err(ServiceError::Refused(Refusal::WindowClosed));
            }
        }
        Ok(())
    }

    fn discard<'a>(&self, claims: impl Iterator<Item = &'a mut Claim>) {
        let taken = claims.filter_map(|claim| claim.taken.take());
        let values = taken.map(|taken| taken.range.count()).sum();
        self.metrics.windows.lost(Loss::Refused, values);
    }
}

impl Claim {
    fn record(&mut self, reply: CachedReply) -> Result<(), ServiceError> {
        match reply {
            CachedReply::Granted(grant, entry) => {
                let (index, range) = (entry.index, grant.range);
                self.taken = Some(WindowRange { index, range });
                self.tries_left -= 1;
            }
            CachedReply::NotCached => self.skips_window = true,
            CachedReply::Refused(refusal) => {
                let position = self.leases.first().map(|(position, _)| *position);
                return Err(ServiceError::Refused(refusal).at(position));
            }
            CachedReply::DiskFull => return Err(SubmitError::DiskFull.into()),
            CachedReply::NotTaken | CachedReply::Unconfirmed => {
                return Err(SubmitError::NoLeader.into());
            }
        }
        Ok(())
    }

    /// Adds a lease, unless the sum would exceed `max_lease`.
    fn extend(&mut self, position: u32, count: RangeCount, max_lease: RangeCount) -> Option<()> {
        let total = u64::from(self.total.count.get()) + u64::from(count.get());
        let total = RangeCount::try_from(total).ok();
        self.total.count = total.filter(|total| *total <= max_lease)?;
        self.leases.push((position, count));
        Some(())
    }

    /// Splits the taken range among the claim's leases, and yields each with its position.
    fn split(&self) -> impl Iterator<Item = (u32, WindowRange)> {
        let mut first = self.taken.map(|taken| taken.range.first());
        self.leases.iter().map_while(move |(position, count)| {
            let WindowRange { index, range } = self.taken?;
            let range = Range::starting_at(first?, *count, range.increment())?;
            first = range.last().checked_add(range.increment().get());
            Some((*position, WindowRange { index, range }))
        })
    }
}

fn claims(table: &Table, parts: &GrantParts) -> Vec<Claim> {
    let mut claims: Vec<Claim> = Vec::new();
    for (position, part) in (0..).zip(parts.iter()) {
        let sequence = table.get(&part.sequence);
        let Some(sequence) = sequence.filter(|_| table.is_cached(&part.sequence)) else {
            continue;
        };
        let last = claims
            .iter_mut()
            .rfind(|claim| claim.total.sequence == part.sequence);
        let max_lease = sequence.settings.max_lease();
        if last
            .and_then(|claim| claim.extend(position, part.count, max_lease))
            .is_none()
        {
            claims.push(Claim {
                total: part.clone(),
                leases: vec![(position, part.count)],
                may_fail: false,
                tries_left: WINDOW_TRIES,
                skips_window: false,
                taken: None,
            });
        }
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
