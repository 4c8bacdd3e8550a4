use std::collections::BTreeMap;
use std::num::NonZeroU64;

use highwater_common::sequence::{
    IdForm, NUMBER_SAFE_MAX, Range, RangeCount, Settings, comparisons,
};
use proptest::prelude::*;

use super::*;
use crate::table::testing::{at, batch, outcomes};
use crate::table::{
    Changes, FixedSetting, Grant, GrantPart, GrantParts, ImportOutcome, ImportPart, NamedSettings,
};

fn name(text: &str) -> SequenceName {
    text.parse().unwrap()
}

fn count(count: u32) -> RangeCount {
    RangeCount::constant(count)
}

fn create(sequence: &str, settings: Settings) -> Command {
    Command::Create {
        sequence: name(sequence),
        settings,
    }
}

fn grant(sequence: &str, of: u32) -> Command {
    Command::Grant {
        sequence: name(sequence),
        count: count(of),
    }
}

fn advance(sequence: &str, to: u64) -> Command {
    Command::Advance {
        sequence: name(sequence),
        to,
    }
}

/// Applies the commands as one batch of one entry.
fn run(table: &mut Table, commands: Vec<Command>) -> Vec<Outcome> {
    outcomes(table.apply(at(7), &[batch(commands)])).remove(0)
}

fn granted(first: u64, last: u64, increment: u64) -> Outcome {
    let increment = NonZeroU64::new(increment).unwrap();
    let range = Range::from_bounds(first, last, increment).unwrap();
    Outcome::Granted(Grant {
        range,
        id_form: IdForm::Number,
    })
}

fn settings(start: u64, increment: u64, max_value: u64) -> Settings {
    Settings::new(start, increment, max_value, count(u32::MAX)).unwrap()
}

#[test]
fn consecutive_leases_get_consecutive_ranges() {
    let mut table = Table::default();

    let outcomes = run(
        &mut table,
        vec![
            create("p", Settings::default()),
            grant("p", 3),
            grant("p", 3),
        ],
    );

    assert_eq!(outcomes[1..], [granted(1, 3, 1), granted(4, 6, 1)]);
    let sequence = table.get(&name("p")).unwrap();
    assert_eq!(
        (sequence.high, sequence.last_grant_index),
        (Some(6), Some(7))
    );
}

#[test]
fn grants_follow_batch_order_within_entry() {
    let mut table = Table::default();
    run(&mut table, vec![create("p", Settings::default())]);

    let applied = table.apply(
        at(8),
        &[batch(vec![grant("p", 2)]), batch(vec![grant("p", 1)])],
    );

    assert_eq!(
        outcomes(applied),
        [vec![granted(1, 2, 1)], vec![granted(3, 3, 1)]]
    );
}

#[test]
fn rejected_command_changes_nothing_and_later_commands_run() {
    let mut table = Table::default();
    let small = Settings::new(1, 1, 10, count(4)).unwrap();
    run(&mut table, vec![create("p", small)]);
    let before = table.clone();

    let outcomes = run(
        &mut table,
        vec![
            grant("q", 1),
            grant("p", 5),
            advance("q", 5),
            advance("p", 11),
            create("p", Settings::default()),
        ],
    );

    assert_eq!(table, before);
    let expected = [
        (Refusal::UnknownSequence, "the sequence does not exist"),
        (
            Refusal::LeaseTooLarge {
                requested: count(5),
                limit: count(4),
            },
            "a lease of 5 ids exceeds the sequence's max_lease: lease at most 4 per request",
        ),
        (Refusal::UnknownSequence, "the sequence does not exist"),
        (
            Refusal::AboveMaximum {
                to: 11,
                max_value: 10,
            },
            "cannot advance to 11: max_value is 10",
        ),
        (
            Refusal::SequenceExists,
            "the sequence already exists with different settings",
        ),
    ];
    for (outcome, (refusal, text)) in outcomes.iter().zip(expected) {
        assert_eq!(refusal.to_string(), text);
        assert_eq!(*outcome, Outcome::Refused(refusal));
    }
    assert_eq!(run(&mut table, vec![grant("p", 4)]), [granted(1, 4, 1)]);
}

#[test]
fn create_with_same_settings_is_idempotent() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![create("p", Settings::default()), grant("p", 3)],
    );

    let outcomes = run(&mut table, vec![create("p", Settings::default())]);

    let sequence = table.get(&name("p")).unwrap();
    assert_eq!(sequence.high, Some(3));
    assert_eq!(
        outcomes,
        [Outcome::Created {
            fresh: false,
            sequence
        }]
    );
}

// The last value can be granted once, and a range that goes past it is rejected entirely.
#[test]
fn range_past_max_value_is_rejected_entirely() {
    for max_value in [20, NUMBER_SAFE_MAX, u64::MAX] {
        for back in 0..3_u64 {
            for of in [1, 2, 3, 10, u32::MAX] {
                let mut table = Table::default();
                run(
                    &mut table,
                    vec![create("p", settings(max_value - back, 1, max_value))],
                );

                let outcome = run(&mut table, vec![grant("p", of)]).remove(0);

                let left = u32::try_from(back + 1).unwrap();
                let Outcome::Granted(Grant { range, .. }) = outcome else {
                    assert!(left < of);
                    assert_eq!(
                        outcome,
                        Outcome::Refused(Refusal::Exhausted {
                            requested: count(of),
                            left
                        })
                    );
                    assert_eq!(table.get(&name("p")).unwrap().high, None);
                    continue;
                };
                assert!(of <= left);
                assert_eq!(range.last(), max_value - u64::from(left - of));
            }
        }
    }
}

