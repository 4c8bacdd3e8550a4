//! Predicts the outcome of a change to one sequence, at a cost that does not depend on the table's
//! size. Nothing here changes the table.
//!
//! A dry run on the whole table copies a part of the name index for each new name, and those parts
//! grow with the table.

use highwater_common::sequence::SequenceName;

use super::{Keys, Sequence, Sequences, Table};
use crate::table::Refusal;

impl Table {
    /// Returns the table without its other sequences and its idempotency keys, for dry runs of
    /// commands on this name. Such a dry run never finds the table full.
    pub(crate) fn excerpt(&self, name: &SequenceName) -> Self {
        let mut sequences = Sequences::default();
        if let Some(found) = self.get(name) {
            sequences.insert(name.clone(), found);
        }
        Self {
            sequences,
            keys: Keys::default(),
            ..self.clone()
        }
    }
}

impl Sequence {
    /// Fails if the log would reject an advance of this sequence.
    pub(crate) fn check_advance(&self, to: u64) -> Result<(), Refusal> {
        self.clone().active()?.advance(to).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::Settings;

    use super::*;
    use crate::table::{Command, ImportPart, NamedSettings, RestoreStep, Skip};

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    fn settings(increment: u64, max_value: u64) -> Settings {
        Settings::new(1, increment, max_value, Settings::MAX_LEASE_DEFAULT).unwrap()
    }

    fn table() -> Table {
        let mut table = Table::default();
        for (text, retired) in [("active", false), ("retired", true)] {
            let sequence = Sequence {
                high: Some(101),
                retired,
                ..Sequence::new(settings(50, 1_000))
            };
            table.restore(name(text), sequence);
        }
        table
    }

    /// Returns parts that agree and disagree with the sequences, below and above their maximum.
    fn parts(text: &str) -> Vec<ImportPart> {
        let mut parts = Vec::new();
        for increment in [1, 50] {
            for at_least in [0, 500, 1_001] {
                parts.push(ImportPart {
                    sequence: name(text),
                    settings: settings(increment, 1_000),
                    named: NamedSettings([true; 5]),
                    at_least,
                });
            }
        }
        parts
    }

    fn import(part: &ImportPart) -> Command {
        let parts = vec![part.clone()].try_into().unwrap();
        Command::Import { parts }
    }

    #[test]
    fn excerpt_has_one_sequence_and_gives_the_outcomes_of_the_table() {
        let mut table = table();
        let step = |floor| RestoreStep {
            skip: Skip::Percent,
            floor,
        };
        table.push_restore_step(None, step(None));
        table.push_restore_step(Some(&name("lost")), step(Some(700)));

        for (text, len) in [("active", 1), ("retired", 1), ("lost", 0), ("missing", 0)] {
            let excerpt = table.excerpt(&name(text));

            assert_eq!(excerpt.len(), len);
            for part in parts(text) {
                let create = Command::Create {
                    sequence: name(text),
                    settings: part.settings,
                };
                for command in [import(&part), create] {
                    assert_eq!(excerpt.dry_run(&command, 0), table.dry_run(&command, 0));
                }
            }
        }
    }
}
