//! The windows of one cached sequence.
//!
//! Values are taken in ascending order from the current window, and then from the next one. Once a
//! value of the next window is taken, the rest of the current window is discarded. Each value is
//! therefore taken at most once (uniqueness, I1) and values only increase (ordering, I2).

use std::mem;

use highwater_common::sequence::{Range, RangeCount};
use tokio::sync::watch;

use crate::consensus::peer::messages::ValueUse;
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
    pub(super) count: RangeCount,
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
        count: RangeCount,
        value_use: ValueUse,
        metrics: &WindowMetrics,
    ) -> Option<(Grant, EntryId)> {
        // The log accepts a command's values only if they are from the latest reservation.
        let needs_latest = value_use == ValueUse::Command;
        self.serves_commands |= needs_latest;
        if needs_latest
            && (self.pending.is_some() || self.latest_index() <= self.unrecorded_through)
        {
            return None;
        }
        if (!needs_latest || self.next.is_none())
            && let Some(granted) = self.current.as_mut().and_then(|window| window.take(count))
        {
            return Some(granted);
        }
        let granted = self.next.as_mut()?.take(count)?;
        self.switch_to_next(metrics);
        Some(granted)
    }

    /// Records that the entry at `index` removed the table's record of the sequence's window.
    pub(super) fn mark_unusable_for_commands(&mut self, index: u64) {
        self.unrecorded_through = self.unrecorded_through.max(index);
    }

    /// Returns the log index of the latest window, or 0 if there is none.
    fn latest_index(&self) -> u64 {
        let latest = self.next.as_ref().or(self.current.as_ref());
        latest.map_or(0, |window| window.entry.index)
    }

    /// Makes the next window current. The rest of the current window is lost, because later grants
    /// must be higher (ordering, I2).
    fn switch_to_next(&mut self, metrics: &WindowMetrics) {
        let discarded = mem::replace(&mut self.current, self.next.take());
        metrics.lost(Loss::Remainder, discarded.map_or(0, |window| window.free()));
    }

    /// Returns the number of free values in both windows.
    pub(super) fn free(&self) -> u64 {
        let windows = self.current.iter().chain(&self.next);
        windows.map(Window::free).fold(0, u64::saturating_add)
    }

    /// Returns whether every value that these windows can still grant is above `floor`.
    pub(super) fn is_above(&self, floor: u64) -> bool {
        let mut windows = self.current.iter().chain(&self.next);
        match windows.find_map(|window| window.free) {
            Some(lowest) => floor < lowest,
            // The values of a reservation in flight are not known yet.
            None => self.pending.is_none(),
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
    pub(super) fn finish_reservation(&mut self, reply: ProposalOutcome, metrics: &WindowMetrics) {
        let count = self.pending.as_ref().map(|pending| pending.count);
        let result = match reply {
            ProposalOutcome::Applied(entry, Outcome::Reserved(reserved)) => {
                let window = Window {
                    entry,
                    reserved,
                    free: Some(reserved.range.first()),
                };
                let slot = match &self.current {
                    Some(_) => &mut self.next,
                    None => &mut self.current,
                };
                // A next window already exists if a lease did not fit into it.
                let discarded = slot.replace(window);
                metrics.lost(Loss::Remainder, discarded.map_or(0, |window| window.free()));
                let values = values_from(reserved.range.first(), reserved.range);
                let demand = self.pending.as_ref().map(|pending| pending.demand);
                let excessive = demand.filter(|demand| values < *demand);
                Some(excessive.map_or(ReservationResult::Opened, ReservationResult::Contended))
            }
            ProposalOutcome::Applied(_, Outcome::Refused(refusal)) => {
                self.is_last |= matches!(refusal, Refusal::Exhausted { .. });
                count.map(|count| ReservationResult::Refused(count, refusal))
            }
            ProposalOutcome::Applied(..) | ProposalOutcome::Lost => {
                // The reservation may have replaced the table's record of the latest window.
                self.mark_unusable_for_commands(self.latest_index());
                None
            }
            ProposalOutcome::DiskFull => Some(ReservationResult::DiskFull),
        };
        // If there is no result, dropping the sender makes all waiters retry.
        if let (Some(pending), Some(result)) = (self.pending.take(), result) {
            pending.result.send_replace(result);
        }
    }
}

impl Window {
    fn take(&mut self, count: RangeCount) -> Option<(Grant, EntryId)> {
        let Reservation {
            range: whole,
            id_form,
            max_lease,
        } = self.reserved;
        let range = Range::starting_at(self.free?, count, whole.increment())
            .filter(|range| range.last() <= whole.last() && count <= max_lease)?;
        self.free = range
            .last()
            .checked_add(whole.increment().get())
            .filter(|next| *next <= whole.last());
        Some((Grant { range, id_form }, self.entry))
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
