//! Chooses the setting of one shared sequence: a reserve, a maximum age, or native ranges.

use crate::decide::Wanted;
use crate::decide::group::{Group, Part, Scope};
use crate::error::Finding;
use crate::state::buffer::Mode;
use crate::state::keys::{Binding, Key, Source};
use crate::state::record::SharedSettings;

impl Group<'_> {
    /// Returns the setting for a sequence with these settings, or for a new one. `None` leaves the
    /// ranges to each connection.
    pub(crate) fn mode(
        &self,
        known: Option<SharedSettings>,
        wanted: &Wanted,
    ) -> Result<Option<Mode>, Finding> {
        let is_time_based = known.is_some_and(|it| it.time.is_some());
        match self.counter_mode(known, wanted)? {
            Some(Mode::ReserveMs(_)) if is_time_based => Ok(Some(Mode::TIME_BASED)),
            Some(Mode::Native) if is_time_based => Err(Finding::new(
                format!(
                    "{} is time-based, so a range would hold the ids of future times",
                    self.name
                ),
                self.skip_hint(),
            )),
            mode => Ok(mode),
        }
    }

    fn counter_mode(
        &self,
        known: Option<SharedSettings>,
        wanted: &Wanted,
    ) -> Result<Option<Mode>, Finding> {
        if self.keys().any(|key| key.binding == Binding::Name) {
            return Ok(Some(Mode::Native));
        }
        let requested = wanted.mode.filter(|_| self.scope == Scope::Selected);
        if requested.is_none() && self.is_recorded_as_native()? {
            return Ok(Some(Mode::Native));
        }
        // A new shard follows the others.
        let current = self.parts.iter().find_map(|part| part.buffer);
        if let Some(mode) = requested.or(current.map(|buffer| buffer.mode)) {
            return Ok(Some(mode));
        }
        // An application may rely on the order of a default that already works without a buffer.
        if known.is_some() && self.parts.iter().any(Part::is_unbuffered) {
            return Ok(None);
        }
        // A new table follows the others, so that it gives a shard without a link no reason for one.
        let mut surveys = self.parts.iter().map(|part| part.survey);
        let is_unlinked = surveys.clone().all(|it| it.linked_keys().next().is_none());
        if is_unlinked && surveys.any(|it| !it.ranges.is_empty()) {
            return Ok(Some(Mode::Native));
        }
        Ok(Some(Mode::DEFAULT))
    }

    /// Returns whether the records have the native setting, which includes that of an interrupted run.
    /// Fails if they disagree, because nothing shows which shard was restored from an older backup.
    fn is_recorded_as_native(&self) -> Result<bool, Finding> {
        let is_native = |part: &&Part<'_>| {
            part.record
                .is_some_and(|record| record.mode == Some(Mode::Native))
        };
        let Some(native) = self.parts.iter().find(is_native) else {
            return Ok(false);
        };
        let has_shared_default = |key: &&Key| matches!(key.source, Source::Highwater { .. });
        let is_buffered = |part: &&Part<'_>| {
            !is_native(part) && part.is_leasing() && part.converted.iter().any(has_shared_default)
        };
        let Some(buffered) = self.parts.iter().find(is_buffered) else {
            return Ok(true);
        };
        Err(Finding::new(
            format!(
                "the keys of {} are native on {}, but lease their ids on {}",
                self.name,
                native.shard(),
                buffered.shard()
            ),
            "choose one setting: run `highwater postgres convert` on all shards with --native, --reserve or \
             --max-age, and with --table if other keys must keep theirs",
        ))
    }
}
