use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::*;
use crate::cli::screen::Colours;
use crate::wire::{MemberBody, MemberDisk, MemberRole, Number};

fn member(id: u64, role: MemberRole) -> MemberBody {
    MemberBody {
        reachable: Some(true),
        lag: Some(0),
        sync_ms: Some(0.5 * id as f64),
        grants_per_second: Some(1_100),
        disk: Some(MemberDisk::Fit),
        version: Some("0.1.0".to_owned()),
        ..MemberBody::unknown(id, role)
    }
}

fn sequence(name: &str, used_ratio: f64) -> SequenceBody {
    SequenceBody {
        sequence: name.parse().unwrap(),
        start: Number::from(1),
        increment: Number::from(1),
        max_value: Number::from(1_000),
        cache: 0,
        max_lease: 1_000,
        high: Some(Number::from(900)),
        next: Some(Number::from(901)),
        remaining: Number::from(100),
        used_ratio,
        ids_per_second: None,
        exhausted_in_seconds: None,
        retired: false,
        index: Some(7),
    }
}

fn look() -> Look {
    Look {
        cluster: ClusterBody {
            cluster: "8c1f7e2a".to_owned(),
            epoch: 1,
            node: 1,
            leader: Some(2),
            term: 7,
            members: vec![
                member(1, MemberRole::Follower),
                member(2, MemberRole::Leader),
                member(3, MemberRole::Follower),
            ],
            tolerates_loss_of: Some(1),
            feature_level: 1,
        },
        sequences: vec![
            SequenceBody {
                exhausted_in_seconds: Some(500_000),
                ..sequence("orders", 0.9)
            },
            sequence("photos", 0.0123),
        ],
    }
}

/// What stands on a terminal of 80 columns.
fn shown(seen: &Seen) -> String {
    let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
    let draw = |frame: &mut ratatui::Frame<'_>| draw::draw(frame, seen, Colours::None);
    terminal.draw(draw).unwrap();
    let buffer = terminal.backend().buffer();
    let rows = buffer.content().chunks(80);
    let rows = rows.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
    rows.map(|row| format!("{}\n", row.trim_end())).collect()
}

#[test]
fn who_leads_what_may_be_lost_and_what_is_fullest_stand_on_one_screen() {
    let seen = Seen {
        look: Some(look()),
        ..Seen::default()
    };

    let shown = shown(&seen);
    let lines: Vec<String> = shown.lines().map(words).collect();
    assert_eq!(
        lines[..5],
        [
            "highwater top cluster 8c1f7e2a, seen by node 1",
            "Node 2 leads, term 7.",
            "One node may be lost now: 3 of 3 voters answer.",
            "orders ends first, in 5 days: 90.00 % used.",
            "The disks are well. The slowest sync takes 1.5 ms, at node 3.",
        ]
    );
    assert_eq!(lines[8], "2 leader 0 ok 1.0 ms 1100 - 127.0.0.1:7102");
    assert_eq!(lines[12], "orders 5 days 90.00 % - 100", "{shown}");
}

/// A line without what only makes columns.
fn words(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn what_is_wrong_is_said_in_words() {
    let mut look = look();
    let cluster = &mut look.cluster;
    cluster.tolerates_loss_of = Some(0);
    cluster.members[2].reachable = Some(false);
    cluster.members[0].disk = Some(MemberDisk::Stuck);
    let seen = Seen {
        look: Some(look),
        trouble: Some("no node serves this".to_owned()),
        ..Seen::default()
    };

    let shown = shown(&seen);

    for text in [
        "what follows is old: no node serves this",
        "No node may be lost now: 2 of 3 voters answer.",
        "Look at the disk of node 1.",
        "3    no answer",
    ] {
        assert!(shown.contains(text), "{shown}");
    }
}

#[test]
fn a_slow_disk_is_not_called_well() {
    let (mut seen, mut look) = (Seen::default(), look());
    look.cluster.members[1].sync_ms = Some(100.0);
    seen.add(look);

    let lines: Vec<String> = shown(&seen).lines().map(words).collect();

    assert_eq!(lines[4], "The disk of node 2 is slow: a sync takes 100 ms.");
    assert!(lines[8].starts_with("2 leader 0 slow "), "{}", lines[8]);
}

#[test]
fn charts_have_a_column_for_each_of_the_last_looks() {
    let mut seen = Seen::default();
    for rate in std::iter::repeat_n(0, LOADS_MAX).chain([100, 400]) {
        let mut look = look();
        for member in &mut look.cluster.members {
            member.grants_per_second = Some(rate);
        }
        seen.add(look);
    }

    let lines: Vec<String> = shown(&seen).lines().map(words).collect();

    assert_eq!(seen.loads.len(), LOADS_MAX);
    assert!(lines[19].starts_with("grants/s: 1200 "), "{lines:#?}");
    assert_eq!(lines[20..22], ["█", "▄█"]);
}

#[test]
fn an_event_is_told_with_its_facts_and_other_lines_of_a_stream_are_not() {
    let event =
        r#"data: {"at":"2026-03-01T09:30:00.12Z","event":"member_left","node":2,"why":null}"#;

    let told = [event, "id: 17-1", ":", "", "data: {"].map(events::in_words);

    let told: Vec<String> = told.into_iter().flatten().collect();
    assert_eq!(told, ["2026-03-01 09:30:00  member left  node=2"]);
}

#[test]
fn what_ends_first_stands_first_and_then_what_is_fullest() {
    let within = |name, used_ratio, seconds| SequenceBody {
        exhausted_in_seconds: seconds,
        ..sequence(name, used_ratio)
    };
    let retired = SequenceBody {
        retired: true,
        ..sequence("old", 1.0)
    };
    let ended = SequenceBody {
        next: None,
        ..sequence("ended", 1.0)
    };
    let known = [
        within("soon", 0.1, Some(9)),
        within("still", 0.2, None),
        within("fuller", 0.3, None),
        within("soon", 0.1, Some(7)),
        retired,
        ended,
        within("sooner", 0.1, Some(8)),
    ];

    let names = ending(known.into_iter());

    let names: Vec<&str> = names.iter().map(|one| one.sequence.as_str()).collect();
    assert_eq!(names, ["ended", "soon", "sooner", "fuller", "still"]);
}

#[test]
fn q_escape_and_an_interrupt_end_it_and_other_keys_do_not() {
    let key = |code| KeyEvent::new(code, KeyModifiers::NONE);
    let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);

    assert!(ends(key(KeyCode::Char('q'))) && ends(key(KeyCode::Esc)) && ends(interrupt));
    assert!(!ends(key(KeyCode::Char('c'))) && !ends(key(KeyCode::Up)));
}
