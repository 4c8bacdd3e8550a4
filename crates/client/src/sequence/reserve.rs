//! Decides how many ids a handle keeps for an outage, and which refill it needs next.
//!
//! The rules are those of "The reserve" in `docs/internals/clients.md`. This module reads no clock
//! and sends nothing.

use std::time::{Duration, Instant};

/// The outage that the lead of a range covers. It is the default reserve.
pub(super) const RESERVE_DEFAULT: Duration = Duration::from_secs(2);
/// The shortest measurement of the rate. A process that exits sooner leases no reserve.
pub(super) const MEASUREMENT_TIME: Duration = Duration::from_secs(15);
/// The next check comes after this fraction of the ids that the measurement has seen.
const CHECK_DIVISOR: u64 = 8;
/// The allowance for a rate that varies.
const HEADROOM: f64 = 1.1;
/// The target is at most this fraction of the sequence's remaining ids.
const SHARE_DIVISOR: u64 = 10_000;
/// Maximum top-ups per measurement. The reserve then stays short until the next one.
/// Test: `small_leases_build_the_reserve_over_several_measurements`.
const TOP_UPS_MAX: u32 = 100;

/// A kind of refill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// A range of the usual size.
    Range,
    /// A read of the sequence, which sets the target.
    Read,
    /// This many ids for the reserve, or as many as one lease may have.
    TopUp(u64),
}

/// What a read of the sequence shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    Counter { remaining: u64 },
    TimeBased,
    Failed,
}

/// The reason why the target is below the ids that the rate asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shortfall {
    /// No read of the sequence has succeeded.
    Unread,
    TimeBased,
    /// The target is the largest share of the remaining ids.
    FewIdsRemain,
    /// The measurement has used all its top-ups.
    SmallLeases,
    /// The cluster has rejected a top-up.
    Rejected,
}

/// The target of one handle, and the measurement that it follows.
#[derive(Debug)]
pub(super) struct Reserve {
    /// The part of the reserve that the lead does not cover.
    beyond_lead: Duration,
    /// The start of the current measurement, and the total number of ids used by then.
    start: Option<(Instant, u64)>,
    /// The result of the last measurement.
    ids_per_second: Option<f64>,
    is_read_due: bool,
    /// The last successful read, or `Failed` before the first.
    reading: Reading,
    target: u64,
    /// The number of top-ups that may still be leased until the next read.
    top_ups_left: u32,
}

impl Reserve {
    pub(super) fn new(length: Duration) -> Self {
        Self {
            beyond_lead: length.saturating_sub(RESERVE_DEFAULT),
            start: None,
            ids_per_second: None,
            is_read_due: false,
            reading: Reading::Failed,
            target: 0,
            top_ups_left: 0,
        }
    }

    /// Returns whether the reserve is longer than the default.
    pub(super) fn exceeds_lead(&self) -> bool {
        !self.beyond_lead.is_zero()
    }

    /// Returns the number of ids to keep beyond the lead.
    pub(super) fn target(&self) -> u64 {
        self.target
    }

    pub(super) fn ids_per_second(&self) -> Option<f64> {
        self.ids_per_second
    }

    /// Continues the measurement with the total number of ids `used`. Returns how many more ids
    /// callers may take before the next check.
    pub(super) fn check(&mut self, now: Instant, used: u64) -> u64 {
        if !self.exceeds_lead() {
            return u64::MAX;
        }
        // The measurement begins with the first id, not with the first range.
        if used == 0 {
            return 1;
        }
        let (since, used_before) = *self.start.get_or_insert((now, used));
        let seen = used.saturating_sub(used_before);
        let elapsed = now.saturating_duration_since(since);
        if elapsed < MEASUREMENT_TIME {
            return (seen / CHECK_DIVISOR).max(1);
        }
        self.ids_per_second = Some(seen as f64 / elapsed.as_secs_f64());
        self.start = Some((now, used));
        self.is_read_due = true;
        1
    }

    /// Returns the refill that a buffer needs if more than its `lead` is `left`.
    pub(super) fn need(&self, left: u64, lead: u64) -> Option<Need> {
        if self.is_read_due {
            return Some(Need::Read);
        }
        let threshold = self.target.saturating_add(lead);
        // Aiming at the threshold makes up for the ids that callers take during the top-up.
        if left < self.target && self.top_ups_left > 0 {
            return Some(Need::TopUp(threshold - left));
        }
        (left <= threshold).then_some(Need::Range)
    }

    /// Sets the target from the last measurement, within the limit that the read shows.
    pub(super) fn record_read(&mut self, reading: Reading) -> Option<Shortfall> {
        self.is_read_due = false;
        self.top_ups_left = TOP_UPS_MAX;
        if reading != Reading::Failed {
            self.reading = reading;
        }
        self.target = self.wanted();
        match self.reading {
            Reading::Counter { remaining } => {
                self.limit(remaining / SHARE_DIVISOR, Shortfall::FewIdsRemain)
            }
            Reading::TimeBased => self.limit(0, Shortfall::TimeBased),
            Reading::Failed => self.limit(0, Shortfall::Unread),
        }
    }

    /// Records a granted top-up. The ids that are `left` include it.
    pub(super) fn record_top_up(&mut self, left: u64) -> Option<Shortfall> {
        self.top_ups_left = self.top_ups_left.saturating_sub(1);
        if self.top_ups_left > 0 {
            return None;
        }
        self.limit(left, Shortfall::SmallLeases)
    }

    /// Records a rejected top-up, which ends the top-ups until the next read.
    pub(super) fn record_rejection(&mut self, left: u64) -> Option<Shortfall> {
        self.top_ups_left = 0;
        self.limit(left, Shortfall::Rejected)
    }

    /// Drops the measurement, because use during an outage may not reflect demand.
    pub(super) fn record_failure(&mut self) {
        self.start = None;
    }

    /// Drops the measurement and the target.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.beyond_lead.saturating_add(RESERVE_DEFAULT));
    }

    /// Moves the start of the measurement into the past.
    #[cfg(test)]
    pub(super) fn backdate(&mut self, time: Duration) {
        let (since, _) = self.start.as_mut().unwrap();
        *since -= time;
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast saturates, and no factor is negative"
    )]
    fn wanted(&self) -> u64 {
        let rate = self.ids_per_second.unwrap_or(0.0);
        (rate * self.beyond_lead.as_secs_f64() * HEADROOM).ceil() as u64
    }

    /// Lowers the target to `most`. Returns the `cause` if the target was higher.
    fn limit(&mut self, most: u64, cause: Shortfall) -> Option<Shortfall> {
        if self.target <= most {
            return None;
        }
        self.target = most;
        Some(cause)
    }
}
