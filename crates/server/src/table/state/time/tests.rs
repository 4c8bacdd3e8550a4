use highwater_common::sequence::{Range, RangeCount, SequenceName};
use proptest::prelude::*;

use super::*;
use crate::table::state::restore_steps::{RestoreStep, Skip};
use crate::table::testing::{at, batch, outcomes};
use crate::table::{Batch, Changes, Command, GrantPart, Outcome, Table};

const JS: TimeLayout = TimeLayout::JS;
const NOW: u64 = 1_800_000_000_000;
/// The number of `js` ids in 500 ms.
const LEASE_MAX: u32 = 2_048_000;

fn name() -> SequenceName {
    "s".parse().unwrap()
}

fn settings(start: u64, increment: u64, max_lease: u32) -> Settings {
    let max_lease = RangeCount::constant(max_lease);
    Settings::new(start, increment, JS.default_max_value(), max_lease).unwrap()
}

fn create(settings: Settings, layout: TimeLayout) -> Command {
    Command::CreateTimeBased {
        sequence: name(),
        settings,
        layout,
    }
}

fn convert(layout: TimeLayout) -> Command {
    Command::MakeTimeBased {
        sequence: name(),
        changes: Changes::default(),
        layout,
        widens: false,
    }
}

fn grant(count: u32) -> Command {
    Command::Grant {
        sequence: name(),
        count: RangeCount::constant(count),
    }
}

fn advance(to: u64) -> Command {
    Command::Advance {
        sequence: name(),
        to,
    }
}

/// Applies the command in an entry with this time, or without one. Asserts that a rejected command
/// changes nothing (I5).
fn run(
    table: &mut Table,
    now: impl Into<Option<u64>>,
    command: Command,
) -> Result<Outcome, Refusal> {
    let before = table.clone();
    let clock = now.into().map(Batch::clock);
    let batches: Vec<Batch> = clock.into_iter().chain([batch(vec![command])]).collect();
    match outcomes(table.apply(at(7), &batches))
        .concat()
        .pop()
        .unwrap()
    {
        Outcome::Refused(refusal) | Outcome::RefusedAt { refusal, .. } => {
            assert_eq!(*table, before);
            Err(refusal)
        }
        outcome => Ok(outcome),
    }
}

fn lease(table: &mut Table, now: impl Into<Option<u64>>, count: u32) -> Result<Range, Refusal> {
    run(table, now, grant(count)).map(|outcome| match outcome {
        Outcome::Granted(grant) => grant.range,
        other => panic!("{other:?}"),
    })
}

fn table_with(settings: Settings) -> Table {
    let mut table = Table::default();
    run(&mut table, NOW, create(settings, JS)).unwrap();
    table
}

#[test]
fn grant_starts_above_both_the_clock_and_the_mark() {
    let mut table = table_with(settings(1, 1, 100));

    let firsts =
        [NOW, NOW, NOW - 500, NOW + 5].map(|now| lease(&mut table, now, 10).unwrap().first());

    let floor = JS.floor(NOW);
    assert_eq!(
        firsts,
        [floor + 1, floor + 11, floor + 21, JS.floor(NOW + 5) + 1]
    );
}

#[test]
fn entry_without_a_time_grants_nothing() {
    let mut table = table_with(settings(1, 1, 100));
    lease(&mut table, NOW, 1).unwrap();
    let part = GrantPart {
        sequence: name(),
        count: RangeCount::ONE,
    };

    for command in [
        grant(1),
        Command::GrantAll {
            parts: part.into(),
            create: None,
        },
    ] {
        assert_eq!(
            run(&mut table, None, command),
            Err(TimeRefusal::NoClock.into()),
            "a grant needs a time"
        );
    }
}

#[test]
fn window_is_not_reserved_for_a_time_based_sequence() {
    let mut table = table_with(settings(1, 1, 100));
    let reserve = Command::Reserve {
        sequence: name(),
        count: RangeCount::ONE,
    };

    assert_eq!(run(&mut table, NOW, reserve), Err(Refusal::WindowClosed));
}

#[test]
fn leases_wait_only_while_the_mark_leads_by_1_to_2_seconds() {
    for (lead_ms, waits) in [(999, false), (1_000, true), (1_999, true), (2_000, false)] {
        let mut table = table_with(settings(1, 1, 100));
        run(&mut table, None, advance(JS.floor(NOW + lead_ms))).unwrap();

        let refusal = lease(&mut table, NOW, 1).err();

        assert_eq!(
            refusal,
            waits.then_some(TimeRefusal::TooFast.into()),
            "{lead_ms}"
        );
    }
}

