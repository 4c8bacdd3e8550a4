//! The windows of one leadership: the values that it reserved in the log, and which of them are
//! free.
//!
//! All windows belong to one leadership and are discarded with it. A later leadership of the same
//! node inherits none of them, because another leader may have granted higher values in between.
//!
//! While another command on a sequence is in flight, the sequence's windows are paused and grant
//! nothing. They then close, together with their pending reservation, unless the outcome shows that
//! the command does not affect their free values. Values therefore only increase (ordering, I2),
//! and a rejected command loses none (a rejected request changes nothing, I5).
//!
//! The numbered rules are those of `docs/internals/cached-sequences.md`.

use std::collections::BTreeMap;
use std::mem;

use highwater_common::sequence::{RangeCount, SequenceName};
use tokio::sync::watch;

use super::sequence_windows::{
    PendingReservation, ProposalOutcome, ReservationResult, SequenceWindows,
};
use crate::consensus::peer::messages::ValueUse;
#[cfg(test)]
use crate::consensus::peer::messages::{CachedLease, CachedReply};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{
    Command, EntryId, Grant, GrantPart, ImportOutcome, NameRange, Outcome, Refusal, Reservable,
    Table,
};
use crate::telemetry::metrics::{Loss, WindowMetrics};
use crate::types::Leadership;

/// Maximum number of sequences with windows. Beyond it, the least recently used sequences lose
/// theirs.
/// Test: `least_recently_used_sequences_are_evicted_at_the_limit`.
pub(super) const CACHED_SEQUENCES_MAX: usize = 65_536;

/// The result of one attempt to take values.
#[derive(Debug)]
pub(super) enum TakeResult {
    /// The values, and the entry that reserved their window. No other caller receives them.
    Granted(Grant, EntryId),
    /// The sequence is not cached.
    NotCached,
    /// No values are available yet. The receiver yields a result, or closes if the caller should
    /// retry.
    Wait(watch::Receiver<ReservationResult>),
    /// This node's table rejects the lease. The table may be stale.
    Refused(Refusal),
    /// A later leadership owns the windows.
    NotOwner,
}

/// A reservation to be proposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReservationRequest {
    request_id: u64,
    pub(super) sequence: SequenceName,
    /// The number of values that the window must hold. With `None`, the request reserves nothing
    /// and only ends the window that the table records.
    pub(super) count: Option<RangeCount>,
}

/// All windows of the current leadership.
#[derive(Debug, Default)]
pub(super) struct Windows {
    metrics: WindowMetrics,
    owner: Option<Leadership>,
    /// The recently used sequences.
    active: BTreeMap<SequenceName, SequenceWindows>,
    /// The sequences that have not been used since `active` last reached half of
    /// `CACHED_SEQUENCES_MAX`.
    older: BTreeMap<SequenceName, SequenceWindows>,
    requests: ReservationQueue,
    /// The sequences whose windows are paused for the entry in flight.
    paused: Vec<SequenceName>,
}

/// Reservations that have not been proposed yet.
#[derive(Debug, Default)]
struct ReservationQueue {
    waiting: Vec<ReservationRequest>,
    /// The id of the latest request. Ids are never reused.
    request_id: u64,
}

impl Windows {
    /// Creates an empty set of windows that reports to `metrics`.
    pub(super) fn new(metrics: WindowMetrics) -> Self {
        Self {
            metrics,
            ..Self::default()
        }
    }

    /// Takes values for a lease. `reservable` is called only if no window can serve it.
    pub(super) fn take(
        &mut self,
        owner: Leadership,
        GrantPart { sequence, count }: &GrantPart,
        value_use: ValueUse,
        reservable: impl Fn() -> Reservable,
    ) -> TakeResult {
        if !self.claim(owner) {
            return TakeResult::NotOwner;
        }
        if !self.active.contains_key(sequence) {
            match self.older.remove(sequence) {
                Some(sequence_windows) => self.insert(sequence, sequence_windows),
                None if reservable() == Reservable::NotCached => return TakeResult::NotCached,
                None => self.insert(sequence, SequenceWindows::default()),
            }
        }
        let Some(sequence_windows) = self.active.get_mut(sequence) else {
            return TakeResult::NotCached;
        };
        // The command in flight may end these windows (rule 2).
        if let Some(paused) = &sequence_windows.paused {
            return TakeResult::Wait(paused.subscribe());
        }
        let taken = sequence_windows.take(sequence, *count, value_use, &self.metrics);
        if let Some((grant, entry)) = taken {
            // Do not reserve ahead for a command: the new reservation would invalidate the window
            // that its values come from.
            if value_use == ValueUse::Response
                && sequence_windows.pending.is_none()
                && sequence_windows.is_low()
            {
                sequence_windows.pending = Some(self.requests.add(sequence, Some(RangeCount::ONE)));
            }
            return TakeResult::Granted(grant, entry);
        }
        // A reservation that is bound to fail would delay those of other leases.
        match reservable() {
            // The pending reservation may hold the last values.
            Reservable::No(Refusal::Exhausted { .. }) if sequence_windows.pending.is_some() => {}
            Reservable::No(refusal) => return TakeResult::Refused(refusal),
            Reservable::NotCached => return TakeResult::NotCached,
            Reservable::Yes => {}
        }
        let request = || self.requests.add(sequence, Some(*count));
        let pending = sequence_windows.pending.get_or_insert_with(request);
        pending.demand = pending.demand.saturating_add(count.get().into());
        TakeResult::Wait(pending.result.subscribe())
    }

