//! The windows of one cached sequence.
//!
//! Values are taken in ascending order from the current window, and then from the next one. Once a
//! value of the next window is taken, the rest of the current window is discarded. Each value is
//! therefore taken at most once (uniqueness, I1) and values only increase (ordering, I2).
//!
//! The numbered rules are those of `docs/internals/cached-sequences.md`.

use std::mem;

use highwater_common::sequence::{Range, RangeCount, SequenceName};
use tokio::sync::watch;

use crate::consensus::peer::messages::ValueUse;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{EntryId, Grant, Outcome, Refusal, Reservation};
use crate::telemetry::metrics::{Loss, WindowMetrics};

/// The result sent to requests that wait for a window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReservationResult {
    /// No result yet.
    Pending,
    /// The reservation for a lease of this size was rejected.
    Refused(RangeCount, Refusal),
    /// The disk is full.
    DiskFull,
    /// A window has opened.
    Opened,
    /// A window has opened, but the waiting leases need this many values in total, which is more
    /// than it holds.
    Contended(u64),
    /// The entry that paused the windows has left them open.
    Resumed,
}

/// The outcome of proposing a reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProposalOutcome {
    /// This entry applied the reservation command, with this outcome.
    Applied(EntryId, Outcome),
    /// The reservation was not applied, or its outcome is unknown.
    Lost,
    /// The reservation was not proposed because the disk is full.
    DiskFull,
}

/// One sequence's current window, next window and pending reservation.
#[derive(Debug, Default)]
pub(super) struct SequenceWindows {
    pub(super) current: Option<Window>,
    next: Option<Window>,
    pub(super) pending: Option<PendingReservation>,
    /// Whether a reservation has found the sequence exhausted. No window is reserved ahead after
    /// that.
    is_last: bool,
    /// Whether a command has requested values. See [`SequenceWindows::is_low`].
    serves_commands: bool,
    /// The table may have no record of windows reserved up to this log index. Such windows serve
    /// responses, but not commands.
    unrecorded_through: u64,
    /// Set while an entry that could close the windows is in flight. No values are taken until its
    /// outcome is known.
    pub(super) paused: Option<watch::Sender<ReservationResult>>,
}

/// A reservation that is queued or in flight.
#[derive(Debug)]
pub(super) struct PendingReservation {
    pub(super) request_id: u64,
    /// The size of the lease that caused the request, if a lease did.
    pub(super) count: Option<RangeCount>,
    /// The total number of values that the waiting leases need.
    pub(super) demand: u64,
    pub(super) result: watch::Sender<ReservationResult>,
}

/// The values reserved by one log entry.
#[derive(Debug)]
pub(super) struct Window {
    entry: EntryId,
    reserved: Reservation,
    /// The lowest free value, or `None` if the window is exhausted.
    pub(super) free: Option<u64>,
}

impl ProposalOutcome {
    /// Returns the number of values reserved.
    pub(super) fn reserved(&self) -> u64 {
        match self {
            Self::Applied(_, Outcome::Reserved(Reservation { range, .. })) => {
                values_from(range.first(), *range)
            }
            _ => 0,
        }
    }
}

impl SequenceWindows {
    /// Takes `count` values that no other caller receives, and returns them with the entry that
    /// reserved them. Returns `None` if no window can serve the lease.
    pub(super) fn take(
        &mut self,
        sequence: &SequenceName,
        count: RangeCount,
        value_use: ValueUse,
        metrics: &WindowMetrics,
    ) -> Option<(Grant, EntryId)> {
        debug_assert!(self.paused.is_none(), "I2: paused windows grant nothing");
        debug_assert!(
            self.next.is_none() || self.current.is_some(),
            "a next window must follow a current one"
        );
        match value_use {
            ValueUse::Response => self
                .take_from_current(count)
                .or_else(|| self.take_from_next(sequence, count, metrics)),
            ValueUse::Command => self.take_for_command(sequence, count, metrics),
        }
    }

