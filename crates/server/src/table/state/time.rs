//! Time-based sequences, whose mark skips ahead to the clock before each grant.
//!
//! The time comes from the entry's [`Command::Clock`](crate::table::Command::Clock), so all replicas
//! agree on it (determinism, I8). It can only raise a mark, so no clock can affect uniqueness (I1) or
//! ordering (I2).
//!
//! The clock matters after every copy of the mark is lost. The sequence then repeats no id if the
//! clock has passed the lost mark. Two rules keep the mark close to the clock:
//!
//! - An entry without a time grants nothing.
//! - A lease is rejected while the mark leads the clock by [`BRAKE_MS`] or more, and one lease spans
//!   at most 500 ms. Load alone therefore cannot reach [`TimeLayout::AHEAD_MS`].
//!
//! A mark beyond that lead comes from an advance or from a clock that stepped back. Waiting for the
//! clock could take years, so such a sequence grants as a counter does.

use highwater_common::sequence::{Settings, TimeLayout};

use super::Sequence;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Refusal, TimeRefusal};

/// The lead over the clock at which leases start to wait.
/// Test: `load_alone_never_puts_a_sequence_ahead`.
const BRAKE_MS: u64 = 1_000;
/// The time for which a new layout must have ids.
const LIFETIME_MIN_MS: u64 = 365 * 24 * 60 * 60 * 1_000;

impl Sequence {
    /// Returns the value that a grant at this time would exceed.
    pub fn position(&self, unix_ms: u64) -> Option<u64> {
        self.high.max(self.time.map(|layout| layout.floor(unix_ms)))
    }

    /// Returns whether the sequence is time-based and not ahead of the time `unix_ms`.
    pub fn follows_clock(&self, unix_ms: u64) -> bool {
        (self.time).is_some_and(|layout| layout.lead_ms(self.high, unix_ms) < TimeLayout::AHEAD_MS)
    }

    /// Returns the value that a grant in an entry with the time `now` must exceed.
    pub(super) fn grant_position(&self, now: Option<u64>) -> Result<Option<u64>, Refusal> {
        let Some(layout) = self.time else {
            return Ok(self.high);
        };
        #[cfg(test)]
        if now.is_none() && Bug::GrantWithoutClock.is_injected() {
            return Ok(self.high);
        }
        let now = now.ok_or(TimeRefusal::NoClock)?;
        if (BRAKE_MS..TimeLayout::AHEAD_MS).contains(&layout.lead_ms(self.high, now)) {
            return Err(TimeRefusal::TooFast.into());
        }
        Ok(self.position(now))
    }

    /// Returns the sequence with this layout, or without one. A layout that it does not have yet
    /// must suit the time `now`.
    pub(super) fn with_layout(
        self,
        time: Option<TimeLayout>,
        now: Option<u64>,
    ) -> Result<Self, Refusal> {
        check_settings(time, &self.settings)?;
        let changed = Self { time, ..self };
        if let Some(layout) = time
            && time != self.time
        {
            let now = now.ok_or(TimeRefusal::NoClock)?;
            if now < layout.since_ms() {
                return Err(TimeRefusal::StartsInFuture.into());
            }
            changed.check_lifetime(Some(now))?;
            if layout.lead_ms(self.high.max(Some(self.settings.start())), now) >= BRAKE_MS {
                let current = layout.floor(now);
                return Err(TimeRefusal::Ahead { current }.into());
            }
        }
        Ok(changed)
    }

    /// Checks that the layout, if any, does not reach `max_value` within a year of the time `now`.
    pub(super) fn check_lifetime(&self, now: Option<u64>) -> Result<(), TimeRefusal> {
        let Some(layout) = self.time else {
            return Ok(());
        };
        let now = now.ok_or(TimeRefusal::NoClock)?;
        let max_value = self.settings.max_value();
        if layout.lead_ms(Some(max_value), now) < LIFETIME_MIN_MS {
            return Err(TimeRefusal::EndsSoon { max_value });
        }
        Ok(())
    }

    /// Checks the number of ids that all parts of one request take from this sequence. Beyond the
    /// span of one lease, the request's own grants could make its later parts wait forever.
    pub(super) fn check_span(&self, total: impl FnOnce() -> u64) -> Result<(), TimeRefusal> {
        match (self.time).map(|layout| layout.max_lease_limit(self.settings.increment())) {
            Some(limit) if limit < total() => Err(TimeRefusal::SpanTooLong { limit }),
            _ => Ok(()),
        }
    }
}

/// Checks that a sequence with this layout, if any, may have these settings.
pub(super) fn check_settings(time: Option<TimeLayout>, settings: &Settings) -> Result<(), Refusal> {
    let Some(layout) = time else {
        return Ok(());
    };
    let limit = layout.max_lease_limit(settings.increment());
    if settings.cache() > 0 {
        Err(TimeRefusal::Cached.into())
    } else if limit == 0 {
        Err(TimeRefusal::IncrementTooLarge.into())
    } else if limit < settings.max_lease().get().into() {
        Err(TimeRefusal::MaxLeaseTooLarge { limit }.into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
