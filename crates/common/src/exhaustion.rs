//! The rules for how close a sequence is to exhaustion, shared by the node and the command line.
//!
//! The status page takes its order from the node. Its `summary.js` and the Prometheus alerts repeat
//! the thresholds.

use std::cmp::Reverse;

use crate::sequence::TimeLayout;
use crate::wire::SequenceBody;

const DAY_SECONDS: u64 = 24 * 60 * 60;
const NEAR_RATIO: f64 = 0.8;
const NEAR_SECONDS: u64 = 30 * DAY_SECONDS;
const CRITICAL_RATIO: f64 = 0.95;
const CRITICAL_SECONDS: u64 = DAY_SECONDS;

/// The time to exhaustion from which an estimate says nothing useful.
pub const HORIZON_SECONDS: u64 = 100 * 365 * DAY_SECONDS;

/// The measurements that show how close a sequence is to exhaustion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Outlook {
    /// Whether no id is left above the mark.
    pub is_exhausted: bool,
    /// The fraction of all ids that is used, from 0 to 1.
    pub used_ratio: f64,
    /// The time until exhaustion at the current rate. `None` if the rate is zero or unknown.
    pub exhausted_in_seconds: Option<u64>,
    /// The lead of a time-based sequence's mark over the clock.
    pub ahead_ms: Option<u64>,
}

/// The severity of a sequence's outlook, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The sequence needs no attention.
    Normal,
    /// The sequence needs an operator's attention.
    Near,
    /// The sequence needs an operator immediately.
    Critical,
}

/// A sort key. The sequence that is closest to exhaustion has the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Urgency {
    /// Comes first, so that a nearly full idle sequence is not hidden behind active sequences at a
    /// lower level.
    level: Level,
    seconds_left: Reverse<u64>,
    /// The bits of a float that is not negative have the order of its value.
    used_ratio_bits: u64,
}

impl Urgency {
    /// Returns a key that does not distinguish the levels above `level`.
    #[must_use]
    pub fn capped_at(self, level: Level) -> Self {
        Self {
            level: self.level.min(level),
            ..self
        }
    }
}

impl Outlook {
    /// Returns the outlook of a sequence in a response.
    #[must_use]
    pub fn of(sequence: &SequenceBody) -> Self {
        Self {
            is_exhausted: sequence.next.is_none(),
            used_ratio: sequence.used_ratio,
            exhausted_in_seconds: sequence.exhausted_in_seconds,
            ahead_ms: sequence.ahead_ms,
        }
    }

    /// Returns the used ratio as a measure of risk. A sequence that follows the clock has none: its
    /// end date is exact, and it can be nearly full years before that date.
    #[must_use]
    pub fn risk_ratio(self) -> f64 {
        match self.ahead_ms {
            Some(..TimeLayout::AHEAD_MS) => 0.0,
            _ => self.used_ratio,
        }
    }

    /// Returns the highest level that the used ratio or the time left has reached.
    #[must_use]
    pub fn level(self) -> Level {
        if self.risk_ratio() >= CRITICAL_RATIO || self.seconds_left() < CRITICAL_SECONDS {
            return Level::Critical;
        }
        if self.risk_ratio() >= NEAR_RATIO || self.seconds_left() < NEAR_SECONDS {
            return Level::Near;
        }
        Level::Normal
    }

    /// Returns the key that ranks the sequence among others.
    #[must_use]
    pub fn urgency(self) -> Urgency {
        Urgency {
            level: self.level(),
            seconds_left: Reverse(self.seconds_left()),
            used_ratio_bits: self.used_ratio.to_bits(),
        }
    }

    /// Returns the time to exhaustion, up to the horizon. An idle sequence is at the horizon.
    fn seconds_left(self) -> u64 {
        if self.is_exhausted {
            return 0;
        }
        let estimate = self.exhausted_in_seconds.unwrap_or(HORIZON_SECONDS);
        estimate.min(HORIZON_SECONDS)
    }
}

/// Sorts the sequences, closest to exhaustion first. Sequences that are equally close keep their
/// order.
pub fn sort_by_urgency(sequences: &mut [SequenceBody]) {
    sequences.sort_by_key(|sequence| Reverse(Outlook::of(sequence).urgency()));
}

/// Returns whether a cached sequence has no id above its mark. It may still grant ids, because only
/// the leader knows how many of the reserved ones are free.
#[must_use]
pub fn is_fully_reserved(sequence: &SequenceBody) -> bool {
    sequence.next.is_none() && sequence.cache > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counter(used_ratio: f64, days_left: Option<u64>) -> Outlook {
        Outlook {
            is_exhausted: used_ratio >= 1.0,
            used_ratio,
            exhausted_in_seconds: days_left.map(|days| days * DAY_SECONDS),
            ahead_ms: None,
        }
    }

    #[test]
    fn ranks_by_level_then_by_time_left_then_by_usage() {
        let ranked = [
            (counter(1.0, None), Level::Critical),
            (counter(0.1, Some(0)), Level::Critical),
            (counter(0.95, Some(40)), Level::Critical),
            (counter(0.99, None), Level::Critical),
            (counter(0.1, Some(1)), Level::Near),
            (counter(0.1, Some(29)), Level::Near),
            (counter(0.94, None), Level::Near),
            (counter(0.8, None), Level::Near),
            (counter(0.1, Some(30)), Level::Normal),
            (counter(0.74, None), Level::Normal),
            (counter(0.2, Some(200 * 365)), Level::Normal),
            (counter(0.1, None), Level::Normal),
        ];

        assert!(ranked.is_sorted_by(|(one, _), (next, _)| one.urgency() > next.urgency()));
        for (outlook, level) in ranked {
            assert_eq!(outlook.level(), level, "{outlook:?}");
        }
    }
}