#[test]
fn time_beyond_max_value_exhausts_the_sequence() {
    let mut table = table_with(settings(1, 1, 100));

    for now in [JS.unix_ms(JS.default_max_value()) + 1, u64::MAX] {
        let refusal = lease(&mut table, now, 1).unwrap_err();
        assert!(matches!(refusal, Refusal::Exhausted { .. }), "{refusal}");
    }
}

#[test]
fn invalid_combination_creates_nothing() {
    let future = TimeLayout::new(NOW + 1, 12).unwrap();
    let plain = settings(1, 1, 100);
    let max_value = JS.default_max_value();
    let late_start = settings(JS.floor(NOW + 1_000), 1, 100);
    for (settings, layout, refusal) in [
        (plain.with_cache(5), JS, TimeRefusal::Cached),
        (
            settings(1, u64::from(LEASE_MAX) + 1, 1),
            JS,
            TimeRefusal::IncrementTooLarge,
        ),
        (
            settings(1, 2, LEASE_MAX),
            JS,
            TimeRefusal::MaxLeaseTooLarge { limit: 1_024_000 },
        ),
        (plain, future, TimeRefusal::StartsInFuture),
        (
            plain,
            TimeLayout::SNOWFLAKE,
            TimeRefusal::EndsSoon { max_value },
        ),
        (
            late_start,
            JS,
            TimeRefusal::Ahead {
                current: JS.floor(NOW),
            },
        ),
    ] {
        let outcome = run(&mut Table::default(), NOW, create(settings, layout));

        assert_eq!(outcome, Err(refusal.into()));
    }
}

#[test]
fn counter_is_converted_unless_its_mark_is_ahead() {
    let counter = |high| {
        let mut table = Table::default();
        let settings = settings(1, 4, 1_000_000);
        run(
            &mut table,
            None,
            Command::Create {
                sequence: name(),
                settings,
            },
        )
        .unwrap();
        run(&mut table, None, advance(high)).unwrap();
        table
    };
    let mut behind = counter(500);
    let mut ahead = counter(JS.floor(NOW + 1_000));

    run(&mut behind, NOW, convert(JS)).unwrap();
    let refusal = run(&mut ahead, NOW, convert(JS)).unwrap_err();

    assert_eq!(
        behind.get(&name()).unwrap().settings.max_lease().get(),
        LEASE_MAX / 4
    );
    assert!(JS.floor(NOW) < lease(&mut behind, NOW, 1).unwrap().first());
    assert_eq!(
        refusal,
        TimeRefusal::Ahead {
            current: JS.floor(NOW)
        }
        .into()
    );
}

#[test]
fn only_retiring_changes_or_removes_a_layout() {
    let settings = settings(1, 1, 100);
    let other = TimeLayout::new(JS.since_ms() - 1, 12).unwrap();
    let mut table = table_with(settings);
    let last = lease(&mut table, NOW, 1).unwrap().last();
    let counter = Command::Create {
        sequence: name(),
        settings,
    };
    let changes = Changes {
        cache: Some(5),
        ..Changes::default()
    };

    for (command, refusal) in [
        (
            convert(other),
            TimeRefusal::LayoutFixed { layout: JS }.into(),
        ),
        (create(settings, other), Refusal::SequenceExists),
        (counter.clone(), Refusal::SequenceExists),
        (
            Command::Alter {
                sequence: name(),
                changes,
            },
            TimeRefusal::Cached.into(),
        ),
    ] {
        assert_eq!(run(&mut table, NOW, command), Err(refusal));
    }
    assert!(table.needs_clock());
    run(&mut table, None, Command::Retire { sequence: name() }).unwrap();
    assert!(!table.needs_clock());
    run(&mut table, None, counter).unwrap();
    assert_eq!(lease(&mut table, None, 1).unwrap().first(), last + 1);
}

#[test]
fn max_value_cannot_fall_to_within_a_year() {
    let mut table = table_with(settings(1, 1, 100));
    let mut lower = |max_value| {
        let changes = Changes {
            max_value: Some(max_value),
            ..Changes::default()
        };
        let sequence = name();
        run(&mut table, NOW, Command::Alter { sequence, changes }).map(drop)
    };
    let max_value = JS.floor(NOW + LIFETIME_MIN_MS - 1);

    assert_eq!(
        lower(max_value),
        Err(TimeRefusal::EndsSoon { max_value }.into())
    );
    assert_eq!(lower(JS.floor(NOW + LIFETIME_MIN_MS)), Ok(()));
}