#[test]
fn u64_max_is_granted_exactly_once() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![create("p", settings(u64::MAX, 1, u64::MAX))],
    );

    let outcomes = run(&mut table, vec![grant("p", 1), grant("p", 1)]);

    let range = Range::from_bounds(u64::MAX, u64::MAX, NonZeroU64::MIN).unwrap();
    assert_eq!(
        outcomes,
        [
            Outcome::Granted(Grant {
                range,
                id_form: IdForm::Text
            }),
            Outcome::Refused(Refusal::Exhausted {
                requested: count(1),
                left: 0
            }),
        ]
    );
}

#[test]
fn advance_raises_mark_and_never_lowers_it() {
    let mut table = Table::default();
    run(&mut table, vec![create("p", settings(10, 10, 1000))]);
    let advanced = |previous, high| Outcome::Advanced {
        previous,
        high,
        id_form: IdForm::Number,
    };

    let outcomes = run(
        &mut table,
        vec![
            advance("p", 9),
            advance("p", 25),
            advance("p", 25),
            advance("p", 3),
            grant("p", 2),
            advance("p", 1000),
            grant("p", 1),
        ],
    );

    assert_eq!(
        outcomes,
        [
            advanced(None, Some(9)),
            advanced(Some(9), Some(25)),
            advanced(Some(25), Some(25)),
            advanced(Some(25), Some(25)),
            granted(30, 40, 10),
            advanced(Some(40), Some(1000)),
            Outcome::Refused(Refusal::Exhausted {
                requested: count(1),
                left: 0
            }),
        ]
    );
}

#[test]
fn state_time_sums_capped_steps() {
    let mut table = Table::default();

    table.apply(
        Position {
            elapsed_ms: 250,
            ..at(1)
        },
        &[],
    );
    table.apply(
        Position {
            elapsed_ms: u32::MAX,
            ..at(2)
        },
        &[],
    );

    assert_eq!(table.header().state_time_ms, 60_250);
}

fn alter(sequence: &str, changes: Changes) -> Command {
    Command::Alter {
        sequence: name(sequence),
        changes,
    }
}

fn new_max_value(max_value: u64) -> Changes {
    Changes {
        max_value: Some(max_value),
        ..Changes::default()
    }
}

fn retire(sequence: &str) -> Command {
    Command::Retire {
        sequence: name(sequence),
    }
}

fn grant_all(parts: &[(&str, u32)], create: Option<Settings>) -> Command {
    let part = |(sequence, of): &(&str, u32)| GrantPart {
        sequence: name(sequence),
        count: count(*of),
    };
    let parts: Vec<GrantPart> = parts.iter().map(part).collect();
    Command::GrantAll {
        parts: parts.try_into().unwrap(),
        create,
    }
}

/// Asserts that each command is rejected as expected, and leaves the table and its hash unchanged.
fn assert_rejected(
    table: &mut Table,
    cases: impl IntoIterator<Item = (Command, Refusal, &'static str)>,
) {
    for (command, refusal, text) in cases {
        let before = table.clone();

        let outcome = run(table, vec![command]).remove(0);

        assert_eq!(refusal.to_string(), text);
        assert_eq!(outcome, Outcome::Refused(refusal));
        assert_eq!(*table, before);
        assert_eq!(table.state_hash(), before.state_hash());
    }
}

// Altering a setting must not consume any values.
#[test]
fn alter_consumes_no_values() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![create("p", settings(1, 1, 5)), grant("p", 1)],
    );
    let changes = Changes {
        start: Some(1),
        increment: Some(1),
        max_value: Some(7),
        max_lease: Some(count(3)),
        cache: Some(0),
    };

    let outcomes = run(
        &mut table,
        vec![
            alter("p", changes),
            alter("p", Changes::default()),
            grant("p", 4),
            grant("p", 3),
            grant("p", 3),
            alter("p", new_max_value(7)),
            grant("p", 1),
        ],
    );

    let altered = |high| Outcome::Altered {
        sequence: Sequence {
            settings: Settings::new(1, 1, 7, count(3)).unwrap(),
            high: Some(high),
            last_grant_index: Some(7),
            retired: false,
            time: None,
        },
    };
    assert_eq!(
        outcomes,
        [
            altered(1),
            altered(1),
            Outcome::Refused(Refusal::LeaseTooLarge {
                requested: count(4),
                limit: count(3)
            }),
            granted(2, 4, 1),
            granted(5, 7, 1),
            altered(7),
            Outcome::Refused(Refusal::Exhausted {
                requested: count(1),
                left: 0
            }),
        ]
    );
}

