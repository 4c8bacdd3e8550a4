//! Raises the high-water marks from a backup during a restore. Values granted after the backup are
//! not in it, and must not be granted again (I1, uniqueness).
//!
//! "Choose the advance" in `docs/operate/backup.md` has the rules for the sequences in the backup,
//! and "Pending restores" in `docs/reference/recovery.md` has those for all other names. The manual
//! calls [`Evidence`] a lower bound.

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
        let to_value = RestoreStep {
            skip: Skip::NONE,
            floor: Some(self.value),
        };
        let beyond_value = RestoreStep {
            skip: self.margin,
            floor,
        };
        [to_value, beyond_value]
    }
}

/// The advance that the operator chose.
#[derive(Debug, Clone, Copy)]
enum AdvanceOption<'a> {
    /// `--advance-by`, or `--no-advance` as the distance 0.
    By(u64),
    /// `--advance-suggested`, with the estimate of each sequence in the backup.
    Suggested(&'a BTreeMap<SequenceName, u64>),
    /// Only `--floor` or `--floors`.
    FloorsOnly,
}

/// The measure that keeps a sequence in the backup from repeating ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    /// An advance that the operator gave.
    GivenAdvance,
    /// A floor that is not below any known mark.
    Floor,
    /// An estimated advance by this distance.
    Estimate(u64),
    /// No instruction covers the sequence, so the restore fails.
    Undecided,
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
    pub fn apply(&self, table: &Table) -> Result<Table, RaiseError> {
        let mut raised = table.clone();
        for (name, sequence) in table.iter() {
            let high = self.raised_mark(name, &sequence)?;
            raised.restore(name.clone(), Sequence { high, ..sequence });
        }
        self.add_steps(table, &mut raised);
        Ok(raised)
    }

    /// Returns the mark at which a sequence in the backup continues.
    fn raised_mark(
        &self,
        name: &SequenceName,
        sequence: &Sequence,
    ) -> Result<Option<u64>, RaiseError> {
        let advance = self.advance(name);
        let floor = self.floors.get(name).copied();
        let evidence = self.evidence.get(name);

        // Without an instruction, the sequence would repeat the ids granted after the backup.
        if advance.is_none() && floor.is_none() && evidence.is_none() {
            return Err(RaiseError::Undecided { name: name.clone() });
        }

        // An advance raises the mark by a distance, and a floor raises it to a value.
        let skip = advance.map_or(Skip::NONE, Skip::Distance);
        let by_advance_or_floor =
            RestoreStep { skip, floor }.raise(&sequence.settings, sequence.high);

        // Evidence is only a lower bound, so its margin is added to it.
        let mut by_evidence = sequence.high;
        if let Some(evidence) = evidence {
            for step in evidence.steps(floor) {
                by_evidence = step.raise(&sequence.settings, by_evidence);
            }
        }

        // A time-based mark rises to the current time.
        let by_clock = sequence.position(self.now_ms);

        // A floor or evidence may be a stored id, which the next value's block must not hold.
        let used = floor.max(evidence.map(|evidence| evidence.value));
        let by_block = used.map(|used| sequence.settings.round_up(used));

        // The highest result takes effect. `None`, which is no mark, is below every value.
        let raised = by_advance_or_floor
            .max(by_evidence)
            .max(by_clock)
            .max(by_block);
        tracing::debug!(
            sequence = %name,
            mark = sequence.high,
            advance,
            floor,
            ?evidence,
            time_based = sequence.time.is_some(),
            raised,
            "chose the mark of a restored sequence"
        );
        Ok(raised)
    }

    fn advance_option(&self) -> AdvanceOption<'_> {
        if let Some(distance) = self.by {
            return AdvanceOption::By(distance);
        }
        if let Some(estimates) = &self.estimates {
            return AdvanceOption::Suggested(estimates);
        }
        AdvanceOption::FloorsOnly
    }

    /// Returns the advance from the mark of a sequence in the backup.
    fn advance(&self, name: &SequenceName) -> Option<u64> {
        match self.advance_option() {
            AdvanceOption::By(distance) => Some(distance),
            AdvanceOption::Suggested(estimates) => estimates.get(name).copied(),
            AdvanceOption::FloorsOnly => None,
        }
    }

    /// Returns the protection of a sequence in the backup whose highest known mark is `high`.
    pub(super) fn protection(
        &self,
        name: &SequenceName,
        settings: &Settings,
        high: Option<u64>,
    ) -> Protection {
        if self.by.is_some() {
            return Protection::GivenAdvance;
        }
        // A floor below a known mark cannot cover every id that was leased.
        let floor = self.floors.get(name).copied();
        if let Some(floor) = floor
            && high.is_none_or(|high| high <= floor)
        {
            return Protection::Floor;
        }
        // The old cluster may have granted more than the evidence shows.
        if let Some(evidence) = self.evidence.get(name) {
            let margin = evidence.margin.distance(settings, Some(evidence.value));
            return Protection::Estimate(margin);
        }
        if let Some(suggested) = self.advance(name) {
            return Protection::Estimate(suggested);
        }
        // Only a floor below the mark is left. The restore accepts it, and skips nothing.
        if floor.is_some() {
            return Protection::Estimate(0);
        }
        Protection::Undecided
    }

    /// Returns whether the margins of evidence are estimates.
    pub(super) fn estimates_margins(&self) -> bool {
        self.by.is_none()
    }

    /// Returns whether a name that has no floor and is not in the backup gets an estimated advance.
    pub(super) fn estimates_new_sequences(&self) -> bool {
        self.skip_for_new_name(None) == Skip::Percent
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

        // A name has steps of its own if this restore or an earlier one gave it a floor or
        // evidence. A purged name stays purged, even with a floor.
        let mut names = earlier_names.clone();
        let given = self.floors.keys().chain(self.evidence.keys());
        names.extend(given.filter(|name| table.is_unused(name)));

        for name in names {
            // A name's own steps replace the pending ones, so they must start with a copy of those.
            if !earlier_names.contains(name) {
                for step in earlier.pending() {
                    raised.push_restore_step(Some(name), *step);
                }
            }
            let steps = self.steps_for_new_name(name);
            tracing::debug!(
                sequence = %name,
                ?steps,
                "chose the advance of a name that is not in the backup"
            );
            for step in steps {
                raised.push_restore_step(Some(name), step);
            }
        }

        let pending = self.step_for_new_name(None);
        tracing::debug!(
            advance_by = self.by,
            advance_suggested = self.estimates.is_some(),
            all_sequences_known = self.all_sequences_known,
            earlier_restores = earlier.pending().len(),
            step = ?pending,
            "chose the advance of new sequences without a floor"
        );
        if let Some(step) = pending {
            raised.push_restore_step(None, step);
        }
    }

    /// Returns the steps of this restore for a name that is not in the backup.
    fn steps_for_new_name(&self, name: &SequenceName) -> Vec<RestoreStep> {
        let floor = self.floors.get(name).copied();
        match self.evidence.get(name) {
            Some(evidence) => evidence.steps(floor).into(),
            None => self.step_for_new_name(floor).into_iter().collect(),
        }
    }

    /// Returns the step for a name that has this floor and no evidence, and is not in the backup.
    fn step_for_new_name(&self, floor: Option<u64>) -> Option<RestoreStep> {
        let skip = self.skip_for_new_name(floor);
        // A step that changes nothing would still leave the restore pending, and raise the feature
        // level.
        if skip == Skip::NONE && floor.is_none() {
            return None;
        }
        Some(RestoreStep { skip, floor })
    }

    /// Returns how far a sequence with this floor skips when it is created.
    fn skip_for_new_name(&self, floor: Option<u64>) -> Skip {
        // The operator has declared that the old cluster never used a name without a floor.
        if self.all_sequences_known && floor.is_none() {
            return Skip::NONE;
        }
        match self.advance_option() {
            AdvanceOption::By(distance) => Skip::Distance(distance),
            AdvanceOption::Suggested(_) => Skip::Percent,
            // The floor covers every id that was leased.
            AdvanceOption::FloorsOnly if floor.is_some() => Skip::NONE,
            // Floors alone give no bound for a name without one, so that name gets the estimate.
            AdvanceOption::FloorsOnly => Skip::Percent,
        }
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
