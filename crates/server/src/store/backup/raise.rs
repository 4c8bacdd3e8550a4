//! Raises the high-water marks from a backup during a restore. Values granted after the backup are
//! not in it, and must not be granted again (I1, uniqueness).

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::{SequenceName, Settings};

use crate::table::{RestoreStep, Sequence, Skip, Table};

/// The operator's instructions for raising marks. Each mark rises to the highest value that any
/// instruction gives, and is never lowered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaisePolicy {
    /// The advance of every mark. It is not limited by `max_value`.
    pub by: Option<u64>,
    /// The suggested advance of each sequence in the backup, used if `by` is not given.
    pub estimates: Option<BTreeMap<SequenceName, u64>>,
    /// Minimum marks by sequence name. A name need not be in the backup. The floor of a purged name
    /// is ignored.
    pub floors: BTreeMap<SequenceName, u64>,
    /// Lower bounds of the old cluster's marks. Names are treated as in `floors`.
    pub evidence: BTreeMap<SequenceName, Evidence>,
    /// The operator declares that every sequence created after the backup has a floor.
    pub all_sequences_known: bool,
    /// The Unix time of the restore. Time-based marks rise to it, because the restored nodes' clocks
    /// may be behind.
    pub now_ms: u64,
}

/// A value that a sequence is known to have reached. The old cluster may have granted more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Evidence {
    /// The value.
    pub value: u64,
    /// The advance from the value, or from the mark if that is higher.
    pub margin: Skip,
}

impl Evidence {
    /// Returns the steps that raise a mark to the value, and then by the margin or to `floor`.
    fn steps(self, floor: Option<u64>) -> [RestoreStep; 2] {
        [(Skip::NONE, Some(self.value)), (self.margin, floor)]
            .map(|(skip, floor)| RestoreStep { skip, floor })
    }
}

/// An error in the instructions for raising marks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaiseError {
    /// A sequence has neither a floor nor an advance.
    #[error(
        "no new high-water mark for sequence {name}; pass --floor for it, or --advance-by for all \
         sequences"
    )]
    Undecided {
        /// The first such sequence.
        name: SequenceName,
    },
}

impl RaisePolicy {
    /// Returns the table with raised marks, and with the steps that raise sequences created later.
    /// Fails if a sequence has neither a floor nor an advance.
    ///
    /// # Panics
    /// Panics if a mark would fall, which would be a bug that breaks uniqueness (I1).
    pub fn apply(&self, table: &Table) -> Result<Table, RaiseError> {
        let mut raised = table.clone();
        for (name, sequence) in table.iter() {
            let floor = self.floors.get(name).copied();
            let by = self.advance(name);
            let evidence = self.evidence.get(name);
            if floor.is_none() && by.is_none() && evidence.is_none() {
                return Err(RaiseError::Undecided { name: name.clone() });
            }
            let skip = by.map_or(Skip::NONE, Skip::Distance);
            let raise = |high, step: RestoreStep| step.raise(&sequence.settings, high);
            let steps = evidence.into_iter().flat_map(|found| found.steps(floor));
            let high = raise(sequence.high, RestoreStep { skip, floor })
                .max(steps.fold(sequence.high, raise))
                .max(sequence.position(self.now_ms));
            assert!(
                sequence.high <= high,
                "I1: the high-water mark of {name} would decrease"
            );
            raised.restore(name.clone(), Sequence { high, ..sequence });
        }
        self.add_steps(table, &mut raised);
        Ok(raised)
    }

    /// Returns the advance from the mark of a sequence in the backup.
    fn advance(&self, name: &SequenceName) -> Option<u64> {
        let estimate = || self.estimates.as_ref()?.get(name).copied();
        self.by.or_else(estimate)
    }

    /// Returns the estimate that a sequence in the backup relies on. It relies on none if the
    /// operator gave the advance, or a floor that covers `high`, the highest known mark.
    pub(super) fn estimated_advance(
        &self,
        name: &SequenceName,
        settings: &Settings,
        high: Option<u64>,
    ) -> Option<u64> {
        match (self.evidence.get(name), self.floors.get(name)) {
            _ if self.by.is_some() => None,
            (_, Some(floor)) if high <= Some(*floor) => None,
            (Some(found), _) => Some(found.margin.distance(settings, Some(found.value))),
            (None, Some(_)) => self.advance(name).or(Some(0)),
            (None, None) => self.advance(name),
        }
    }

    /// Returns whether the margins of evidence are estimates.
    pub(super) fn estimates_margins(&self) -> bool {
        self.by.is_none()
    }

    /// Returns whether a name that has no floor and is not in the backup gets an estimated advance.
    pub(super) fn estimates_new_sequences(&self) -> bool {
        let step = self.step_for_unknown_name(None);
        step.is_some_and(|step| step.skip == Skip::Percent)
    }

    /// Returns the names that have a floor or evidence, each with the higher of the two.
    pub fn highest_floors(&self) -> BTreeMap<SequenceName, u64> {
        let mut floors = self.floors.clone();
        for (name, evidence) in &self.evidence {
            let floor = floors.entry(name.clone()).or_default();
            *floor = evidence.value.max(*floor);
        }
        floors
    }

