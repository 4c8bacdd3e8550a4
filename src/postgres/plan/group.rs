//! The keys that share one sequence, and the decision about that sequence.

use highwater_client::{Client, Consistency};
use highwater_common::sequence::{SequenceName, Settings};
use highwater_common::wire::{ImportBody, ProblemCode, SequenceStatusBody};

use super::Options;
use crate::import::existing::value;
use crate::postgres::buffer::{Buffer, Mode};
use crate::postgres::error::{Error, Finding};
use crate::postgres::keys::{Key, LocalSequence, Survey};
use crate::postgres::margin::{Conflict, Counter, Limits, Series, Usage};
use crate::postgres::shard::each;
use crate::postgres::{positions, rules};

/// The `max_lease` of a new sequence. A reserve is one range, so this covers 15 minutes of 80,000
/// inserts per second.
const LARGEST_RESERVE: u64 = 100_000_000;

/// The keys that share one sequence, on all shards.
#[derive(Debug)]
pub(in crate::postgres) struct Group<'a> {
    pub(in crate::postgres) name: SequenceName,
    pub(in crate::postgres) parts: Vec<Part<'a>>,
}

/// The keys of a group on one shard.
#[derive(Debug)]
pub(in crate::postgres) struct Part<'a> {
    pub(in crate::postgres) survey: &'a Survey,
    pub(in crate::postgres) buffer: Option<&'a Buffer>,
    pub(in crate::postgres) converted: Vec<&'a Key>,
    pub(in crate::postgres) counters: Vec<(&'a LocalSequence, Vec<&'a Key>)>,
}

/// The changes for a group, given the present positions of its counters.
#[derive(Debug)]
pub(in crate::postgres) struct Decision {
    pub(in crate::postgres) limits: Limits,
    /// The entry that creates or advances the sequence, if it needs either.
    pub(in crate::postgres) import: Option<ImportBody>,
    /// `None` leaves the ranges to each connection.
    pub(in crate::postgres) mode: Option<Mode>,
    /// Whether `mode` also replaces the setting of an existing buffer.
    replaces_mode: bool,
    pub(super) is_new: bool,
}

impl Decision {
    pub(in crate::postgres) fn increment(&self) -> u64 {
        self.limits.settings.increment().get()
    }

    /// Returns the setting for a shard whose buffer must be created or changed.
    pub(in crate::postgres) fn change_of(&self, part: &Part<'_>) -> Option<Mode> {
        let Some(buffer) = part.buffer else {
            return self.mode;
        };
        let mode = self
            .mode
            .filter(|_| self.replaces_mode)
            .unwrap_or(buffer.mode);
        (mode != buffer.mode || self.increment() != buffer.increment).then_some(mode)
    }
}

impl Part<'_> {
    pub(in crate::postgres) fn keys(&self) -> impl Iterator<Item = &Key> {
        let local = self.counters.iter().flat_map(|(_, keys)| keys);
        local.chain(&self.converted).copied()
    }

    /// Returns whether keys on this shard take their ids from the stand-in.
    pub(in crate::postgres) fn uses_stand_in(&self) -> bool {
        !self.converted.is_empty() && self.survey.shard.setup.has_stand_in
    }

    /// Returns whether keys on this shard take their ids from the cluster.
    fn is_leasing(&self) -> bool {
        !self.converted.is_empty() && !self.survey.shard.setup.has_stand_in
    }

    /// Returns the local sequences, and the highest id of the converted keys.
    async fn read(&self) -> Result<(Vec<Counter>, u64), Error> {
        let shard = &self.survey.shard;
        let stored_id = positions::stored_id(shard, &self.converted).await?;
        let mut counters = Vec::new();
        for (sequence, keys) in &self.counters {
            counters.push(positions::counter(shard, sequence, keys).await?);
        }
        Ok((counters, stored_id))
    }
}

impl<'a> Group<'a> {
    pub(super) fn new(name: &SequenceName) -> Self {
        Self {
            name: name.clone(),
            parts: Vec::new(),
        }
    }

