//! Decides the state that one shared sequence and its buffers should have.
//!
//! Invariant: after the decision is applied, the sequence's mark is above every id that a listed
//! shard has stored or holds, and above every id that a local sequence can still reach.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use highwater_common::sequence::Settings;
use highwater_common::wire::{ImportBody, SequenceBody};
use serde::Serialize;

use crate::decide::Wanted;
use crate::decide::group::{Group, Part, Scope};
use crate::decide::margin::{Conflict, Limits, Series, Usage};
use crate::decide::max_lease;
use crate::decide::ranges::Ranges;
use crate::decide::reading::Reading;
use crate::decide::rules;
use crate::decide::unused::Holder;
use crate::error::Finding;
use crate::state::buffer::Mode;
use crate::state::keys::{Key, LocalSequence};
use crate::state::record::SharedSettings;
use crate::state::survey::Survey;
use highwater_import::existing::value;

/// The change to a sequence in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Create,
    /// The cluster has lost the sequence.
    Recreate,
    /// Local keys start to use a sequence that exists.
    Join,
    Advance,
    None,
}

/// The changes for a group, given the present positions of its shards.
#[derive(Debug)]
pub(crate) struct Decision {
    pub(crate) limits: Limits,
    pub(crate) settings: SharedSettings,
    pub(crate) change: Change,
    /// The sequence's present mark, if that has reached its start.
    pub(crate) granted_id: Option<u64>,
    /// The entry that creates or advances the sequence, if it needs either.
    pub(crate) import: Option<ImportBody>,
    /// The evidence that the cluster could grant an id again, if there is any.
    pub(crate) lost_grants: Option<Finding>,
    /// Whether a buffer has an unused id that a shard stores or holds too.
    pub(crate) has_repeating_buffer: bool,
    /// Whether shards that no listed one has recorded may hold ids of the sequence.
    pub(crate) has_unknown_shards: bool,
    /// Whether the shards have counted past the ids that workers have leased from the sequence.
    pub(crate) has_early_grants: bool,
    pub(crate) supply: Supply,
    pub(crate) warnings: Vec<Finding>,
}

/// The way in which the keys get their ids.
#[derive(Debug)]
pub(crate) enum Supply {
    /// Each connection leases its own ranges.
    Unbuffered,
    /// Each shard keeps the setting of its buffer, and a new buffer gets this one.
    Buffered(Mode),
    /// Every buffer gets this setting.
    Reconfigured(Mode),
    Native(Ranges),
}

/// A shared sequence, its keys, and the state that they should have.
#[derive(Debug)]
pub(crate) struct PlannedSequence<'a> {
    pub(crate) group: Group<'a>,
    pub(crate) decision: Decision,
}

impl PlannedSequence<'_> {
    /// Returns each native sequence whose `START` is not the middle of the range that it keeps.
    pub(crate) fn misplaced_starts(&self) -> Vec<(&Part<'_>, &LocalSequence)> {
        let Some(ranges) = self.decision.ranges() else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for part in &self.group.parts {
            found.extend((ranges.misplaced_starts(part)).map(|(sequence, _)| (part, sequence)));
        }
        found
    }
}

impl Decision {
    /// Returns the setting of the keys, or `None` if they lease without a buffer.
    pub(crate) fn mode(&self) -> Option<Mode> {
        match self.supply {
            Supply::Unbuffered => None,
            Supply::Buffered(mode) | Supply::Reconfigured(mode) => Some(mode),
            Supply::Native(_) => Some(Mode::Native),
        }
    }

    pub(crate) fn ranges(&self) -> Option<&Ranges> {
        match &self.supply {
            Supply::Native(ranges) => Some(ranges),
            _ => None,
        }
    }

    /// Returns the ranges if a sequence needs a new one.
    pub(crate) fn new_ranges(&self) -> Option<&Ranges> {
        self.ranges().filter(|ranges| ranges.count > 0)
    }

    pub(crate) fn is_native(&self) -> bool {
        self.ranges().is_some()
    }

    /// Returns whether the buffers may hold ids that are not theirs alone. Shards may have leased from
    /// a restored cluster before its marks were raised, but not from a sequence that is missing.
    pub(crate) fn needs_discard(&self) -> bool {
        self.has_repeating_buffer || self.lost_grants.is_some() && self.change != Change::Recreate
    }

