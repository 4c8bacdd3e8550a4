//! Tests of the checker on histories with injected faults. `reference` also compares it with a
//! brute-force checker on random histories.

mod large;
mod reference;
mod witness;

use highwater_common::sequence::{RangeCount, SequenceName};

use super::*;

/// Returns a lease line for worker `w`, node 1 and sequence `s`.
fn line(sent_ns: u64, received_ns: u64, count: u64, outcome: LeaseOutcome) -> Line {
    Line {
        worker: "w".to_owned(),
        node: Some(1),
        sequence: "s".parse().unwrap(),
        sent_ns,
        received_ns,
        operation: Operation::Lease {
            count: RangeCount::try_from(count).unwrap(),
            key: None,
            outcome,
        },
    }
}

fn grant(times: (u64, u64), first: u64, last: u64) -> Line {
    stepped(times, (first, last), 1)
}

fn stepped((sent_ns, received_ns): (u64, u64), (first, last): (u64, u64), increment: u64) -> Line {
    let outcome = LeaseOutcome::Granted {
        first,
        last,
        increment,
    };
    let count = (last - first) / increment + 1;
    line(sent_ns, received_ns, count, outcome)
}

fn unknown((sent_ns, received_ns): (u64, u64), count: u64) -> Line {
    line(sent_ns, received_ns, count, LeaseOutcome::Unknown)
}

fn keyed(mut line: Line, name: &str) -> Line {
    if let Operation::Lease { key, .. } = &mut line.operation {
        *key = Some(name.to_owned());
    }
    line
}

fn operation((sent_ns, received_ns): (u64, u64), operation: Operation) -> Line {
    Line {
        operation,
        ..grant((sent_ns, received_ns), 1, 1)
    }
}

fn read(times: (u64, u64), high: u64) -> Line {
    let high = Some(high);
    let mark = Mark {
        high,
        ..Mark::default()
    };
    operation(times, Operation::Read(mark))
}

fn final_read(times: (u64, u64), high: u64) -> Line {
    let high = Some(high);
    let mark = Mark {
        high,
        ..Mark::default()
    };
    operation(times, Operation::FinalRead(mark))
}

/// Returns a read from before the first grant.
fn empty_read(times: (u64, u64), start: u64) -> Line {
    let start = Some(start);
    let mark = Mark {
        start,
        ..Mark::default()
    };
    operation(times, Operation::Read(mark))
}

fn advance(times: (u64, u64), to: u64, previous: Option<u64>, high: u64) -> Line {
    let outcome = AdvanceOutcome::Advanced { previous, high };
    operation(times, Operation::Advance { to, outcome })
}

fn unknown_advance(times: (u64, u64), to: u64) -> Line {
    let outcome = AdvanceOutcome::Unknown;
    operation(times, Operation::Advance { to, outcome })
}

fn text(lines: &[Line]) -> String {
    lines.iter().map(|line| line.to_json() + "\n").collect()
}

fn check_by(gap_rule: GapRule, lines: &[Line]) -> Report {
    let checker = Checker::new(gap_rule).source(Source::text("h", text(lines)));
    checker.check().unwrap()
}

fn check(lines: &[Line]) -> Report {
    check_by(GapRule::MustBeExplained, lines)
}

/// Returns the kind and the witness line numbers of each violation.
fn reported(report: &Report) -> Vec<(ViolationKind, Vec<u64>)> {
    report
        .violations
        .iter()
        .map(|violation| {
            let numbers = violation.witnesses.iter().map(|witness| witness.number);
            (violation.kind, numbers.collect())
        })
        .collect()
}

#[test]
fn concurrent_adjacent_grants_are_valid_in_any_order() {
    let report = check(&[
        grant((1, 9), 4, 6),
        grant((2, 8), 1, 3),
        grant((9, 12), 7, 7),
    ]);

    assert_eq!(report.verdict(), Verdict::Holds);
    assert_eq!((report.grants, report.gaps), (3, 0));
}

