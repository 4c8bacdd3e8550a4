//! Runs requests in steps against the real state machine, with stale tables and concurrent changes.

use highwater_common::sequence::{RangeCount, Settings};
use proptest::prelude::*;

use super::*;
use crate::store::RaisePolicy;
use crate::table::testing::{at, batch, outcomes};
use crate::table::{Command, GrantPart, ImportPart, NameRange, NamedSettings, Outcome};

/// A counter with all its sequences, and the ways in which clients write it. The first of several
/// names is the own name of a row.
const COUNTERS: [(&[&str], &[&[&str]]); 4] = [
    (&["x1", "public.x1"], &[&["x1"], &["public.x1"]]),
    (
        &["t:k1", "t:K1", "k1", "K1"],
        &[
            &["t:k1", "t:k1", "k1"],
            &["t:k1", "t:k1", "t:K1", "k1", "K1"],
        ],
    ),
    (&["t:1", "t", "public.t:1"], &[&["t:1", "t:1", "t"]]),
    (&["t:01", "t:1", "t"], &[&["t:01", "t:1", "t"]]),
];

fn name(text: &str) -> SequenceName {
    text.parse().unwrap()
}

fn spellings(names: &[&str]) -> Spellings {
    match names {
        [own, unpadded, others @ ..] => Spellings::Row(Row {
            own: name(own),
            unpadded: name(unpadded),
            others: others.iter().copied().map(name).collect(),
            key_type: KeyType::Text,
        }),
        _ => Spellings::Named(name(names[0])),
    }
}

#[derive(Debug, Clone)]
enum Step {
    Create,
    Import(u64),
    /// A lease through the HTTP API, for another purpose.
    OtherLease,
    Retire,
    Purge,
    /// Restores an earlier table, with the current marks as floors.
    Restore,
    /// Chooses a sequence at a node that is `lag` entries behind, and has a rule for this prefix.
    Choose {
        lag: usize,
        rule: &'static str,
    },
    Grant,
    Confirm,
    /// Merges the sequences that the errors name until the counter works.
    Fix,
}

fn steps() -> impl Strategy<Value = Vec<(Step, usize)>> {
    let rules = prop::sample::select(vec!["", "t:", "k", "public.", "none"]);
    let step = prop_oneof![
        4 => Just(Step::Create),
        4 => (0..6_u64).prop_map(Step::Import),
        2 => Just(Step::OtherLease),
        3 => Just(Step::Retire),
        1 => Just(Step::Purge),
        1 => Just(Step::Restore),
        20 => (0..4_usize, rules).prop_map(|(lag, rule)| Step::Choose { lag, rule }),
        20 => Just(Step::Grant),
        20 => Just(Step::Confirm),
        4 => Just(Step::Fix),
    ];
    prop::collection::vec((step, 0..60_usize), 0..60)
}

#[derive(Default)]
struct Cluster {
    table: Table,
    /// The tables that a follower or a backup may have.
    earlier: Vec<Table>,
    chosen: Vec<(Spellings, Choice, Option<Settings>)>,
    granted: Vec<(Spellings, Choice, Range)>,
    /// The ids that the application has received.
    stored: BTreeSet<u64>,
}

impl Cluster {
    fn apply(&mut self, command: Command) -> Outcome {
        self.earlier.push(self.table.clone());
        outcomes(self.table.apply(at(1), &[batch(vec![command])]))
            .remove(0)
            .remove(0)
    }

    fn create(&mut self, sequence: SequenceName) {
        let was_retired = self.table.get(&sequence).is_some_and(|found| found.retired);
        let settings = Settings::default();
        self.apply(Command::Create { sequence, settings });
        // The rule assumes that every node has seen a retirement before it is undone.
        if was_retired {
            self.earlier.clear();
            self.chosen.clear();
        }
    }

    fn grant(&mut self, sequence: SequenceName, create: Option<Settings>) -> Option<Range> {
        let count = RangeCount::ONE;
        let parts = GrantPart { sequence, count }.into();
        match self.apply(Command::GrantAll { parts, create }) {
            Outcome::GrantedAll { grants } => Some(grants[0].range),
            _ => None,
        }
    }

    fn restore(&mut self, pick: usize) {
        let backup = self.earlier.iter().cycle().nth(pick).unwrap_or(&self.table);
        let floors = self
            .table
            .iter()
            .filter_map(|(name, found)| Some((name.clone(), found.high?)));
        let policy = RaisePolicy {
            by: Some(0),
            floors: floors.collect(),
            ..RaisePolicy::default()
        };
        let mut table = policy.apply(&backup.restored(2)).unwrap();
        // The operator repeats the purges that the backup lacks.
        for (from, before) in self.table.purged_ranges() {
            let (from, before) = (from.clone(), before.clone());
            let names = NameRange { from, before };
            table.apply(at(1), &[batch(vec![Command::Purge { names }])]);
        }
        let stored = std::mem::take(&mut self.stored);
        *self = Self {
            table,
            stored,
            ..Self::default()
        };
    }