    /// Returns the setting that a shard's buffer should have.
    pub(crate) fn mode_of(&self, part: &Part<'_>) -> Option<Mode> {
        let current = part.buffer.map(|buffer| buffer.mode);
        match self.supply {
            // Code may still call `next_id`, so a key that becomes native leaves its buffer as it is.
            Supply::Unbuffered | Supply::Native(_) => current,
            Supply::Buffered(mode) => current.or(Some(mode)),
            Supply::Reconfigured(mode) => Some(mode),
        }
    }

    /// Returns the setting for a shard whose buffer must be created, changed or repaired.
    pub(crate) fn change_of(&self, part: &Part<'_>) -> Option<Mode> {
        let mode = self.mode_of(part)?;
        let is_current = part.buffer.is_some_and(|buffer| {
            buffer.is_intact && buffer.mode == mode && buffer.increment == self.settings.increment
        });
        (!is_current).then_some(mode)
    }
}

impl Group<'_> {
    /// Decides for a sequence that is `found` in the cluster, or missing.
    pub(crate) fn decide(
        &self,
        reading: &Reading,
        found: Option<&SequenceBody>,
        wanted: &Wanted,
    ) -> Result<Decision, Finding> {
        found.map_or(Ok(()), rules::require_active)?;
        let mut warnings = Vec::from_iter(self.test_prefix(wanted)?);
        let lost_grants = self.lost_grants(reading, found);
        let leased_id = reading.leased.as_ref().map(|it| it.id);
        let known = found
            .map(settings_of)
            .or_else(|| self.lost_settings(leased_id));
        if let Some(settings) = known.filter(|_| lost_grants.is_some()) {
            self.require_recorded_form(settings)?;
            self.require_no_stray_id(reading, settings, found)?;
        }
        let mut usage = Usage {
            counters: reading.counters.clone(),
            stand_in_id: reading.stand_in_id,
            column_max: self.column_max(),
            reference_max: None,
        };
        let mode = self.mode(known, wanted)?;
        if known.is_none() {
            usage.column_max = self.guessed_max(usage.highest_id());
        } else if mode == Some(Mode::Native) {
            // A native sequence keeps its own increment, so its blocks fit any shared one.
            usage.ignore_blocks();
        }
        let old_high = found.and_then(|found| found.high).map(value);
        let mut high = old_high;
        if lost_grants.is_some() {
            high = high.max(reading.recovered_mark(&usage, known, wanted.margin));
        }

        if mode == Some(Mode::Native) {
            let reference = self.narrowest_reference(usage.highest_id().max(high.unwrap_or(0)));
            usage.reference_max = reference.map(|reference| reference.max_value);
        }

        let series = known.and_then(|settings| series(settings, high));
        let limits = usage.limits(series, wanted.margin);
        let lost_settings = known.filter(|_| found.is_none());
        let limits = limits.map_err(|conflict| self.explain(&conflict, lost_settings))?;
        let settings = known.unwrap_or_else(|| new_settings(&limits.settings));
        let at_least = limits
            .mark
            .max(high.filter(|_| high != old_high).unwrap_or(0));
        let change = match (found, known) {
            (None, None) => Change::Create,
            (None, Some(_)) => Change::Recreate,
            _ if at_least >= settings.start.max(1) && Some(at_least) > old_high => Change::Advance,
            _ if !usage.counters.is_empty() => Change::Join,
            _ => Change::None,
        };
        tracing::debug!(
            sequence = %self.name, ?usage, ?leased_id, ?old_high, at_least, caps = ?limits.caps, ?change,
            "decided the mark and the caps of a sequence"
        );

        let is_requested = wanted.mode.is_some() && self.scope == Scope::Selected;
        let supply = match mode {
            None => Supply::Unbuffered,
            Some(Mode::Native) => {
                Supply::Native(Ranges::new(self, reading, &limits, wanted, &mut warnings)?)
            }
            Some(mode) if is_requested || settings.time.is_some() => Supply::Reconfigured(mode),
            Some(mode) => Supply::Buffered(mode),
        };
        let takes_ranges = matches!(&supply, Supply::Native(ranges) if ranges.count > 0);
        // A range advances the sequence too.
        let effect = if takes_ranges {
            Change::Advance
        } else {
            change
        };
        warnings.extend(self.test_ownership(&usage, found, effect, wanted)?);
        warnings.extend(self.unmet_margin(&limits, wanted.margin));
        // The clock, and not the mark, decides the next id of a time-based sequence.
        assert!(
            leased_id < Some(limits.first_id) || settings.time.is_some(),
            "a shard has the id {leased_id:?}, but the shared ids continue at {}",
            limits.first_id
        );
        Ok(Decision {
            import: self.import(settings, change, at_least),
            granted_id: found.and_then(granted_id),
            limits,
            settings,
            change,
            lost_grants,
            has_repeating_buffer: reading
                .repeating
                .iter()
                .any(|it| matches!(it, Holder::Buffer(_))),
            has_unknown_shards: found.is_some_and(|it| self.has_unknown_shards(it, wanted)),
            has_early_grants: found.is_some_and(|it| self.has_early_grants(it, reading, &usage)),
            supply,
            warnings,
        })
    }

    /// Returns whether the keys join a sequence from which only unlisted shards have taken ids.
    fn has_unknown_shards(&self, found: &SequenceBody, wanted: &Wanted) -> bool {
        // The records of that shard name the others.
        if self.has_converted_shard() {
            return false;
        }
        let settings = settings_of(found);
        let has_leases = found.index.is_some();
        // `convert` starts a sequence above a margin, so an import has set this mark.
        if settings.start <= settings.increment && !has_leases {
            return false;
        }
        // The leases of an operator's own sequence are those of workers, unless the operator passes `--join`.
        max_lease::is_from_convert(&settings, granted_id(found), self) || wanted.joins && has_leases
    }

    /// Returns whether only workers have leased from the sequence, and the local ids have passed its mark.
    fn has_early_grants(&self, found: &SequenceBody, reading: &Reading, usage: &Usage) -> bool {
        // Without the index of a grant, the mark is from an advance or an import.
        if found.index.is_none() {
            return false;
        }
        // The ids of a time-based sequence follow the clock, and do not start over.
        if found.time.is_some() {
            return false;
        }
        // The cluster does not record who has leased, so the leases may be those of a listed shard.
        if reading.leased.is_some() {
            return false;
        }
        // They may also be those of the shards for which `convert` has created the sequence.
        if max_lease::is_from_convert(&settings_of(found), granted_id(found), self) {
            return false;
        }
        // A detached copy replaces an earlier copy, which has leased too.
        if (self.parts.iter()).any(|part| part.is_detached() && part.record.is_some()) {
            return false;
        }
        // An import may have raised the mark above lower ids before the first lease.
        granted_id(found).is_some_and(|mark| mark < usage.highest_id())
    }

    /// Fails if these keys would harm the other users of a sequence, who may be another application.
    /// Returns a warning if they join it without harm, or if it may have been prepared for them.
    fn test_ownership(
        &self,
        usage: &Usage,
        found: Option<&SequenceBody>,
        effect: Change,
        wanted: &Wanted,
    ) -> Result<Option<Finding>, Finding> {
        let name = &self.name;
        let Some(found) = found else {
            return Ok(None);
        };
        if self.parts.iter().any(Part::knows_sequence) {
            return Ok(None);
        }
        let has_other_shards =
            max_lease::is_from_convert(&settings_of(found), granted_id(found), self);
        // Those shards can neither record the listed ones, nor give up the ids that these have stored.
        let unlisted = has_other_shards.then(|| {
            Finding::new(
                "the keys join sequences that databases outside this list may use",
                "if those are shards of the same tables, run `convert` on all shards together next",
            )
        });
        if wanted.joins {
            return Ok(unlisted);
        }
        let max_value = value(found.max_value);
        let harm = if effect == Change::Advance {
            "advance it permanently".to_owned()
        } else if max_value < usage.max_value() {
            format!("inherit its lower maximum of {max_value}")
        } else {
            return Ok(unlisted);
        };
        if has_other_shards {
            return Err(Finding::new(
                format!(
                    "the sequence {name} is in use, but not by a listed shard, and these keys would {harm}"
                ),
                "if it is meant for the same table, list its shards or add --join; for another application, \
                 add --prefix, such as --prefix billing.",
            ));
        }
        let has_leases = found.index.is_some();
        Ok(has_leases.then(|| {
            Finding::new(
                format!("the sequence {name} has already granted ids, and these keys will {harm}"),
                "if it belongs to another application, add --prefix, such as --prefix billing.",
            )
        }))
    }

    /// Returns a warning if the sequence's grants leave the local sequences less than `--margin`.
    fn unmet_margin(&self, limits: &Limits, requested: Option<NonZeroU64>) -> Option<Finding> {
        let requested = requested?.get();
        let room = limits.smallest_room()?;
        // The counters keep running, so a part of the margin may be used.
        (room < requested / 2).then(|| {
            Finding::new(
                format!("the local sequences of {} have room for only {room} ids, not for --margin {requested}", self.name),
                "a margin cannot grow once the sequence has granted ids, or beyond half of its \
                 remaining ids; finish the conversion before that room is used up",
            )
        })
    }

    fn import(
        &self,
        settings: SharedSettings,
        change: Change,
        at_least: u64,
    ) -> Option<ImportBody> {
        let entry = ImportBody::new(self.name.as_str(), at_least);
        if matches!(change, Change::Create | Change::Recreate) {
            return Some(ImportBody {
                start: Some(settings.start.into()),
                increment: Some(settings.increment.into()),
                max_value: Some(settings.max_value.into()),
                max_lease: Some(settings.max_lease.into()),
                cache: Some(settings.cache.into()),
                ..entry
            });
        }
        // A cached sequence can still grant ids below its mark, so only its start is a proof.
        (at_least >= settings.start.max(1)).then_some(entry)
    }

    fn explain(&self, conflict: &Conflict, lost_settings: Option<SharedSettings>) -> Finding {
        let name = &self.name;
        match conflict {
            Conflict::NoRoom {
                highest_id,
                max_value,
            } => Finding::new(
                format!("{name} has no ids left between {highest_id} and its maximum {max_value}"),
                lost_settings
                    .and_then(|settings| self.higher_maximum_hint(settings, *highest_id))
                    .unwrap_or_else(|| self.widen_hint(*highest_id)),
            ),
            Conflict::Blocks { size } => Finding::new(
                format!("a shard may use blocks of {size} ids, but {name} has a smaller increment"),
                "if each value is one id, set INCREMENT 1 on that shard's sequence",
            ),
        }
    }

    fn widen_hint(&self, highest_id: u64) -> String {
        let fix = self.repair_or_skip("widen its keys and sequences");
        let widen = format!("{fix}; see docs/operate/shards.md#widen-a-key");
        let sequences = Vec::from_iter(self.new_narrow_sequences(highest_id));
        if sequences.is_empty() {
            return widen;
        }
        format!(
            "if a new table has taken the name of another, give it its own sequence: first run `convert` \
             on all shards with --table {} --sequence {}_2; otherwise {widen}",
            sequences.join(" --table "),
            self.name
        )
    }

    /// Returns the arguments that select the new keys of converted shards that end at or below `id`.
    fn new_narrow_sequences(&self, id: u64) -> BTreeSet<String> {
        // A key that one shard has converted must use the same sequence on all shards.
        let shared = self.surveys.iter().flat_map(Survey::shared_keys);
        let shared: BTreeSet<_> = shared.map(|(key, _)| key.path()).collect();
        let is_new_and_narrow = |key: &&Key| key.max_value <= id && !shared.contains(&key.path());
        self.locals()
            .filter(|(part, local)| {
                part.knows_sequence() && local.keys.iter().all(is_new_and_narrow)
            })
            .map(|(_, local)| local.sequence.argument())
            .collect()
    }
}

/// Returns the mark of a sequence if that has reached its start. A restore can raise it above the maximum.
pub(crate) fn granted_id(found: &SequenceBody) -> Option<u64> {
    let high = value(found.high?).min(value(found.max_value));
    (high >= value(found.start)).then_some(high)
}

fn settings_of(found: &SequenceBody) -> SharedSettings {
    SharedSettings {
        start: value(found.start),
        increment: value(found.increment),
        max_value: value(found.max_value),
        max_lease: found.max_lease.into(),
        cache: found.cache,
        time: found.time,
    }
}

fn new_settings(settings: &Settings) -> SharedSettings {
    SharedSettings {
        start: settings.start(),
        increment: settings.increment().get(),
        max_value: settings.max_value(),
        max_lease: max_lease::for_ids(settings.max_value() / settings.increment().get()),
        cache: 0,
        time: None,
    }
}

fn series(shared: SharedSettings, high: Option<u64>) -> Option<Series> {
    let max_lease = Settings::MAX_LEASE_DEFAULT;
    let settings = Settings::new(shared.start, shared.increment, shared.max_value, max_lease);
    Some(Series {
        settings: settings.ok()?,
        high,
    })
}