#[test]
fn overlap_is_reported_with_two_lines() {
    let report = check(&[
        grant((1, 9), 1, 10),
        grant((1, 9), 11, 12),
        grant((2, 9), 10, 10),
        grant((2, 9), 13, 13),
    ]);

    assert_eq!(report.verdict(), Verdict::Violated);
    assert_eq!(report.overlaps, 1);
    assert_eq!(reported(&report), [(ViolationKind::Overlap, vec![1, 3])]);
    assert_eq!(
        report.violations[0].to_string(),
        "I1: two grants of s overlap (1 in total)\n  \
         h:1 {\"v\":1,\"worker\":\"w\",\"node\":1,\"sequence\":\"s\",\"count\":10,\"key\":null,\"sent_ns\":1,\
         \"received_ns\":9,\"outcome\":\"granted\",\"first\":1,\"last\":10,\"increment\":1}\n  \
         h:3 {\"v\":1,\"worker\":\"w\",\"node\":1,\"sequence\":\"s\",\"count\":1,\"key\":null,\"sent_ns\":2,\
         \"received_ns\":9,\"outcome\":\"granted\",\"first\":10,\"last\":10,\"increment\":1}"
    );
}

#[test]
fn nested_ranges_overlap() {
    let report = check(&[
        grant((1, 9), 1, 100),
        grant((1, 9), 2, 3),
        grant((1, 9), 50, 60),
    ]);

    assert_eq!(report.overlaps, 2);
}

#[test]
fn duplicate_range_is_an_overlap() {
    let report = check(&[grant((1, 2), 1, 3), grant((1, 2), 1, 3)]);

    assert_eq!(report.overlaps, 1);
    assert_eq!(report.order_violations, 0);
}

#[test]
fn report_counts_all_violations_and_lists_100() {
    let overlaps = (0..150).flat_map(|number| {
        let sequence: SequenceName = format!("s{number}").parse().unwrap();
        let twice = Line {
            sequence,
            ..grant((1, 2), 1, 3)
        };
        [twice.clone(), twice]
    });

    let report = check(&overlaps.collect::<Vec<_>>());

    assert_eq!(report.overlaps, 150);
    assert_eq!(report.violations.len(), 100);
}

#[test]
fn witness_is_the_earliest_violation() {
    let report = check(&[
        grant((1, 90), 1, 2),
        grant((1, 91), 2, 3),
        grant((1, 30), 11, 12),
        grant((1, 31), 12, 13),
    ]);

    assert_eq!(report.overlaps, 2);
    assert_eq!(report.violations[0].witnesses[0].number, 3);
    assert_eq!(report.violations[0].witnesses[1].number, 4);
}

#[test]
fn sequences_are_checked_independently() {
    let other = Line {
        sequence: "t".parse().unwrap(),
        ..grant((3, 4), 1, 3)
    };

    let report = check(&[grant((1, 2), 1, 3), other]);

    assert_eq!(report.verdict(), Verdict::Holds);
    assert_eq!(report.sequences, 2);
}

#[test]
fn later_request_with_lower_range_violates_order() {
    let report = check(&[grant((1, 2), 4, 6), grant((3, 4), 1, 3)]);

    assert_eq!(report.verdict(), Verdict::Violated);
    assert_eq!((report.overlaps, report.order_violations), (0, 1));
    assert_eq!(reported(&report), [(ViolationKind::Order, vec![1, 2])]);
    assert!(
        report.violations[0]
            .text
            .starts_with("I2: a grant of s is not above a grant that completed before it started")
    );
}

#[test]
fn equal_timestamps_are_concurrent() {
    let report = check(&[grant((1, 3), 4, 6), grant((3, 4), 1, 3)]);

    assert_eq!(report.verdict(), Verdict::Holds);
}

#[test]
fn gap_without_unknown_request_is_a_lost_grant() {
    let report = check(&[grant((1, 2), 1, 3), grant((3, 4), 7, 8)]);

    assert_eq!(report.verdict(), Verdict::Violated);
    assert_eq!((report.gaps, report.gaps_unexplained), (1, 1));
    assert_eq!(reported(&report), [(ViolationKind::Gap, vec![1, 2])]);
    assert!(
        report.violations[0]
            .text
            .contains("no worker received ids 4 to 6 of s")
    );
}

#[test]
fn rejected_request_explains_no_gap() {
    let refused = line(1, 2, 3, LeaseOutcome::NotApplied);

    let report = check(&[grant((1, 2), 1, 3), refused, grant((3, 4), 7, 8)]);

    assert_eq!((report.not_applied, report.gaps_unexplained), (1, 1));
}

