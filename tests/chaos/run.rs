//! Runs a short `highwater chaos` as a user would, and checks its exit code and JSON summary.
//!
//! The default is one short run with every kind of fault. `HIGHWATER_TEST_CHAOS_SEED` and
//! `HIGHWATER_TEST_CHAOS_SECONDS` set the seed and duration. `HIGHWATER_TEST_CHAOS_FOUND` sets how
//! many regression seeds to run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::process::Command;

use highwater::client::ListQuery;
use highwater::history::read_history;
use highwater_common::isolation::isolated_command;
use serde_json::Value;

use crate::support::settings::{program, setting};
use crate::test_cluster::TestCluster;

/// Regression seeds, each with the scenario it exercises. A seed does not control process timing,
/// so a run may not reproduce its scenario.
const REGRESSION_SEEDS: [(u64, &str); 3] = [
    (
        3,
        "member removal while another member has no data directory; corruption of a node that awaits \
         promotion; a node start while the cluster file is rewritten",
    ),
    (
        15,
        "a node that is paused during startup for longer than the startup timeout",
    ),
    (
        38,
        "voter removal while another voter is corrupt and not yet replaced",
    ),
];
/// Shorter than one round of all fault kinds. A run always completes that round.
const SECONDS: u64 = 12;

/// Returns the seeds to run. The default is the first regression seed.
fn seeds() -> Vec<u64> {
    let found = REGRESSION_SEEDS
        .iter()
        .take(setting("CHAOS_FOUND").unwrap_or(1));
    match setting("CHAOS_SEED") {
        Some(seed) => vec![seed],
        None => found.map(|(seed, _)| *seed).collect(),
    }
}

struct ChaosOutput {
    exit: Option<i32>,
    summary: Value,
    stderr: String,
}

fn chaos(arguments: &[&str]) -> ChaosOutput {
    ended(
        isolated_command(program().path)
            .arg("chaos")
            .args(arguments),
    )
}

fn ended(command: &mut Command) -> ChaosOutput {
    let output = command.arg("--json").output().unwrap();
    let reported = String::from_utf8(output.stderr).unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    eprintln!("{reported}{text}");
    ChaosOutput {
        exit: output.status.code(),
        summary: serde_json::from_str(&text).unwrap_or_default(),
        stderr: reported,
    }
}

