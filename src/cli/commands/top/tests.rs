use highwater_common::health::{Members, judge};
use highwater_common::wire::{
    ClusterBody, HostWarningBody, MemberBody, MemberDisk, MemberRatesBody, MemberRole, Number,
    RestoreBody, SequenceBody,
};
use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::*;
use crate::cli::commands::cluster::members_table;
use crate::cli::screen::{Colours, fit};

fn member(id: u64, role: MemberRole) -> MemberBody {
    MemberBody {
        reachable: Some(true),
        lag: Some(0),
        sync_ms: Some(0.5 * id as f64),
        disk: Some(MemberDisk::Fit),
        version: Some("0.1.0".to_owned()),
        ..MemberBody::unknown(id, role)
    }
}

/// Returns the rates of nodes 1 to 3.
fn rates(grants_per_second: [f64; 3]) -> Vec<MemberRatesBody> {
    let bodies = (1..)
        .zip(grants_per_second)
        .map(|(node, rate)| MemberRatesBody {
            node,
            exact_grants_per_second: rate,
            lease_errors_per_second: 0.0,
        });
    bodies.collect()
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
        time: None,
        ahead_ms: None,
    }
}

fn sample() -> Sample {
    Sample {
        status: ClusterBody {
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
            rates: rates([1_100.0; 3]),
            tolerates_loss_of: Some(1),
            feature_level: 1,
            ..ClusterBody::default()
        },
        sequences: vec![
            SequenceBody {
                exhausted_in_seconds: Some(500_000),
                ..sequence("orders", 0.9)
            },
            sequence("photos", 0.0123),
        ],
        estimates_pending: false,
    }
}

/// Renders the dashboard at 80x24 and returns its text.
fn shown(dashboard: &Dashboard) -> String {
    render(dashboard, 80)
}

fn render(dashboard: &Dashboard, width: u16) -> String {
    // The tests change a status, so its verdict is added last.
    let dashboard = &mut dashboard.clone();
    if let Some(Sample { status, .. }) = &mut dashboard.sample {
        status.health = Some(judge(status));
    }
    let mut terminal = Terminal::new(TestBackend::new(width, 24)).unwrap();
    let draw = |frame: &mut ratatui::Frame<'_>| draw::draw(frame, dashboard, Colours::Disabled);
    terminal.draw(draw).unwrap();
    let buffer = terminal.backend().buffer();
    let rows = buffer.content().chunks(width.into());
    let rows = rows.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
    rows.map(|row| format!("{}\n", row.trim_end())).collect()
}

#[test]
fn shows_that_the_cluster_is_not_the_pinned_one() {
    let pinned = "a".repeat(32);
    let dashboard = Dashboard {
        pin: ClusterPin {
            cluster_id: Some(pinned.clone()),
        },
        sample: Some(sample()),
        ..Dashboard::default()
    };

    let shown = shown(&dashboard);

    let lines = format!("This is not the pinned cluster, {pinned}.\n Leader: node 2");
    assert!(shown.contains(&lines), "{shown}");
}

#[test]
fn shows_host_warnings() {
    let mut sample = sample();
    sample.status.host_warnings.push(HostWarningBody {
        node: 3,
        source: "credentials".to_owned(),
        message: "a file does not respond".to_owned(),
    });
    let dashboard = Dashboard {
        sample: Some(sample),
        ..Dashboard::default()
    };

    let shown = shown(&dashboard);

    let line = "\n Warning: node 3: a file does not respond\n";
    assert!(shown.contains(line), "{shown}");
}

#[test]
fn shows_the_verdict_of_a_pending_restore() {
    let mut sample = sample();
    sample.status.restore = Some(RestoreBody {
        pending: true,
        advance_by: Number::from(1),
        advance_percent: 0,
        unused_floors: 0,
    });
    let mut dashboard = Dashboard::default();
    dashboard.add(sample);

    let shown = shown(&dashboard);

    assert!(
        shown.contains("term 7. The cluster is degraded."),
        "{shown}"
    );
    assert!(shown.contains("Warning: a restore is pending"), "{shown}");
}

