//! Decides the state that one shared sequence and its buffers should have.
//!
//! Invariant: after the decision is applied, the sequence's mark is above every id that a listed
//! shard has stored or holds, and above every id that a local sequence can still reach.

use std::num::NonZeroU64;

use highwater_client::{Client, Consistency};
use highwater_common::sequence::{NUMBER_SAFE_MAX, Settings};
use highwater_common::wire::{ImportBody, ProblemCode, SequenceStatusBody};
use serde::Serialize;

use super::Wanted;
use super::group::{Group, Part, Scope};
use super::ranges::Ranges;
use super::reading::{Leased, Reading};
use crate::import::existing::value;
use crate::postgres::buffer::Mode;
use crate::postgres::error::{Error, Finding};
use crate::postgres::margin::{Conflict, Limits, Series, Usage};
use crate::postgres::record::SharedSettings;

use crate::postgres::rules;

/// The `max_lease` of a new sequence. One lease fills a reserve, so this covers 15 minutes of 80,000
/// inserts per second. It also shows that `convert` has created a sequence.
const LARGEST_RESERVE: u64 = 100_000_000;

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
    ) -> Result<Decision, Error> {
        let reading = self.read().await?;
        let reads = client.reads(Consistency::Linearizable);
        let found = match reads.status(&self.name).await {
            Ok(found) => Some(found),
            Err(error) if has_code(&error, ProblemCode::UnknownSequence) => None,
            Err(error) => return Err(error.into()),
        };
        Ok(self.decide(reading, found.as_ref(), wanted)?)
    }

    /// Decides for a sequence that is `found` in the cluster, or missing.
    pub(super) fn decide(
        &self,
        reading: Reading,
        found: Option<&SequenceStatusBody>,
        wanted: &Wanted,
    ) -> Result<Decision, Finding> {
        found.map_or(Ok(()), rules::require_active)?;
        let lost_grants = self.lost_grants(reading.leased.as_ref(), found);
        let leased_id = reading.leased.as_ref().map(|it| it.id);
        let known = found
            .map(settings_of)
            .or_else(|| self.lost_settings(leased_id));
        let mut usage = Usage {
            counters: reading.counters,
            stand_in_id: reading.stand_in_id,
            column_max: self.column_max(),
        };
        if known.is_none() {
            usage.column_max = self.guessed_max(usage.highest_id());
        }
        let old_high = found.and_then(|found| found.high).map(value);
        let mut high = old_high;
        if let Some(leased_id) = leased_id.filter(|_| lost_grants.is_some()) {
            let has_margin = reading.has_unknown_leases || wanted.margin.is_some();
            let max_value = known.map_or(usage.column_max, |it| it.max_value);
            let margin = usage.margin_above(leased_id, max_value, wanted.margin);
            high = Some(leased_id + if has_margin { margin } else { 0 });
        }

        let series = known.and_then(|settings| series(settings, high));
        let limits = usage.limits(series, wanted.margin);
        let limits = limits.map_err(|conflict| self.explain(&conflict))?;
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
        let mode = self.mode(known, wanted)?;
        let mut ranges = Ranges::default();
        if mode == Some(Mode::Native) {
            ranges = Ranges::new(self, &reading.ranges, &limits, wanted.range_size)?;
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
            mode,
            replaces_mode: wanted.mode.is_some() && self.scope == Scope::Selected || is_time_based,
            ranges,
            warnings,
        })
    }

    /// Returns a finding if the cluster could grant an id that a shard has stored or holds.
    fn lost_grants(
        &self,
        leased: Option<&Leased>,
        found: Option<&SequenceStatusBody>,
    ) -> Option<Finding> {
        let name = &self.name;
        let Leased {
            id,
            is_stored,
            shard,
        } = leased?;
        let what = match found {
            None => format!("the shard has ids of the sequence {name}, which this cluster lacks"),
            Some(found) if found.next.is_none_or(|next| value(next) > *id) => return None,
            Some(_) if *is_stored => {
                format!("the stored id {id} is above the mark of the sequence {name}")
            }
            Some(_) => format!("the leased id {id} is above the mark of the sequence {name}"),
        };
        let hint = "check --url; if this is the shards' cluster, run `highwater postgres convert` \
            on all shards; see docs/reference/shards.md#recovery";
        Some(Finding::new(what, hint).on(shard))
    }

    /// Returns the settings of a sequence that the cluster lacks, if the shards have used it.
    fn lost_settings(&self, leased_id: Option<u64>) -> Option<SharedSettings> {
        let parts = self.parts.iter();
        if let Some(recorded) = parts.clone().find_map(|part| part.record?.settings) {
            // The keys may have been widened since.
            let is_outgrown = leased_id > Some(recorded.max_value);
            let max_value = if is_outgrown {
                self.usual_max(leased_id)
            } else {
                recorded.max_value
            };
            return Some(SharedSettings {
                max_value,
                ..recorded
            });
        }
        // Without a record, the lowest start makes any local id count as a possible overlap.
        let increments = parts.filter_map(|part| part.buffer).map(|it| it.increment);
        let increment = increments.max().unwrap_or(1).max(1);
        Some(SharedSettings {
            start: (leased_id? - 1) % increment + 1,
            increment,
            max_value: self.usual_max(leased_id),
            max_lease: LARGEST_RESERVE,
            cache: 0,
            time: None,
        })
    }

    /// Returns the maximum of the narrowest key. Ids stay JSON numbers, unless they are already larger.
    fn usual_max(&self, leased_id: Option<u64>) -> u64 {
        if leased_id > Some(NUMBER_SAFE_MAX / 2) {
            return self.column_max();
        }
        self.column_max().min(NUMBER_SAFE_MAX)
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
        if wanted.joins || self.parts.iter().any(Part::knows_sequence) {
            return Ok(None);
        }
        let max_value = value(found.max_value);
        let effect = if change == Change::Advance {
            "advance it permanently".to_owned()
        } else if max_value < usage.max_value() {
            format!("inherit its lower maximum of {max_value}")
        } else {
            return Ok(None);
        };
        if u64::from(found.max_lease) == LARGEST_RESERVE {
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

    fn explain(&self, conflict: &Conflict) -> Finding {
        let name = &self.name;
        match conflict {
            Conflict::NoRoom {
                highest_id,
                max_value,
            } => Finding::new(
                format!("{name} has no ids left between {highest_id} and its maximum {max_value}"),
                "widen its keys and sequences, or add --skip for its tables; see \
                 docs/reference/shards.md#widen-a-key",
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
