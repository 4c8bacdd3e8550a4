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
/// This fraction of the remaining ids costs nothing. A larger target must be earned by use, or each
/// short job would waste it.
const FREE_DIVISOR: u64 = 1_000_000;
/// Such a target is at most this multiple of the ids that the handle has used.
const USED_FACTOR: u64 = 4;
/// The limits of a sequence rarely change, so a reading is reused for this long.
const READING_TIME: Duration = Duration::from_hours(1);
/// A reading that limits the target is reused only for this long, because an operator may widen the
/// sequence.
const LIMITING_READING_TIME: Duration = Duration::from_secs(30);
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
    /// The time of the last check.
    checked_at: Option<Instant>,
    /// The end of the last measurement, and the total number of ids used by then.
    measured: Option<(Instant, u64)>,
    /// The target that the last measurement asks for, before any limit.
    wanted: u64,
    is_read_due: bool,
    /// The end of the measurement that led to the last successful read.
    read_at: Option<Instant>,
    /// The cause that has limited a target without a read, until it is logged.
    shortfall: Option<Shortfall>,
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
            checked_at: None,
            measured: None,
            wanted: 0,
            is_read_due: false,
            read_at: None,
            shortfall: None,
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

    /// Returns the number of ids beyond the lead at which a refill is due. Until a read, that is the
    /// target without a limit.
    pub(super) fn threshold(&self) -> u64 {
        if self.is_read_due {
            self.wanted
        } else {
            self.target
        }
    }

    #[cfg(test)]
    pub(super) fn is_read_due(&self) -> bool {
        self.is_read_due
    }

    /// Returns the cause that has limited the target at the end of a measurement, once.
    pub(super) fn take_shortfall(&mut self) -> Option<Shortfall> {
        self.shortfall.take()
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
        let checked_at = self.checked_at.replace(now).unwrap_or(now);
        let seen = used.saturating_sub(used_before);
        let elapsed = now.saturating_duration_since(since);
        if elapsed < MEASUREMENT_TIME {
            return (seen / CHECK_DIVISOR).max(1);
        }
        let rate = seen as f64 / elapsed.as_secs_f64();
        self.ids_per_second = Some(rate);
        // An outage can begin just before a batch, and then includes one more of them.
        let pause = now
            .saturating_duration_since(checked_at)
            .min(self.beyond_lead);
        self.wanted = ids_for(rate, self.beyond_lead.saturating_add(pause));
        self.start = Some((now, used));
        self.measured = self.start;
        self.shortfall = self.set_target().filter(|_| self.read_at.is_some());
        self.is_read_due = (self.read_at)
            .is_none_or(|it| now.saturating_duration_since(it) >= self.reading_time());
        1
    }

    /// Returns how long the last reading is reused for the target that it has just set.
    fn reading_time(&self) -> Duration {
        match self.reading {
            Reading::Counter { .. } if self.target < self.wanted => LIMITING_READING_TIME,
            // Widening gives a time-based sequence no reserve.
            _ => READING_TIME,
        }
    }

    /// Returns the refill that a buffer needs if more than its `lead` is `left`.
    pub(super) fn need(&self, left: u64, lead: u64) -> Option<Need> {
        let threshold = self.threshold().saturating_add(lead);
        if left > threshold {
            return None;
        }
        if self.is_read_due {
            return Some(Need::Read);
        }
        // Aiming at the threshold makes up for the ids that callers take during the top-up.
        if left < self.target && self.top_ups_left > 0 {
            return Some(Need::TopUp(threshold - left));
        }
        Some(Need::Range)
    }

    /// Sets the target from the last measurement, within the limit that the read shows.
    pub(super) fn record_read(&mut self, reading: Reading) -> Option<Shortfall> {
        self.is_read_due = false;
        if reading != Reading::Failed {
            self.reading = reading;
            self.read_at = self.measured.map(|(end, _)| end);
        }
        self.set_target()
    }

    /// Sets the target to the wanted ids, within the limits of the last successful read.
    fn set_target(&mut self) -> Option<Shortfall> {
        self.top_ups_left = TOP_UPS_MAX;
        self.target = self.wanted;
        match self.reading {
            Reading::Counter { remaining } => {
                let shortfall = self.limit(remaining / SHARE_DIVISOR, Shortfall::FewIdsRemain);
                let used = self.measured.map_or(0, |(_, used)| used);
                let earned = used
                    .saturating_mul(USED_FACTOR)
                    .max(remaining / FREE_DIVISOR);
                // A target that still grows with use is no shortfall.
                let is_growing = earned < self.target;
                self.target = self.target.min(earned);
                shortfall.filter(|_| !is_growing)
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

    /// Lowers the target to `most`. Returns the `cause` if the target was higher.
    fn limit(&mut self, most: u64, cause: Shortfall) -> Option<Shortfall> {
        if self.target <= most {
            return None;
        }
        self.target = most;
        Some(cause)
    }
}

/// Returns the number of ids that last for `time` at about this rate.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates, and no factor is negative"
)]
fn ids_for(ids_per_second: f64, time: Duration) -> u64 {
    (ids_per_second * time.as_secs_f64() * HEADROOM).ceil() as u64
}
