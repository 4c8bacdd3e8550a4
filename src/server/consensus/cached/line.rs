//! One sequence's windows: values are taken upwards out of the present one, and then out of the next.

use std::mem;

use tokio::sync::watch;

use crate::sequence::{EntryId, Grant, Outcome, Range, RangeCount, Refusal, Reservation};
use crate::server::metrics::{Loss, WindowMetrics};

/// What values are taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum ValueUse {
    /// They are the answer, once it is proved that the owner still leads.
    Response,
    /// They go into a command, which is applied only if the reservation is the latest one then.
    Command,
}

/// What those who wait for a window are told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReservationResult {
    /// Nothing yet.
    Pending,
    /// For a lease of so many values it was refused.
    Refused(RangeCount, Refusal),
    /// The disk is full.
    DiskFull,
    /// A window is open.
    Opened,
    /// A window is open, but the leases that waited for it need this many values, which is more than it has.
    Contended(u64),
    /// The entry that the line was paused for has left its windows open.
    Resumed,
}

/// What became of a reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProposalOutcome {
    /// It is applied by this entry.
    Applied(EntryId, Outcome),
    /// It is not, or nobody knows.
    Lost,
    /// It is not: the disk is full.
    DiskFull,
}

/// One sequence's windows: the present one, the next, and the one that is being reserved.
#[derive(Debug, Default)]
pub(super) struct SequenceWindows {
    pub(super) current: Option<Window>,
    next: Option<Window>,
    pub(super) pending: Option<PendingReservation>,
    /// The last was reserved: nothing is left for a next one.
    is_last: bool,
    /// Whether a command has requested values. See [`Line::is_low`].
    serves_commands: bool,
    /// The table may have no record of windows reserved up to this log index. They serve answers, but no commands.
    unrecorded_through: u64,
    /// Set while an entry that could end the windows is in flight. No values are taken until its outcome is known.
    pub(super) paused: Option<watch::Sender<ReservationResult>>,
}

/// A reservation on its way.
#[derive(Debug)]
pub(super) struct PendingReservation {
    pub(super) request_id: u64,
    pub(super) count: RangeCount,
    /// The values of all leases that wait for it.
    pub(super) demand: u64,
    pub(super) result: watch::Sender<ReservationResult>,
}

/// Values that one entry reserved.
#[derive(Debug)]
pub(super) struct Window {
    entry: EntryId,
    reserved: Reservation,
    /// From here on they are free; `None`: none is.
    pub(super) free: Option<u64>,
}

impl ProposalOutcome {
    /// How many values were reserved.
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
    /// Values that nobody else is given, and the entry that reserved them.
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

    /// The entry at this index has removed the table's record of the sequence's window.
    pub(super) fn mark_unusable_for_commands(&mut self, index: u64) {
        self.unrecorded_through = self.unrecorded_through.max(index);
    }

    /// The log index of the latest window; 0 if there is none.
    fn latest_index(&self) -> u64 {
        let latest = self.next.as_ref().or(self.current.as_ref());
        latest.map_or(0, |window| window.entry.index)
    }

    /// Goes on with the next window. What is left of the present one is lost, because what comes after has to be higher.
    fn switch_to_next(&mut self, metrics: &WindowMetrics) {
        let discarded = mem::replace(&mut self.current, self.next.take());
        metrics.lost(Loss::Remainder, discarded.map_or(0, |window| window.free()));
    }

    /// How many values are free in both windows.
    pub(super) fn free(&self) -> u64 {
        let windows = self.current.iter().chain(&self.next);
        windows.map(Window::free).fold(0, u64::saturating_add)
    }

    /// Whether every value that this line can still grant is above `floor`.
    pub(super) fn is_above(&self, floor: u64) -> bool {
        let mut windows = self.current.iter().chain(&self.next);
        match windows.find_map(|window| window.free) {
            Some(lowest) => floor < lowest,
            // The values of a reservation in flight are not known yet.
            None => self.pending.is_none(),
        }
    }

    /// Whether the next window is to be reserved: when less than half of the present one is free. A command discards the
    /// rest of the present window once the next one exists, so a line that serves commands waits until 1/16 is free.
    pub(super) fn is_low(&self) -> bool {
        let parts = if self.serves_commands { 16 } else { 2 };
        let current = self.current.as_ref();
        let is_low = current.is_none_or(|window| window.is_low(parts));
        is_low && self.next.is_none() && !self.is_last
    }

    /// The reservation that was on its way has come to its end.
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
                // There is one already where somebody did not fit into it.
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
                // It may have replaced the table's record.
                self.mark_unusable_for_commands(self.latest_index());
                None
            }
            ProposalOutcome::DiskFull => Some(ReservationResult::DiskFull),
        };
        // Without a word its end tells all who wait to ask again.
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

    /// Whether less than one in `parts` of its values is free.
    fn is_low(&self, parts: u64) -> bool {
        let whole = self.reserved.range;
        self.free().saturating_mul(parts) < values_from(whole.first(), whole)
    }

    /// How many values are free.
    fn free(&self) -> u64 {
        self.free
            .map_or(0, |free| values_from(free, self.reserved.range))
    }
}

/// How many values a range has from this one of them on.
pub(super) fn values_from(first: u64, range: Range) -> u64 {
    ((range.last() - first) / range.increment()).saturating_add(1)
}