/// Returns invalid alterations of three sequences: `p` (start 10, increment 2, mark 14), `wide` (up
/// to 2^64 − 1) and `none` (5 to 9, no grants).
fn invalid_alterations() -> [(Command, Refusal, &'static str); 7] {
    let start = Changes {
        start: Some(11),
        ..Changes::default()
    };
    let increment = Changes {
        increment: Some(0),
        ..Changes::default()
    };
    let fixed = |setting, fixed, requested| Refusal::ImmutableSetting {
        setting,
        fixed,
        requested,
    };
    let form = |max_value, id_form| Refusal::FormFixed { max_value, id_form };

    [
        (
            alter("unknown", Changes::default()),
            Refusal::UnknownSequence,
            "the sequence does not exist",
        ),
        (
            alter("p", start),
            fixed(FixedSetting::Start, 10, 11),
            "cannot change start from 10 to 11: it is fixed when the sequence is created",
        ),
        (
            alter("p", increment),
            fixed(FixedSetting::Increment, 2, 0),
            "cannot change increment from 2 to 0: it is fixed when the sequence is created",
        ),
        (
            alter("p", new_max_value(13)),
            Refusal::BelowGranted {
                max_value: 13,
                high: 14,
            },
            "max_value 13 is below the high-water mark: use 14 or more",
        ),
        (
            alter("none", new_max_value(4)),
            Refusal::BelowStart {
                max_value: 4,
                start: 5,
            },
            "max_value 4 is below start 5, so the sequence would have no ids",
        ),
        (
            alter("p", new_max_value(NUMBER_SAFE_MAX + 1)),
            form(NUMBER_SAFE_MAX + 1, IdForm::Number),
            "cannot change max_value to 9007199254740992: the sequence's ids are JSON numbers, so \
             max_value must stay at or below 2^53 - 1",
        ),
        (
            alter("wide", new_max_value(NUMBER_SAFE_MAX)),
            form(NUMBER_SAFE_MAX, IdForm::Text),
            "cannot change max_value to 9007199254740991: the sequence's ids are JSON strings, so \
             max_value must stay above 2^53 - 1",
        ),
    ]
}

#[test]
fn widening_is_idempotent_and_never_narrows() {
    let mut table = Table::default();
    let mut index = 0;
    let mut run = |command| {
        index += 1;
        outcomes(table.apply(at(index), &[batch(vec![command])])).concat()
    };
    let widen = |max_value| Command::Widen {
        sequence: name("p"),
        changes: new_max_value(max_value),
    };
    run(Command::Create {
        sequence: name("p"),
        settings: Settings::default(),
    });
    run(Command::Advance {
        sequence: name("p"),
        to: NUMBER_SAFE_MAX,
    });

    let widened = run(widen(u64::MAX));

    let sequence = Sequence {
        high: Some(NUMBER_SAFE_MAX),
        ..Sequence::new(Settings::new(1, 1, u64::MAX, Settings::MAX_LEASE_DEFAULT).unwrap())
    };
    assert_eq!(widened, [Outcome::Altered { sequence }]);
    assert_eq!(run(widen(u64::MAX)), widened);
    let narrowing = Refusal::FormFixed {
        max_value: NUMBER_SAFE_MAX,
        id_form: IdForm::Text,
    };
    assert_eq!(run(widen(NUMBER_SAFE_MAX)), [Outcome::Refused(narrowing)]);
    run(retire("p"));
    assert_eq!(run(widen(u64::MAX)), [Outcome::Refused(Refusal::Retired)]);
}

#[test]
fn invalid_alterations_are_rejected() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![
            create("p", settings(10, 2, 100)),
            grant("p", 3),
            create("wide", settings(1, 1, u64::MAX)),
            create("none", settings(5, 1, 9)),
        ],
    );

    assert_rejected(&mut table, invalid_alterations());

    let outcomes = run(
        &mut table,
        vec![
            alter("p", new_max_value(14)),
            alter("p", new_max_value(NUMBER_SAFE_MAX)),
            alter("wide", new_max_value(NUMBER_SAFE_MAX + 1)),
            alter("wide", new_max_value(u64::MAX)),
            alter("none", new_max_value(5)),
        ],
    );
    assert!(
        outcomes
            .iter()
            .all(|outcome| matches!(outcome, Outcome::Altered { .. })),
        "{outcomes:?}"
    );
}

#[test]
fn retired_sequence_rejects_commands_and_keeps_mark() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![create("p", settings(1, 1, 100)), grant("p", 10)],
    );
    let retired = Outcome::Retired {
        sequence: Sequence {
            settings: settings(1, 1, 100),
            high: Some(10),
            last_grant_index: Some(7),
            retired: true,
            time: None,
        },
    };

    let outcomes = run(&mut table, vec![retire("p"), retire("p")]);

    assert_eq!(outcomes, [retired.clone(), retired]);
    let text = "the sequence is retired";
    assert_rejected(
        &mut table,
        [
            grant("p", 1),
            advance("p", 50),
            alter("p", new_max_value(90)),
        ]
        .map(|command| (command, Refusal::Retired, text)),
    );
    assert_rejected(
        &mut table,
        [
            (
                retire("unknown"),
                Refusal::UnknownSequence,
                "the sequence does not exist",
            ),
            (
                create("p", settings(1, 1, 9)),
                Refusal::BelowGranted {
                    max_value: 9,
                    high: 10,
                },
                "max_value 9 is below the high-water mark: use 10 or more",
            ),
        ],
    );
}