#[test]
fn unknown_requests_with_matching_counts_explain_a_gap() {
    let history = |counts: [u64; 2]| {
        check(&[
            grant((1, 2), 1, 3),
            unknown((1, 9), counts[0]),
            unknown((1, 9), counts[1]),
            grant((3, 4), 7, 8),
        ])
    };

    assert_eq!(history([1, 2]).verdict(), Verdict::Holds);
    assert_eq!(history([5, 3]).verdict(), Verdict::Holds);
    assert_eq!(history([2, 2]).verdict(), Verdict::Violated);
}

#[test]
fn request_sent_after_higher_grant_explains_no_lower_gap() {
    let before = check(&[grant((1, 2), 1, 3), unknown((4, 9), 3), grant((3, 4), 7, 8)]);
    let after = check(&[grant((1, 2), 1, 3), unknown((5, 9), 3), grant((3, 4), 7, 8)]);

    assert_eq!(before.verdict(), Verdict::Holds);
    assert_eq!(after.verdict(), Verdict::Violated);
}

#[test]
fn allowed_gaps_are_counted_but_valid() {
    let lines = [grant((1, 2), 1, 3), grant((3, 4), 7, 8)];

    let report = check_by(GapRule::Allowed, &lines);

    assert_eq!(report.verdict(), Verdict::Holds);
    assert_eq!((report.gaps, report.gaps_unexplained), (1, 0));
    assert_eq!(report.violations, []);
}

#[test]
fn initial_and_final_reads_reveal_gaps_at_both_ends() {
    let first = empty_read((0, 0), 1);
    let only = grant((1, 2), 3, 4);
    assert_eq!(check(std::slice::from_ref(&only)).verdict(), Verdict::Holds);

    let report = check(&[first, only, final_read((3, 4), 6)]);

    assert_eq!((report.gaps, report.gaps_unexplained), (2, 2));
    assert_eq!(reported(&report), [(ViolationKind::Gap, vec![1, 2])]);
}

#[test]
fn grant_below_start_is_malformed() {
    let report = check(&[
        empty_read((0, 0), 5),
        grant((1, 2), 3, 4),
        grant((3, 4), 5, 6),
    ]);

    assert_eq!(report.malformed, 1);
    assert_eq!(reported(&report), [(ViolationKind::Malformed, vec![1, 2])]);
}

#[test]
fn final_mark_at_highest_grant_is_valid() {
    let report = check(&[
        grant((1, 2), 1, 3),
        grant((3, 4), 4, 6),
        final_read((5, 6), 6),
    ]);

    assert_eq!(report.verdict(), Verdict::Holds);
    assert_eq!((report.grants, report.reads), (2, 1));
}

#[test]
fn acknowledged_grant_above_final_mark_is_lost() {
    let report = check(&[
        grant((1, 2), 1, 3),
        grant((3, 4), 4, 6),
        final_read((5, 6), 3),
    ]);

    assert_eq!(report.lost, 1);
    assert_eq!(reported(&report), [(ViolationKind::Lost, vec![2, 3])]);
}

#[test]
fn read_below_acknowledged_grant_is_stale() {
    let history = |sent| check(&[grant((1, 2), 1, 3), grant((3, 4), 4, 6), read((sent, 9), 3)]);

    assert_eq!(history(4).verdict(), Verdict::Holds);
    let stale = history(5);
    assert_eq!(stale.read_violations, 1);
    assert_eq!(reported(&stale), [(ViolationKind::Read, vec![2, 3])]);
    assert!(
        stale.violations[0]
            .text
            .starts_with("I6: a read of s is below a write that completed before it started")
    );
}

#[test]
fn sequential_reads_must_be_monotonic() {
    let report = check(&[
        grant((1, 9), 1, 3),
        grant((1, 9), 4, 6),
        read((2, 3), 6),
        read((4, 5), 3),
    ]);

    assert_eq!(report.read_violations, 1);
    assert_eq!(reported(&report), [(ViolationKind::Read, vec![3, 4])]);
}

#[test]
fn grant_must_be_above_an_earlier_read() {
    let history = |received| {
        check(&[
            grant((1, 9), 1, 3),
            read((2, received), 3),
            grant((5, 9), 4, 6),
            grant((5, 9), 7, 7),
        ])
    };
    assert_eq!(history(4).verdict(), Verdict::Holds);

    let shown_before = |high| {
        check(&[
            grant((1, 9), 1, 3),
            read((2, 4), high),
            grant((5, 9), 4, 6),
            grant((1, 9), 7, 7),
        ])
    };

    assert_eq!(shown_before(3).verdict(), Verdict::Holds);
    let late = shown_before(6);
    assert_eq!(reported(&late), [(ViolationKind::Read, vec![2, 3])]);
}

