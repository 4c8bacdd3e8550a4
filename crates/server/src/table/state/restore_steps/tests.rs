use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::RangeCount;
use proptest::prelude::*;

use super::*;
use crate::offline::RaisePolicy;
use crate::table::testing::{at, batch, outcomes};
use crate::table::{
    Changes, GrantPart, ImportOutcome, ImportPart, NamedSettings, RequestKey, Reservation,
};

const MAX_LEASE: RangeCount = RangeCount::constant(100);

/// Generates a command, with the name of its sequence.
fn command() -> impl Strategy<Value = (SequenceName, Command)> {
    let start = prop_oneof![3 => Just(1), 1 => 1..400_u64];
    let max_value = prop_oneof![Just(500), 500..3_000_u64];
    let numbers = (start, 1..4_u64, max_value, 0..600_u64, 1..20_u32);
    ("[ab]", 0..100, numbers).prop_map(|(name, kind, (start, increment, max, to, count))| {
        let name: SequenceName = name.parse().unwrap();
        let sequence = name.clone();
        let count = RangeCount::constant(count);
        let settings = Settings::new(start, increment, max, MAX_LEASE).unwrap();
        let changes = |max_value| Changes {
            max_value: Some(max_value),
            ..Changes::default()
        };
        let command = match kind {
            0..18 => Command::Create { sequence, settings },
            18..30 => Command::Retire { sequence },
            30..36 => Command::Advance { sequence, to },
            36..40 => {
                let id = to.into();
                let request = 0;
                let key = RequestKey { id, request };
                Command::AdvanceKeyed { key, sequence, to }
            }
            40..48 => {
                let part = ImportPart {
                    sequence,
                    settings,
                    named: NamedSettings::default(),
                    at_least: to,
                };
                let parts = vec![part].try_into().unwrap();
                Command::Import { parts }
            }
            48..56 => {
                let changes = changes(max);
                Command::Alter { sequence, changes }
            }
            56 => {
                let changes = changes(u64::MAX);
                Command::Widen { sequence, changes }
            }
            57..65 => Command::Reserve { sequence, count },
            _ => Command::GrantAll {
                parts: GrantPart { sequence, count }.into(),
                create: Some(settings),
            },
        };
        (name, command)
    })
}

/// Applies the command, and returns its outcome unless it was rejected or replayed.
fn run(table: &mut Table, command: &Command) -> Option<Outcome> {
    let applied = table.apply(at(7), &[batch(vec![command.clone()])]);
    match outcomes(applied).concat().remove(0) {
        Outcome::Imported { parts } if matches!(parts[..], [ImportOutcome::Refused(_)]) => None,
        outcome => (!outcome.is_unchanged()).then_some(outcome),
    }
}

/// Redoes a command as a node does, and follows the hint for a wider range. Returns `None` if the
/// operator gets any other error.
fn redo(table: &mut Table, command: &Command) -> Option<Outcome> {
    match (table.prepare_redo(command.clone(), 0), command.clone()) {
        (Ok(command), _) => run(table, &command),
        (Err(RedoError::Widens { max_value }), Command::Create { sequence, settings }) => {
            let [start, increment, wider, ..] = settings.numbers();
            let create = Command::Create {
                sequence: sequence.clone(),
                settings: Settings::new(start, increment, max_value, MAX_LEASE).ok()?,
            };
            run(table, &table.prepare_redo(create, 0).ok()?)?;
            let changes = Changes {
                max_value: Some(wider),
                ..Changes::default()
            };
            run(table, &Command::Alter { sequence, changes })
        }
        (Err(_), _) => None,
    }
}

/// What the old cluster did with one sequence after the backup.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// The mark that the sequence would have without any grant since the backup.
    position: u64,
    /// The sum of the distances of all grants.
    granted: u64,
    /// The highest id that was granted.
    last: Option<u64>,
}

/// Runs the commands in the old cluster, except for leases that would use up the advance. Returns
/// the usage of each name, and the commands that the operator must redo.
fn run_after_backup(
    mut table: Table,
    skip: Skip,
    commands: Vec<(SequenceName, Command)>,
) -> (BTreeMap<SequenceName, Usage>, Vec<(SequenceName, Command)>) {
    let mut usages = BTreeMap::new();
    let mut changes = Vec::new();
    for (name, command) in commands {
        let mut next = table.clone();
        let Some(outcome) = run(&mut next, &command) else {
            continue;
        };
        let before = table.get(&name);
        let settings = next.get(&name).unwrap().settings;
        let mut usage = usages.get(&name).copied().unwrap_or(Usage {
            position: before.as_ref().and_then(|found| found.high).unwrap_or(0),
            ..Usage::default()
        });
        let target = match &command {
            Command::Advance { to, .. } | Command::AdvanceKeyed { to, .. } => *to,
            Command::Import { parts } => parts.iter().next().unwrap().at_least,
            _ => 0,
        };
        usage.position = usage.position.max(target).max(settings.start() - 1);
        let range = match outcome {
            Outcome::GrantedAll { grants } => Some(grants[0].range),
            Outcome::Reserved(Reservation { range, .. }) => Some(range),
            _ => None,
        };
        if let Some(range) = range {
            usage.granted += range.last() - range.first() + range.increment().get();
            usage.last = Some(range.last());
            // A restore rounds a percentage up to the increment, which may have changed since.
            let advance = match skip {
                Skip::Distance(distance) => distance,
                Skip::Percent => (settings.max_value() - usage.position) / (100 / Skip::PERCENT),
            };
            if advance <= usage.granted {
                continue;
            }
        }
        usages.insert(name.clone(), usage);
        if range.is_none() {
            changes.push((name, command));
        } else if before.is_none() {
            // A lease creates the name again. The operator does not use its id.
            let count = RangeCount::ONE;
            let sequence = name.clone();
            let create = Some(settings);
            let parts = GrantPart { sequence, count }.into();
            changes.push((name, Command::GrantAll { parts, create }));
        }
        table = next;
    }
    (usages, changes)
}

/// Restores the table with `--advance-by` or `--advance-suggested`.
fn restore(backup: &Table, skip: Skip) -> Table {
    let estimate = |(name, found): (&SequenceName, Sequence)| {
        (name.clone(), skip.distance(&found.settings, found.high))
    };
    let policy = RaisePolicy {
        by: (skip != Skip::Percent).then(|| skip.distance(&Settings::default(), None)),
        estimates: (skip == Skip::Percent).then(|| backup.iter().map(estimate).collect()),
        ..RaisePolicy::default()
    };
    policy.apply(&backup.restored(2)).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn redone_commands_repeat_no_id_if_each_sequence_granted_less_than_its_advance(
        before_backup in prop::collection::vec(command(), 0..8),
        after_backup in prop::collection::vec(command(), 1..24),
        skip in prop_oneof![2 => Just(Skip::Percent), 1 => (1..80_u64).prop_map(Skip::Distance)],
    ) {
        let mut backup = Table::default();
        for (_, command) in &before_backup {
            run(&mut backup, command);
        }
        let mut restored = restore(&backup, skip);
        let (usages, changes) = run_after_backup(backup, skip, after_backup);

        let mut failed = BTreeSet::new();
        for (name, command) in changes {
            if redo(&mut restored, &command).is_none() {
                failed.insert(name);
            }
        }

        for (name, usage) in usages.iter().filter(|(name, _)| !failed.contains(*name)) {
            let found = restored.get(name).unwrap();
            let next = found.settings.next_above(found.high);
            prop_assert!(next.is_none() || usage.last < next, "I1: {found:?} after {usage:?}");
        }
    }
}