// Retiring and re-creating a sequence must never lower its mark.
#[test]
fn recreated_sequence_continues_above_mark_with_new_settings() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![
            create("p", settings(100, 1, 1000)),
            advance("p", 20),
            retire("p"),
        ],
    );

    let outcomes = run(
        &mut table,
        vec![
            create("p", settings(1, 5, 1000)),
            create("p", settings(1, 5, 1000)),
            grant("p", 2),
            retire("p"),
            create("p", settings(500, 3, u64::MAX)),
            grant("p", 1),
            retire("p"),
            create("p", settings(0, 1, 500)),
            grant("p", 1),
        ],
    );

    let created = |fresh, settings, high| Outcome::Created {
        fresh,
        sequence: Sequence {
            settings,
            high: Some(high),
            last_grant_index: if high == 20 { None } else { Some(7) },
            retired: false,
            time: None,
        },
    };
    assert_eq!(outcomes[0], created(true, settings(1, 5, 1000), 20));
    assert_eq!(outcomes[1], created(false, settings(1, 5, 1000), 20));
    assert_eq!(outcomes[2], granted(21, 26, 5));
    assert_eq!(outcomes[4], created(true, settings(500, 3, u64::MAX), 26));
    let Outcome::Granted(Grant { range, id_form }) = outcomes[5] else {
        panic!("{:?}", outcomes[5])
    };
    assert_eq!((range.first(), id_form), (500, IdForm::Text));
    assert_eq!(outcomes[7], created(true, settings(0, 1, 500), 500));
    assert_eq!(
        outcomes[8],
        Outcome::Refused(Refusal::Exhausted {
            requested: count(1),
            left: 0
        })
    );
}

#[test]
fn marks_at_0_and_u64_max_survive_retirement() {
    let mut table = Table::default();
    let all = settings(0, 1, u64::MAX);
    run(
        &mut table,
        vec![
            create("low", all),
            grant("low", 1),
            retire("low"),
            create("low", all),
            create("high", all),
            advance("high", u64::MAX),
            retire("high"),
        ],
    );

    let outcomes = run(
        &mut table,
        vec![
            grant("low", 1),
            create("high", settings(u64::MAX, 1, u64::MAX)),
            grant("high", 1),
        ],
    );

    let Outcome::Granted(Grant { range, .. }) = outcomes[0] else {
        panic!("{:?}", outcomes[0])
    };
    assert_eq!((range.first(), range.last()), (1, 1));
    assert!(matches!(outcomes[1], Outcome::Created { fresh: true, .. }));
    assert_eq!(
        outcomes[2],
        Outcome::Refused(Refusal::Exhausted {
            requested: count(1),
            left: 0
        })
    );
    assert_rejected(
        &mut table,
        [(
            alter("high", new_max_value(u64::MAX - 1)),
            Refusal::BelowGranted {
                max_value: u64::MAX - 1,
                high: u64::MAX,
            },
            "max_value 18446744073709551614 is below the high-water mark: use 18446744073709551615 or more",
        )],
    );
}

fn granted_all(ranges: &[(u64, u64)]) -> Outcome {
    let grant = |(first, last): &(u64, u64)| Grant {
        range: Range::from_bounds(*first, *last, NonZeroU64::MIN).unwrap(),
        id_form: IdForm::Number,
    };
    Outcome::GrantedAll {
        grants: ranges.iter().map(grant).collect(),
    }
}

#[test]
fn multi_lease_is_ordered_and_atomic() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![
            create("p", settings(1, 1, 10)),
            create("q", Settings::default()),
            create("gone", Settings::default()),
            retire("gone"),
        ],
    );

    let outcomes = run(
        &mut table,
        vec![
            grant_all(&[("p", 3), ("q", 5), ("p", 2)], None),
            grant("p", 1),
        ],
    );

    assert_eq!(outcomes[0], granted_all(&[(1, 3), (1, 5), (4, 5)]));
    assert_eq!(outcomes[1], granted(6, 6, 1));
    let unknown = Refusal::UnknownSequence;
    let exhausted = Refusal::Exhausted {
        requested: count(3),
        left: 2,
    };
    for (parts, position, refusal) in [
        (&[("none", 1), ("p", 1)][..], 0, unknown.clone()),
        (&[("p", 1), ("q", 1), ("none", 1)], 2, unknown),
        (&[("q", 1), ("gone", 1)], 1, Refusal::Retired),
        // Each lease fits alone, but not all together.
        (&[("p", 2), ("q", 1), ("p", 3)], 2, exhausted),
    ] {
        let before = table.clone();
        let outcome = run(&mut table, vec![grant_all(parts, None)]).remove(0);
        assert_eq!(outcome, Outcome::RefusedAt { position, refusal });
        assert_eq!(table, before);
        assert_eq!(table.state_hash(), before.state_hash());
    }
}

#[test]
fn auto_create_takes_effect_only_if_all_leases_succeed() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![create("p", settings(5, 1, 10)), retire("p")],
    );
    let create = Some(Settings::default());

    let retired = run(&mut table, vec![grant_all(&[("a", 1), ("p", 1)], create)]).remove(0);
    let too_large = run(&mut table, vec![grant_all(&[("a", 1_000_001)], create)]).remove(0);
    let still_none = table.get(&name("a")).is_none();
    let first = run(
        &mut table,
        vec![grant_all(&[("a", 2), ("b", 1), ("a", 2)], create)],
    );
    let again = run(&mut table, vec![grant_all(&[("a", 1)], create)]);

    assert_eq!(
        retired,
        Outcome::RefusedAt {
            position: 1,
            refusal: Refusal::Retired
        }
    );
    assert!(matches!(too_large, Outcome::RefusedAt { position: 0, .. }));
    assert!(still_none, "I5: a rejected command must create nothing");
    assert_eq!(first, [granted_all(&[(1, 2), (1, 1), (3, 4)])]);
    assert_eq!(again, [granted_all(&[(5, 5)])]);
    assert_eq!(table.get(&name("b")).unwrap().settings, Settings::default());
}