#[test]
fn read_inside_a_range_is_a_violation() {
    let history = |high| check(&[grant((1, 9), 1, 3), read((1, 9), high), grant((1, 9), 4, 6)]);

    assert_eq!(history(3).verdict(), Verdict::Holds);
    let torn = history(5);
    assert_eq!(reported(&torn), [(ViolationKind::Read, vec![2, 3])]);
    assert!(
        torn.violations[0]
            .text
            .starts_with("I6: a read of s returned a mark inside a granted range")
    );
}

#[test]
fn read_splits_a_gap() {
    let history = |high| {
        check(&[
            grant((1, 2), 1, 3),
            unknown((1, 9), 2),
            unknown((1, 9), 3),
            read((3, 9), high),
            grant((3, 9), 9, 9),
        ])
    };

    assert_eq!(history(5).verdict(), Verdict::Holds);
    assert_eq!(history(6).verdict(), Verdict::Holds);
    assert_eq!(history(7).gaps_unexplained, 2);
}

#[test]
fn request_sent_after_read_explains_no_lower_gap() {
    let history = |sent| {
        check(&[
            grant((1, 2), 1, 3),
            read((3, 4), 4),
            unknown((sent, 9), 1),
            grant((6, 9), 5, 5),
        ])
    };

    assert_eq!(history(4).verdict(), Verdict::Holds);
    assert_eq!(history(5).gaps_unexplained, 1);
}

#[test]
fn only_an_advance_explains_an_off_lattice_mark() {
    let history = |more: Line| {
        check(&[
            stepped((1, 2), (5, 15), 10),
            more,
            read((5, 6), 20),
            stepped((7, 8), (25, 25), 10),
        ])
    };

    assert_eq!(
        history(advance((3, 4), 20, Some(15), 20)).verdict(),
        Verdict::Holds
    );
    assert_eq!(
        history(unknown_advance((3, 9), 20)).verdict(),
        Verdict::Holds
    );
    let anonymous = history(unknown((3, 9), 1));
    assert_eq!(reported(&anonymous), [(ViolationKind::Read, vec![1, 3])]);
}

#[test]
fn ids_skipped_by_advance_are_neither_gap_nor_grantable() {
    let history = |first| {
        check(&[
            grant((1, 2), 1, 3),
            advance((3, 4), 100, Some(3), 100),
            grant((5, 6), first, first),
        ])
    };

    assert_eq!(history(101).verdict(), Verdict::Holds);
    assert_eq!((history(101).gaps, history(101).advances), (0, 1));
    let passed_over = history(100);
    assert_eq!(passed_over.overlaps, 1);
    assert_eq!(passed_over.order_violations, 1);
    assert_eq!(history(102).gaps_unexplained, 1);
}

#[test]
fn advance_must_observe_the_acknowledged_mark() {
    let report = check(&[grant((1, 2), 1, 3), advance((3, 4), 100, None, 100)]);

    assert_eq!(report.overlaps, 1);
    assert_eq!(report.read_violations, 1);
}

#[test]
fn no_op_advance_is_checked_as_a_read() {
    let history = |high| check(&[grant((1, 2), 1, 3), advance((3, 4), 2, Some(high), high)]);

    assert_eq!(history(3).verdict(), Verdict::Holds);
    assert_eq!(reported(&history(2)), [(ViolationKind::Read, vec![1, 2])]);
}

#[test]
fn advance_may_round_its_target_up_by_less_than_an_increment() {
    let history = |to| {
        check(&[
            stepped((1, 2), (5, 15), 10),
            advance((3, 4), to, Some(15), 35),
        ])
    };

    assert_eq!(history(26).verdict(), Verdict::Holds);
    assert_eq!(
        reported(&history(25)),
        [(ViolationKind::Malformed, vec![1, 2])]
    );
}

#[test]
fn advance_to_wrong_mark_is_malformed() {
    let report = check(&[advance((1, 2), 100, Some(3), 99)]);

    assert_eq!(reported(&report), [(ViolationKind::Malformed, vec![1])]);
}