    /// Adds the steps for names that are not in the backup, after those of earlier restores.
    fn add_steps(&self, table: &Table, raised: &mut Table) {
        let earlier = table.restore_steps();
        let earlier_names: BTreeSet<_> = earlier.names().collect();
        let mut names = earlier_names.clone();
        let given = self.floors.keys().chain(self.evidence.keys());
        names.extend(given.filter(|name| table.is_unused(name)));
        for name in names {
            if !earlier_names.contains(name) {
                for step in earlier.pending() {
                    raised.push_restore_step(Some(name), *step);
                }
            }
            let floor = self.floors.get(name).copied();
            if let Some(evidence) = self.evidence.get(name) {
                for step in evidence.steps(floor) {
                    raised.push_restore_step(Some(name), step);
                }
            } else if let Some(step) = self.step_for_unknown_name(floor) {
                raised.push_restore_step(Some(name), step);
            }
        }
        if let Some(step) = self.step_for_unknown_name(None) {
            raised.push_restore_step(None, step);
        }
    }

    /// Returns the step for a name that is not in the backup, unless it would change nothing.
    fn step_for_unknown_name(&self, floor: Option<u64>) -> Option<RestoreStep> {
        let skip = match (self.by, floor) {
            (_, None) if self.all_sequences_known => Skip::NONE,
            (Some(by), _) => Skip::Distance(by),
            (None, Some(_)) if self.estimates.is_none() => Skip::NONE,
            // Floors alone give no bound for a name without one, so that name gets the estimate.
            (None, _) => Skip::Percent,
        };
        (skip != Skip::NONE || floor.is_some()).then_some(RestoreStep { skip, floor })
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::RangeCount;

    use super::*;
    use crate::table::Command;
    use crate::table::testing::{at, batch};

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    /// Returns a table with `granted` at mark 10, `new` starting at 5 with no mark, and `short` at
    /// mark 3 with maximum 4.
    fn table() -> Table {
        let create = |text: &str, start, max_value| Command::Create {
            sequence: name(text),
            settings: Settings::new(start, 1, max_value, RangeCount::constant(100)).unwrap(),
        };
        let advance = |text: &str, to| Command::Advance {
            sequence: name(text),
            to,
        };
        let commands = vec![
            create("granted", 1, 1_000),
            create("new", 5, 1_000),
            create("short", 1, 4),
            advance("granted", 10),
            advance("short", 3),
        ];
        let mut table = Table::default();
        table.apply(at(1), &[batch(commands)]);
        table.restored(7)
    }

    fn raised(by: Option<u64>, floors: &[(&str, u64)]) -> Result<[Option<u64>; 3], RaiseError> {
        let floors = floors.iter().map(|(text, floor)| (name(text), *floor));
        let raise = RaisePolicy {
            by,
            floors: floors.collect(),
            ..RaisePolicy::default()
        };
        let table = raise.apply(&table())?;
        let high = |text| table.get(&name(text)).unwrap().high;
        Ok(["granted", "new", "short"].map(high))
    }

    #[test]
    fn marks_rise_to_highest_of_advance_and_floor() {
        for (by, floors, marks) in [
            (Some(0), &[] as &[_], [Some(10), None, Some(3)]),
            (Some(20), &[], [Some(30), Some(24), Some(23)]),
            (Some(u64::MAX), &[], [Some(u64::MAX); 3]),
            (Some(20), &[("granted", 25)], [Some(30), Some(24), Some(23)]),
            (Some(20), &[("granted", 35)], [Some(35), Some(24), Some(23)]),
            (
                None,
                &[("granted", 9), ("new", 0), ("short", 5)],
                [Some(10), Some(0), Some(5)],
            ),
        ] {
            assert_eq!(raised(by, floors), Ok(marks), "{by:?} {floors:?}");
        }
    }

    #[test]
    fn sequence_without_floor_or_advance_is_an_error() {
        assert_eq!(
            raised(None, &[("granted", 11)]).unwrap_err().to_string(),
            "no new high-water mark for sequence new; pass --floor for it, or --advance-by for \
             all sequences"
        );
    }

    #[test]
    fn raised_table_has_consistent_hash_and_grants_above_marks() {
        let raise = RaisePolicy {
            by: Some(5),
            ..RaisePolicy::default()
        };
        let mut raised = raise.apply(&table()).unwrap();
        let mut again = Table::with_header(raised.header());
        for (name, sequence) in raised.iter() {
            again.restore(name.clone(), sequence.clone());
        }
        assert_ne!(raised.state_hash(), again.state_hash());
        for (name, step) in raised.restore_steps().iter() {
            again.push_restore_step(name, step);
        }

        assert_eq!(raised.state_hash(), again.state_hash());
        let grant = Command::Grant {
            sequence: name("granted"),
            count: RangeCount::ONE,
        };
        raised.apply(at(2), &[batch(vec![grant])]);
        assert_eq!(raised.get(&name("granted")).unwrap().high, Some(16));
    }
}