#[test]
fn multi_lease_holds_1_to_256_parts() {
    let part = GrantPart {
        sequence: name("p"),
        count: count(1),
    };
    for (length, fits) in [(0, false), (1, true), (256, true), (257, false)] {
        let parts = GrantParts::try_from(vec![part.clone(); length]);

        assert_eq!(parts.is_ok(), fits, "{length}");
    }
    let error = GrantParts::try_from(Vec::new()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "a request must list 1 to 256 leases, got 0"
    );
}

#[test]
fn full_table_rejects_new_names_and_counts_retired_ones() {
    let mut table = Table::default();
    let retired = Sequence {
        retired: true,
        ..Sequence::new(Settings::default())
    };
    // Bypass `restore`, because computing a million hashes is slow.
    for number in 0..SEQUENCES_MAX - 1 {
        let name = name(&format!("s{number:06}"));
        table.sequences.insert(name, retired.clone());
    }
    let full = Refusal::TooManySequences { limit: 1_000_000 };
    let new = Some(Settings::default());

    let two = run(&mut table, vec![grant_all(&[("a", 1), ("b", 1)], new)]).remove(0);
    let one = run(&mut table, vec![create("a", Settings::default())]).remove(0);
    let none = run(&mut table, vec![grant_all(&[("a", 1), ("b", 1)], new)]).remove(0);

    assert_eq!(
        two,
        Outcome::RefusedAt {
            position: 1,
            refusal: full.clone()
        }
    );
    assert!(matches!(one, Outcome::Created { fresh: true, .. }));
    assert_eq!(
        none,
        Outcome::RefusedAt {
            position: 1,
            refusal: full.clone()
        }
    );
    assert_rejected(
        &mut table,
        [(
            create("b", Settings::default()),
            full,
            "the cluster has reached its limit of 1000000 sequences, including retired ones",
        )],
    );
    let known = run(&mut table, vec![create("s000000", Settings::default())]).remove(0);
    assert!(matches!(known, Outcome::Created { fresh: true, .. }));
}

#[test]
fn dry_run_matches_apply_and_changes_nothing() {
    let mut table = Table::default();
    run(
        &mut table,
        vec![create("p", settings(1, 1, 100)), grant("p", 5)],
    );
    let commands = [
        create("q", Settings::default()),
        create("p", Settings::default()),
        alter("p", new_max_value(50)),
        alter("p", new_max_value(4)),
        advance("p", 60),
        advance("p", 101),
        retire("p"),
        retire("q"),
    ];

    for command in commands {
        let before = table.clone();

        let dry = table.dry_run(&command, 0);

        assert_eq!(table, before);
        assert_eq!(table.state_hash(), before.state_hash());
        assert_eq!(run(&mut before.clone(), vec![command]), [dry]);
    }
}

/// Returns a table with this many sequences, created 1,000 per entry.
fn many(sequences: usize) -> Table {
    let names: Vec<String> = (0..sequences).map(|number| format!("s{number}")).collect();
    let mut table = Table::default();
    for names in names.chunks(1_000) {
        let create = |name: &String| create(name, Settings::default());
        run(&mut table, names.iter().map(create).collect());
    }
    table
}

#[test]
fn lease_comparisons_do_not_grow_with_table_size() {
    let lease = |table: &mut Table| {
        comparisons::measure(|| {
            assert!(!table.is_cached(&name("s77")));
            assert_eq!(run(table, vec![grant("s77", 1)]), [granted(1, 1, 1)]);
        })
    };

    let few = lease(&mut many(100));
    let many = lease(&mut many(50_000));

    assert_eq!(many, few, "comparisons");
}

#[test]
fn cached_sequence_stays_cached_when_restored_twice() {
    let mut table = Table::default();
    let cached = Sequence::new(Settings::default().with_cache(10));
    table.restore(name("a"), cached.clone());

    table.restore(name("a"), cached);

    assert!(table.is_cached(&name("a")));
}

#[test]
fn page_needs_few_comparisons_at_any_offset() {
    let table = many(50_000);
    let page = |after: &SequenceName| {
        comparisons::measure(|| assert_eq!(table.page(None, Some(after)).take(100).count(), 100))
    };
    let names: Vec<&SequenceName> = table.iter().map(|(name, _)| name).collect();

    let costs = [0, 25_000, 49_000].map(|place| page(names[place]));

    assert!(
        costs.iter().all(|cost| *cost < 100),
        "{costs:?} comparisons"
    );
}

