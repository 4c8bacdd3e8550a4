//! Finds the estimated advances that may be too low to prevent repeated ids (I1, uniqueness).
//!
//! An estimate is trusted only if it exceeds the *demand* of the sequence and all its siblings.
//! Siblings have the same prefix, increment and `max_value`, like the days of a daily counter. A
//! name that was created after the backup is assumed to have the demand of its siblings.
//!
//! "The suggested advance" in `docs/reference/recovery.md` has these rules.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::{SequenceName, Settings};
use serde::Serialize;

use super::raise::{Protection, RaisePolicy};
use crate::table::{Sequence, Skip, Table};

/// The highest demand that is assumed: 3 years at 1,000,000 ids per second. A mark beyond that
/// comes from an import or an earlier restore.
/// Test: `estimate_must_exceed_the_used_ids_and_two_leases`.
const DEMAND_IDS_MAX: u64 = 100_000_000_000_000;

/// The names whose estimate may be lower than what the old cluster granted after the backup.
#[derive(Debug, Default, Serialize)]
pub struct LowEstimates {
    /// Sequences in the backup that have no exact floor, or a mark or evidence above it.
    #[serde(rename = "low_estimates")]
    pub sequences: Vec<SequenceName>,
    /// Prefixes of sequences that may have been created after the backup.
    #[serde(rename = "low_estimate_prefixes")]
    pub prefixes: BTreeSet<String>,
}

/// The name prefix and the settings that siblings have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SiblingKey<'a> {
    prefix: &'a str,
    increment: u64,
    max_value: u64,
}

impl<'a> SiblingKey<'a> {
    /// Returns `None` if the name has no prefix, and therefore no siblings.
    fn of(name: &'a SequenceName, settings: &Settings) -> Option<Self> {
        Some(Self {
            prefix: prefix(name)?,
            increment: settings.increment().get(),
            max_value: settings.max_value(),
        })
    }
}

impl LowEstimates {
    /// Checks the estimates that `raise` applies to `backup` at the Unix time `now_ms`.
    pub fn new(backup: &Table, raise: &RaisePolicy, now_ms: u64) -> Self {
        let new_marks = new_marks(backup, raise);
        let sibling_demands = sibling_demands(counters(backup, raise, now_ms), &new_marks);
        let mut low = Self::default();
        for (name, counter) in counters(backup, raise, now_ms) {
            let key = SiblingKey::of(name, &counter.settings);
            // The demand of a group of siblings includes that of this counter.
            let needed = match key.and_then(|key| sibling_demands.get(&key)) {
                Some(highest) => *highest,
                None => demand(&counter.settings, counter.high),
            };
            if is_estimate_low(raise, name, &counter, needed) {
                low.sequences.push(name.clone());
            }

            // Without a prefix, no name that was created after the backup resembles this one.
            let Some(SiblingKey { prefix, .. }) = key else {
                continue;
            };
            if !estimates_new_siblings(raise, prefix, &new_marks) {
                continue;
            }
            // A new sibling skips 10% of all its ids, counted from its start.
            let estimate = Skip::Percent.distance(&counter.settings, None);
            if estimate <= needed {
                tracing::debug!(
                    prefix,
                    sibling = %name,
                    estimate,
                    needed,
                    "the estimate may be too low for sequences created after the backup"
                );
                low.prefixes.insert(prefix.to_owned());
            }
        }
        low
    }

    pub fn is_empty(&self) -> bool {
        self.sequences.is_empty() && self.prefixes.is_empty()
    }
}

/// Returns whether a counter in the backup relies on an estimate that does not exceed `needed`.
fn is_estimate_low(
    raise: &RaisePolicy,
    name: &SequenceName,
    counter: &Sequence,
    needed: u64,
) -> bool {
    let protection = raise.protection(name, &counter.settings, counter.high);
    let is_low = match protection {
        Protection::Estimate(estimate) => estimate <= needed,
        // The operator has stated how far the old cluster got.
        Protection::GivenAdvance | Protection::Floor => false,
        // The restore fails instead of warning.
        Protection::Undecided => false,
    };
    tracing::debug!(
        sequence = %name,
        mark = counter.high,
        ?protection,
        needed,
        is_low,
        "checked whether a sequence relies on a low estimate"
    );
    is_low
}

/// Returns whether a name under `prefix` that is not in the backup relies on an estimate.
fn estimates_new_siblings(
    raise: &RaisePolicy,
    prefix: &str,
    new_marks: &BTreeMap<&str, u64>,
) -> bool {
    if raise.estimates_new_sequences() {
        return true;
    }
    // Even with `--all-sequences-known`, a name that has only evidence gets a margin on top of it.
    new_marks.contains_key(prefix) && raise.estimates_margins()
}

/// Iterates over the sequences that do not follow the clock, each with its mark raised to its
/// evidence.
fn counters<'a>(
    backup: &'a Table,
    raise: &RaisePolicy,
    now_ms: u64,
) -> impl Iterator<Item = (&'a SequenceName, Sequence)> {
    let raised = backup.iter().map(move |(name, sequence)| {
        let evidence = raise.evidence.get(name).map(|found| found.value);
        // `None` is below every value.
        let high = sequence.high.max(evidence);
        (name, Sequence { high, ..sequence })
    });
    raised.filter(move |(_, sequence)| !sequence.follows_clock(now_ms))
}