#[test]
fn unknown_advance_into_a_gap_leaves_it_undecided() {
    let history = |to| {
        check(&[
            grant((1, 2), 1, 3),
            unknown_advance((1, 2), to),
            grant((3, 4), 7, 8),
        ])
    };

    for (to, undecided, unexplained) in [(3, 0, 1), (4, 1, 0), (6, 1, 0), (7, 0, 1)] {
        let report = history(to);
        let found = (report.gaps_undecided, report.gaps_unexplained);
        assert_eq!(found, (undecided, unexplained), "{to}");
    }
}

#[test]
fn gaps_are_allowed_only_in_the_cached_sequence() {
    let of = |sequence: &str, line: Line| Line {
        sequence: sequence.parse().unwrap(),
        ..line
    };
    let mark = Mark {
        high: Some(100),
        start: None,
        cached: true,
    };
    let reported = operation((3, 4), Operation::Read(mark));
    let lines = [
        of("p", grant((1, 2), 1, 3)),
        of("p", grant((5, 6), 7, 8)),
        of("q", grant((1, 2), 1, 3)),
        of("q", grant((5, 6), 7, 8)),
        of("q", reported),
    ];

    let report = check(&lines);

    assert_eq!(violated_sequences(&report), ["p"]);
    assert_eq!((report.gaps, report.gaps_unexplained), (2, 1));
}

#[test]
fn time_based_sequence_may_skip_ids_but_not_repeat_or_reorder_them() {
    let violations = |time: bool, second: u64| {
        let first_read = read((3, 4), 5_000).to_json();
        let first_read = first_read.replace('}', &format!(",\"time\":{time}}}"));
        let report = check(&[
            grant((1, 2), 5_000, 5_000),
            Line::parse(&first_read).unwrap(),
            grant((5, 6), second, second),
        ]);
        let repeats = report.overlaps;
        let reorderings = report.order_violations;
        (report.gaps_unexplained, repeats, reorderings)
    };

    assert_eq!(violations(false, 9_000), (1, 0, 0));
    assert_eq!(violations(true, 9_000), (0, 0, 0));
    assert_eq!(violations(true, 5_000), (0, 1, 1));
    assert_eq!(violations(true, 1_000), (0, 0, 1));
}

fn violated_sequences(report: &Report) -> Vec<&str> {
    let violations = report.violations.iter();
    violations.map(|found| found.sequence.as_str()).collect()
}

#[test]
fn cached_mark_may_lead_but_not_trail_grants() {
    let history = |high| {
        check_by(
            GapRule::Allowed,
            &[grant((1, 2), 1, 3), read((3, 4), high), grant((5, 6), 4, 6)],
        )
    };

    assert_eq!(history(1_000).verdict(), Verdict::Holds);
    assert_eq!(history(2).read_violations, 1);
}

#[test]
fn grant_with_wrong_count_is_malformed() {
    let mut wrong = grant((3, 4), 4, 6);
    if let Operation::Lease { count, .. } = &mut wrong.operation {
        *count = RangeCount::constant(2);
    }

    let report = check(&[grant((1, 2), 1, 3), wrong]);

    assert_eq!(report.verdict(), Verdict::Violated);
    assert_eq!(report.malformed, 1);
    assert_eq!(reported(&report), [(ViolationKind::Malformed, vec![2])]);
}

#[test]
fn grants_off_the_lattice_are_malformed() {
    let good = stepped((1, 2), (5, 25), 10);
    for bad in [
        stepped((3, 4), (36, 46), 10),
        stepped((3, 4), (35, 36), 1),
        line(
            3,
            4,
            1,
            LeaseOutcome::Granted {
                first: 35,
                last: 35,
                increment: 0,
            },
        ),
        line(
            3,
            4,
            2,
            LeaseOutcome::Granted {
                first: 45,
                last: 35,
                increment: 10,
            },
        ),
    ] {
        let report = check(&[good.clone(), bad]);

        assert_eq!(report.malformed, 1, "{report:?}");
    }
    assert_eq!(
        check(&[good, stepped((3, 4), (35, 45), 10)]).verdict(),
        Verdict::Holds
    );
}

// Idempotency keys are sorted by a hash that is seeded differently in each run.
#[test]
fn witness_of_simultaneous_violations_is_deterministic() {
    let lines = [
        stepped((1, 2), (5, 25), 10),
        keyed(grant((3, 9), 36, 36), "a"),
        keyed(grant((4, 9), 37, 37), "b"),
    ];

    for _ in 0..32 {
        let reported = reported(&check(&lines));

        assert_eq!(reported, [(ViolationKind::Malformed, vec![1, 2])]);
    }
}

