//! Decides the state that one shared sequence and its buffers should have.
//!
//! Invariant: after the decision is applied, the sequence's mark is above every id that a listed
//! shard has stored or holds, and above every id that a local sequence can still reach.

use std::num::NonZeroU64;

use highwater_client::{Client, Consistency};
use highwater_common::sequence::Settings;
use highwater_common::wire::{ImportBody, ProblemCode, SequenceStatusBody};
use serde::Serialize;

use super::Wanted;
use super::group::{Group, Part, Scope};
use super::ranges::Ranges;
use super::reading::Reading;
use super::unused::Holder;
use crate::import::existing::value;
use crate::postgres::buffer::Mode;
use crate::postgres::error::{Error, Finding};
use crate::postgres::margin::{Conflict, Limits, Series, Usage};
use crate::postgres::record::SharedSettings;
use crate::postgres::rules;

/// The `max_lease` of a new sequence. One lease fills a reserve, so this covers 15 minutes of 80,000
/// inserts per second. It also shows that `convert` has created a sequence.
pub(super) const LARGEST_RESERVE: u64 = 100_000_000;

const WIDEN_HINT: &str = "widen its keys and sequences, or add --skip for its tables; see \
    docs/reference/shards.md#widen-a-key";

/// The change to a sequence in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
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
pub(in crate::postgres) struct Decision {
    pub(in crate::postgres) limits: Limits,
    pub(in crate::postgres) settings: SharedSettings,
    pub(in crate::postgres) change: Change,
    /// The entry that creates or advances the sequence, if it needs either.
    pub(in crate::postgres) import: Option<ImportBody>,
    /// The evidence that the cluster could grant an id again, if there is any.
    pub(in crate::postgres) lost_grants: Option<Finding>,
    /// Whether a buffer has an unused id that a shard stores or holds too.
    pub(in crate::postgres) has_repeating_buffer: bool,
    /// `None` leaves the ranges to each connection.
    pub(in crate::postgres) mode: Option<Mode>,
    /// Whether `mode` also replaces the setting of an existing buffer.
    replaces_mode: bool,
    /// Empty unless the mode is native.
    pub(in crate::postgres) ranges: Ranges,
    pub(super) warnings: Vec<Finding>,
}

impl Decision {
    pub(in crate::postgres) fn is_native(&self) -> bool {
        self.mode == Some(Mode::Native)
    }

    /// Returns whether the buffers may hold ids that are not theirs alone. Shards may have leased from
    /// a restored cluster before its marks were raised, but not from a sequence that is missing.
    pub(in crate::postgres) fn needs_discard(&self) -> bool {
        self.has_repeating_buffer || self.lost_grants.is_some() && self.change != Change::Recreate
    }

    /// Returns the setting that a shard's buffer should have.
    pub(in crate::postgres) fn mode_of(&self, part: &Part<'_>) -> Option<Mode> {
        let current = part.buffer.map(|buffer| buffer.mode);
        // Code may still call `next_id`, so a key that becomes native leaves its buffer as it is.
        if self.is_native() {
            return current;
        }
        let replacement = self.mode.filter(|_| self.replaces_mode);
        replacement.or(current).or(self.mode)
    }

    /// Returns the setting for a shard whose buffer must be created, changed or repaired.
    pub(in crate::postgres) fn change_of(&self, part: &Part<'_>) -> Option<Mode> {
        let mode = self.mode_of(part)?;
        let is_current = part.buffer.is_some_and(|buffer| {
            buffer.is_intact && buffer.mode == mode && buffer.increment == self.settings.increment
        });
        (!is_current).then_some(mode)
    }
}

impl Group<'_> {
    /// Reads the shards and then the sequence, and decides.
    pub(in crate::postgres) async fn decide_now(
        &self,
        client: &Client,
        wanted: &Wanted,
        former_cluster: Option<String>,
    ) -> Result<Decision, Error> {
        let reading = self.read(former_cluster).await?;
        let reads = client.reads(Consistency::Linearizable);
        let found = match reads.status(&self.name).await {
            Ok(found) => Some(found),
            Err(error) if has_code(&error, ProblemCode::UnknownSequence) => None,
            Err(error) => return Err(error.into()),
        };
        Ok(self.decide(&reading, found.as_ref(), wanted)?)
    }

    /// Decides for a sequence that is `found` in the cluster, or missing.
    pub(super) fn decide(
        &self,
        reading: &Reading,
        found: Option<&SequenceStatusBody>,
        wanted: &Wanted,
    ) -> Result<Decision, Finding> {
        found.map_or(Ok(()), rules::require_active)?;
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

        let is_time_based = settings.time.is_some();
        let mut ranges = Ranges::default();
        if mode == Some(Mode::Native) {
            ranges = Ranges::new(self, reading, &limits, wanted.range_size)?;
        }
        // A range advances the sequence too.
        let effect = if ranges.count > 0 {
            Change::Advance
        } else {
            change
        };
        let mut warnings = Vec::from_iter(self.test_ownership(&usage, found, effect, wanted)?);
        warnings.extend(self.unmet_margin(&limits, wanted.margin));
        Ok(Decision {
            import: self.import(settings, change, at_least),
            limits,
            settings,
            change,
            lost_grants,
            has_repeating_buffer: reading
                .repeating
                .iter()
                .any(|it| matches!(it, Holder::Buffer(_))),
            mode,
            replaces_mode: wanted.mode.is_some() && self.scope == Scope::Selected || is_time_based,
            ranges,
            warnings,
        })
    }

    /// Fails if these keys would harm the users of another application's sequence. Returns a
    /// warning if the sequence could also have been prepared for them.
    fn test_ownership(
        &self,
        usage: &Usage,
        found: Option<&SequenceStatusBody>,
        change: Change,
        wanted: &Wanted,
    ) -> Result<Option<Finding>, Finding> {
        let name = &self.name;
        let Some(found) = found else {
            return Ok(None);
        };
        if self.parts.iter().any(Part::knows_sequence) {
            return Ok(None);
        }
        let has_other_shards = u64::from(found.max_lease) == LARGEST_RESERVE;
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
        let effect = if change == Change::Advance {
            "advance it permanently".to_owned()
        } else if max_value < usage.max_value() {
            format!("inherit its lower maximum of {max_value}")
        } else {
            return Ok(unlisted);
        };
        if has_other_shards {
            return Err(Finding::new(
                format!(
                    "only databases that are not listed use the sequence {name}, and these keys would {effect}"
                ),
                "if those are shards of the same table, list them or add --join; for another \
                 application, add --prefix, such as --prefix billing.",
            ));
        }
        let is_used = found.index.is_some();
        Ok(is_used.then(|| {
            Finding::new(
                format!(
                    "the sequence {name} has already granted ids, and these keys will {effect}"
                ),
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
                    .unwrap_or_else(|| WIDEN_HINT.to_owned()),
            ),
            Conflict::Blocks { size } => Finding::new(
                format!("a shard may use blocks of {size} ids, but {name} has a smaller increment"),
                "if each value is one id, set INCREMENT 1 on that shard's sequence",
            ),
        }
    }
}

pub(super) fn has_code(error: &highwater_client::ClientError, code: ProblemCode) -> bool {
    (error.problem()).is_some_and(|problem| ProblemCode::of(problem) == Some(code))
}

fn settings_of(found: &SequenceStatusBody) -> SharedSettings {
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
        max_lease: LARGEST_RESERVE,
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
