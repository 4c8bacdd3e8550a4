//! Leases for clients that receive ids as signed 64-bit integers.
//!
//! The node keeps no buffer of ids, so ordering (I2) holds across nodes and protocols.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures::future::{join_all, try_join_all};
use highwater_common::sequence::{Range, RangeCount, SequenceName};
use highwater_common::wire::{ProblemCode, Urgency};

use super::{ClientSession, Failure, Request};
use crate::service::bulk::Leases;
use crate::service::{ChargedLease, Choice, Consistency, Creation, ServiceError, Spellings};
use crate::table::{GrantPart, GrantParts, Refusal};

/// The highest id that the clients of these protocols can represent.
const HIGHEST_ID: u64 = i64::MAX.unsigned_abs();
/// The number of increments that must fit above a segment. TinyId's client steps past the end of
/// its segment at every failed call, and would hand out a negative id if that overflowed.
const SEGMENT_MARGIN: u64 = 1 << 40;

/// How the client learns the ids of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reported {
    /// The reply has every id, or the increment.
    InFull,
    /// The reply has one id, and the client assumes that the others are adjacent to it.
    AsOneNumber,
    /// The reply has the bounds and the increment, which TinyId's client reads as a 32-bit integer.
    AsSegment,
}

/// A request for ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    sequence: Spellings,
    count: RangeCount,
    reported: Reported,
    urgency: Urgency,
}

impl Lease {
    /// Fails unless `count` is a valid number of ids.
    pub(crate) fn new(
        sequence: impl Into<Spellings>,
        count: impl Into<i128>,
        reported: Reported,
    ) -> Result<Self, Failure> {
        let count = count.into();
        let valid = u64::try_from(count).ok();
        let Some(count) = valid.and_then(|count| RangeCount::try_from(count).ok()) else {
            return Err(Failure::new(
                ProblemCode::InvalidCount,
                format!("cannot lease {count} ids"),
                "use a count from 1 to the sequence's max_lease; a sequence only moves forward",
            ));
        };
        Ok(Self {
            sequence: sequence.into(),
            count,
            reported,
            urgency: Urgency::Needed,
        })
    }

    /// Marks a lease that no caller waits for, so that it leaves a part of the quota to others.
    pub(crate) fn optional(self) -> Self {
        Self {
            urgency: Urgency::Optional,
            ..self
        }
    }

    /// Fails if the client would misread `range` and so use ids that it was not granted.
    fn check(&self, range: Range) -> Result<Range, Failure> {
        let name = self.sequence.own();
        let increment = range.increment().get();
        // A client that receives one number assumes that its other ids are adjacent to it.
        let is_adjacent = range.count() <= 1 || increment == 1;
        if self.reported == Reported::AsOneNumber && !is_adjacent {
            return Err(Failure::new(
                ProblemCode::InvalidCount,
                format!("sequence {name} has increment {increment}, so its ids are not adjacent"),
                "lease one id per command",
            ));
        }
        // TinyId's client reads the increment as a 32-bit integer.
        if self.reported == Reported::AsSegment && i32::try_from(increment).is_err() {
            return Err(Failure::new(
                ProblemCode::InvalidCount,
                format!("the increment of sequence {name} is too large for a segment"),
                "use nextId",
            ));
        }
        // An id that overflows a signed 64-bit integer would become negative in the client.
        let margin = match self.reported {
            Reported::AsSegment => increment.saturating_mul(SEGMENT_MARGIN).min(HIGHEST_ID / 2),
            Reported::InFull | Reported::AsOneNumber => 0,
        };
        if HIGHEST_ID - margin < range.last() {
            return Err(Failure::new(
                ProblemCode::Exhausted,
                format!("the next ids of sequence {name} do not fit in a signed 64-bit integer"),
                "lease them through the HTTP API",
            ));
        }
        Ok(range)
    }

    fn part(&self, choice: &Choice) -> GrantPart {
        GrantPart {
            sequence: choice.name.clone(),
            count: self.count,
        }
    }

    /// Checks the range that was granted. The values of a rejected range stay unused, as a gap.
    fn check_granted(&self, range: Range) -> Result<Range, Failure> {
        self.check(range).map_err(Failure::after_lease)
    }
}

/// The pipelined leases of one sequence, each with the place for its result.
struct Group<'a> {
    /// The request of the first lease. All leases are granted with its caller and deadline.
    request: Request<'a>,
    members: Vec<(&'a Lease, &'a mut Option<Result<Range, Failure>>)>,
}

/// The result of leasing the ids of a [`Group`] as one range.
enum MergedLease {
    /// Each lease gets its part of this range.
    Granted(Range),
    /// Each lease fails, because a smaller one would not have succeeded either.
    Failed(Failure),
    /// Each lease is submitted individually. The group has only one, or their sum is too large.
    Separate,
}