    /// Makes `owner` the owning leadership. Returns false if a later one owns the windows.
    pub(super) fn claim(&mut self, owner: Leadership) -> bool {
        // Only the leadership that reserved a window takes values from it (rule 1).
        if self.owner.is_some_and(|current| owner < current) {
            return false;
        }
        // A new leadership starts with no windows (rule 3).
        if self.owner != Some(owner) {
            self.reset(owner);
        }
        true
    }

    /// Requests an entry that ends the window that the table records, and reserves no new one. The
    /// sequence must have no pending reservation.
    pub(super) fn end_recorded_window(
        &mut self,
        sequence: &SequenceName,
    ) -> watch::Receiver<ReservationResult> {
        let pending = self.requests.add(sequence, None);
        let result = pending.result.subscribe();
        if self.sequence_windows(sequence).is_none() {
            self.insert(sequence, SequenceWindows::default());
        }
        if let Some(sequence_windows) = self.sequence_windows_mut(sequence) {
            sequence_windows.pending = Some(pending);
        }
        result
    }

    /// Pauses the windows that these commands could close, and returns whether any are paused.
    ///
    /// Call it before proposing the commands. Afterwards call [`Windows::apply_outcome`] for each
    /// command that may have been applied, and then [`Windows::resume`].
    pub(super) fn pause<'a>(&mut self, commands: impl Iterator<Item = &'a Command>) -> bool {
        debug_assert!(
            self.paused.is_empty(),
            "I2: no entry may be proposed while windows are paused"
        );
        if self.active.is_empty() && self.older.is_empty() {
            return false;
        }
        for command in commands {
            #[cfg(test)]
            if Bug::WindowOpenAfterAdvance.is_injected()
                && matches!(
                    command,
                    Command::Advance { .. } | Command::AdvanceKeyed { .. }
                )
            {
                continue;
            }
            command.for_each_closed_window(|sequence| self.pause_sequence(sequence));
            if let Command::Purge { names } = command {
                for sequence in self.sequences_in(names) {
                    self.pause_sequence(&sequence);
                }
            }
        }
        !self.paused.is_empty()
    }

    fn pause_sequence(&mut self, sequence: &SequenceName) {
        let Some(sequence_windows) = self.sequence_windows_mut(sequence) else {
            return;
        };
        // An earlier command of the same entry has paused them.
        if sequence_windows.paused.is_some() {
            return;
        }
        sequence_windows.paused = Some(watch::Sender::new(ReservationResult::Pending));
        self.paused.push(sequence.clone());
    }

    /// Returns the sequences in the range that have windows.
    fn sequences_in(&self, names: &NameRange) -> Vec<SequenceName> {
        let tracked = [&self.active, &self.older].into_iter().flat_map(|tracked| {
            let rest = tracked.range(&names.from..).map(|(name, _)| name);
            rest.take_while(|name| names.contains(name))
        });
        tracked.cloned().collect()
    }

    /// Closes the paused windows whose free values this command has made unusable. `applied` is the
    /// index of the command's entry and its outcome, if known. `table` is this node's current table.
    pub(super) fn apply_outcome(
        &mut self,
        command: &Command,
        applied: Option<(u64, &Outcome)>,
        table: &Table,
    ) {
        // Without an outcome, the command may have changed anything (rule 2).
        let Some((index, outcome)) = applied else {
            self.close_for(command, "the outcome of a command is unknown");
            return;
        };
        // The command was rejected or replayed.
        if outcome.is_unchanged() {
            return;
        }
        match (command, outcome) {
            // The creation was identical to the existing sequence.
            (Command::Create { sequence, .. }, Outcome::Created { fresh: false, .. }) => {
                self.mark_unusable_for_commands(sequence, index);
            }
            (
                Command::Advance { sequence, to } | Command::AdvanceKeyed { sequence, to, .. },
                Outcome::Advanced { .. },
            ) => self.apply_advance(sequence, *to, index),
            (Command::Import { parts }, Outcome::Imported { parts: outcomes }) => {
                for (part, outcome) in parts.iter().zip(outcomes) {
                    match outcome {
                        // The import's margin can lie inside a window, without raising the mark.
                        ImportOutcome::Done { previous, high, .. } if previous == high => {
                            let floor = table.floor_after(&part.sequence, part.at_least, None);
                            self.apply_advance(&part.sequence, floor, index);
                        }
                        ImportOutcome::Done { .. } => {
                            self.close_if_paused(&part.sequence, "an import raised the mark");
                        }
                        ImportOutcome::Refused(_) => {}
                    }
                }
            }
            _ => self.close_for(command, "a command changed the sequence"),
        }
    }

    /// Closes all windows that were paused for this command.
    fn close_for(&mut self, command: &Command, reason: &'static str) {
        if let Command::Purge { names } = command {
            for sequence in self.sequences_in(names) {
                self.close_if_paused(&sequence, reason);
            }
        } else {
            command.for_each_closed_window(|sequence| self.close_if_paused(sequence, reason));
        }
    }

    /// Resumes the paused windows that are still open.
    pub(super) fn resume(&mut self) {
        for sequence in mem::take(&mut self.paused) {
            if let Some(paused) = self
                .sequence_windows_mut(&sequence)
                .and_then(|sequence_windows| sequence_windows.paused.take())
            {
                paused.send_replace(ReservationResult::Resumed);
            }
        }
    }

    /// Keeps the windows only if they have free values, and all are above the advance (rule 2).
    fn apply_advance(&mut self, sequence: &SequenceName, to: u64, index: u64) {
        let windows = self.sequence_windows(sequence);
        let lowest_free = windows.and_then(SequenceWindows::lowest_free);
        if lowest_free.is_some_and(|free| to < free) {
            self.mark_unusable_for_commands(sequence, index);
        } else {
            self.close_if_paused(sequence, "an advance or import may reach the free ids");
        }
    }

    fn mark_unusable_for_commands(&mut self, sequence: &SequenceName, index: u64) {
        if let Some(sequence_windows) = self.sequence_windows_mut(sequence) {
            sequence_windows.mark_unusable_for_commands(index);
        }
    }

    /// Closes the sequence's windows if they are paused. Windows that are not paused were created
    /// after the pause, so their reservations follow the entry in the log.
    fn close_if_paused(&mut self, sequence: &SequenceName, reason: &'static str) {
        let Some(sequence_windows) = self.sequence_windows(sequence) else {
            return;
        };
        if sequence_windows.paused.is_none() {
            return;
        }
        let lost = sequence_windows.free();
        // A sequence without a window can be paused for every lease that the log grants.
        if sequence_windows.current.is_some() {
            tracing::debug!(%sequence, lost, reason, "windows ended by another command");
        }
        self.metrics.lost(Loss::Command, lost);
        self.active.remove(sequence);
        self.older.remove(sequence);
    }

    pub(super) fn sequence_windows(&self, sequence: &SequenceName) -> Option<&SequenceWindows> {
        let recent = self.active.get(sequence);
        recent.or_else(|| self.older.get(sequence))
    }

    fn sequence_windows_mut(&mut self, sequence: &SequenceName) -> Option<&mut SequenceWindows> {
        let recent = self.active.get_mut(sequence);
        recent.or_else(|| self.older.get_mut(sequence))
    }

    /// Closes all windows unless they belong to the leadership `current`.
    pub(super) fn close_stale(&mut self, current: Option<Leadership>) {
        if let Some(owner) = self.owner
            && current != Some(owner)
        {
            self.reset(owner);
        }
    }

    /// Returns whether any reservation is waiting to be proposed.
    pub(super) fn has_requests(&self) -> bool {
        !self.requests.waiting.is_empty()
    }

    /// Dequeues up to `limit` reservations that are still needed, and returns them with the
    /// leadership under which to propose them.
    pub(super) fn requests(
        &mut self,
        limit: usize,
    ) -> Option<(Leadership, Vec<ReservationRequest>)> {
        let owner = self.owner?;
        let requests = mem::take(&mut self.requests.waiting);
        let mut needed: Vec<ReservationRequest> = requests
            .into_iter()
            .filter(|request| self.is_needed(request))
            .collect();
        self.requests.waiting = needed.split_off(limit.min(needed.len()));
        (!needed.is_empty()).then_some((owner, needed))
    }

    /// Records the outcome of a reservation that was proposed under the leadership `owner`.
    pub(super) fn finish_reservation(
        &mut self,
        owner: Leadership,
        request: &ReservationRequest,
        reply: ProposalOutcome,
    ) {
        let still_needed = self.owner == Some(owner) && self.is_needed(request);
        let reserved = reply.reserved();
        self.metrics.reserved(reserved);
        #[cfg(test)]
        let still_needed = still_needed || Bug::LateReservation.is_injected();
        let recent = self.active.get_mut(&request.sequence);
        let sequence_windows = recent.or_else(|| self.older.get_mut(&request.sequence));
        let Some(sequence_windows) = sequence_windows.filter(|_| still_needed) else {
            // Discard the reservation whatever its outcome: higher values may have been granted
            // since.
            tracing::debug!(sequence = %request.sequence, ?reply, "ignoring stale window reservation");
            self.metrics.lost(Loss::Late, reserved);
            return;
        };
        sequence_windows.finish_reservation(&request.sequence, reply, &self.metrics);
    }

    /// Discards all windows and queued reservations, and makes `owner` the owning leadership.
    fn reset(&mut self, owner: Leadership) {
        debug_assert!(
            self.owner.is_none_or(|previous| previous <= owner),
            "I2: windows must not return to an earlier leadership"
        );
        #[cfg(test)]
        if Bug::WindowsKept.is_injected() {
            self.owner = Some(owner);
            return;
        }
        let sequences = self.active.len() + self.older.len();
        let active = mem::take(&mut self.active).into_values();
        let closed = active.chain(mem::take(&mut self.older).into_values());
        let lost = self.record_loss(Loss::Leadership, closed);
        if let Some(leadership) = self.owner
            && sequences > 0
        {
            tracing::debug!(%leadership, sequences, lost, "windows ended with their leadership");
        }
        self.requests.waiting.clear();
        self.owner = Some(owner);
    }

    /// Adds a sequence to `active`. If `active` is full, first evicts `older` and moves `active`
    /// there.
    fn insert(&mut self, sequence: &SequenceName, sequence_windows: SequenceWindows) {
        if self.active.len() >= CACHED_SEQUENCES_MAX / 2 {
            let unused = mem::replace(&mut self.older, mem::take(&mut self.active));
            let sequences = unused.len();
            let lost = self.record_loss(Loss::Unused, unused.into_values());
            tracing::debug!(
                sequences,
                lost,
                "evicted the windows of the least recently used sequences"
            );
        }
        debug_assert!(
            self.active.len() + self.older.len() < CACHED_SEQUENCES_MAX,
            "I9: no room for the windows of another sequence"
        );
        self.active.insert(sequence.clone(), sequence_windows);
    }

    /// Counts the free values of these windows as lost, and returns their number.
    fn record_loss(&self, loss: Loss, closed: impl Iterator<Item = SequenceWindows>) -> u64 {
        let free = closed
            .map(|sequence_windows| sequence_windows.free())
            .fold(0, u64::saturating_add);
        self.metrics.lost(loss, free);
        free
    }

    fn is_needed(&self, request: &ReservationRequest) -> bool {
        let sequence_windows = self.sequence_windows(&request.sequence);
        let pending =
            sequence_windows.and_then(|sequence_windows| sequence_windows.pending.as_ref());
        pending.is_some_and(|pending| pending.request_id == request.request_id)
    }

    /// Returns the number of tracked sequences.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.active.len() + self.older.len()
    }

    /// Makes the values of these leases free again. Used only by an injected bug.
    #[cfg(test)]
    pub(super) fn reissue(&mut self, leases: &[CachedLease], replies: &[CachedReply]) {
        for (lease, reply) in leases.iter().zip(replies) {
            let sequence_windows = self.active.get_mut(&lease.part.sequence);
            if let CachedReply::Granted(grant, _) = reply
                && let Some(window) =
                    sequence_windows.and_then(|sequence_windows| sequence_windows.current.as_mut())
            {
                window.free = window.free.map(|free| free.min(grant.range.first()));
            }
        }
    }
}