#[test]
fn versions_are_listed_from_the_oldest() {
    let mut sample = sample();
    sample.status.members[0].version = Some("0.10.0".to_owned());
    sample.status.members[1].version = Some("0.9.0".to_owned());
    let mut dashboard = Dashboard::default();
    dashboard.add(sample);

    let shown = shown(&dashboard);

    assert!(shown.contains("0.1.0 and 0.9.0 and 0.10.0"), "{shown}");
}

#[test]
fn renders_summary_members_and_sequences() {
    let dashboard = Dashboard {
        sample: Some(sample()),
        ..Dashboard::default()
    };

    let shown = shown(&dashboard);
    let lines: Vec<String> = shown.lines().map(collapse_spaces).collect();
    assert_eq!(
        lines[..5],
        [
            "highwater top cluster 8c1f7e2a, via node 1",
            "Leader: node 2, term 7. The cluster is healthy.",
            "Voters reachable: 3 of 3. The cluster can tolerate 1 failure.",
            "Next exhaustion: orders in 5 days (90.00% used).",
            "Disks are healthy. Slowest fsync: 1.5 ms (node 3).",
        ]
    );
    assert_eq!(lines[8], "2 leader 0 ok 1.0 ms 1100 - 127.0.0.1:7102");
    assert_eq!(lines[12], "orders 900 100 90.00% - 5 days", "{shown}");
}