#[test]
fn page_filters_by_prefix_and_cursor() {
    let mut table = Table::default();
    let names = ["a", "a.b", "a.c", "a.c.d", "ab", "b"];
    run(
        &mut table,
        names.map(|text| create(text, Settings::default())).to_vec(),
    );
    let page = |prefix: &str, after: &str| {
        let prefix = prefix.parse::<SequenceName>().ok();
        let after = after.parse::<SequenceName>().ok();
        let page = table.page(prefix.as_ref(), after.as_ref());
        page.map(|(name, _)| name.to_string()).collect::<Vec<_>>()
    };

    assert_eq!(page("", ""), names);
    assert_eq!(page("", "a.b"), ["a.c", "a.c.d", "ab", "b"]);
    assert_eq!(page("", "a.bb"), ["a.c", "a.c.d", "ab", "b"]);
    assert_eq!(page("", "b"), [""; 0]);
    assert_eq!(page("a.", "a.b"), ["a.c", "a.c.d"]);
    assert_eq!(page("a.", "a.c.d"), [""; 0]);
    assert_eq!(page("a.c", ""), ["a.c", "a.c.d"]);
    assert_eq!(page("a.c", "a.c"), ["a.c.d"]);
    assert_eq!(page("a.c", "a"), ["a.c", "a.c.d"]);
    assert_eq!(page("a.c", "ab"), [""; 0]);
    assert_eq!(page("c", ""), [""; 0]);
}

/// A sequence in the reference model. Its free values are all values up to `max_value` that are
/// above the mark.
#[derive(Debug, Clone)]
struct ModelSequence {
    settings: Settings,
    mark: Option<u64>,
    retired: bool,
}

#[derive(Debug, Clone, Default)]
struct Model {
    sequences: BTreeMap<String, ModelSequence>,
}

impl Model {
    fn active(&mut self, id: &str) -> Option<&mut ModelSequence> {
        self.sequences.get_mut(id).filter(|known| !known.retired)
    }

    fn create(&mut self, id: &str, settings: Settings) -> bool {
        match self.sequences.get_mut(id) {
            None => {
                let known = ModelSequence {
                    settings,
                    mark: None,
                    retired: false,
                };
                self.sequences.insert(id.to_owned(), known);
            }
            Some(known) if known.retired => {
                if known.mark.is_some_and(|mark| settings.max_value() < mark) {
                    return false;
                }
                known.settings = settings;
                known.retired = false;
            }
            Some(known) => return known.settings == settings,
        }
        true
    }

    fn grant(&mut self, id: &str, of: u32) -> Option<Vec<u64>> {
        self.take(id, of, of)
    }

    fn reserve(&mut self, id: &str, of: u32) -> Option<Vec<u64>> {
        let cache = self.active(id)?.settings.cache();
        self.take(id, of, of.max(cache.try_into().unwrap()))
    }

    /// Takes up to `wanted` values, or nothing if fewer than `needed` remain.
    fn take(&mut self, id: &str, needed: u32, wanted: u32) -> Option<Vec<u64>> {
        let known = self.active(id)?;
        let settings = known.settings;
        let increment = usize::try_from(settings.increment().get()).unwrap();
        let values: Vec<u64> = (settings.start()..=settings.max_value())
            .step_by(increment)
            .filter(|value| known.mark.is_none_or(|mark| mark < *value))
            .take(usize::try_from(wanted).unwrap())
            .collect();
        if values.len() < usize::try_from(needed).unwrap() || settings.max_lease().get() < needed {
            return None;
        }
        known.mark = values.last().copied();
        Some(values)
    }

    fn advance(&mut self, id: &str, to: u64) -> bool {
        match self.active(id) {
            Some(known) if to <= known.settings.max_value() => {
                known.mark = known.mark.max(Some(to));
                true
            }
            _ => false,
        }
    }

    fn alter(&mut self, id: &str, changes: &Changes) -> bool {
        let Some(known) = self.active(id) else {
            return false;
        };
        let now = known.settings;
        let start = now.start();
        let increment = now.increment().get();
        let keeps_lattice = changes.start.unwrap_or(start) == start
            && changes.increment.unwrap_or(increment) == increment;
        let max_value = changes.max_value.unwrap_or(now.max_value());
        let max_lease = changes.max_lease.unwrap_or(now.max_lease());
        let cache = changes.cache.unwrap_or(now.cache());
        let settings = Settings::new(start, increment, max_value, max_lease);
        match settings {
            Ok(settings) if keeps_lattice && known.mark <= Some(max_value) => {
                known.settings = settings.with_cache(cache);
                true
            }
            _ => false,
        }
    }

    fn retire(&mut self, id: &str) -> bool {
        let known = self.sequences.get_mut(id);
        known.map(|known| known.retired = true).is_some()
    }

    fn import(&mut self, part: &ImportPart) -> bool {
        let id = part.sequence.as_str();
        let at_least = part.at_least;
        let NamedSettings(named) = part.named;
        match self.sequences.get(id) {
            None if at_least <= part.settings.max_value() => {
                self.create(id, part.settings) && self.advance(id, at_least)
            }
            Some(known) if named == [false; 5] || known.settings == part.settings => {
                self.advance(id, at_least)
            }
            _ => false,
        }
    }

