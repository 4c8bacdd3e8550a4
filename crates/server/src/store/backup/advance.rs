//! Estimates how far a restore must advance each mark to pass the ids that were granted after the
//! backup (I1, uniqueness).
//!
//! The rules are those of "The suggested advance" and "Time-based sequences" in
//! `docs/reference/recovery.md`.

use highwater_common::sequence::{SequenceName, Settings, TimeLayout};

use super::Backup;
use super::estimates::demand;
use crate::table::{Sequence, Skip, Table};

/// The source of suggested advances: the grant rates of the backups, and the time of the restore.
#[derive(Debug, Clone, Copy)]
pub struct AdvanceEstimator<'a> {
    /// The backups, most recent first.
    pub backups: &'a [Backup],
    /// The Unix time in milliseconds.
    pub now_ms: u64,
}

/// The kinds of sequence, each of which has its own rule for the suggested advance.
#[derive(Debug, Clone, Copy)]
enum SequenceKind {
    Counter,
    /// A time-based sequence whose mark was not ahead of the clock.
    FollowsClock,
    /// A time-based sequence whose mark was ahead of the clock within the last `age_ms`.
    AheadOfClock {
        layout: TimeLayout,
        age_ms: u64,
    },
}

impl AdvanceEstimator<'_> {
    /// Safety factor on rate × age. Rates change, and skipped values cost nothing.
    pub const SAFETY_FACTOR: u128 = 10;

    /// Returns the suggested advance of a sequence in the backup.
    pub fn suggested(&self, name: &SequenceName, sequence: &Sequence) -> u64 {
        self.suggested_above(name, sequence, None)
    }

    /// Returns the suggested advance of a sequence in the backup, counted from its mark or from
    /// `lower_bound`, whichever is higher. A bound never lowers the mark that results.
    pub fn suggested_above(
        &self,
        name: &SequenceName,
        in_backup: &Sequence,
        lower_bound: Option<u64>,
    ) -> u64 {
        let sequence = &Sequence {
            // `None` is below every value.
            high: in_backup.high.max(lower_bound),
            ..*in_backup
        };
        match self.kind(name, in_backup, sequence) {
            SequenceKind::Counter => self.counter_advance(name, sequence),
            // The clock has passed every id that the old cluster granted.
            SequenceKind::FollowsClock => {
                tracing::debug!(
                    sequence = %name,
                    mark = sequence.high,
                    now_ms = self.now_ms,
                    "suggesting no advance for a sequence that follows the clock"
                );
                0
            }
            SequenceKind::AheadOfClock { layout, age_ms } => {
                self.advance_ahead_of_clock(name, sequence, layout, age_ms)
            }
        }
    }

    /// Classifies a sequence. `raised` is the sequence with its mark raised to any lower bound.
    fn kind(&self, name: &SequenceName, in_backup: &Sequence, raised: &Sequence) -> SequenceKind {
        let Some(layout) = in_backup.time else {
            return SequenceKind::Counter;
        };
        let age_ms = self.mark_age_ms(name, in_backup);
        // A mark that was ahead at the time of its backup kept rising, even if the clock has passed
        // it since.
        if !in_backup.follows_clock(self.now_ms - age_ms) {
            return SequenceKind::AheadOfClock { layout, age_ms };
        }
        // A lower bound has no time. It may be as recent as the restore, and as old as the backup.
        if !raised.follows_clock(self.now_ms) {
            return SequenceKind::AheadOfClock { layout, age_ms };
        }
        SequenceKind::FollowsClock
    }

    /// Returns the age of the most recent backup that has the sequence in this state, or 0 if the
    /// age is unknown.
    fn mark_age_ms(&self, name: &SequenceName, sequence: &Sequence) -> u64 {
        let has_mark = |backup: &&Backup| backup.table.get(name).as_ref() == Some(sequence);
        let Some(source) = self.backups.iter().find(has_mark) else {
            return 0;
        };
        source.age_ms(self.now_ms).unwrap_or(0)
    }

    /// Returns the larger of 10% of the counter's remaining ids and the estimate from its rate, or
    /// a smaller sufficient advance that keeps its ids below 2^53.
    fn counter_advance(&self, name: &SequenceName, sequence: &Sequence) -> u64 {
        let share_of_remaining = sequence.margin();
        let from_rate = self.rate_estimate(name);
        let full = share_of_remaining.max(from_rate);
        // An advance that does not exceed the demand is a low estimate.
        let twice_demand = demand(&sequence.settings, sequence.high).saturating_mul(2);
        let reduced = sequence.reduced_margin(twice_demand.max(from_rate));
        let advance = reduced.map_or(full, |reduced| reduced.min(full));
        tracing::debug!(
            sequence = %name,
            mark = sequence.high,
            share_of_remaining,
            from_rate,
            reduced,
            advance,
            "suggesting an advance for a counter"
        );
        advance
    }

    /// Returns 1 hour of ids or, for a busy sequence, up to the ids of the backup's age.
    fn advance_ahead_of_clock(
        &self,
        name: &SequenceName,
        sequence: &Sequence,
        layout: TimeLayout,
        age_ms: u64,
    ) -> u64 {
        let one_hour = sequence.margin();
        let from_rate = self.rate_estimate(name);
        // The measured growth includes jumps to the clock, which can span years.
        let from_rate_max = age_ms.saturating_mul(1 << layout.shift());
        let advance = one_hour.max(from_rate.min(from_rate_max));
        tracing::debug!(
            sequence = %name,
            mark = sequence.high,
            age_ms,
            one_hour,
            from_rate,
            from_rate_max,
            advance,
            "suggesting at least 1 hour of ids for a sequence that was ahead of the clock"
        );
        advance
    }

    /// Returns one advance for all sequences. It covers every sequence's rate estimate and largest
    /// lease, and the smallest margin.
    pub fn common_advance(&self, table: &Table) -> u64 {
        let mut needed = 0;
        // New sequences with default settings must remain possible.
        let mut affordable = Skip::Percent.distance(&Settings::default(), None);
        for (name, sequence) in table.iter() {
            let settings = sequence.settings;
            let largest_lease =
                u64::from(settings.max_lease().get()).saturating_mul(settings.increment().get());
            // The suggestion limits the rate estimate of a time-based sequence, whose growth
            // includes jumps to the clock.
            let suggested = self.suggested(name, &sequence);
            let from_rate = self.rate_estimate(name).min(suggested);
            needed = needed.max(largest_lease).max(from_rate);

            // The margin of a large sequence would exhaust a small one.
            affordable = affordable.min(sequence.margin());
        }
        needed.max(affordable)
    }

    /// Returns the highest estimate from the rate of any backup, or 0 if none has a rate.
    fn rate_estimate(&self, name: &SequenceName) -> u64 {
        self.backups
            .iter()
            .filter_map(|backup| self.rate_estimate_of(backup, name))
            .max()
            .unwrap_or(0)
    }

    /// Returns `SAFETY_FACTOR` times the distance that the mark would have risen since this backup,
    /// at the rate that the backup recorded. Returns `None` if the backup recorded no growth of the
    /// sequence, or if its age is unknown.
    fn rate_estimate_of(&self, backup: &Backup, name: &SequenceName) -> Option<u64> {
        let growth = *backup.growth.by_name.get(name)?;
        let age_ms = backup.age_ms(self.now_ms)?;
        let window_ms = backup.growth.window_ms.max(1);
        let estimate = u128::from(growth)
            .saturating_mul(age_ms.into())
            .saturating_mul(Self::SAFETY_FACTOR)
            .div_ceil(window_ms.into());
        Some(u64::try_from(estimate).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_common::sequence::{NUMBER_SAFE_MAX, RangeCount};

    use super::*;
    use crate::store::state_machine::usage_rate::MarkGrowth;
    use crate::types::ClusterId;

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    /// Builds a backup in which `busy` rose by 500 in 100 s and `idle` did not change. The largest
    /// lease is 100.
    fn backup() -> Backup {
        let mut table = Table::default();
        for text in ["busy", "idle"] {
            let settings = Settings::new(1, 1, 1_000_000, RangeCount::constant(100)).unwrap();
            let sequence = Sequence {
                settings,
                high: Some(1_000),
                last_grant_index: None,
                retired: false,
                time: None,
            };
            table.restore(name(text), sequence);
        }
        Backup {
            cluster: ClusterId::default(),
            taken_ms: 1,
            growth: MarkGrowth {
                window_ms: 100_000,
                by_name: BTreeMap::from([(name("busy"), 500)]),
            },
            last: None,
            table,
        }
    }

    #[test]
    fn suggestion_is_the_larger_of_the_rate_estimate_and_a_share_of_the_remaining_ids() {
        let rates = &backup();
        let at_age = |seconds: u64| AdvanceEstimator {
            backups: std::slice::from_ref(rates),
            now_ms: rates.taken_ms + seconds * 1_000,
        };
        let suggested = |seconds| -> Vec<u64> {
            (rates.table.iter())
                .map(|(name, sequence)| at_age(seconds).suggested(name, &sequence))
                .collect()
        };

        assert_eq!(suggested(3_600), [180_000, 99_900]);
        assert_eq!(at_age(3_600).common_advance(&rates.table), 180_000);
        assert_eq!(suggested(1), [99_900, 99_900]);
    }

    /// Returns the suggested advance of a counter whose mark rose by `growth` in the 100 s before
    /// a backup that is 100 s old.
    fn suggested_for(max_value: u64, increment: u64, high: u64, growth: u64) -> u64 {
        let mut backup = backup();
        backup.growth.by_name.insert(name("busy"), growth);
        let counter = Sequence {
            settings: Settings::new(1, increment, max_value, RangeCount::constant(100)).unwrap(),
            high: Some(high),
            ..backup.table.get(&name("busy")).unwrap()
        };
        let estimator = AdvanceEstimator {
            backups: std::slice::from_ref(&backup),
            now_ms: backup.taken_ms + 100_000,
        };
        estimator.suggested(&name("busy"), &counter)
    }

    const BIGINT: u64 = i64::MAX as u64;
    const E12: u64 = 1_000_000_000_000;

    #[test]
    fn counter_skips_its_full_share_if_it_is_narrow_or_has_no_room_below_2_to_the_53() {
        for (case, max_value, increment, high, growth) in [
            ("integer", i32::MAX as u64, 1, 500_000, 0),
            ("default", NUMBER_SAFE_MAX, 1, 500_000, 0),
            ("default with blocks", NUMBER_SAFE_MAX, 50, 500_001, 0),
            ("default, nearly full", NUMBER_SAFE_MAX, 1, 9_000 * E12, 0),
            ("already above", BIGINT, 1, NUMBER_SAFE_MAX + 1, 0),
            ("at the limit", BIGINT, 1, NUMBER_SAFE_MAX, 0),
            ("close to the limit", BIGINT, 1, 8_900 * E12, 0),
            ("large increment", BIGINT, 10_000, 1, 0),
            ("largest increment", u64::MAX, u64::MAX / 2, 1, 0),
            ("too busy", BIGINT, 1, 500_000, 1_000 * E12),
        ] {
            let settings = Settings::new(1, increment, max_value, RangeCount::ONE).unwrap();
            let share = Skip::Percent.distance(&settings, Some(high));

            let suggested = suggested_for(max_value, increment, high, growth);

            assert_eq!(suggested, share, "{case}");
        }
    }

    #[test]
    fn wide_counter_stays_below_2_to_the_53_if_a_sufficient_advance_fits() {
        for (case, increment, high, growth, advance) in [
            ("10% of the room", 1, 500_000, 0, 900_719_925_424_100),
            ("blocks", 50, 500_001, 0, 900_719_925_424_100),
            ("the fewest ids", 1_024, 1, 0, 1_024 * E12),
            ("after a restore", 50, 900 * E12, 0, 1_800 * E12),
            ("twice the highest demand", 1, 8_500 * E12, 0, 200 * E12),
            ("the rate", 1, 500_000, 500 * E12, 5_000 * E12),
        ] {
            for max_value in [BIGINT, u64::MAX] {
                let suggested = suggested_for(max_value, increment, high, growth);

                assert_eq!(suggested, advance, "{case}");
            }
        }
    }

    #[test]
    fn higher_mark_never_gives_a_lower_result() {
        for max_value in [NUMBER_SAFE_MAX, 10_000 * E12, 20_000 * E12, BIGINT] {
            for increment in [1, 50] {
                let marks = (0..=900).map(|step| step * 10 * E12);
                let results = marks.map(|high| high + suggested_for(max_value, increment, high, 0));

                assert!(results.is_sorted(), "{max_value} {increment}");
            }
        }
    }

    #[test]
    fn common_advance_does_not_exhaust_a_small_sequence_for_the_sake_of_a_large_one() {
        let mut backup = backup();
        let large = Sequence {
            settings: Settings::new(1, 1, u64::MAX, RangeCount::ONE).unwrap(),
            ..backup.table.get(&name("idle")).unwrap()
        };
        backup.table.restore(name("large"), large);
        let estimator = AdvanceEstimator {
            backups: std::slice::from_ref(&backup),
            now_ms: 0,
        };

        assert_eq!(estimator.common_advance(&backup.table), 99_900);
    }
}
