//! Runs a short `highwater demo` as a user would, and checks its exit code and JSON summary.

use highwater_common::isolation::isolated_command;
use serde_json::Value;

use crate::support::turns::wait_for_turn;
use crate::test_cluster::TESTS_PER_CORE;

struct DemoOutput {
    exit: Option<i32>,
    summary: Value,
    stderr: String,
}

fn demo(arguments: &[&str]) -> DemoOutput {
    wait_for_turn(TESTS_PER_CORE);
    let output = isolated_command(env!("CARGO_BIN_EXE_highwater"))
        .args(["demo", "--json"])
        .args(arguments)
        .output()
        .unwrap();
    let reported = String::from_utf8(output.stderr).unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(text.lines().count(), 1, "{text}\n{reported}");
    DemoOutput {
        exit: output.status.code(),
        summary: serde_json::from_str(&text).unwrap(),
        stderr: reported,
    }
}

fn count(summary: &Value, of: &str) -> u64 {
    summary[of].as_u64().unwrap()
}

#[test]
fn guarantees_hold_while_leaders_are_killed() {
    let directory = tempfile::tempdir().unwrap();
    let history = directory.path().join("run.ndjson");
    let history = history.to_str().unwrap();

    let ended = demo(&["--duration", "6s", "--history", history]);

    assert_eq!(ended.exit, Some(0), "{}", ended.stderr);
    let summary = &ended.summary;
    let fields: Vec<&str> = summary
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    assert_eq!(
        fields,
        [
            "gaps",
            "grants",
            "leader_kills",
            "order_violations",
            "overlaps",
            "seconds",
            "unknown",
            "verdict"
        ]
    );
    assert_eq!(summary["verdict"], "holds");
    assert!(count(summary, "grants") > 0, "{summary}");
    assert!(count(summary, "leader_kills") > 0, "{summary}");
    let reported = std::fs::read_to_string(history).unwrap();
    for kind in [
        r#""sequence":"demo","#,
        r#""sequence":"demo-cached","#,
        r#""sequence":"demo-time","#,
        r#""cached":true"#,
    ] {
        assert!(reported.lines().any(|line| line.contains(kind)), "{kind}");
    }
    let verified = isolated_command(env!("CARGO_BIN_EXE_highwater"))
        .args(["verify", "--json", history])
        .output()
        .unwrap();
    let report: Value = serde_json::from_slice(&verified.stdout).unwrap();
    assert_eq!(verified.status.code(), Some(0));
    assert_eq!(report["grants"], summary["grants"]);
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn guarantees_hold_when_two_of_five_nodes_are_killed() {
    let ended = demo(&["--duration", "6s", "--nodes", "5"]);

    assert_eq!(ended.exit, Some(0), "{}", ended.stderr);
    assert_eq!(ended.summary["verdict"], "holds");
    assert!(
        count(&ended.summary, "leader_kills") > 0,
        "{}",
        ended.summary
    );
    assert!(
        ended.stderr.contains(" (leader) and node "),
        "{}",
        ended.stderr
    );
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn injected_duplicate_is_detected_and_history_is_kept() {
    let ended = demo(&["--duration", "2s", "--plant-duplicate"]);

    assert_eq!(ended.exit, Some(10), "{}", ended.stderr);
    assert_eq!(ended.summary["verdict"], "violated");
    assert_eq!(count(&ended.summary, "overlaps"), 1);
    assert!(
        ended
            .stderr
            .contains("I1: two grants of demo-cached overlap (1 in total)")
    );
    let kept = ended
        .stderr
        .lines()
        .find_map(|line| line.strip_prefix("data, logs and history were kept in "))
        .unwrap();
    assert!(std::path::Path::new(kept).join("history.ndjson").exists());
    std::fs::remove_dir_all(kept).unwrap();
}