#[test]
fn parts_of_one_request_together_span_at_most_one_lease() {
    let mut table = table_with(settings(1, 1, LEASE_MAX));
    let mut lease_all = |counts: [u32; 2]| {
        let parts = counts.map(|count| GrantPart {
            sequence: name(),
            count: RangeCount::constant(count),
        });
        let parts = parts.to_vec().try_into().unwrap();
        run(
            &mut table,
            NOW,
            Command::GrantAll {
                parts,
                create: None,
            },
        )
        .map(drop)
    };
    let limit = LEASE_MAX.into();

    assert_eq!(
        lease_all([LEASE_MAX, 1]),
        Err(TimeRefusal::SpanTooLong { limit }.into())
    );
    assert_eq!(lease_all([LEASE_MAX - 1, 1]), Ok(()));
}

#[test]
fn pending_restore_adds_its_margin_only_to_a_position_ahead_of_the_clock() {
    let step = |skip, floor| RestoreStep { skip, floor };
    let margin = |position| Skip::Percent.distance(&settings(1, 1, 100), Some(position));
    let past = JS.floor(NOW - 1);
    let ahead = JS.floor(NOW + 60_000);
    for (position, proposed, expected) in [
        (past, past, past),
        (ahead, ahead + (3_600_000 << 12), ahead + margin(ahead)),
    ] {
        let mut redone = table_with(settings(1, 1, 100));
        redone.push_restore_step(None, step(Skip::Percent, None));
        assert_eq!(
            redone.prepare_redo(advance(position), NOW),
            Ok(advance(proposed))
        );

        // The backup lacks the sequence, and a grant log gives a lower bound.
        let mut created = Table::default();
        created.push_restore_step(Some(&name()), step(Skip::NONE, Some(position)));
        created.push_restore_step(Some(&name()), step(Skip::Percent, None));
        let prepared = created.prepare_redo(create(settings(1, 1, 100), JS), NOW);
        assert_eq!(prepared.is_ok(), position == past);
        // A stored log may contain the command anyway.
        run(&mut created, NOW, create(settings(1, 1, 100), JS)).unwrap();
        assert_eq!(created.get(&name()).unwrap().high, Some(expected));
    }
}

#[test]
fn layout_is_part_of_the_state_hash() {
    let sequence = table_with(settings(1, 1, 100)).get(&name()).unwrap();

    let [counter, js, tso] = [None, Some(JS), Some(TimeLayout::TSO)].map(|time| {
        let mut table = Table::default();
        table.restore(
            name(),
            Sequence {
                time,
                ..sequence.clone()
            },
        );
        assert_eq!(table.needs_clock(), time.is_some());
        table.state_hash()
    });

    assert!(counter != js && js != tso);
}

proptest! {
    #[test]
    fn grants_are_ordered_and_keep_their_remainder_at_any_time(
        increment in 1..9_u64,
        leases in prop::collection::vec((prop::option::of(prop_oneof![
            8 => NOW - 3_000..NOW + 3_000,
            1 => 0..2 * NOW,
            1 => any::<u64>(),
        ]), 1..200_000_u32), 1..60),
    ) {
        let mut table = table_with(settings(3, increment, 200_000));
        let mut high = 0;

        for (now, count) in leases {
            if let Ok(range) = lease(&mut table, now, count) {
                prop_assert!(high.max(JS.floor(now.unwrap())) < range.first());
                prop_assert_eq!((range.first() - 3) % increment, 0);
                high = range.last();
            }
        }
    }

    #[test]
    fn load_alone_never_puts_a_sequence_ahead(
        leases in prop::collection::vec((0..200_u64, prop_oneof![Just(LEASE_MAX), 1..LEASE_MAX]), 1..60),
    ) {
        let mut table = table_with(settings(1, 1, LEASE_MAX));
        let mut now = NOW;

        for (elapsed_ms, count) in leases {
            now += elapsed_ms;
            let refusal = lease(&mut table, now, count).err();

            prop_assert!(refusal.is_none_or(|refusal| refusal == TimeRefusal::TooFast.into()));
            prop_assert!(table.get(&name()).unwrap().follows_clock(now));
        }
    }
}