#[test]
fn gap_size_accounts_for_increment() {
    let report = check(&[
        stepped((1, 2), (5, 25), 10),
        unknown((1, 9), 2),
        stepped((3, 4), (55, 55), 10),
    ]);

    assert_eq!(report.verdict(), Verdict::Holds);
    assert_eq!(report.gaps, 1);
}

#[test]
fn keyed_replay_is_one_grant() {
    let report = check(&[
        keyed(unknown((1, 2), 3), "k"),
        keyed(grant((3, 4), 1, 3), "k"),
        grant((5, 6), 4, 4),
        keyed(grant((7, 8), 1, 3), "k"),
    ]);

    assert_eq!(report.verdict(), Verdict::Holds);
}

#[test]
fn keyed_grant_may_belong_to_any_attempt() {
    let report = check(&[
        keyed(unknown((1, 10), 1), "k"),
        grant((3, 4), 2, 2),
        keyed(grant((11, 12), 1, 1), "k"),
    ]);

    assert_eq!(report.verdict(), Verdict::Holds);
}

#[test]
fn attempt_resolved_by_keyed_retry_explains_no_gap() {
    let report = check(&[
        keyed(unknown((1, 2), 3), "k"),
        keyed(grant((3, 4), 1, 3), "k"),
        grant((5, 6), 7, 7),
    ]);

    assert_eq!(report.gaps_unexplained, 1);
}

#[test]
fn keyed_retry_may_return_range_of_first_attempt() {
    // The first attempt was granted 1..=3, but its response was lost. Another lease completed
    // before the retry was sent.
    let report = check(&[
        keyed(unknown((1, 2), 3), "k"),
        grant((2, 3), 4, 6),
        keyed(grant((4, 5), 1, 3), "k"),
    ]);

    assert_eq!(report.verdict(), Verdict::Holds, "{report:#?}");
    assert_eq!((report.grants, report.replays), (2, 0));
}

#[test]
fn same_key_with_different_count_is_a_separate_request() {
    let report = check(&[
        keyed(unknown((1, 2), 2), "k"),
        grant((2, 3), 4, 6),
        keyed(grant((4, 5), 1, 3), "k"),
    ]);

    // Only the request for 2 ids was sent before the grant of 4..=6 completed.
    assert_eq!(report.order_violations, 1);
}

#[test]
fn two_ranges_for_one_key_conflict_within_the_window() {
    const MINUTE: u64 = 60_000_000_000;
    let history = |sent, received, count: u64| {
        check(&[
            keyed(grant((1, 2), 1, 3), "k"),
            keyed(grant((sent, received), 4, 3 + count), "k"),
        ])
    };

    for count in [1, 3_u64] {
        let inside: Report = history(10 * MINUTE - 1, 10 * MINUTE + 1, count);
        assert_eq!(inside.key_conflicts, 1);
        assert_eq!(reported(&inside), [(ViolationKind::Key, vec![1, 2])]);
        // The second request may have been applied after the key expired.
        let outside = history(10 * MINUTE, 10 * MINUTE + 2, count);
        assert_eq!(outside.verdict(), Verdict::Holds);
    }
}

#[test]
fn keys_are_scoped_by_sequence_not_by_worker() {
    let elsewhere = Line {
        sequence: "t".parse().unwrap(),
        ..keyed(grant((3, 4), 4, 6), "k")
    };
    let other_worker = Line {
        worker: "x".to_owned(),
        node: Some(2),
        ..keyed(grant((3, 4), 4, 6), "k")
    };
    let first = keyed(grant((1, 2), 1, 3), "k");

    assert_eq!(check(&[first.clone(), elsewhere]).key_conflicts, 0);
    assert_eq!(check(&[first, other_worker]).key_conflicts, 1);
}

#[test]
fn gap_is_detected_between_u64_limits() {
    let report = check(&[
        grant((1, 2), 0, 0),
        unknown((1, 9), 5),
        grant((3, 4), u64::MAX, u64::MAX),
    ]);

    assert_eq!((report.gaps, report.gaps_unexplained), (1, 1));
    assert_eq!(report.overlaps, 0);
}