/// Collapses the padding between columns.
fn collapse_spaces(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn problems_are_described_in_text() {
    let mut sample = sample();
    let cluster = &mut sample.status;
    cluster.tolerates_loss_of = Some(0);
    cluster.members[2].reachable = Some(false);
    cluster.members[0].disk = Some(MemberDisk::Full);
    let dashboard = Dashboard {
        sample: Some(sample),
        ..Dashboard::default()
    };

    let shown = shown(&dashboard);

    for text in [
        "Voters reachable: 2 of 3. One more failure loses the quorum.",
        "Disk full on node 1.",
        "3     unreachable",
    ] {
        assert!(shown.contains(text), "{shown}");
    }
}

#[test]
fn stalled_disk_reduces_the_fault_tolerance() {
    let mut dashboard = Dashboard::default();
    let mut sample = sample();
    sample.status.members[0].disk = Some(MemberDisk::Stuck);
    dashboard.add(sample);

    let shown = shown(&dashboard);

    assert!(
        shown.contains("can write: 2 of 3. One more failure"),
        "{shown}"
    );
    assert!(shown.contains("Disk stalled on node 1."), "{shown}");
}

#[test]
fn lost_quorum_is_reported_with_or_without_a_leader() {
    for leader in [Some(2), None] {
        let mut dashboard = Dashboard::default();
        let mut sample = sample();
        sample.status.leader = leader;
        for at in [0, 2] {
            sample.status.members[at].reachable = Some(false);
        }
        dashboard.add(sample);

        let shown = shown(&dashboard);

        assert!(shown.contains(" Quorum lost: "), "{shown}");
        assert!(shown.contains("1 of 3. A quorum needs 2."), "{shown}");
    }
}

#[test]
fn roles_are_those_that_status_prints() {
    type Fault = fn(&mut MemberBody);
    let faults: [(Fault, &str); 4] = [
        (|it| it.disk = Some(MemberDisk::Full), "leader"),
        (|it| it.reachable = Some(false), "leader/no-quorum"),
        (|it| it.disk = Some(MemberDisk::Stuck), "leader/no-quorum"),
        (|it| it.lag = None, "leader/no-quorum"),
    ];
    for (fault, role) in faults {
        let mut sample = sample();
        fault(&mut sample.status.members[0]);
        fault(&mut sample.status.members[2]);
        let status = members_table(Members::of(&sample.status)).to_string();
        let mut dashboard = Dashboard::default();
        dashboard.add(sample);

        let start = format!("2 {role} ");
        for text in [status, shown(&dashboard)] {
            let mut rows = text.lines().map(collapse_spaces);
            assert!(rows.any(|row| row.starts_with(&start)), "{text}");
        }
    }
}

#[test]
fn failed_refresh_does_not_show_old_health() {
    let dashboard = Dashboard {
        sample: Some(sample()),
        last_error: Some("connection refused".to_owned()),
        ..Dashboard::default()
    };

    let shown = shown(&dashboard);

    assert!(shown.contains("stale.\n connection refused\n"), "{shown}");
    for old in ["healthy", "follower", "Leader", "reachable"] {
        assert!(!shown.contains(old), "{shown}");
    }
}

#[test]
fn numbers_are_never_cut_at_any_width() {
    let mut dashboard = Dashboard::default();
    let mut sample = sample();
    sample.status.term = 123_456_789;
    sample.status.members[0].id = 4_000_000_001;
    sample.status.members[0].lag = Some(987_654_321);
    sample.status.members[0].p99_ms = Some(54_321.5);
    sample.status.rates[0].node = 4_000_000_001;
    sample.status.rates[1].exact_grants_per_second = 1_234_567_890.0;
    sample.sequences[0] = SequenceBody {
        high: Some(Number::from(9_223_372_036_854_775_811)),
        remaining: Number::from(9_223_372_036_854_775_804),
        ids_per_second: Some(76_543_210_987.5),
        exhausted_in_seconds: Some(u64::MAX),
        ..sequence(&"n".repeat(128), 0.5)
    };
    dashboard.add(sample);
    dashboard
        .events
        .push_front("burn rate  ids_per_second=76543210987".to_owned());

    fit::assert_numbers_are_whole(|width| render(&dashboard, width));

    for width in [80, 130] {
        let shown = render(&dashboard, width);
        let row = shown.lines().find(|line| line.starts_with(" nnn")).unwrap();
        assert!(
            row.contains("n…  ") && row.contains(" 9223372036854775804 "),
            "{shown}"
        );
    }
}

#[test]
fn time_based_sequence_shows_its_end_and_layout() {
    let mut dashboard = Dashboard::default();
    let mut sample = sample();
    sample.sequences[1].time = Some("js".parse().unwrap());
    sample.sequences[1].max_value = Number::from((1 << 53) - 1);
    dashboard.add(sample);

    let shown = shown(&dashboard);

    assert!(shown.contains("2094-09-07 (js)"), "{shown}");
}

#[test]
fn full_idle_sequence_comes_before_one_that_lasts_centuries() {
    let mut dashboard = Dashboard::default();
    let mut sample = sample();
    sample.sequences[0].exhausted_in_seconds = Some(u64::MAX);
    sample.sequences[1].used_ratio = 0.99;
    sample.sequences = sort_by_exhaustion(sample.sequences.into_iter(), None);
    dashboard.add(sample);

    let lines: Vec<String> = shown(&dashboard).lines().map(collapse_spaces).collect();

    assert_eq!(lines[3], "Fullest sequence: photos (99.00% used).");
    assert_eq!(lines[13], "orders 900 100 90.00% - 100+ years");
}

#[test]
fn idle_critical_sequence_is_an_alarm_although_another_ends_within_days() {
    let mut sample = sample();
    sample.sequences[1].used_ratio = 0.99;
    sample.sequences = sort_by_exhaustion(sample.sequences.into_iter(), None);

    let [_, _, _, line, _] = summary::lines(&sample, &Dashboard::default(), Colours::Enabled);

    assert_eq!(line.to_string(), " Fullest sequence: photos (99.00% used).");
    assert_eq!(line.style, Colours::Enabled.alarm());
}

#[test]
fn pending_estimates_replace_only_a_summary_without_a_warning() {
    for (used_ratio, expected) in [
        (0.1, "Next exhaustion: unknown until the node has measured"),
        (0.9, "Fullest sequence: orders (90.00% used)."),
    ] {
        let mut dashboard = Dashboard::default();
        dashboard.add(Sample {
            sequences: vec![sequence("orders", used_ratio)],
            estimates_pending: true,
            ..sample()
        });

        let shown = shown(&dashboard);

        assert!(shown.contains(expected), "{shown}");
    }
}

#[test]
fn slow_disk_is_flagged() {
    let mut dashboard = Dashboard::default();
    let mut sample = sample();
    sample.status.members[1].sync_ms = Some(100.0);
    dashboard.add(sample);

    let lines: Vec<String> = shown(&dashboard).lines().map(collapse_spaces).collect();

    assert_eq!(lines[4], "Disk slow on node 2: fsync takes 100 ms.");
    assert!(lines[8].starts_with("2 leader 0 slow "), "{}", lines[8]);
}

#[test]
fn charts_have_one_column_per_sample() {
    let mut dashboard = Dashboard::default();
    for rate in std::iter::repeat_n(0.0, LOADS_MAX).chain([100.0, 400.0]) {
        let mut sample = sample();
        sample.status.rates = rates([rate; 3]);
        dashboard.add(sample);
    }

    let lines: Vec<String> = shown(&dashboard).lines().map(collapse_spaces).collect();

    assert_eq!(dashboard.loads.len(), LOADS_MAX);
    assert!(lines[19].starts_with("grants/s: 1200 "), "{lines:#?}");
    assert_eq!(lines[20..22], ["█", "▄█"]);
}

#[test]
fn adds_rates_below_one_per_second() {
    let mut sample = sample();
    sample.status.rates = rates([0.8, 0.8, 0.6]);
    let mut dashboard = Dashboard::default();
    dashboard.add(sample);

    let shown = shown(&dashboard);

    assert!(shown.contains("grants/s: 2.2 "), "{shown}");
    assert!(shown.contains(" 0.6 "), "{shown}");
}

#[test]
fn only_a_sequence_without_a_cache_is_shown_as_exhausted() {
    for (cache, summary, cell) in [
        (0, "is exhausted and rejects leases.", " exhausted\n"),
        (
            1_000,
            "is exhausted, except for any ids in the leader's cache.",
            " fully reserved\n",
        ),
    ] {
        let mut sample = sample();
        sample.sequences[0].next = None;
        sample.sequences[0].cache = cache;
        let mut dashboard = Dashboard::default();
        dashboard.add(sample);

        let shown = shown(&dashboard);

        assert!(shown.contains(summary) && shown.contains(cell), "{shown}");
    }
}

#[test]
fn shows_the_sequence_whose_name_is_the_prefix() {
    let prefix: SequenceName = "orders".parse().unwrap();
    let fuller = (1..=150).map(|number| sequence(&format!("orders-{number}"), 0.5));
    let known = fuller.chain([sequence("orders", 0.0)]);
    let sequences = sort_by_exhaustion(known, Some(&prefix));
    assert_eq!(sequences.len(), SHOWN_MAX);
    let mut dashboard = Dashboard {
        prefix: Some(prefix),
        ..Dashboard::default()
    };
    dashboard.add(Sample {
        sequences,
        ..sample()
    });

    let shown = shown(&dashboard);

    assert!(shown.contains("\n orders  "), "{shown}");
}

#[test]
fn formats_events_and_skips_other_lines() {
    let event =
        r#"data: {"at":"2026-03-01T09:30:00.12Z","event":"member_left","node":2,"why":null}"#;

    let formatted = [event, "id: 17-1", ":", "", "data: {"].map(events::format_event);

    let formatted: Vec<String> = formatted.into_iter().flatten().collect();
    assert_eq!(formatted, ["2026-03-01 09:30:00  member left  node=2"]);
}

#[test]
fn sorts_by_time_to_exhaustion_then_usage() {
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

    let names = sort_by_exhaustion(known.into_iter(), None);

    let names: Vec<&str> = names.iter().map(|one| one.sequence.as_str()).collect();
    assert_eq!(names, ["ended", "soon", "sooner", "fuller", "still"]);
}

#[test]
fn q_escape_and_ctrl_c_quit() {
    let key = |code| KeyEvent::new(code, KeyModifiers::NONE);
    let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);

    assert!(
        is_quit_key(key(KeyCode::Char('q')))
            && is_quit_key(key(KeyCode::Esc))
            && is_quit_key(interrupt)
    );
    assert!(!is_quit_key(key(KeyCode::Char('c'))) && !is_quit_key(key(KeyCode::Up)));
}