/// Returns the highest evidence under each prefix, among the names that are not in the backup.
/// Their settings are unknown, so the prefix alone makes them siblings.
fn new_marks<'a>(backup: &Table, raise: &'a RaisePolicy) -> BTreeMap<&'a str, u64> {
    let mut marks = BTreeMap::new();
    for (name, evidence) in &raise.evidence {
        if !backup.is_unused(name) {
            continue;
        }
        let Some(prefix) = prefix(name) else {
            continue;
        };
        let highest: &mut u64 = marks.entry(prefix).or_default();
        *highest = evidence.value.max(*highest);
    }
    marks
}

/// Returns the highest demand in each group of siblings.
fn sibling_demands<'a>(
    counters: impl Iterator<Item = (&'a SequenceName, Sequence)>,
    new_marks: &BTreeMap<&str, u64>,
) -> BTreeMap<SiblingKey<'a>, u64> {
    let mut demands = BTreeMap::new();
    for (name, Sequence { settings, high, .. }) in counters {
        let Some(key) = SiblingKey::of(name, &settings) else {
            continue;
        };
        // A sibling that was created after the backup may have used more ids than this one.
        let high = high.max(new_marks.get(key.prefix).copied());
        let highest: &mut u64 = demands.entry(key).or_default();
        *highest = demand(&settings, high).max(*highest);
    }
    demands
}

/// Returns the distance that an estimate must exceed for a sequence with this mark.
pub(super) fn demand(settings: &Settings, high: Option<u64>) -> u64 {
    let distance = |ids: u64| ids.saturating_mul(settings.increment().get());

    // Even a sequence that has been idle can grant this much at any moment.
    let two_leases = distance(u64::from(settings.max_lease().get()).saturating_mul(2));
    let two_windows = distance(settings.cache().saturating_mul(2));
    // The sequence may have used as many ids again since the backup.
    let before_start = settings.start().saturating_sub(1);
    let used = high.unwrap_or(0).saturating_sub(before_start);

    let demand = two_leases.max(two_windows).max(used);
    demand.min(distance(DEMAND_IDS_MAX))
}

/// Returns the text before the first digit or, in a name without digits, up to the last colon.
fn prefix(name: &SequenceName) -> Option<&str> {
    let name = name.as_str();
    if let Some(first_digit) = name.find(|letter: char| letter.is_ascii_digit()) {
        return name.get(..first_digit);
    }
    let last_colon = name.rfind(':')?;
    name.get(..=last_colon)
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{NUMBER_SAFE_MAX, RangeCount};

    use super::*;

    /// Builds a backup from names with their `max_value` and mark, and the policy of
    /// `--advance-suggested` without rates. The largest lease is 10.
    fn suggested(sequences: &[(&str, u64, u64)]) -> (Table, RaisePolicy) {
        let mut table = Table::default();
        let mut estimates = BTreeMap::new();
        for &(name, max_value, high) in sequences {
            let settings = Settings::new(1, 1, max_value, RangeCount::constant(10)).unwrap();
            let sequence = Sequence {
                settings,
                high: Some(high),
                last_grant_index: None,
                retired: false,
                time: None,
            };
            let name: SequenceName = name.parse().unwrap();
            estimates.insert(name.clone(), Skip::Percent.distance(&settings, Some(high)));
            table.restore(name, sequence);
        }
        let raise = RaisePolicy {
            estimates: Some(estimates),
            ..RaisePolicy::default()
        };
        (table, raise)
    }

    /// Lists the sequences, and then the prefixes.
    fn low(table: &Table, raise: &RaisePolicy) -> Vec<String> {
        let low = LowEstimates::new(table, raise, 0);
        let sequences = low.sequences.iter().map(SequenceName::to_string);
        sequences.chain(low.prefixes).collect()
    }

    #[test]
    fn every_large_max_lease_raises_the_demand() {
        let demand_with = |max_lease| {
            let settings = Settings::new(1, 1, i32::MAX as u64, RangeCount::constant(max_lease));
            demand(&settings.unwrap(), None)
        };

        assert_eq!(demand_with(100_000_000), 200_000_000);
        assert_eq!(demand_with(99_000_000), 198_000_000);
    }

    #[test]
    fn estimate_must_exceed_the_used_ids_and_two_leases() {
        let (table, raise) = suggested(&[
            ("enough", 11_000, 999),
            ("full", 11_000, 1_000),
            ("restored", NUMBER_SAFE_MAX, NUMBER_SAFE_MAX / 2),
            ("tiny", 200, 0),
        ]);

        assert_eq!(low(&table, &raise), ["full", "tiny"]);
    }

    #[test]
    fn estimate_must_exceed_the_demand_of_every_sibling() {
        let (table, raise) = suggested(&[
            ("bill:acme", 1_000, 300),
            ("bill:all", NUMBER_SAFE_MAX, 5_000),
            ("day:1225:a", 1_000, 300),
            ("day:1226:b", 1_000, 1),
            ("day:eu:1226", 1_000, 1),
        ]);

        assert_eq!(
            low(&table, &raise),
            ["bill:acme", "day:1225:a", "day:1226:b", "bill:", "day:"]
        );
    }

    #[test]
    fn only_names_that_get_an_estimate_are_reported() {
        let (table, suggested) = suggested(&[("day:1225", 1_000, 300)]);
        let floors_only = RaisePolicy {
            floors: BTreeMap::from([("day:1225".parse().unwrap(), 400)]),
            ..RaisePolicy::default()
        };
        let all_known = RaisePolicy {
            all_sequences_known: true,
            ..suggested
        };
        let fixed = RaisePolicy {
            by: Some(1),
            ..RaisePolicy::default()
        };

        assert_eq!(low(&table, &floors_only), ["day:"]);
        assert_eq!(low(&table, &all_known), ["day:1225"]);
        assert!(low(&table, &fixed).is_empty());
    }
}