    /// Takes values from the latest window only. The log accepts a command's values only if their
    /// reservation is the latest command on the sequence (rule 6).
    fn take_for_command(
        &mut self,
        sequence: &SequenceName,
        count: RangeCount,
        metrics: &WindowMetrics,
    ) -> Option<(Grant, EntryId)> {
        self.serves_commands = true;
        // The pending reservation may reach the log before the command.
        if self.pending.is_some() {
            return None;
        }
        // No window exists, or another command may have followed its reservation.
        if self.latest_index() <= self.unrecorded_through {
            return None;
        }
        let (grant, entry) = if self.next.is_some() {
            self.take_from_next(sequence, count, metrics)?
        } else {
            self.take_from_current(count)?
        };
        debug_assert_eq!(
            entry.index,
            self.latest_index(),
            "a command's values must come from the latest window"
        );
        Some((grant, entry))
    }

    fn take_from_current(&mut self, count: RangeCount) -> Option<(Grant, EntryId)> {
        self.current.as_mut()?.take(count)
    }

    /// Takes values from the next window, and makes it current. The rest of the current window is
    /// lost, because later grants must be higher (ordering, I2; rule 4).
    fn take_from_next(
        &mut self,
        sequence: &SequenceName,
        count: RangeCount,
        metrics: &WindowMetrics,
    ) -> Option<(Grant, EntryId)> {
        let granted = self.next.as_mut()?.take(count)?;
        let ended = mem::replace(&mut self.current, self.next.take());
        let lost = ended.map_or(0, |window| window.free());
        tracing::debug!(%sequence, lost, "window ended because a lease needs the next one");
        metrics.lost(Loss::Remainder, lost);
        Some(granted)
    }

    /// Records that the entry at `index` removed the table's record of the sequence's window.
    pub(super) fn mark_unusable_for_commands(&mut self, index: u64) {
        self.unrecorded_through = self.unrecorded_through.max(index);
    }

    fn latest(&self) -> Option<&Window> {
        self.next.as_ref().or(self.current.as_ref())
    }

    /// Returns the log index of the latest window, or 0 if there is none.
    fn latest_index(&self) -> u64 {
        self.latest().map_or(0, |window| window.entry.index)
    }

    /// Returns the number of free values in both windows.
    pub(super) fn free(&self) -> u64 {
        let windows = self.current.iter().chain(&self.next);
        windows.map(Window::free).fold(0, u64::saturating_add)
    }

    /// Returns the lowest value that these windows can still grant.
    pub(super) fn lowest_free(&self) -> Option<u64> {
        let mut windows = self.current.iter().chain(&self.next);
        windows.find_map(|window| window.free)
    }

    /// Returns the value before the lowest free one, or the last value of the windows if none is
    /// free. Returns `None` if no such value exists.
    pub(super) fn last_taken(&self) -> Option<u64> {
        let latest = self.latest()?.reserved.range;
        match self.lowest_free() {
            Some(free) => free.checked_sub(latest.increment().get()),
            None => Some(latest.last()),
        }
    }

    /// Returns whether to reserve the next window, which is due when less than half of the current
    /// one is free.
    ///
    /// Once the next window exists, a command discards the rest of the current one. A sequence that
    /// serves commands therefore waits until less than 1/16 is free.
    pub(super) fn is_low(&self) -> bool {
        let parts = if self.serves_commands { 16 } else { 2 };
        let current = self.current.as_ref();
        let is_low = current.is_none_or(|window| window.is_low(parts));
        is_low && self.next.is_none() && !self.is_last
    }

