//! Leaves room for a block of ids ([`Settings::round_up`]) when a sequence is imported, is created
//! above a restore's floor, or continues after it was retired or exhausted.
//!
//! The node does so before it proposes a command, so all releases apply the log alike (determinism,
//! I8). A rounded mark stays as it is, so a repeated request changes nothing.

use highwater_common::sequence::{SequenceName, Settings};
use serde::Deserialize;

use super::{Service, ServiceError};
use crate::table::{
    Command, ImportOutcome, ImportPart, NamedSettings, Outcome, Refusal, Sequence, Table,
};

/// Whether the marks of an import are rounded up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rounding {
    /// Each mark may be an id that is in use.
    #[default]
    Up,
    /// The caller has chosen the next values, as it does to continue in step with a dump.
    None,
}

impl Service {
    /// Returns the import that must create this sequence, if a restore's floor would otherwise
    /// become its mark without room for a block. The restore did not know the settings.
    pub(super) fn import_above_floor(
        &self,
        table: &Table,
        sequence: &SequenceName,
        settings: Settings,
    ) -> Option<ImportPart> {
        let part = creating_part(sequence.clone(), settings, 0);
        let at_least = self.rounded_floor(table, &part)?;
        Some(ImportPart { at_least, ..part })
    }

    /// Returns the settings with which a rule creates this name. Its command cannot set a mark, so
    /// the start leaves the room above a restore's floor.
    pub(super) fn start_above_floor(
        &self,
        table: &Table,
        sequence: &SequenceName,
        settings: Settings,
    ) -> Result<Settings, ServiceError> {
        let Some(part) = self.import_above_floor(table, sequence, settings) else {
            return Ok(settings);
        };
        let exhausted = Refusal::RestoreExhausts {
            high: part.at_least,
            max_value: settings.max_value(),
        };
        starting_above(settings, part.at_least).ok_or(ServiceError::Refused(exhausted))
    }

    /// Returns the rounded floor of a name that a restore has left, if importing `part` would leave
    /// the mark below it.
    pub(super) fn rounded_floor(&self, table: &Table, part: &ImportPart) -> Option<u64> {
        let floor = table.restore_steps().floor(&part.sequence)?;
        let rounded = part.settings.round_up(floor);
        // The import raises the mark to the floor anyway.
        if rounded == floor {
            return None;
        }
        // An import adds the restore's advance to its mark, so it must not start at the floor without
        // need.
        let parts = vec![part.clone()].try_into().ok()?;
        let excerpt = table.excerpt(&part.sequence);
        let Outcome::Imported { parts } = self.dry_run(&excerpt, &Command::Import { parts }) else {
            return None;
        };
        match parts.first()? {
            ImportOutcome::Done { high, .. } if *high < Some(rounded) => Some(rounded),
            _ => None,
        }
    }
}

/// Returns the import that creates a sequence with a mark. The log rejects it if the sequence exists
/// with any other setting.
pub(super) fn creating_part(sequence: SequenceName, settings: Settings, mark: u64) -> ImportPart {
    ImportPart {
        sequence,
        settings,
        named: NamedSettings([true; 5]),
        at_least: mark,
    }
}

/// Returns `settings` with the first of its values above `used` as the start, if there is one.
pub(crate) fn starting_above(settings: Settings, used: u64) -> Option<Settings> {
    let start = settings.next_above(Some(used))?;
    let increment = settings.increment().get();
    let moved = Settings::new(start, increment, settings.max_value(), settings.max_lease()).ok()?;
    Some(moved.with_cache(settings.cache()))
}

/// Returns the higher mark, if any, that a retired sequence needs to continue with these settings.
pub(super) fn mark_after_create(retired: &Sequence, settings: Settings) -> Option<u64> {
    // The mark 0 states that no id is used, unless 0 is a value of the sequence.
    let has_value_0 = retired.settings.start() == 0;
    let used = retired.high.filter(|&high| high > 0 || has_value_0)?;
    // The old block may lie above its value, as in Entity Framework, and the new one below its value.
    let step = retired.settings.increment().max(settings.increment());
    let too_close = used
        .saturating_add(step.get() - 1)
        .min(settings.max_value());
    let past_last_value = too_close.checked_sub(settings.start())? % settings.increment();
    Some(too_close - past_last_value).filter(|&last_value| last_value > used)
}

/// Returns the higher mark, if any, that a sequence needs with this `max_value`. An advance that
/// has exhausted the sequence had no value to round up to.
pub(super) fn mark_after_alter(found: &Sequence, max_value: u64) -> Option<u64> {
    let used = found.high?;
    let old = found.settings;
    if old.next_above(Some(used)).is_some() {
        return None;
    }
    let new = Settings::new(
        old.start(),
        old.increment().get(),
        max_value,
        old.max_lease(),
    )
    .ok()?;
    Some(new.round_up(used)).filter(|&rounded| rounded > used)
}
