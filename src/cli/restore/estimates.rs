//! Finds the estimated advances that cannot be trusted.
//!
//! An estimate is trusted only if it exceeds the *demand* of the sequence and all its siblings.
//! Siblings have the same prefix, increment and `max_value`, like the days of a daily counter. A
//! name that was created after the backup is assumed to have the demand of its siblings.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::{SequenceName, Settings};
use highwater_server::offline::RaisePolicy;
use highwater_server::table::{Sequence, Skip, Table};
use serde::Serialize;

use super::advice::follows_clock;

/// The highest demand that is assumed: 3 years at 1,000,000 ids per second. A mark beyond that
/// comes from an import or an earlier restore.
const DEMAND_IDS_MAX: u64 = 100_000_000_000_000;

/// The names whose estimate may be lower than what the old cluster granted after the backup.
#[derive(Debug, Default, Serialize)]
pub(super) struct LowEstimates {
    /// Sequences in the backup that have no exact floor, or evidence above it.
    #[serde(rename = "low_estimates")]
    pub(super) sequences: Vec<SequenceName>,
    /// Prefixes of sequences that may have been created after the backup.
    #[serde(rename = "low_estimate_prefixes")]
    pub(super) prefixes: BTreeSet<String>,
}

/// What siblings have in common: the prefix, the increment and `max_value`.
type SiblingKey<'a> = (&'a str, u64, u64);

impl LowEstimates {
    pub(super) fn new(backup: &Table, raise: &RaisePolicy) -> Self {
        let evidence = |name: &SequenceName| raise.evidence.get(name).map(|found| found.value);
        // A name that is only in the evidence has unknown settings, so its prefix makes it a sibling.
        let mut new_marks = BTreeMap::new();
        for name in raise.evidence.keys().filter(|name| backup.is_unused(name)) {
            if let Some(prefix) = prefix(name) {
                let highest: &mut Option<u64> = new_marks.entry(prefix).or_default();
                *highest = evidence(name).max(*highest);
            }
        }
        let demand_of = |name: &SequenceName, sequence: &Sequence| {
            let new_mark = prefix(name).and_then(|prefix| *new_marks.get(prefix)?);
            demand(
                &sequence.settings,
                sequence.high.max(evidence(name)).max(new_mark),
            )
        };
        let estimated = || {
            backup.iter().filter(|(name, sequence)| {
                let high = sequence.high.max(evidence(name));
                !follows_clock(&Sequence { high, ..*sequence })
            })
        };
        let mut demands = BTreeMap::new();
        for (name, sequence) in estimated() {
            if let Some(key) = sibling_key(name, &sequence.settings) {
                let highest: &mut u64 = demands.entry(key).or_default();
                *highest = demand_of(name, &sequence).max(*highest);
            }
        }
        let mut low = Self::default();
        for (name, sequence) in estimated() {
            let key = sibling_key(name, &sequence.settings);
            let shared = key.and_then(|key| demands.get(&key).copied());
            let is_low =
                |estimate| estimate <= shared.unwrap_or_else(|| demand_of(name, &sequence));
            let estimate = match raise.evidence.get(name) {
                _ if raise.by.is_some() => None,
                Some(found) => Some(found.margin.distance(&sequence.settings, Some(found.value))),
                None => raise
                    .estimates
                    .as_ref()
                    .and_then(|all| all.get(name).copied()),
            };
            let has_floor =
                (raise.floors.get(name)).is_some_and(|floor| evidence(name) <= Some(*floor));
            if estimate.is_some_and(is_low) && !has_floor {
                low.sequences.push(name.clone());
            }
            if let Some((prefix, ..)) = key
                && (raise.estimates_new_sequences()
                    || (raise.by.is_none() && new_marks.contains_key(prefix)))
                && is_low(Skip::Percent.distance(&sequence.settings, None))
            {
                low.prefixes.insert(prefix.to_owned());
            }
        }
        low
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sequences.is_empty() && self.prefixes.is_empty()
    }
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
        let low = LowEstimates::new(table, raise);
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