impl ClientSession {
    /// Leases one range.
    pub(crate) async fn lease(&self, lease: &Lease) -> Result<Range, Failure> {
        let request = self.request().map_err(Failure::of_lease)?;
        request.lease(lease).await.map_err(Failure::of_lease)
    }

    /// Leases one range of an existing time-based sequence. It never creates a sequence, because a
    /// counter's ids would be far below those that the client expects.
    pub(crate) async fn lease_time_based(&self, lease: &Lease) -> Result<Range, Failure> {
        let leased = self.grant_time_based(lease).await;
        leased.map_err(Failure::of_lease)
    }

    async fn grant_time_based(&self, lease: &Lease) -> Result<Range, Failure> {
        let request = self.request()?;
        let name = lease.sequence.own();
        // This node's table may lack a recent creation, so only a linearizable read may reject.
        let local = request.require_time_based(name, Consistency::Local);
        if local.await.is_err() {
            request
                .require_time_based(name, Consistency::Linearizable)
                .await?;
        }
        request.lease(lease).await
    }

    /// Leases up to 256 ranges atomically: all are granted, or none.
    pub(crate) async fn lease_all(&self, leases: &[Lease]) -> Result<Vec<Range>, Failure> {
        self.grant_all(leases).await.map_err(Failure::of_lease)
    }

    async fn grant_all(&self, leases: &[Lease]) -> Result<Vec<Range>, Failure> {
        let request = self.request()?;
        for lease in leases {
            request.precheck(lease)?;
        }
        let choices = try_join_all(leases.iter().map(|lease| request.choose(lease))).await?;
        let chosen = leases.iter().zip(&choices);
        let parts: Vec<_> = chosen
            .clone()
            .map(|(lease, choice)| lease.part(choice))
            .collect();
        let parts = GrantParts::try_from(parts).map_err(|error| {
            let hint = "send fewer in one request";
            Failure::new(ProblemCode::InvalidCount, error.to_string(), hint)
        })?;
        let leased = request.service.lease_many(request.context(), parts, None);
        let mut confirmed = Vec::new();
        for ((lease, choice), granted) in chosen.zip(Box::pin(leased).await?.granted) {
            let range = lease.check_granted(granted.grant.range)?;
            confirmed.push(request.confirm(lease, choice, range));
        }
        try_join_all(confirmed).await
    }

    /// Serves pipelined leases, which share commits but succeed or fail individually. Returns one
    /// result per lease. The ids of each sequence increase in the order of `leases`.
    pub(crate) async fn lease_each(
        &self,
        leases: &[Lease],
    ) -> impl Iterator<Item = Result<Range, Failure>> + use<> {
        if let [lease] = leases {
            return vec![Some(self.lease(lease).await)].into_iter().flatten();
        }
        let mut results = vec![None; leases.len()];
        let mut groups: BTreeMap<&Spellings, Group<'_>> = BTreeMap::new();
        for (lease, result) in leases.iter().zip(&mut results) {
            let group = match groups.entry(&lease.sequence) {
                // An equal lease has just passed the precheck, which includes the scope.
                Entry::Occupied(group) if group.get().ends_with(lease) => {
                    self.authenticate(self.token).map(|_| group.into_mut())
                }
                entry => self.request().and_then(|request| {
                    request.precheck(lease)?;
                    let members = Vec::new();
                    Ok(entry.or_insert(Group { request, members }))
                }),
            };
            match group {
                Ok(group) => group.members.push((lease, result)),
                Err(failure) => *result = Some(Err(failure)),
            }
        }
        let admitted = match groups.values().next() {
            Some(Group { request, .. }) => {
                request
                    .service
                    .admit_leases(Leases::Separate(groups.len()), request.deadline)
                    .await
            }
            None => Ok(None),
        };
        match admitted.map_err(Failure::from) {
            Ok(_admitted) => drop(join_all(groups.into_values().map(Group::grant)).await),
            Err(failure) => groups.into_values().for_each(|group| group.fail(&failure)),
        }
        results.into_iter().flatten()
    }
}

