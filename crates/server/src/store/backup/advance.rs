//! Estimates how far a restore must advance each mark to pass the ids that were granted after the
//! backup (I1, uniqueness).

use highwater_common::sequence::{SequenceName, Settings};

use super::Backup;
use crate::table::{Sequence, Skip, Table};

/// The source of suggested advances: the grant rates of the backups, and the time of the restore.
#[derive(Debug, Clone, Copy)]
pub struct AdvanceEstimator<'a> {
    /// The backups, most recent first.
    pub backups: &'a [Backup],
    /// The Unix time in milliseconds.
    pub now_ms: u64,
}

impl AdvanceEstimator<'_> {
    /// Safety factor on rate × age. Rates change, and skipped values cost nothing.
    pub const SAFETY_FACTOR: u128 = 10;

    /// Returns the larger of the rate estimate and the sequence's margin. Returns 0 if the sequence
    /// follows the clock, which then passes every id that the old cluster granted.
    pub fn suggested(&self, name: &SequenceName, sequence: &Sequence) -> u64 {
        let Some(layout) = sequence.time else {
            return self.rate_estimate(name).max(sequence.margin());
        };
        // A mark that was ahead in its backup kept rising, even if the clock has passed it since.
        let has_mark = |backup: &&Backup| backup.table.get(name).as_ref() == Some(sequence);
        let source = self.backups.iter().find(has_mark);
        let age_ms = source.and_then(|it| it.age_ms(self.now_ms)).unwrap_or(0);
        if sequence.follows_clock(self.now_ms - age_ms) {
            return 0;
        }
        // The measured growth includes jumps to the clock, which can span years.
        let elapsed = age_ms.saturating_mul(1 << layout.shift());
        self.rate_estimate(name).min(elapsed).max(sequence.margin())
    }

    /// Returns one advance for all sequences. It covers every sequence's rate estimate and largest
    /// lease, and the smallest margin.
    pub fn common_advance(&self, table: &Table) -> u64 {
        let mut needed = 0;
        // New sequences with default settings must remain possible.
        let mut affordable = Skip::Percent.distance(&Settings::default(), None);
        for (name, sequence) in table.iter() {
            let settings = sequence.settings;
            let lease =
                u64::from(settings.max_lease().get()).saturating_mul(settings.increment().get());
            let estimate = self
                .rate_estimate(name)
                .min(self.suggested(name, &sequence));
            needed = estimate.max(lease).max(needed);
            affordable = sequence.margin().min(affordable);
        }
        needed.max(affordable)
    }

    /// Returns the highest rate × age × `SAFETY_FACTOR` of any backup.
    fn rate_estimate(&self, name: &SequenceName) -> u64 {
        let estimates = self.backups.iter().filter_map(|backup| {
            let since = u128::from(*backup.growth.by_name.get(name)?)
                .saturating_mul(backup.age_ms(self.now_ms)?.into())
                .saturating_mul(Self::SAFETY_FACTOR)
                .div_ceil(backup.growth.window_ms.max(1).into());
            Some(u64::try_from(since).unwrap_or(u64::MAX))
        });
        estimates.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_common::sequence::RangeCount;

    use super::super::MarkGrowth;
    use super::*;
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