    fn fix(&mut self, counter: &Spellings) {
        let conflict = |table: &Table| counter.choose(table, |_| false).1;
        if let Some(NameConflict::BothActive { other, .. }) = conflict(&self.table) {
            self.apply(Command::Retire { sequence: other });
        }
        if let Some(
            NameConflict::Behind { name, mark, .. }
            | NameConflict::RowWithoutSequence { name, mark, .. },
        ) = conflict(&self.table)
        {
            if !is_active(&self.table, &name) {
                self.create(name.clone());
            }
            self.apply(Command::Advance {
                sequence: name,
                to: mark.unwrap_or(0),
            });
        }
    }

    fn step(&mut self, step: &Step, pick: usize, sequence: SequenceName, counter: Spellings) {
        let settings = Settings::default();
        match *step {
            Step::Create => self.create(sequence),
            Step::Import(at_least) => {
                let named = NamedSettings::default();
                let parts = vec![ImportPart {
                    sequence,
                    settings,
                    named,
                    at_least,
                }]
                .try_into()
                .unwrap();
                self.apply(Command::Import { parts });
            }
            Step::OtherLease => {
                self.grant(sequence, None);
            }
            Step::Retire => drop(self.apply(Command::Retire { sequence })),
            Step::Purge => {
                let before = name(&format!("{sequence}0"));
                let names = NameRange {
                    from: sequence,
                    before,
                };
                self.apply(Command::Purge { names });
            }
            Step::Restore => self.restore(pick),
            Step::Choose { lag, rule } => {
                let stale = self.earlier.iter().rev().take(lag).next_back();
                let has_rule = |name: &SequenceName| name.as_str().starts_with(rule);
                if let (choice, None) = counter.choose(stale.unwrap_or(&self.table), has_rule) {
                    let create = has_rule(&choice.name).then_some(settings);
                    self.chosen.push((counter, choice, create));
                }
            }
            Step::Grant if !self.chosen.is_empty() => {
                let (counter, choice, create) = self.chosen.remove(pick % self.chosen.len());
                if let Some(range) = self.grant(choice.name.clone(), create) {
                    self.granted.push((counter, choice, range));
                }
            }
            Step::Confirm if !self.granted.is_empty() => {
                let (counter, choice, range) = self.granted.remove(pick % self.granted.len());
                if choice.recheck(&counter, &self.table, range).is_none() {
                    assert!(!counter.is_fallback(&choice.name), "{choice:?}");
                    assert!(self.stored.insert(range.first()), "{range} of {choice:?}");
                }
            }
            Step::Fix => {
                // Creating a padded key's sequence causes a second error.
                self.fix(&counter);
                self.fix(&counter);
                assert_eq!(counter.choose(&self.table, |_| false).1, None);
            }
            Step::Grant | Step::Confirm => {}
        }
    }
}

#[test]
fn provisional_grant_is_rejected_after_a_purge_of_its_sequence() {
    let mut cluster = Cluster::default();
    let row = spellings(&["t:01", "t:1", "t"]);
    cluster.create(name("t:1"));
    let (choice, _) = row.choose(&cluster.table, |_| false);
    cluster.create(name("t:01"));
    let range = cluster.grant(name("t:1"), None).unwrap();

    cluster.step(&Step::Purge, 0, name("t:1"), row.clone());

    let conflict = choice.recheck(&row, &cluster.table, range);
    assert_eq!(conflict, Some(NameConflict::Changed));
}

#[test]
fn first_grant_of_a_row_is_rejected_if_an_older_node_has_just_used_its_fallback() {
    let mut cluster = Cluster::default();
    let row = spellings(&["t:1", "t:1", "t"]);
    let (choice, conflict) = row.choose(&cluster.table, |_| true);
    assert_eq!(conflict, None);
    cluster.grant(name("t"), Some(Settings::default()));

    let range = cluster.grant(choice.name.clone(), Some(Settings::default()));

    let expected = NameConflict::Behind {
        name: name("t:1"),
        other: name("t"),
        mark: Some(1),
    };
    let conflict = choice.recheck(&row, &cluster.table, range.unwrap());
    assert_eq!(conflict, Some(expected));
}

#[test]
fn floor_of_a_lost_sequence_applies_to_the_other_names_of_its_row() {
    let mut cluster = Cluster::default();
    let row = spellings(&["t:k1", "t:k1", "k1"]);
    cluster.grant(name("K1"), Some(Settings::default()));

    cluster.restore(0);

    let (_, conflict) = row.choose(&cluster.table, |_| true);
    assert!(matches!(
        conflict,
        Some(NameConflict::RowWithoutSequence { mark: Some(1), .. })
    ));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_500))]

    #[test]
    fn counter_never_gets_an_id_twice(
        (names, written) in prop::sample::select(COUNTERS.to_vec()),
        before_upgrade in prop::collection::vec(0..60_usize, 0..4),
        steps in steps(),
    ) {
        let mut cluster = Cluster::default();
        let sequence = |pick: usize| name(names[pick % names.len()]);
        // An earlier release may have taken the counter's ids from any of its sequences.
        for pick in before_upgrade {
            let range = cluster.grant(sequence(pick), Some(Settings::default()));
            cluster.stored.insert(range.unwrap().first());
        }
        cluster.earlier.clear();

        for (step, pick) in steps {
            cluster.step(&step, pick, sequence(pick), spellings(written[pick % written.len()]));
        }
    }
}