#[test]
#[ignore = "needs libfaketime: run scripts/test-system"]
fn guarantees_hold_under_all_fault_kinds() {
    let seconds: u64 = setting("CHAOS_SECONDS").unwrap_or(SECONDS);
    for seed in seeds() {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/chaos");
        let seed = seed.to_string();
        let duration = format!("{seconds}s");
        let mut script = isolated_command(script);
        script.args(["--seed", &seed, "--duration", &duration]);

        let ChaosOutput { exit, summary, .. } = ended(script.env("HIGHWATER_BIN", program().path));

        assert_eq!(exit, Some(0));
        assert_eq!(summary["verdict"], "holds");
        assert_eq!(summary["seed"].to_string(), seed);
        let faults = summary["faults"].as_array().unwrap();
        let happened = faults.iter().map(|fault| {
            let kind = fault["kind"].as_str().unwrap();
            (kind, fault["happened"].as_u64().unwrap())
        });
        let happened: BTreeMap<&str, u64> = happened.collect();
        assert!(happened.values().all(|times| *times > 0), "{happened:?}");
        for kind in [
            "kill-all",
            "apart",
            "hung-sync",
            "old-directory",
            "rollback",
            "copies",
            "clock",
        ] {
            assert!(happened.contains_key(kind), "{kind}: {happened:?}");
        }
        // Only the ring partition is skipped, because it needs more nodes.
        assert_eq!(summary["left_out"][0]["kind"], "ring");
        assert_eq!(summary["left_out"].as_array().unwrap().len(), 1);
        let count = |what: &str| summary[what].as_u64().unwrap();
        assert!(count("grants") > 0 && count("kills") > 0 && count("refused") > 0);
        assert_eq!(summary.get("protocols"), None);
    }
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn all_protocols_share_sequences_in_order_while_leaders_are_killed() {
    let directory = tempfile::tempdir().unwrap();
    let history = directory.path().join("history.ndjson");
    let faults = ["--faults", "kill-leader", "--duration", "12s"];
    let options = ["--protocols", "all", "--history", history.to_str().unwrap()];

    let ChaosOutput { exit, summary, .. } = chaos(&[faults, options].concat());

    assert_eq!(exit, Some(0));
    assert_eq!(summary["verdict"], "holds");
    assert_eq!(summary["overlaps"], 0);
    assert_eq!(summary["order_violations"], 0);
    assert!(summary["kills"].as_u64().unwrap() > 0);
    let repeat = summary["repeat"].as_str().unwrap();
    assert!(repeat.ends_with(" --protocols all"), "{repeat}");
    let lines = read_history(BufReader::new(File::open(history).unwrap()));
    let lines = lines.map(|line| line.unwrap().1);
    let grants: Vec<_> = lines.filter(|line| line.is_grant()).collect();
    let (http, others) = summary["protocols"]
        .as_array()
        .unwrap()
        .split_first()
        .unwrap();
    assert_eq!(http["protocol"], "http");
    assert!(http["grants"].as_u64().unwrap() > 0);
    let names = ["redis", "mysql", "postgres", "leaf", "tinyid"];
    assert_eq!(others.len(), names.len());
    for (tally, name) in others.iter().zip(names) {
        let own = grants.iter().filter(|line| line.worker.ends_with(name));
        assert_eq!(tally["protocol"], name);
        assert_eq!(tally["grants"], own.clone().count());
        let sequences: BTreeSet<_> = own.map(|line| line.sequence.to_string()).collect();
        let sequences = Vec::from_iter(sequences);
        let all = ["chaos-a", "chaos-b", "chaos-cached", "chaos-time"];
        assert_eq!(sequences, all, "{name}");
    }
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn run_fails_if_a_selected_protocol_grants_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let kept = directory.path().join("kept");
    let options = ["--faults=backup", "--duration=1s", "--protocols=leaf"];
    let injected = ["--plant=closed", "--directory", kept.to_str().unwrap()];

    let ChaosOutput { exit, summary, .. } = chaos(&[options, injected].concat());

    assert_eq!(exit, Some(10));
    assert_eq!(summary["protocols"][1]["grants"], 0);
    let findings = summary["findings"].as_array().unwrap();
    assert_eq!(findings.len(), 3, "{findings:?}");
    for finding in findings {
        let reported = "granted no leaf lease for 1s: Connection refused";
        assert!(finding.as_str().unwrap().contains(reported), "{finding}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn target_mode_checks_external_cluster_and_cleans_up() {
    let mut fixture = TestCluster::with_elections().await;
    let urls = fixture.cluster.urls().join(",");
    let target = ["--target".to_owned(), urls];
    for sequence in [&[][..], &["--sequence".to_owned(), "p".to_owned()]] {
        let arguments = [&target[..], sequence, &["--duration=2s".to_owned()]].concat();
        let run = tokio::task::spawn_blocking(move || {
            chaos(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
        });
        let leader = fixture.leader().await;
        fixture.cluster.kill(&[leader]).await.unwrap();
        fixture.restart().await;

        let ended = run.await.unwrap();

        assert_eq!(ended.exit, Some(0));
        assert_eq!(ended.summary["verdict"], "holds");
        assert!(ended.summary["grants"].as_u64().unwrap() > 0);
    }
    let listed = fixture.client().list_sequences(&ListQuery::default()).await;
    let listed = listed.unwrap().sequences;
    let retired = listed.iter().filter(|sequence| sequence.retired);
    assert_eq!((listed.len(), retired.count()), (2, 1), "{listed:#?}");
    assert!(
        !listed.last().unwrap().retired,
        "a sequence named by --sequence must not be retired"
    );
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn run_fails_if_a_selected_fault_never_happens() {
    let directory = tempfile::tempdir().unwrap();
    let kept = directory.path().join("kept");
    let faults = ["--faults", "kill-leader,isolate", "--duration", "1s"];
    let injected = ["--plant", "idle", "--directory", kept.to_str().unwrap()];
    let ended = chaos(&[&faults[..], &injected].concat());

    assert_eq!(ended.exit, Some(1));
    assert_eq!(ended.summary["verdict"], "harness_failure");
    let reported = "these faults never took effect: kill-leader, isolate";
    assert!(ended.stderr.contains(reported));

    let ended = chaos(&["--faults", "kill,ring"]);

    assert_eq!(ended.exit, Some(1));
    let reported = "cannot inject the fault ring: it requires --nodes 5";
    assert!(ended.stderr.contains(reported));
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn run_checks_for_grants_on_slow_links_and_disks() {
    let ended = chaos(&["--faults", "delay,slow-sync", "--duration", "1s"]);

    assert_eq!(ended.exit, Some(0));
    let reported = "5 leases were granted with a round trip of 200ms on all links and fsyncs of \
                    250ms on all nodes";
    assert!(ended.stderr.contains(reported));
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn run_fails_if_grants_stop_under_latency() {
    let directory = tempfile::tempdir().unwrap();
    let kept = directory.path().join("kept");
    let faults = ["--faults", "delay", "--duration", "1s"];
    let injected = ["--plant", "stall", "--directory", kept.to_str().unwrap()];

    let ended = chaos(&[&faults[..], &injected].concat());

    assert_eq!(ended.exit, Some(10));
    assert_eq!(ended.summary["verdict"], "violated");
    let findings = ended.summary["findings"].as_array().unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    let reported = "I10: no lease was granted for 1s with only a round trip of 200ms on all links";
    assert!(findings[0].as_str().unwrap().starts_with(reported));
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn injected_duplicate_is_detected_and_history_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let kept = directory.path().join("kept");
    let kept = kept.to_str().unwrap();
    let faults = ["--faults", "backup", "--duration", "1s"];

    let ended = chaos(&[&faults[..], &["--plant", "duplicate", "--directory", kept]].concat());

    assert_eq!(ended.exit, Some(10));
    assert_eq!(ended.summary["verdict"], "violated");
    // The duplicate is in whichever sequence was leased from last.
    assert!(ended.stderr.contains("I1: two grants of chaos-"));
    let verified = isolated_command(program().path)
        .args(["verify", &format!("{kept}/history.ndjson")])
        .output()
        .unwrap();
    assert_eq!(verified.status.code(), Some(10));
}
