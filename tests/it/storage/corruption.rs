//! Randomly corrupts a stopped node's data directory. The node must either start with everything
//! that it acknowledged, or refuse to start with a one-line error (I7: vote, log and snapshot never
//! regress).
//!
//! The store's unit tests run the same experiment in process. There the superblock check can be
//! disabled, to show that the experiment detects losses.

#[path = "../../../crates/server/src/store/tests/damage/corruption.rs"]
mod corrupter;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use self::corrupter::{Corruption, CorruptionKind, corruption_count, seeded_rng};
use crate::lone::{SingleNode, StartOutcome};
use crate::support::cluster::url_with_deadline;
use crate::support::expected_state::ExpectedState;
use crate::support::files::copy_tree;
use crate::support::process::http_client;

/// Default number of corruptions.
const CORRUPTIONS: usize = 40;
/// Number of corruptions from which the test uses the longer log.
const LONG_LOG_THRESHOLD: usize = 500;
/// Number of nodes started concurrently. A start spends most of its time waiting.
const CONCURRENT_STARTS: usize = 4;
const RECOVERY_HINT: &str = "put back the data directory exactly as the node left \
    it, or replace the node with a new one; see docs/operate/troubleshoot.md#recovery";

/// Returns the number of leases in each of the node's two runs. The longer log includes a snapshot
/// and a purge, which happen every 10,000 entries.
fn leases() -> [u64; 2] {
    if corruption_count(CORRUPTIONS) < LONG_LOG_THRESHOLD {
        [100, 100]
    } else {
        [10_200, 200]
    }
}

/// A stopped node's data directory, and the acknowledged state that it must retain.
struct StoppedNode {
    data_dir: PathBuf,
    owed: ExpectedState,
}

/// Runs a node, kills it, runs it again and stops it with `signal`.
async fn run_and_stop(signal: Signal, scratch: &Path) -> StoppedNode {
    let data_dir = scratch.join("stopped");
    let log = scratch.join("log");
    let mut owed = ExpectedState::default();
    for (leases, signal) in leases().into_iter().zip([Signal::KILL, signal]) {
        let node = SingleNode::spawn(&data_dir, &log, &[]);
        let mut node = node.wait_until_serving().await;
        lease(&node, leases, &mut owed).await;
        node.process.signal(signal);
        node.process.wait_for_exit().await;
    }
    StoppedNode { data_dir, owed }
}

/// Leases from three sequences in turn.
async fn lease(node: &SingleNode, leases: u64, owed: &mut ExpectedState) {
    let http = http_client();
    for number in 0..leases {
        let sequence = format!("s{}", number % 3);
        let url = format!("{}/v1/sequences/{sequence}", node.api);
        let create = http.put(url_with_deadline("PUT", &url));
        let created = create.json(&json!({})).send().await.unwrap();
        assert!(created.status().is_success());
        let lease = http.post(url_with_deadline("POST", &format!("{url}/leases")));
        let answer = lease.json(&json!({ "count": 1 + number % 7 })).send();
        let grant: Value = answer.await.unwrap().json().await.unwrap();
        let last = grant["last"].as_u64().unwrap();
        owed.marks.insert(sequence, last..=last);
        owed.term = grant["term"].as_u64().unwrap();
        owed.index = grant["index"].as_u64().unwrap();
    }
}

/// The result of starting a node on a corrupted directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    Intact,
    /// The node refused to start. Holds the normalized error, which identifies the check that
    /// failed.
    Refused(String),
    /// The node lost data, crashed or hung. This fails the test.
    Fault(String),
}

async fn start_on(data_dir: &Path, owed: &ExpectedState) -> Recovery {
    let log = data_dir.with_extension("log");
    let node = SingleNode::spawn(data_dir, &log, &[]);
    match node.wait_until_started().await {
        StartOutcome::Serving(node) => match owed.check(&node.api).await {
            Ok(()) => Recovery::Intact,
            Err(lost) => Recovery::Fault(format!("lost data: {lost}")),
        },
        StartOutcome::Refused(line) => match line.split_once(RECOVERY_HINT) {
            // A cause may follow.
            Some((line, _)) => Recovery::Refused(normalize_error(line, data_dir)),
            None => Recovery::Fault(format!("refused to start without recovery advice: {line}")),
        },
        StartOutcome::Crashed(output) => Recovery::Fault(format!("crashed: {output}")),
        StartOutcome::Hung(output) => Recovery::Fault(format!("hung: {output}")),
    }
}

/// Replaces the directory and all numbers in an error line with placeholders.
fn normalize_error(line: &str, data_dir: &Path) -> String {
    let line = line.replace(data_dir.to_str().unwrap(), "DIR");
    let mut words = String::new();
    let mut number = String::new();
    for letter in line.chars().chain(['\n']) {
        if letter.is_ascii_hexdigit() {
            number.push(letter);
            continue;
        }
        let is_number = number.contains(|letter: char| letter.is_ascii_digit());
        words.push_str(if is_number { "#" } else { &number });
        number.clear();
        words.push(letter);
    }
    words.trim_end().to_owned()
}

// Corrupt files have made sled panic, hang or lose data: spacejam/sled#1387, spacejam/sled#1189,
// spacejam/sled#1039, spacejam/sled#1211, spacejam/sled#954.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn corrupt_directory_starts_without_loss_or_is_rejected() {
    let mut random = seeded_rng();
    let terminated = tempfile::tempdir().unwrap();
    let killed = tempfile::tempdir().unwrap();
    let stopped = [
        (
            "SIGTERM",
            run_and_stop(Signal::TERM, terminated.path()).await,
        ),
        ("kill -9", run_and_stop(Signal::KILL, killed.path()).await),
    ];
    let mut tally: BTreeMap<(CorruptionKind, Recovery), usize> = BTreeMap::new();
    let mut faults = Vec::new();
    let mut starting = JoinSet::new();

    for number in 0..corruption_count(CORRUPTIONS) {
        let (after, StoppedNode { data_dir, owed }) = &stopped[number % stopped.len()];
        let after = *after;
        let scratch = tempfile::tempdir().unwrap();
        let damaged = scratch.path().join("damaged");
        copy_tree(data_dir, &damaged);
        let corruption = Corruption::random(&damaged, &mut random);
        corruption.apply(&damaged);
        let owed = owed.clone();
        starting.spawn(async move {
            let fate = start_on(&damaged, &owed).await;
            drop(scratch);
            (corruption, after, fate)
        });
        while starting.len() >= CONCURRENT_STARTS
            || (number + 1 == corruption_count(CORRUPTIONS) && !starting.is_empty())
        {
            let (corruption, after, fate) = starting.join_next().await.unwrap().unwrap();
            if let Recovery::Fault(fault) = &fate {
                faults.push(format!("after {after}, {corruption:?}: {fault}"));
            }
            *tally.entry((corruption.kind, fate)).or_default() += 1;
        }
    }

    for ((kind, fate), count) in &tally {
        println!("{count:5} {kind:?}: {fate:?}");
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