    fn grant_all(
        &mut self,
        parts: &GrantParts,
        create: Option<Settings>,
    ) -> Result<Vec<Vec<u64>>, usize> {
        let before = self.clone();
        let mut all = Vec::new();
        for (position, part) in parts.iter().enumerate() {
            let id = part.sequence.as_str();
            if let Some(settings) = create
                && !self.sequences.contains_key(id)
            {
                self.create(id, settings);
            }
            let Some(values) = self.grant(id, part.count.get()) else {
                *self = before;
                return Err(position);
            };
            all.push(values);
        }
        Ok(all)
    }
}

#[test]
fn feature_level_never_decreases() {
    let level = |number| FeatureLevel::from_number(number).unwrap();
    let mut table = Table::default();
    let before = table.state_hash();
    assert_eq!(table.header().level, level(1));

    for (to, expected) in [(1, 1), (3, 3), (2, 3), (3, 3)] {
        let to = level(to);
        let outcome = run(&mut table, vec![Command::RaiseLevel { to }]).remove(0);

        let expected = level(expected);
        assert_eq!(outcome, Outcome::LevelRaised { level: expected });
        assert_eq!(table.header().level, expected);
    }

    assert_ne!(table.state_hash(), before, "I8");
    assert_eq!(rebuilt(&table), table);
    // A restore keeps the level, because the sequences may depend on it.
    assert_eq!(table.restored(9).header().level, level(3));
}

fn arbitrary_settings() -> impl Strategy<Value = Settings> {
    (0..3_u64, 1..4_u64, 0..60_u64, 0..12_u64, 1..9_u32).prop_map(
        |(start, increment, extra, cache, lease)| {
            let settings = Settings::new(start, increment, start + extra, count(lease));
            settings.unwrap().with_cache(cache)
        },
    )
}

fn changes() -> impl Strategy<Value = Changes> {
    let rarely = |values| prop::option::weighted(0.1, values);
    let often = |values| prop::option::weighted(0.6, values);
    (
        rarely(0..3_u64),
        rarely(0..4_u64),
        often(0..80_u64),
        rarely(0..12_u64),
        prop::option::of(1..9_u32),
    )
        .prop_map(|(start, increment, max_value, cache, lease)| Changes {
            start,
            increment,
            max_value,
            cache,
            max_lease: lease.map(count),
        })
}

fn commands() -> impl Strategy<Value = Vec<Command>> {
    let id = || (0..3_u8).prop_map(|id| name(&format!("s{id}")));
    let part = (id(), 1..6_u32).prop_map(|(sequence, of)| GrantPart {
        sequence,
        count: count(of),
    });
    let parts = prop::collection::vec(part, 1..6);
    let import = (id(), arbitrary_settings(), any::<bool>(), 0..70_u64).prop_map(
        |(sequence, settings, named, at_least)| {
            let part = ImportPart {
                sequence,
                settings,
                named: NamedSettings([named; 5]),
                at_least,
            };
            let parts = vec![part].try_into().unwrap();
            Command::Import { parts }
        },
    );
    let command = prop_oneof![
        3 => (id(), arbitrary_settings()).prop_map(|(sequence, settings)| Command::Create { sequence, settings }),
        2 => (id(), 0..70_u64).prop_map(|(sequence, to)| Command::Advance { sequence, to }),
        3 => (id(), changes()).prop_map(|(sequence, changes)| Command::Alter { sequence, changes }),
        2 => id().prop_map(|sequence| Command::Retire { sequence }),
        8 => (id(), 1..10_u32).prop_map(|(sequence, of)| Command::Grant { sequence, count: count(of) }),
        3 => (id(), 1..10_u32).prop_map(|(sequence, of)| Command::Reserve { sequence, count: count(of) }),
        4 => (parts, prop::option::weighted(0.3, arbitrary_settings()))
            .prop_map(|(parts, create)| Command::GrantAll { parts: parts.try_into().unwrap(), create }),
        3 => import,
    ];
    prop::collection::vec(command, 1..60)
}

fn values(range: Range) -> Vec<u64> {
    let step = usize::try_from(range.increment().get()).unwrap();
    (range.first()..=range.last()).step_by(step).collect()
}

/// Rebuilds the table from scratch, as loading a snapshot does.
fn rebuilt(table: &Table) -> Table {
    let mut copy = Table::with_header(table.header());
    for (name, sequence) in table.iter() {
        copy.restore(name.clone(), sequence.clone());
    }
    for (name, window) in table.windows() {
        copy.set_window(name, Some(*window));
    }
    for (id, session) in table.sessions().iter() {
        copy.restore_session(*id, session.clone());
    }
    for kept in table.keys().iter() {
        copy.restore_key(kept);
    }
    let nodes = table.nodes().iter().map(|(id, node)| (*id, node.clone()));
    copy.restore_nodes(table.nodes().next(), nodes);
    copy
}

