//! Gives each shard a band, in which its new keys count until the next `convert`.
//! clients/postgres/bands.sql moves their sequences there.
//!
//! A new table can join an existing sequence, as in the schema of a new tenant. The bands therefore
//! lie inside the default margin, whose ids no sequence grants, and are off with a smaller margin.
//!
//! The rules are those of "New tables" in docs/reference/shards.md.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::decide::decision::PlannedSequence;
use crate::decide::peers::Peers;
use crate::decide::rules::CONVERT_HINT;
use crate::error::Finding;
use crate::state::database::{Database, ShardId};
use crate::state::keys::{Key, LocalSequence};
use crate::state::record::SharedSettings;
use crate::state::survey::Survey;

/// The ids that the bands divide. Lower ids are for the rows of a migration.
const BAND_IDS: Range<u64> = 100_000..1_000_000;

const ABSENCE: &str = "new tables get no band";
const HINT: &str = "convert each new table before its next insert, or shards will repeat its ids; \
    see docs/reference/shards.md#new-tables";

/// The bands that the listed shards should have.
#[derive(Debug, Default)]
pub(crate) struct Bands {
    /// The shards that must have no band, each with the reason.
    pub(crate) removed: BTreeMap<ShardId, String>,
    /// The start of each new band. Any other shard keeps its band.
    pub(crate) assigned: BTreeMap<ShardId, u64>,
    /// Whether there are several shards, and some of their keys are not native.
    are_expected: bool,
}

/// The setting of the shards' converted keys after a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConvertedKeys {
    AllNative,
    SomeBuffered,
}

impl Bands {
    pub(crate) fn decide(
        surveys: &[Survey],
        sequences: &[PlannedSequence<'_>],
        peers: &Peers,
        converted: ConvertedKeys,
    ) -> Self {
        let omitted_key = omitted_key(surveys, sequences);
        let has_unlisted_shard = peers.missing().is_some();
        let is_alone = surveys.len() == 1 && !has_unlisted_shard;
        let are_expected = converted == ConvertedKeys::SomeBuffered && !is_alone;
        let none = Self {
            are_expected,
            ..Self::default()
        };
        if converted == ConvertedKeys::AllNative && omitted_key.is_none() {
            return none.off(surveys, "all keys are native");
        }
        if let Some(name) = sequence_with_small_margin(surveys, sequences) {
            let reason = format!(
                "the margin of {name} ends below 1000000, so that sequence grants the ids of the bands"
            );
            return none.off(surveys, &reason);
        }
        // A shard that is not listed keeps its band, which a new division could give to another.
        if has_unlisted_shard {
            return none.kept(surveys, "a recorded shard is not listed");
        }
        // If the database joins other shards, any band could be theirs.
        if is_alone {
            return none.off(surveys, "it has no other shard");
        }
        // That key may count in its band, which a new division could give to another shard. Without
        // bands so far, the operator chooses the tables to convert, and the others keep their small ids.
        if let Some(key) = omitted_key {
            let reason = format!("{key} is neither converted nor marked as local");
            return none.kept(surveys, &reason);
        }
        let shards = surveys.iter().map(|survey| &survey.shard);
        Self {
            assigned: divide(shards.map(|it| (peers.id_of(it), it.id)).collect()),
            ..none
        }
    }

    fn off(self, surveys: &[Survey], reason: &str) -> Self {
        let shards = surveys.iter().map(|it| (it.shard.id, reason.to_owned()));
        Self {
            removed: shards.collect(),
            ..self
        }
    }

    /// Keeps each band on one shard, and assigns none for this reason. A copy has the band of its
    /// original, so the originals choose first.
    fn kept(mut self, surveys: &[Survey], reason: &str) -> Self {
        let (originals, copies): (Vec<_>, Vec<_>) = surveys.iter().partition(|it| it.is_original);
        let mut taken = BTreeSet::new();
        for Survey { shard, .. } in originals.into_iter().chain(copies) {
            let reason = match shard.setup.band {
                None => reason,
                Some(band) if taken.insert(band) => continue,
                Some(_) => {
                    "another shard has the same band, and only a run on all shards and tables divides the bands again"
                }
            };
            self.removed.insert(shard.id, reason.to_owned());
        }
        self
    }

    /// Returns a warning if this shard loses its band, or still lacks one after the run.
    pub(crate) fn warning(&self, shard: &Database) -> Option<Finding> {
        let reason = self.removed.get(&shard.id)?;
        if shard.setup.band.is_none() {
            return self.absence_warning(shard);
        }
        let what = format!("this run removes the shard's band, because {reason}");
        Some(Finding::new(what, HINT).on(shard))
    }

    /// Returns a warning if this shard has no band, although its keys have buffers.
    pub(crate) fn absence_warning(&self, shard: &Database) -> Option<Finding> {
        if !self.are_expected || shard.setup.band.is_some() {
            return None;
        }
        let finding = match self.removed.get(&shard.id) {
            Some(reason) => Finding::new(format!("{ABSENCE}, because {reason}"), HINT),
            None => Finding::new(
                format!("{ABSENCE}, because `convert` has not assigned one yet"),
                CONVERT_HINT,
            ),
        };
        Some(finding.on(shard))
    }
}

/// Returns a key that the run omits, although it could convert that key.
fn omitted_key<'a>(surveys: &'a [Survey], sequences: &[PlannedSequence<'_>]) -> Option<&'a Key> {
    let locals = sequences.iter().flat_map(|it| it.group.locals());
    let selected: BTreeSet<_> = locals.map(|(part, local)| part.id_of(local)).collect();
    surveys.iter().find_map(|survey| {
        let mut counters = survey.counters().into_iter();
        let (_, keys) = counters.find(|(LocalSequence { oid, .. }, _)| {
            !survey.ranges.contains_key(oid) && !selected.contains(&(survey.shard.id, *oid))
        })?;
        keys.first().copied()
    })
}

/// Returns the name of a shared sequence that grants ids of the bands.
fn sequence_with_small_margin<'a>(
    surveys: &'a [Survey],
    sequences: &'a [PlannedSequence<'_>],
) -> Option<&'a str> {
    if let Some(sequence) = sequences.iter().find(|it| has_small_margin(it)) {
        return Some(sequence.group.name.as_str());
    }
    // The run may omit a sequence, or its table may be dropped.
    let mut records = surveys.iter().flat_map(|it| it.records.sequences.values());
    let record = records.find(|it| it.settings.is_some_and(|it| is_small_margin(it, None)))?;
    Some(&record.name)
}

