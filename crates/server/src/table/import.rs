//! The parts of an import command, and the outcome of each.
//!
//! These types are stored and sent with a positional codec: changing the order or type of a field
//! or variant changes the format.

use highwater_common::sequence::{IMPORT_PARTS_MAX, IdForm, SequenceName, Settings};
use serde::{Deserialize, Serialize};

use super::Refusal;

/// One sequence of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImportPart {
    pub(crate) sequence: SequenceName,
    /// The settings to create the sequence with if it does not exist.
    pub(crate) settings: Settings,
    /// The settings that must match if the sequence exists.
    pub(crate) named: NamedSettings,
    /// No value at or below this one is granted afterwards.
    pub(crate) at_least: u64,
}

impl ImportPart {
    /// Returns whether `settings` agrees with every setting that the request specified.
    pub(crate) fn matches_settings(&self, settings: &Settings) -> bool {
        let NamedSettings(named) = self.named;
        let pairs = self.settings.numbers().into_iter().zip(settings.numbers());
        named
            .into_iter()
            .zip(pairs)
            .all(|(named, (requested, found))| !named || requested == found)
    }
}

/// Flags for the settings that a request specifies, in the order `start`, `increment`, `max_value`,
/// `cache`, `max_lease`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct NamedSettings(pub(crate) [bool; 5]);

/// The sequences of one import: 1 to [`IMPORT_PARTS_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<ImportPart>", into = "Vec<ImportPart>")]
pub(crate) struct ImportParts(Vec<ImportPart>);

impl ImportParts {
    /// Iterates over the parts in order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &ImportPart> {
        self.0.iter()
    }
}

impl TryFrom<Vec<ImportPart>> for ImportParts {
    type Error = ImportPartsError;

    fn try_from(parts: Vec<ImportPart>) -> Result<Self, ImportPartsError> {
        if (1..=IMPORT_PARTS_MAX).contains(&parts.len()) {
            Ok(Self(parts))
        } else {
            Err(ImportPartsError { found: parts.len() })
        }
    }
}

impl From<ImportParts> for Vec<ImportPart> {
    fn from(parts: ImportParts) -> Self {
        parts.0
    }
}

/// The error for an import with no sequences or too many.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an import must list 1 to {IMPORT_PARTS_MAX} sequences, got {found}")]
pub(crate) struct ImportPartsError {
    found: usize,
}

