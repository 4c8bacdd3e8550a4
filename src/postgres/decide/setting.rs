//! Chooses the setting of one shared sequence: a reserve, a maximum age, or native ranges.

use crate::postgres::decide::Wanted;
use crate::postgres::decide::group::{Group, Part, Scope};
use crate::postgres::error::Finding;
use crate::postgres::state::buffer::Mode;
use crate::postgres::state::keys::Binding;
use crate::postgres::state::record::SharedSettings;

impl Group<'_> {
    /// Returns the setting for a sequence with these settings, or for a new one. `None` leaves the
    /// ranges to each connection.
    pub(crate) fn mode(
        &self,
        known: Option<SharedSettings>,
        wanted: &Wanted,
    ) -> Result<Option<Mode>, Finding> {
        let is_time_based = known.is_some_and(|it| it.time.is_some());
        match self.counter_mode(known, wanted) {
            Some(Mode::ReserveMs(_)) if is_time_based => Ok(Some(Mode::TIME_BASED)),
            Some(Mode::Native) if is_time_based => Err(Finding::new(
                format!(
                    "{} is time-based, so a range would hold the ids of future times",
                    self.name
                ),
                "add --skip for its tables",
            )),
            mode => Ok(mode),
        }
    }

    fn counter_mode(&self, known: Option<SharedSettings>, wanted: &Wanted) -> Option<Mode> {
        let requested = wanted.mode.filter(|_| self.scope == Scope::Selected);
        // The records have the setting of an interrupted run.
        let is_native = self
            .parts
            .iter()
            .any(|part| part.record.is_some_and(|it| it.mode == Some(Mode::Native)));
        if self.keys().any(|key| key.binding == Binding::Name) || is_native && requested.is_none() {
            return Some(Mode::Native);
        }
        // A new shard follows the others.
        let current = self.parts.iter().find_map(|part| part.buffer);
        if let Some(mode) = requested.or(current.map(|buffer| buffer.mode)) {
            return Some(mode);
        }
        // An application may rely on the order of a default that already works without a buffer.
        if known.is_some() && self.parts.iter().any(Part::is_unbuffered) {
            return None;
        }
        // A new table follows the others, so that it gives a shard without a link no reason for one.
        let mut surveys = self.parts.iter().map(|part| part.survey);
        let is_unlinked = surveys.clone().all(|it| it.linked_keys().next().is_none());
        if is_unlinked && surveys.any(|it| !it.ranges.is_empty()) {
            return Some(Mode::Native);
        }
        Some(Mode::DEFAULT)
    }
}