/// Applies the command to the model. Returns the granted values, or the index of the rejected part.
fn expected(model: &mut Model, command: &Command) -> Result<Vec<Vec<u64>>, usize> {
    let done = |done: bool| if done { Ok(Vec::new()) } else { Err(0) };
    match command {
        Command::Create { sequence, settings } => done(model.create(sequence.as_str(), *settings)),
        Command::Advance { sequence, to } => done(model.advance(sequence.as_str(), *to)),
        Command::Alter { sequence, changes } => done(model.alter(sequence.as_str(), changes)),
        Command::Retire { sequence } => done(model.retire(sequence.as_str())),
        Command::Grant { sequence, count } => {
            let values = model.grant(sequence.as_str(), count.get());
            values.map(|values| vec![values]).ok_or(0)
        }
        Command::Reserve { sequence, count } => {
            let values = model.reserve(sequence.as_str(), count.get());
            values.map(|values| vec![values]).ok_or(0)
        }
        Command::GrantAll { parts, create } => model.grant_all(parts, *create),
        Command::Import { parts } => done(parts.iter().all(|part| model.import(part))),
        Command::OpenSession { .. }
        | Command::Admit { .. }
        | Command::RaiseLevel { .. }
        | Command::Token(_)
        | Command::GrantWithToken { .. }
        | Command::GrantAllWithToken { .. }
        | Command::GrantAllKeyed { .. }
        | Command::GrantFromWindows { .. }
        | Command::FinishRestore
        | Command::LimitNames { .. }
        | Command::CreateWithToken { .. }
        | Command::Widen { .. }
        | Command::Purge { .. }
        | Command::Clock { .. }
        | Command::CreateTimeBased { .. }
        | Command::MakeTimeBased { .. }
        | Command::AdvanceKeyed { .. } => Ok(Vec::new()),
    }
}

/// Converts an outcome to the form that `expected` returns.
fn actual(outcome: &Outcome) -> Result<Vec<Vec<u64>>, usize> {
    match outcome {
        Outcome::Granted(grant) => Ok(vec![values(grant.range)]),
        Outcome::Reserved(reserved) => Ok(vec![values(reserved.range)]),
        Outcome::GrantedAll { grants } => {
            Ok(grants.iter().map(|grant| values(grant.range)).collect())
        }
        Outcome::Created { .. }
        | Outcome::Advanced { .. }
        | Outcome::Altered { .. }
        | Outcome::Retired { .. }
        | Outcome::Opened { .. }
        | Outcome::Admitted { .. }
        | Outcome::LevelRaised { .. }
        | Outcome::RestoreFinished { .. }
        | Outcome::NamesLimited(_)
        | Outcome::Purged { .. }
        | Outcome::TokensChanged
        | Outcome::ClockSet
        | Outcome::Replayed { .. } => Ok(Vec::new()),
        Outcome::Imported { parts } => match parts[..] {
            [ImportOutcome::Done { .. }] => Ok(Vec::new()),
            _ => Err(0),
        },
        Outcome::Refused(_) => Err(0),
        Outcome::RefusedAt { position, .. } => Err(usize::try_from(*position).unwrap()),
    }
}

/// Returns the names that a command leases from, in the order of its grants.
fn requested(command: &Command) -> Vec<SequenceName> {
    match command {
        Command::Grant { sequence, .. } | Command::Reserve { sequence, .. } => {
            vec![sequence.clone()]
        }
        Command::GrantAll { parts, .. } => parts.iter().map(|part| part.sequence.clone()).collect(),
        _ => Vec::new(),
    }
}

proptest! {
    #[test]
    fn table_agrees_with_reference_model(commands in commands()) {
        let mut table = Table::default();
        let mut model = Model::default();
        let mut last: BTreeMap<SequenceName, u64> = BTreeMap::new();

        for command in commands {
            let before = table.clone();
            let outcome = run(&mut table, vec![command.clone()]).remove(0);

            let grants = actual(&outcome);
            prop_assert_eq!(&grants, &expected(&mut model, &command), "{:?}", command);
            if grants.is_err() {
                prop_assert_eq!(&table, &before, "I5: {:?}", command);
                prop_assert_eq!(table.state_hash(), before.state_hash());
            }
            for (name, values) in requested(&command).into_iter().zip(grants.unwrap_or_default()) {
                for value in values {
                    let previous = last.insert(name.clone(), value);
                    prop_assert!(previous < Some(value), "I1: {} of {}", value, name);
                }
            }
        }
    }

    // The resulting state must not depend on how commands are split into entries and batches
    // (determinism, I8).
    #[test]
    fn state_is_independent_of_batch_boundaries(commands in commands(), cut in 1..7_usize) {
        let mut whole = Table::default();
        let mut parts = Table::default();

        let at_once = outcomes(whole.apply(at(7), &[batch(commands.clone())])).concat();
        let in_parts: Vec<Outcome> = commands
            .chunks(cut)
            .flat_map(|part| outcomes(parts.apply(at(7), &[batch(part.to_vec())])).concat())
            .collect();

        prop_assert_eq!(at_once, in_parts);
        prop_assert_eq!(whole.state_hash(), parts.state_hash(), "I8: the hash of {:?}", whole);
        prop_assert_eq!(whole, parts);
    }

    #[test]
    fn incremental_hash_equals_recomputed_hash(
        entries in prop::collection::vec(commands(), 1..6),
    ) {
        let mut table = Table::default();
        let mut same = Table::default();

        for (index, commands) in (1..).zip(entries) {
            let batch = [batch(commands)];
            table.apply(at(index), &batch);
            same.apply(at(index), &batch);

            let whole = rebuilt(&table);
            let message = "I8: the incremental hash differs from the full hash of the table";
            prop_assert_eq!(table.state_hash(), whole.state_hash(), "{}: {:?}", message, table);
            prop_assert_eq!(&table, &whole);
            prop_assert_eq!(table.state_hash(), same.state_hash(), "I8: the same entries must produce the same state");
        }
    }
}