    /// Records the outcome of the pending reservation and wakes its waiters.
    pub(super) fn finish_reservation(
        &mut self,
        sequence: &SequenceName,
        reply: ProposalOutcome,
        metrics: &WindowMetrics,
    ) {
        let pending = self.pending.take();
        debug_assert!(
            pending.is_some() || has_injected_bug(),
            "only the pending reservation may finish"
        );
        let result = match reply {
            ProposalOutcome::Applied(entry, Outcome::Reserved(reserved)) => {
                let demand = pending.as_ref().map_or(0, |pending| pending.demand);
                let range = reserved.range;
                tracing::debug!(%sequence, %range, index = entry.index, demand, "window reserved");
                self.open(sequence, entry, reserved, metrics);
                if values_from(range.first(), range) < demand {
                    Some(ReservationResult::Contended(demand))
                } else {
                    Some(ReservationResult::Opened)
                }
            }
            ProposalOutcome::Applied(_, Outcome::Refused(refusal)) => {
                tracing::debug!(%sequence, %refusal, "window reservation rejected");
                self.is_last |= matches!(refusal, Refusal::Exhausted { .. });
                let count = pending.as_ref().and_then(|pending| pending.count);
                count.map(|count| ReservationResult::Refused(count, refusal))
            }
            ProposalOutcome::Applied(..) | ProposalOutcome::Lost => {
                tracing::debug!(%sequence, "window reservation lost; waiting leases will retry");
                // The reservation may have replaced the table's record of the latest window.
                self.mark_unusable_for_commands(self.latest_index());
                None
            }
            ProposalOutcome::DiskFull => {
                tracing::debug!(%sequence, "window not reserved because the disk is full");
                Some(ReservationResult::DiskFull)
            }
        };
        // If there is no result, dropping the sender makes all waiters retry.
        if let Some(pending) = pending
            && let Some(result) = result
        {
            pending.result.send_replace(result);
        }
    }

    /// Adds the window that `entry` reserved, as the latest one.
    fn open(
        &mut self,
        sequence: &SequenceName,
        entry: EntryId,
        reserved: Reservation,
        metrics: &WindowMetrics,
    ) {
        let window = Window {
            entry,
            reserved,
            free: Some(reserved.range.first()),
        };
        // One leadership reserves these windows one after the other, and each raises the mark.
        assert!(
            self.latest().is_none_or(|latest| latest.precedes(&window)) || has_injected_bug(),
            "I1, I2: {window:?} of {sequence} does not follow {:?}",
            self.latest()
        );
        let slot = match &self.current {
            Some(_) => &mut self.next,
            None => &mut self.current,
        };
        // A next window already exists if a lease did not fit into it.
        let replaced = slot.replace(window);
        let lost = replaced.map_or(0, |window| window.free());
        if lost > 0 {
            tracing::debug!(%sequence, lost, "unused window ended because a later one replaces it");
        }
        metrics.lost(Loss::Remainder, lost);
    }
}

impl Window {
    /// Takes the lowest `count` free values, so that each is taken once and in order (rule 1).
    fn take(&mut self, count: RangeCount) -> Option<(Grant, EntryId)> {
        let Reservation {
            range: whole,
            id_form,
            max_lease,
        } = self.reserved;
        let first = self.free?;
        assert!(
            (whole.first()..=whole.last()).contains(&first) || has_injected_bug(),
            "I1: the free value {first} is outside its window {whole}"
        );
        let range = Range::starting_at(first, count, whole.increment())?;
        if whole.last() < range.last() {
            return None;
        }
        // The table rejects such a lease, so a window must not serve it.
        if max_lease < count {
            return None;
        }
        self.free = range
            .last()
            .checked_add(whole.increment().get())
            .filter(|next| *next <= whole.last());
        Some((Grant { range, id_form }, self.entry))
    }

    /// Returns whether `other` was reserved by a later entry and has only higher values.
    fn precedes(&self, other: &Self) -> bool {
        self.entry.index < other.entry.index
            && self.reserved.range.last() < other.reserved.range.first()
    }

    /// Returns whether less than `1 / parts` of the window is free.
    fn is_low(&self, parts: u64) -> bool {
        let whole = self.reserved.range;
        self.free().saturating_mul(parts) < values_from(whole.first(), whole)
    }

    /// Returns the number of free values.
    fn free(&self) -> u64 {
        self.free
            .map_or(0, |free| values_from(free, self.reserved.range))
    }
}

/// Returns the number of values in `range` from `first` to its end, inclusive.
pub(super) fn values_from(first: u64, range: Range) -> u64 {
    ((range.last() - first) / range.increment()).saturating_add(1)
}

/// Returns whether a test has injected a bug. Several bugs break the rules of windows, and their
/// tests expect the symptom that a client sees.
pub(super) fn has_injected_bug() -> bool {
    #[cfg(test)]
    if Bug::ALL.into_iter().any(Bug::is_injected) {
        return true;
    }
    false
}
