//! Finds the estimated advances that may be too low to prevent repeated ids (I1, uniqueness).
//!
//! An estimate is trusted only if it exceeds the *demand* of the sequence and all its siblings.
//! Siblings have the same prefix, increment and `max_value`, like the days of a daily counter. A
//! name that was created after the backup is assumed to have the demand of its siblings.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::{SequenceName, Settings};
use serde::Serialize;

use super::raise::RaisePolicy;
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

/// What siblings have in common: the prefix, the increment and `max_value`.
type SiblingKey<'a> = (&'a str, u64, u64);

impl LowEstimates {
    /// Checks the estimates that `raise` applies to `backup` at the Unix time `now_ms`.
    pub fn new(backup: &Table, raise: &RaisePolicy, now_ms: u64) -> Self {
        let new_marks = new_marks(backup, raise);
        let demands = sibling_demands(counters(backup, raise, now_ms), &new_marks);
        let mut low = Self::default();
        for (name, Sequence { settings, high, .. }) in counters(backup, raise, now_ms) {
            let key = sibling_key(name, &settings);
            let shared = key.and_then(|key| demands.get(&key).copied());
            let needed = shared.unwrap_or_else(|| demand(&settings, high));
            let estimate = raise.estimated_advance(name, &settings, high);
            if estimate.is_some_and(|estimate| estimate <= needed) {
                low.sequences.push(name.clone());
            }
            let Some((prefix, ..)) = key else {
                continue;
            };
            let is_estimated = raise.estimates_new_sequences()
                || (raise.estimates_margins() && new_marks.contains_key(prefix));
            if is_estimated && Skip::Percent.distance(&settings, None) <= needed {
                low.prefixes.insert(prefix.to_owned());
            }
        }
        low
    }

    pub fn is_empty(&self) -> bool {
        self.sequences.is_empty() && self.prefixes.is_empty()
    }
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
        if let Some(prefix) = prefix(name).filter(|_| backup.is_unused(name)) {
            let highest: &mut u64 = marks.entry(prefix).or_default();
            *highest = evidence.value.max(*highest);
        }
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
        if let Some(key @ (prefix, ..)) = sibling_key(name, &settings) {
            let high = high.max(new_marks.get(prefix).copied());
            let highest: &mut u64 = demands.entry(key).or_default();
            *highest = demand(&settings, high).max(*highest);
        }
    }
    demands
}

/// Returns the distance that the sequence has covered since its start, or that of two leases or
/// windows if that is more.
fn demand(settings: &Settings, high: Option<u64>) -> u64 {
    let distance = |ids: u64| ids.saturating_mul(settings.increment().get());
    let used = (high.unwrap_or(0)).saturating_sub(settings.start().saturating_sub(1));
    let lease = settings.cache().max(settings.max_lease().get().into());
    let demand = used.max(distance(lease.saturating_mul(2)));
    demand.min(distance(DEMAND_IDS_MAX))
}

/// Returns `None` if the name has no prefix.
fn sibling_key<'a>(name: &'a SequenceName, settings: &Settings) -> Option<SiblingKey<'a>> {
    Some((
        prefix(name)?,
        settings.increment().get(),
        settings.max_value(),
    ))
}

/// Returns the text before the first digit or, in a name without digits, up to the last colon.
fn prefix(name: &SequenceName) -> Option<&str> {
    let name = name.as_str();
    let digit = name.find(|letter: char| letter.is_ascii_digit());
    name.get(..digit.or_else(|| Some(name.rfind(':')? + 1))?)
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{NUMBER_SAFE_MAX, RangeCount};

    use super::*;

    /// Builds a backup from names with their `max_value` and mark, and the policy of
    /// `--advance-suggested` without rates. The largest lease is 10.
    fn suggested(sequences: &[(&str, u64, u64)]) -> (Table, RaisePolicy) {
        let (mut table, mut estimates) = (Table::default(), BTreeMap::new());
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