impl Request<'_> {
    async fn lease(&self, lease: &Lease) -> Result<Range, Failure> {
        self.precheck(lease)?;
        let choice = self.choose(lease).await?;
        let charged =
            self.service
                .charge_lease(&self.caller, lease.part(&choice), lease.urgency)?;
        lease.check_granted(self.grant(lease, &choice, charged).await?)
    }

    async fn require_time_based(
        &self,
        name: &SequenceName,
        consistency: Consistency,
    ) -> Result<(), Failure> {
        let read = self.service.get(self.context(), name.clone(), consistency);
        let (code, fault) = match Box::pin(read).await {
            Ok(status) if status.sequence.time.is_some() => return Ok(()),
            Ok(_) => (ProblemCode::InvalidRequest, "is not time-based"),
            Err(ServiceError::Refused(Refusal::UnknownSequence)) => {
                (ProblemCode::UnknownSequence, "does not exist")
            }
            Err(error) => return Err(error.into()),
        };
        Err(Failure::new(
            code,
            format!("sequence \"{name}\" {fault}"),
            "this route needs a sequence from highwater sequence create --time snowflake",
        ))
    }

    /// Checks the range that the lease would get according to this node's table, so that a rejected
    /// lease normally uses no values.
    fn precheck(&self, lease: &Lease) -> Result<(), Failure> {
        let context = self.context();
        let part = GrantPart {
            sequence: self
                .service
                .resolve_locally(&lease.sequence, context.protocol),
            count: lease.count,
        };
        if let Some(expected) = self.service.expected_range(context, &part)? {
            lease.check(expected)?;
        }
        Ok(())
    }

    async fn choose(&self, lease: &Lease) -> Result<Choice, Failure> {
        Ok(self
            .service
            .resolve(self.context(), &lease.sequence, Creation::ByRule)
            .await?)
    }

    async fn grant(
        &self,
        lease: &Lease,
        choice: &Choice,
        charged: ChargedLease,
    ) -> Result<Range, Failure> {
        let leased = self.service.lease_charged(self.context(), charged, None);
        let range = leased.await?.granted.grant.range;
        self.confirm(lease, choice, range).await
    }

    async fn confirm(
        &self,
        lease: &Lease,
        choice: &Choice,
        range: Range,
    ) -> Result<Range, Failure> {
        let confirmed = self
            .service
            .confirm(self.context(), &lease.sequence, choice, range);
        match confirmed.await {
            Ok(()) => Ok(range),
            // The range is already granted, so its values stay unused, as a gap.
            Err(error) => Err(Failure::from(error).after_lease()),
        }
    }
}

impl Group<'_> {
    fn ends_with(&self, lease: &Lease) -> bool {
        self.members.last().is_some_and(|(last, _)| *last == lease)
    }

    fn fail(self, failure: &Failure) {
        for (_, result) in self.members {
            *result = Some(Err(failure.clone()));
        }
    }

    /// Charges each lease as a request of its own. Grants those within the quotas as one range and
    /// splits it, or one after the other if their sum is too large. Sets the result of every lease.
    async fn grant(self) {
        let Some(&(first, _)) = self.members.first() else {
            return;
        };
        let choice = match self.request.choose(first).await {
            Ok(choice) => choice,
            Err(failure) => return self.fail(&failure),
        };
        let Self {
            request,
            mut members,
        } = self;
        let mut charged = Vec::with_capacity(members.len());
        members.retain_mut(|(lease, result)| {
            match request.service.charge_lease(
                &request.caller,
                lease.part(&choice),
                Urgency::Needed,
            ) {
                Ok(lease) => charged.push(lease),
                Err(error) => **result = Some(Err(error.into())),
            }
            result.is_none()
        });
        let merged = match ChargedLease::merge(&charged) {
            Some(sum) => match request.grant(first, &choice, sum).await {
                Ok(whole) => MergedLease::Granted(whole),
                Err(failure) if depends_on_count(&failure) => MergedLease::Separate,
                Err(failure) => MergedLease::Failed(failure),
            },
            None => MergedLease::Separate,
        };
        let mut offset = 0;
        for ((lease, result), charged) in members.into_iter().zip(charged) {
            let count = lease.count;
            let range = match &merged {
                MergedLease::Granted(whole) => part_of(*whole, offset, count),
                MergedLease::Failed(failure) => Err(failure.clone()),
                MergedLease::Separate => request.grant(lease, &choice, charged).await,
            };
            offset += u64::from(count.get());
            *result = Some(range.and_then(|range| lease.check_granted(range)));
        }
    }
}

/// Returns whether a smaller lease could succeed where this one failed.
fn depends_on_count(failure: &Failure) -> bool {
    use ProblemCode::{Exhausted, InvalidCount};
    matches!(failure.code, InvalidCount | Exhausted)
}

/// Returns `count` values of `whole`, after the first `offset`.
fn part_of(whole: Range, offset: u64, count: RangeCount) -> Result<Range, Failure> {
    let too_short = || {
        let detail = "the granted range is too short";
        Failure::new(ProblemCode::Internal, detail, "report this bug").after_lease()
    };
    let increment = whole.increment();
    let skipped = offset.checked_mul(increment.get()).ok_or_else(too_short)?;
    let first = whole.first().checked_add(skipped).ok_or_else(too_short)?;
    let part = Range::starting_at(first, count, increment).ok_or_else(too_short)?;
    // The values above `whole` may belong to another client (uniqueness, I1).
    if whole.last() < part.last() {
        return Err(too_short());
    }
    Ok(part)
}