    /// Changes the part of this shard, which is created if it is missing.
    pub(super) fn add(&mut self, survey: &'a Survey, change: impl FnOnce(&mut Part<'a>)) {
        let is_its_part = |it: &&mut Part<'a>| it.survey.shard.id == survey.shard.id;
        if let Some(part) = self.parts.iter_mut().find(is_its_part) {
            return change(part);
        }
        let mut part = Part {
            survey,
            buffer: survey.buffers.get(self.name.as_str()),
            converted: Vec::new(),
            counters: Vec::new(),
        };
        change(&mut part);
        self.parts.push(part);
    }

    pub(in crate::postgres) fn part(&self, survey: &Survey) -> Option<&Part<'a>> {
        self.parts
            .iter()
            .find(|it| it.survey.shard.id == survey.shard.id)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.parts.iter().flat_map(Part::keys)
    }

    pub(super) fn column_max(&self) -> u64 {
        self.keys()
            .map(|key| key.max_value)
            .fold(u64::MAX, u64::min)
    }

    /// Reads the shards and then the sequence, and decides.
    pub(in crate::postgres) async fn decide(
        &self,
        client: &Client,
        options: &Options,
    ) -> Result<Decision, Error> {
        let positions = each(&self.parts, Part::read).await?;
        let found = match client
            .reads(Consistency::Linearizable)
            .status(&self.name)
            .await
        {
            Ok(found) => Some(found),
            Err(error)
                if error.problem().is_some_and(|it| {
                    ProblemCode::of(it) == Some(ProblemCode::UnknownSequence)
                }) =>
            {
                None
            }
            Err(error) => return Err(error.into()),
        };
        let found = found.as_ref();
        found.map_or(Ok(()), rules::require_active)?;

        let mut usage = Usage {
            counters: Vec::new(),
            stand_in_id: None,
            column_max: self.column_max(),
        };
        for (part, (counters, stored_id)) in self.parts.iter().zip(positions) {
            usage.counters.extend(counters);
            if part.is_leasing() {
                let covered = rules::require_covered(&self.name, found, stored_id);
                covered.map_err(|problem| problem.on(&part.survey.shard))?;
            } else if part.uses_stand_in() {
                usage.stand_in_id = usage.stand_in_id.max(Some(stored_id));
            }
        }
        let limits = usage.limits(found.and_then(series), options.margin);
        let limits = limits.map_err(|conflict| self.explain(&conflict))?;
        let is_time_based = found.is_some_and(|found| found.time.is_some());
        let mode = match self.mode(found, options) {
            Some(Mode::ReserveMs(_)) if is_time_based => Some(Mode::TIME_BASED),
            mode => mode,
        };
        Ok(Decision {
            import: self.import(found, &limits),
            limits,
            mode,
            replaces_mode: options.mode.is_some() || is_time_based,
            is_new: found.is_none(),
        })
    }

    fn mode(&self, found: Option<&SequenceStatusBody>, options: &Options) -> Option<Mode> {
        // A new shard follows the others.
        let current = self.parts.iter().find_map(|part| part.buffer);
        if let Some(mode) = options.mode.or(current.map(|buffer| buffer.mode)) {
            return Some(mode);
        }
        // An application may rely on the order of a default that already works without a buffer.
        if found.is_some() && self.parts.iter().any(Part::is_leasing) {
            return None;
        }
        Some(Mode::DEFAULT)
    }

    fn import(&self, found: Option<&SequenceStatusBody>, limits: &Limits) -> Option<ImportBody> {
        let entry = ImportBody::new(self.name.as_str(), limits.mark);
        let Some(found) = found else {
            return Some(ImportBody {
                start: Some(limits.settings.start().into()),
                increment: Some(limits.settings.increment().get().into()),
                max_value: Some(limits.settings.max_value().into()),
                max_lease: Some(LARGEST_RESERVE.into()),
                ..entry
            });
        };
        // A cached sequence can still grant ids below its mark, so only its start is a proof.
        (limits.mark >= value(found.start).max(1)).then_some(entry)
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
                 docs/reference/shards.md#first-ids",
            ),
            Conflict::Blocks { size } => Finding::new(
                format!("a shard may use blocks of {size} ids, but {name} has a smaller increment"),
                "if each value is one id, set INCREMENT 1 on that shard's sequence",
            ),
        }
    }
}

fn series(found: &SequenceStatusBody) -> Option<Series> {
    let [start, increment, max_value] = [found.start, found.increment, found.max_value].map(value);
    Some(Series {
        settings: Settings::new(start, increment, max_value, Settings::MAX_LEASE_DEFAULT).ok()?,
        high: found.high.map(value),
    })
}