fn has_small_margin(PlannedSequence { group, decision }: &PlannedSequence<'_>) -> bool {
    let mut records = group.parts.iter().filter_map(|part| part.record);
    // Otherwise the sequence has granted the ids from 1 on, and a band is no worse than those.
    let has_margin =
        group.locals().next().is_some() || records.any(|it| it.locals.iter().next().is_some());
    is_small_margin(
        decision.settings,
        has_margin.then_some(decision.limits.first_id),
    )
}

/// Returns whether the margin of a sequence leaves it ids of the bands, given its next id.
fn is_small_margin(settings: SharedSettings, first_id: Option<u64>) -> bool {
    if settings.max_value < BAND_IDS.start {
        return false;
    }
    // The clock, and not the mark, decides its ids.
    if settings.time.is_some() {
        return false;
    }
    // A margin ends at the start, except that `convert` advances a prepared sequence from its default.
    (2..BAND_IDS.end).contains(&settings.start) || first_id.is_some_and(|id| id < BAND_IDS.end)
}

/// Returns the start of each band. The shards' recorded ids decide the order, so that the order of
/// the command's arguments changes no band.
fn divide<T: Ord>(shards: BTreeMap<String, T>) -> BTreeMap<T, u64> {
    let size = BAND_IDS.count() / shards.len().max(1);
    let starts = BAND_IDS.step_by(size.max(1));
    shards.into_values().zip(starts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bands_divide_the_margin_in_the_order_of_the_recorded_ids() {
        let shards = [("c", 1), ("a", 2), ("b", 3)].map(|(id, shard)| (id.to_owned(), shard));

        let starts = divide(shards.into());

        assert_eq!(starts, [(2, 100_000), (3, 400_000), (1, 700_000)].into());
    }

    #[test]
    fn only_a_margin_that_leaves_ids_of_the_bands_turns_them_off() {
        let bigint_max = u64::MAX / 2;
        for (start, max_value, first_id, expected) in [
            // The default margin, a smallint key, and a prepared sequence.
            (1_000_002, bigint_max, 1_000_002, false),
            (3_278, 32_767, 3_278, false),
            (1, bigint_max, 1_000_002, false),
            // A small margin in this run and in an earlier one.
            (1, bigint_max, 1_002, true),
            (1_002, bigint_max, 5_000_000, true),
        ] {
            let settings = SharedSettings {
                start,
                increment: 1,
                max_value,
                max_lease: 1,
                cache: 0,
                time: None,
            };

            assert_eq!(
                is_small_margin(settings, Some(first_id)),
                expected,
                "{start}"
            );
        }
    }
}