impl ReservationQueue {
    fn add(&mut self, sequence: &SequenceName, count: Option<RangeCount>) -> PendingReservation {
        self.request_id += 1;
        let request_id = self.request_id;
        self.waiting.push(ReservationRequest {
            request_id,
            sequence: sequence.clone(),
            count,
        });
        PendingReservation {
            request_id,
            count,
            demand: 0,
            result: watch::Sender::new(ReservationResult::Pending),
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{IdForm, Range};
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::consensus::cached::deposed::DeposedLeader;
    use crate::consensus::cached::position::PositionResult;
    use crate::consensus::cached::sequence_windows::values_from;
    use crate::table::{Changes, GrantParts, RequestKey, Reservation};

    impl Windows {
        /// Simulates an entry with these commands whose outcome is unknown.
        fn close(&mut self, commands: &[Command]) {
            self.pause(commands.iter());
            for command in commands {
                self.apply_outcome(command, None, &Table::default());
            }
            self.resume();
        }
    }

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    fn count(count: u32) -> RangeCount {
        RangeCount::constant(count)
    }

    fn leadership(term: u64, node: u64) -> Leadership {
        Leadership::new(term, node.into())
    }

    fn part(size: u32) -> GrantPart {
        GrantPart {
            sequence: name("p"),
            count: count(size),
        }
    }

    /// Returns the outcome of an entry at `index` that reserved `first..=last`.
    fn reserved(index: u64, first: u64, last: u64) -> ProposalOutcome {
        let entry = EntryId { term: 1, index };
        let reserved = Reservation {
            range: Range::from_bounds(first, last, 1.try_into().unwrap()).unwrap(),
            id_form: IdForm::Number,
            max_lease: count(50),
        };
        ProposalOutcome::Applied(entry, Outcome::Reserved(reserved))
    }

    /// The windows of node 1 in term 1, leasing from sequence `p`. On drop it checks that every
    /// reserved value is granted, lost or free.
    struct Fixture {
        windows: Windows,
        granted_values: u64,
    }

    impl Drop for Fixture {
        fn drop(&mut self) {
            if !std::thread::panicking() {
                let Windows {
                    metrics,
                    active,
                    older,
                    ..
                } = &self.windows;
                let free: u64 = active
                    .values()
                    .chain(older.values())
                    .map(SequenceWindows::free)
                    .sum();
                let lost = metrics.count_lost(&Loss::ALL);
                assert_eq!(metrics.count_reserved(), self.granted_values + lost + free);
            }
        }
    }

    impl Fixture {
        fn new() -> Self {
            Self {
                windows: Windows::default(),
                granted_values: 0,
            }
        }

        /// Starts with a window of `first..=last`, reserved by entry 5.
        fn with(first: u64, last: u64) -> Self {
            let mut fixture = Self::new();
            fixture.expect_wait(1);
            fixture.reserve(reserved(5, first, last));
            fixture
        }

        fn take_by(&mut self, owner: Leadership, size: u32, value_use: ValueUse) -> TakeResult {
            let attempt = self
                .windows
                .take(owner, &part(size), value_use, || Reservable::Yes);
            if let TakeResult::Granted(grant, _) = &attempt {
                self.granted_values += values_from(grant.range.first(), grant.range);
            }
            attempt
        }

        #[track_caller]
        fn assert_lost(&self, loss: Loss, values: u64) {
            assert_eq!(self.windows.metrics.count_lost(&[loss]), values);
            assert_eq!(
                self.windows.metrics.count_lost(&Loss::ALL),
                values,
                "{loss:?}"
            );
        }

        fn take(&mut self, size: u32, value_use: ValueUse) -> TakeResult {
            self.take_by(leadership(1, 1), size, value_use)
        }

        #[track_caller]
        fn granted(&mut self, size: u32) -> (u64, u64, u64) {
            granted(self.take(size, ValueUse::Response))
        }

        #[track_caller]
        fn expect_wait(&mut self, size: u32) -> watch::Receiver<ReservationResult> {
            expect_wait(self.take(size, ValueUse::Response))
        }

        fn position(&mut self) -> PositionResult {
            self.windows.position(
                leadership(1, 1),
                &name("p"),
                &Table::default(),
                DeposedLeader::Possible,
            )
        }

        #[track_caller]
        fn known_position(&mut self) -> Option<u64> {
            match self.position() {
                PositionResult::Known(position) => position,
                other => panic!("{other:?}"),
            }
        }

        fn requests(&mut self) -> Vec<ReservationRequest> {
            self.windows
                .requests(100)
                .map(|(_, requests)| requests)
                .unwrap_or_default()
        }

        #[track_caller]
        fn request(&mut self) -> ReservationRequest {
            let mut requests = self.requests();
            assert_eq!(requests.len(), 1, "{requests:?}");
            requests.remove(0)
        }

        /// Completes the only queued reservation with this outcome.
        #[track_caller]
        fn reserve(&mut self, reply: ProposalOutcome) {
            let request = self.request();
            self.windows
                .finish_reservation(leadership(1, 1), &request, reply);
        }
    }

    #[track_caller]
    fn granted(attempt: TakeResult) -> (u64, u64, u64) {
        match attempt {
            TakeResult::Granted(grant, entry) => {
                (grant.range.first(), grant.range.last(), entry.index)
            }
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn expect_wait(attempt: TakeResult) -> watch::Receiver<ReservationResult> {
        match attempt {
            TakeResult::Wait(result) => result,
            other => panic!("expected a wait for a reservation, got {other:?}"),
        }
    }

    fn advance(to: u64) -> Command {
        Command::Advance {
            sequence: name("p"),
            to,
        }
    }

    #[test]
    fn window_grants_each_value_once_in_ascending_order() {
        let mut fixture = Fixture::with(1, 100);

        assert_eq!(fixture.granted(3), (1, 3, 5));
        assert_eq!(fixture.granted(1), (4, 4, 5));
        assert_eq!(fixture.granted(40), (5, 44, 5));
        assert!(
            fixture.requests().is_empty(),
            "no refill while half of the window remains"
        );
    }

    #[test]
    fn uncached_sequence_is_not_tracked() {
        let mut windows = Windows::default();

        let attempt = windows.take(leadership(1, 1), &part(1), ValueUse::Response, || {
            Reservable::NotCached
        });

        assert!(matches!(attempt, TakeResult::NotCached), "{attempt:?}");
        assert_eq!(windows.len(), 0);
    }

    #[test]
    fn next_window_is_reserved_when_less_than_half_is_free() {
        let mut fixture = Fixture::with(1, 10);
        fixture.granted(5);
        assert!(fixture.requests().is_empty());

        assert_eq!(fixture.granted(1), (6, 6, 5));
        fixture.reserve(reserved(6, 11, 20));

        assert_eq!(fixture.granted(4), (7, 10, 5));
        assert_eq!(fixture.granted(2), (11, 12, 6));
        assert!(fixture.requests().is_empty());
    }

    #[test]
    fn window_remainder_is_lost_once_a_higher_value_is_granted() {
        let mut fixture = Fixture::with(1, 10);
        fixture.granted(8);
        fixture.reserve(reserved(6, 11, 20));

        assert_eq!(fixture.granted(3), (11, 13, 6));
        assert_eq!(
            fixture.granted(2),
            (14, 15, 6),
            "I2: 9 and 10 are below the last grant"
        );
        fixture.assert_lost(Loss::Remainder, 2);
    }

    #[test]
    fn leases_that_do_not_fit_share_one_reservation() {
        let mut fixture = Fixture::with(1, 4);
        fixture.granted(2);
        let mut first = fixture.expect_wait(20);
        let mut second = fixture.expect_wait(7);
        assert_eq!(fixture.request().count, Some(count(20)));
        assert_eq!(
            fixture.granted(2),
            (3, 4, 5),
            "a request that fits is still granted"
        );
        assert!(first.has_changed().is_ok_and(|result| !result));

        let request_id = fixture.windows.requests.request_id;
        let request = ReservationRequest {
            request_id,
            sequence: name("p"),
            count: Some(count(20)),
        };
        fixture
            .windows
            .finish_reservation(leadership(1, 1), &request, reserved(6, 5, 31));

        assert!(first.has_changed().is_err() && second.has_changed().is_err());
        assert_eq!(*first.borrow_and_update(), ReservationResult::Opened);
        assert_eq!(*second.borrow_and_update(), ReservationResult::Opened);
        assert_eq!(fixture.granted(20), (5, 24, 6));
    }

    #[test]
    fn lease_above_max_lease_is_rejected_by_the_log() {
        let mut fixture = Fixture::with(1, 100);
        let result = fixture.expect_wait(51);
        let refusal = Refusal::LeaseTooLarge {
            requested: count(51),
            limit: count(50),
        };

        fixture.reserve(ProposalOutcome::Applied(
            EntryId { term: 1, index: 6 },
            Outcome::Refused(refusal.clone()),
        ));

        assert_eq!(
            *result.borrow(),
            ReservationResult::Refused(count(51), refusal)
        );
        assert_eq!(fixture.granted(1), (1, 1, 5), "the window must be kept");
    }

    #[test]
    fn exhausted_sequence_stops_reserving_ahead() {
        let mut fixture = Fixture::with(1, 10);
        fixture.granted(6);
        let refusal = Refusal::Exhausted {
            requested: RangeCount::ONE,
            left: 0,
        };
        let refused = || {
            let entry = EntryId { term: 1, index: 6 };
            ProposalOutcome::Applied(entry, Outcome::Refused(refusal.clone()))
        };
        fixture.reserve(refused());

        assert_eq!(fixture.granted(3), (7, 9, 5));
        assert!(fixture.requests().is_empty());
        let result = fixture.expect_wait(2);
        assert_eq!(
            fixture.request().count,
            Some(count(2)),
            "the request must go through the log"
        );
        drop(result);
    }

    #[test]
    fn command_with_unknown_outcome_closes_the_windows_of_its_sequence() {
        let sequence = name("p");
        let parts = GrantParts::from(part(1));
        let key = RequestKey { id: 1, request: 2 };
        let changes = Changes::default();
        for command in [
            advance(5),
            Command::Grant {
                sequence: name("p"),
                count: count(1),
            },
            Command::Alter {
                sequence: name("p"),
                changes,
            },
            Command::GrantAllKeyed {
                key,
                parts,
                create: None,
            },
            Command::Retire { sequence },
        ] {
            let mut fixture = Fixture::with(1, 100);

            fixture.windows.close(&[advance_of("q"), command.clone()]);

            let result = fixture.expect_wait(1);
            drop(result);
            assert_eq!(fixture.request().count, Some(count(1)), "{command:?}");
            fixture.assert_lost(Loss::Command, 100);
        }
    }

    #[test]
    fn window_is_contended_if_its_waiters_need_more_values_than_it_has() {
        for (second, expected) in [
            (4, ReservationResult::Opened),
            (5, ReservationResult::Contended(11)),
        ] {
            let mut fixture = Fixture::new();
            let result = fixture.expect_wait(6);
            let _second = fixture.expect_wait(second);

            fixture.reserve(reserved(5, 1, 10));

            assert_eq!(*result.borrow(), expected);
        }
    }

    #[test]
    fn paused_window_grants_nothing_and_survives_a_rejected_command() {
        let mut fixture = Fixture::with(1, 100);
        assert!(fixture.windows.pause([advance(500)].iter()));
        let result = fixture.expect_wait(1);
        assert!(fixture.requests().is_empty());

        let rejected = Outcome::Refused(Refusal::KeyReused);
        fixture
            .windows
            .apply_outcome(&advance(500), Some((6, &rejected)), &Table::default());
        fixture.windows.resume();

        assert_eq!(*result.borrow(), ReservationResult::Resumed);
        assert_eq!(fixture.granted(1), (1, 1, 5));
    }

    #[test]
    fn advance_closes_the_window_only_if_it_reaches_a_free_value() {
        let advanced = Outcome::Advanced {
            previous: Some(100),
            high: Some(100),
            id_form: IdForm::Number,
        };
        for (to, lost) in [(10, 0), (11, 90)] {
            let mut fixture = Fixture::with(1, 100);
            fixture.granted(10);

            fixture.windows.pause([advance(to)].iter());
            fixture
                .windows
                .apply_outcome(&advance(to), Some((6, &advanced)), &Table::default());
            fixture.windows.resume();

            fixture.assert_lost(Loss::Command, lost);
            drop(expect_wait(fixture.take(1, ValueUse::Command)));
        }
    }

    #[test]
    fn position_is_the_last_value_taken_from_the_windows() {
        let mut fixture = Fixture::with(1, 10);
        assert_eq!(fixture.known_position(), Some(0));

        fixture.granted(10);
        assert_eq!(
            fixture.known_position(),
            Some(10),
            "a reservation is pending"
        );

        fixture.reserve(reserved(6, 11, 20));
        assert_eq!(fixture.known_position(), Some(10));
        fixture.granted(3);
        assert_eq!(fixture.known_position(), Some(13));
    }

    #[test]
    fn position_waits_for_the_first_window() {
        let mut fixture = Fixture::new();
        let _result = fixture.expect_wait(1);

        assert!(matches!(fixture.position(), PositionResult::Wait(_)));
    }

    #[test]
    fn position_waits_for_a_command_in_flight() {
        let mut fixture = Fixture::with(1, 10);
        fixture.windows.pause([advance(5)].iter());

        assert!(matches!(fixture.position(), PositionResult::Wait(_)));
    }

    #[test]
    fn exhausted_window_does_not_hide_a_later_advance() {
        let mut fixture = Fixture::with(1, 10);
        granted(fixture.take(10, ValueUse::Command));
        let advanced = Outcome::Advanced {
            previous: Some(10),
            high: Some(50),
            id_form: IdForm::Number,
        };

        fixture.windows.pause([advance(50)].iter());
        fixture
            .windows
            .apply_outcome(&advance(50), Some((6, &advanced)), &Table::default());
        fixture.windows.resume();

        assert_eq!(
            fixture.known_position(),
            None,
            "the mark of the empty table"
        );
    }

    #[test]
    fn lease_that_the_table_rejects_reserves_nothing_and_keeps_both_windows() {
        let mut fixture = Fixture::with(1, 10);
        fixture.granted(6);
        fixture.reserve(reserved(6, 11, 20));
        let asked = count(11);
        let exhausted = || {
            Reservable::No(Refusal::Exhausted {
                requested: asked,
                left: 0,
            })
        };

        for value_use in [ValueUse::Response, ValueUse::Command] {
            let attempt = fixture
                .windows
                .take(leadership(1, 1), &part(11), value_use, exhausted);
            assert!(matches!(attempt, TakeResult::Refused(_)), "{attempt:?}");
        }

        assert!(fixture.requests().is_empty());
        assert_eq!(fixture.granted(1), (7, 7, 5));
    }

    #[test]
    fn sequence_that_serves_commands_reserves_ahead_below_one_sixteenth() {
        let mut fixture = Fixture::with(1, 32);
        granted(fixture.take(1, ValueUse::Command));

        fixture.granted(29);
        assert!(fixture.requests().is_empty());
        fixture.granted(1);

        assert_eq!(fixture.request().count, Some(count(1)));
    }

    fn advance_of(text: &str) -> Command {
        Command::Advance {
            sequence: name(text),
            to: 5,
        }
    }

    #[test]
    fn reservation_proposed_before_another_command_opens_no_window() {
        let mut fixture = Fixture::new();
        let result = fixture.expect_wait(1);
        let request = fixture.request();
        fixture.windows.close(&[advance(1_000)]);
        assert!(result.has_changed().is_err(), "waiting requests must retry");
        let _again = fixture.expect_wait(1);

        fixture
            .windows
            .finish_reservation(leadership(1, 1), &request, reserved(5, 1, 100));

        let _waits = fixture.expect_wait(1);
        fixture.reserve(reserved(7, 1_001, 1_100));
        assert_eq!(fixture.granted(1), (1_001, 1_001, 7));
        fixture.assert_lost(Loss::Late, 100);
    }

    #[test]
    fn later_leadership_of_the_same_node_inherits_no_windows() {
        for later in [leadership(3, 1), leadership(2, 1)] {
            let mut fixture = Fixture::with(1, 100);
            fixture.granted(1);

            let attempt = fixture.take_by(later, 1, ValueUse::Response);

            drop(expect_wait(attempt));
            // A caller that still uses the earlier leadership gets nothing.
            let attempt = fixture.take(1, ValueUse::Response);
            assert!(matches!(attempt, TakeResult::NotOwner), "{attempt:?}");
            fixture.assert_lost(Loss::Leadership, 99);
        }
    }

    #[test]
    fn close_stale_discards_windows_of_a_former_leadership() {
        for current in [None, Some(leadership(2, 2)), Some(leadership(3, 1))] {
            let mut fixture = Fixture::with(1, 100);
            fixture.windows.close_stale(Some(leadership(1, 1)));
            assert_eq!(fixture.granted(1), (1, 1, 5));

            fixture.windows.close_stale(current);

            fixture.assert_lost(Loss::Leadership, 99);
            drop(fixture.expect_wait(1));
        }
    }

    #[test]
    fn lease_that_fits_neither_window_replaces_the_next_one() {
        let mut fixture = Fixture::with(1, 10);
        fixture.granted(8);
        fixture.reserve(reserved(6, 11, 20));
        drop(fixture.expect_wait(12));

        fixture.reserve(reserved(7, 21, 40));

        fixture.assert_lost(Loss::Remainder, 10);
        assert_eq!(fixture.granted(2), (9, 10, 5));
        assert_eq!(fixture.granted(12), (21, 32, 7));
    }

    #[test]
    fn counting_the_largest_window_does_not_overflow() {
        let mut fixture = Fixture::with(0, u64::MAX);

        fixture.windows.close(&[advance(1)]);

        fixture.assert_lost(Loss::Command, u64::MAX);
    }

    #[test]
    fn other_leader_in_the_same_term_inherits_no_windows() {
        let mut fixture = Fixture::with(1, 100);

        drop(expect_wait(fixture.take_by(
            leadership(1, 2),
            1,
            ValueUse::Response,
        )));
    }

    #[test]
    fn late_reservation_of_an_earlier_leadership_opens_no_window() {
        let mut fixture = Fixture::new();
        let _result = fixture.expect_wait(1);
        let request = fixture.request();
        let later = leadership(3, 1);
        let _result = expect_wait(fixture.take_by(later, 1, ValueUse::Response));

        fixture
            .windows
            .finish_reservation(leadership(1, 1), &request, reserved(5, 1, 100));

        drop(expect_wait(fixture.take_by(later, 1, ValueUse::Response)));
    }

    #[test]
    fn command_takes_values_only_from_the_latest_window() {
        let mut fixture = Fixture::with(1, 10);
        fixture.granted(6);
        let request = fixture.request();
        drop(expect_wait(fixture.take(1, ValueUse::Command)));

        fixture
            .windows
            .finish_reservation(leadership(1, 1), &request, reserved(6, 11, 20));

        assert_eq!(granted(fixture.take(9, ValueUse::Command)), (11, 19, 6));
        assert!(
            fixture.requests().is_empty(),
            "another reservation would invalidate this window"
        );
        assert_eq!(
            fixture.granted(1),
            (20, 20, 6),
            "I2: 7 is below the last grant"
        );
    }

    #[test]
    fn waiters_retry_a_lost_reservation_and_learn_of_a_full_disk() {
        let mut fixture = Fixture::new();
        let result = fixture.expect_wait(1);
        fixture.reserve(ProposalOutcome::Lost);
        assert!(result.has_changed().is_err());

        let result = fixture.expect_wait(1);
        fixture.reserve(ProposalOutcome::DiskFull);
        assert_eq!(*result.borrow(), ReservationResult::DiskFull);
    }

    #[test]
    fn least_recently_used_sequences_are_evicted_at_the_limit() {
        let mut fixture = Fixture::with(1, 100);
        let owner = leadership(1, 1);
        let mut take = |number: usize| {
            let sequence = name(&format!("s{number}"));
            let count = RangeCount::ONE;
            let part = GrantPart { sequence, count };
            drop(
                fixture
                    .windows
                    .take(owner, &part, ValueUse::Response, || Reservable::Yes),
            );
            assert!(fixture.windows.len() <= CACHED_SEQUENCES_MAX);
        };
        (0..CACHED_SEQUENCES_MAX / 2).for_each(&mut take);
        assert_eq!(
            fixture.granted(1),
            (1, 1, 5),
            "a recently used window must not be evicted"
        );

        let mut take = |number: usize| {
            let sequence = name(&format!("s{number}"));
            let count = RangeCount::ONE;
            let part = GrantPart { sequence, count };
            drop(
                fixture
                    .windows
                    .take(owner, &part, ValueUse::Response, || Reservable::Yes),
            );
            assert!(fixture.windows.len() <= CACHED_SEQUENCES_MAX);
        };
        (CACHED_SEQUENCES_MAX / 2..2 * CACHED_SEQUENCES_MAX).for_each(&mut take);

        fixture.assert_lost(Loss::Unused, 99);
        drop(fixture.expect_wait(1));
    }

    #[test]
    fn reservations_are_dequeued_in_limited_batches_without_stale_ones() {
        let mut windows = Windows::default();
        let owner = leadership(1, 1);
        for number in 0..5 {
            let sequence = name(&format!("s{number}"));
            let count = RangeCount::ONE;
            let part = GrantPart { sequence, count };
            drop(windows.take(owner, &part, ValueUse::Response, || Reservable::Yes));
        }
        windows.close(&[advance_of("s1")]);

        let mut names = || {
            let requests = windows.requests(3).map(|(_, requests)| requests);
            let requests = requests.unwrap_or_default().into_iter();
            requests
                .map(|request| request.sequence.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(), ["s0", "s2", "s3"]);
        assert_eq!(names(), ["s4"]);
        assert!(names().is_empty());
    }
}
