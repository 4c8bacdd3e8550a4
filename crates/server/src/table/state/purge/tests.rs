use highwater_common::sequence::{RangeCount, Settings};

use super::*;
use crate::table::testing::{at, batch, outcomes};
use crate::table::{Command, GrantPart, NameShare, RestoreStep, Skip};

const COMPLETE: Outcome = Outcome::Purged { complete: true };
const PARTIAL: Outcome = Outcome::Purged { complete: false };

fn name(number: usize) -> SequenceName {
    format!("d{number:07}").parse().unwrap()
}

fn purge(from: usize, before: usize) -> Command {
    let from = name(from);
    let before = name(before);
    let names = NameRange { from, before };
    Command::Purge { names }
}

/// Returns a lease that auto-creates a cached sequence.
fn lease(number: usize) -> Command {
    let sequence = name(number);
    let count = RangeCount::ONE;
    Command::GrantAll {
        parts: GrantPart { sequence, count }.into(),
        create: Some(Settings::default().with_cache(10)),
    }
}

fn run(table: &mut Table, commands: impl IntoIterator<Item = Command>) -> Vec<Outcome> {
    outcomes(table.apply(at(7), &[batch(commands.into_iter().collect())])).remove(0)
}

#[test]
fn purge_leaves_no_trace_of_its_sequences_in_the_table_or_its_hash() {
    let mut used = Table::default();
    let mut unused = Table::default();
    let sequence = name(2);
    let count = RangeCount::ONE;
    let reserve = Command::Reserve { sequence, count };

    run(
        &mut used,
        [lease(0), lease(2), lease(3), reserve, lease(1), purge(1, 3)],
    );
    run(&mut unused, [lease(0), lease(3), purge(1, 2), purge(2, 3)]);

    assert_eq!(used, unused);
    assert_eq!(used.len(), 2);
    assert_eq!(used.restored(1), used);
    let mut other = Table::default();
    run(&mut other, [lease(0), lease(3), purge(1, 2)]);
    assert_ne!(used.state_hash(), other.state_hash());
}

#[test]
fn ranges_merge_and_forbid_exactly_their_names() {
    let spans = || (0..7).flat_map(|from| (0..7).map(move |before| from..before));
    for (first, second) in spans().flat_map(|first| spans().map(move |span| (first.clone(), span)))
    {
        let all = [first, second, 2..3];
        let mut table = Table::default();

        run(
            &mut table,
            all.iter().map(|span| purge(span.start, span.end)),
        );

        let is_purged = |number| all.iter().any(|span| span.contains(&number));
        for number in 0..8 {
            assert_eq!(table.is_purged(&name(number)), is_purged(number), "{all:?}");
        }
        let ends = (0..8).filter(|number| is_purged(*number) && !is_purged(number + 1));
        assert_eq!(table.purged_ranges().len(), ends.count(), "{all:?}");
    }
}

#[test]
fn one_entry_purges_a_limited_number_of_names_and_none_restarts() {
    let all = PURGED_PER_ENTRY_MAX + 2;
    let mut table = Table::default();
    run(&mut table, (0..all).map(lease));

    let first = run(&mut table, [purge(0, all), purge(0, all)]);

    assert_eq!((first, table.len()), (vec![PARTIAL, PARTIAL], 2));
    let leases = run(&mut table, [lease(all - 3), lease(all - 2)]);
    let position = 0;
    let refusal = Refusal::Purged;
    assert_eq!(leases[0], Outcome::RefusedAt { position, refusal });
    assert_eq!(table.get(&name(all - 2)).unwrap().high, Some(2));
    assert_eq!(run(&mut table, [purge(0, all)]), [COMPLETE]);
    assert_eq!((table.len(), table.purged_ranges().len()), (0, 1));
}

#[test]
fn at_the_range_limit_only_a_purge_that_extends_a_range_succeeds() {
    let mut table = Table::default();
    run(
        &mut table,
        (0..PURGED_RANGES_MAX).map(|n| purge(3 * n, 3 * n + 1)),
    );
    run(&mut table, [lease(50_000)]);
    let before = table.clone();

    let limit = PURGED_RANGES_MAX as u64;
    let refused = Outcome::Refused(Refusal::TooManyPurgedRanges { limit });
    assert_eq!(run(&mut table, [purge(50_000, 50_001)]), [refused]);

    assert_eq!(table, before, "I5");
    assert_eq!(run(&mut table, [purge(1, 2)]), [COMPLETE]);
}

#[test]
fn purge_removes_only_the_unused_floors_in_its_range() {
    let mut table = Table::default();
    let skip = Skip::NONE;
    let floor = Some(5);
    for number in 0..4 {
        table.push_restore_step(Some(&name(number)), RestoreStep { skip, floor });
    }

    assert_eq!(run(&mut table, [purge(1, 3)]), [COMPLETE]);

    assert!(table.restore_steps().names().eq(&[name(0), name(3)]));
}

#[test]
fn purge_lowers_a_name_share_to_the_number_of_remaining_sequences() {
    let mut table = Table::default();
    let token = "worker".parse().unwrap();
    run(&mut table, (0..5).map(lease));
    let share = |created| NameShare { created, limit: 5 };
    table.set_name_share(&token, Some(share(5)));

    run(&mut table, [purge(0, 3)]);

    assert_eq!(table.name_share(&token), share(2));
}