/// The outcome of importing one sequence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ImportOutcome {
    /// The mark is at or above the requested value.
    Done {
        /// False if the sequence already existed.
        fresh: bool,
        /// The mark before the import.
        previous: Option<u64>,
        /// The mark after the import.
        high: Option<u64>,
        /// How the sequence's values are written in JSON.
        id_form: IdForm,
    },
    /// The part was rejected, and its sequence is unchanged (I5).
    Refused(Refusal),
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::RangeCount;

    use super::*;
    use crate::table::testing::{at, batch, outcomes};
    use crate::table::{Command, Outcome, Table};

    const NONE_NAMED: NamedSettings = NamedSettings([false; 5]);
    const ALL_NAMED: NamedSettings = NamedSettings([true; 5]);

    fn settings(start: u64, increment: u64, max_value: u64) -> Settings {
        Settings::new(start, increment, max_value, RangeCount::constant(50)).unwrap()
    }

    fn part(sequence: &str, settings: Settings, named: NamedSettings, at_least: u64) -> ImportPart {
        ImportPart {
            sequence: sequence.parse().unwrap(),
            settings,
            named,
            at_least,
        }
    }

    fn mark(sequence: &str, at_least: u64) -> ImportPart {
        part(sequence, Settings::default(), NONE_NAMED, at_least)
    }

    fn import(parts: impl Into<Vec<ImportPart>>) -> Command {
        Command::Import {
            parts: parts.into().try_into().unwrap(),
        }
    }

    fn run(table: &mut Table, command: Command) -> Outcome {
        outcomes(table.apply(at(7), &[batch(vec![command])]))
            .remove(0)
            .remove(0)
    }

    fn imported(table: &mut Table, parts: impl Into<Vec<ImportPart>>) -> Vec<ImportOutcome> {
        match run(table, import(parts)) {
            Outcome::Imported { parts } => parts,
            other => panic!("{other:?}"),
        }
    }

    fn created(high: u64) -> ImportOutcome {
        ImportOutcome::Done {
            fresh: true,
            previous: None,
            high: Some(high),
            id_form: IdForm::Number,
        }
    }

    fn found(previous: u64, high: u64) -> ImportOutcome {
        ImportOutcome::Done {
            fresh: false,
            previous: Some(previous),
            high: Some(high),
            id_form: IdForm::Number,
        }
    }

    fn grant(table: &mut Table, sequence: &str) -> u64 {
        let command = Command::Grant {
            sequence: sequence.parse().unwrap(),
            count: RangeCount::ONE,
        };
        match run(table, command) {
            Outcome::Granted(grant) => grant.range.first(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn import_creates_missing_sequence_and_grants_above_its_mark() {
        let mut table = Table::default();
        let odd = part("odd", settings(1, 2, 1_000), ALL_NAMED, 500);

        let results = imported(&mut table, [mark("p", 41), odd, mark("empty", 0)]);

        assert_eq!(results, [created(41), created(500), created(0)]);
        assert_eq!(grant(&mut table, "p"), 42);
        assert_eq!(grant(&mut table, "odd"), 501);
        assert_eq!(grant(&mut table, "empty"), 1);
    }

    #[test]
    fn import_only_raises_mark_and_is_idempotent() {
        let mut table = Table::default();
        imported(&mut table, [mark("p", 41)]);

        let raised = imported(&mut table, [mark("p", 50), mark("p", 45), mark("p", 60)]);
        let before = table.clone();
        let again = imported(&mut table, [mark("p", 60), mark("p", 50)]);

        assert_eq!(raised, [found(41, 50), found(50, 50), found(50, 60)]);
        assert_eq!(again, vec![found(60, 60); 2]);
        assert!(before.iter().eq(table.iter()));
    }

    // Parts are independent, and a rejected part changes nothing (I5).
    #[test]
    fn rejected_parts_change_nothing_and_others_are_imported() {
        let mut table = Table::default();
        imported(&mut table, [part("p", settings(1, 2, 100), ALL_NAMED, 5)]);
        imported(&mut table, [mark("gone", 5)]);
        let gone = "gone".parse().unwrap();
        run(&mut table, Command::Retire { sequence: gone });
        let before = table.clone();

        let results = imported(
            &mut table,
            [
                part("p", settings(2, 2, 100), ALL_NAMED, 9),
                mark("p", 101),
                mark("gone", 9),
                part("new", settings(1, 1, 100), NONE_NAMED, 101),
                mark("other", 7),
            ],
        );

        let above = Refusal::AboveMaximum {
            to: 101,
            max_value: 100,
        };
        let refusals = [
            Refusal::SequenceExists,
            above.clone(),
            Refusal::Retired,
            above,
        ];
        assert_eq!(results[..4], refusals.map(ImportOutcome::Refused));
        assert_eq!(results[4], created(7));
        for name in ["p", "gone", "new"] {
            let name = name.parse().unwrap();
            assert_eq!(table.get(&name), before.get(&name), "{name}");
        }
    }

    #[test]
    fn only_specified_settings_must_match() {
        let mut table = Table::default();
        imported(&mut table, [part("p", settings(1, 2, 100), ALL_NAMED, 5)]);
        let start = NamedSettings([true, false, false, false, false]);

        let results = imported(
            &mut table,
            [
                mark("p", 6),
                part("p", settings(1, 7, 100), start, 7),
                part("p", settings(2, 2, 100), start, 8),
            ],
        );

        assert_eq!(results[..2], [found(5, 6), found(6, 7)]);
        assert_eq!(results[2], ImportOutcome::Refused(Refusal::SequenceExists));
        for (at, differs) in [true, true, true, false, true].into_iter().enumerate() {
            let mut named = [false; 5];
            named[at] = true;
            let requested = Settings::new(2, 3, 200, RangeCount::ONE).unwrap();
            let other = part("p", requested, NamedSettings(named), 0);
            assert_eq!(
                other.matches_settings(&settings(1, 2, 100)),
                !differs,
                "{at}"
            );
        }
    }

    #[test]
    fn import_holds_1_to_128_sequences() {
        for (length, fits) in [(0, false), (1, true), (128, true), (129, false)] {
            let parts = ImportParts::try_from(vec![mark("p", 1); length]);

            assert_eq!(parts.is_ok(), fits, "{length}");
        }
        let error = ImportParts::try_from(Vec::new()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "an import must list 1 to 128 sequences, got 0"
        );
    }

    #[test]
    fn import_dry_run_sees_earlier_parts_and_changes_nothing() {
        let mut table = Table::default();
        let command = import([mark("p", 5), mark("p", 9)]);

        let dry = table.dry_run(&command, 0);

        assert_eq!(table, Table::default());
        assert_eq!(run(&mut table, command), dry);
    }
}
