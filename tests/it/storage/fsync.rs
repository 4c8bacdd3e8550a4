//! Uses strace to check durability (I3): a quorum has fsynced before each 201 response.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use highwater::RangeCount;

use crate::support::cluster::{self, program_under, three_nodes_with};

const LEASES: usize = 20;

/// Returns the wall-clock time in seconds, as strace prints it.
fn now() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs_f64()
}

/// The start and end time of a successful fsync.
type SyncInterval = (f64, f64);

/// Parses one node's successful fsyncs from its trace. A line has the form
/// `[pid] seconds fdatasync(fd) = 0 <seconds>`. strace splits it in two if another thread's call
/// comes in between.
fn syncs(trace: &str) -> Vec<SyncInterval> {
    let mut begun = std::collections::BTreeMap::new();
    let mut found = Vec::new();
    for line in trace.lines() {
        let mut words = line.split_whitespace();
        let Some(pid) = words.next() else { continue };
        let Some(at) = words.next() else { continue };
        let Ok(at) = at.parse::<f64>() else { continue };
        let took = line
            .rsplit_once('<')
            .and_then(|(_, took)| took.trim_end_matches('>').parse().ok());
        if line.contains("<unfinished") {
            begun.insert(pid.to_owned(), at);
        } else if line.contains("= 0") {
            match (line.contains("resumed"), begun.remove(pid)) {
                (true, Some(start)) => found.push((start, at)),
                _ => found.push((at, at + took.unwrap_or(0.0))),
            }
        }
    }
    found
}

fn traces(directory: &Path) -> Vec<Vec<SyncInterval>> {
    let files = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let traces = files.filter(|path| path.to_string_lossy().contains("trace."));
    traces
        .map(|path| syncs(&fs::read_to_string(path).unwrap()))
        .collect()
}

#[test]
fn parses_complete_and_split_strace_lines() {
    let trace = "\
        7 100.5 fdatasync(9) = 0 <0.25>\n\
        7 101.0 fdatasync(9 <unfinished ...>\n\
        8 101.1 fdatasync(9) = -1 EIO (Input/output error) <0.1>\n\
        7 101.5 <... fdatasync resumed>) = 0 <0.5>\n";

    assert_eq!(syncs(trace), [(100.5, 100.75), (101.0, 101.5)]);
}

// sled's flush is not an fsync (spacejam/sled#1452).
#[tokio::test]
#[ignore = "needs strace: run scripts/test-system"]
async fn quorum_fsyncs_before_each_grant_is_acknowledged() {
    let directory = tempfile::tempdir().unwrap();
    let trace = directory.path().join("trace");
    let script = format!(
        "exec strace -f -ttt -T -e trace=fdatasync,fsync -o {}.$$ \"$@\"",
        trace.display()
    );
    let program = program_under(&["sh", "-c", &script, "sh"]);
    let cluster = three_nodes_with(directory.path(), program, &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);

    let mut windows = Vec::new();
    for _ in 0..LEASES {
        let sent = now();
        client.lease(&sequence, RangeCount::ONE).await.unwrap();
        windows.push((sent, now()));
    }
    drop(cluster);

    let nodes = traces(directory.path());
    assert_eq!(nodes.len(), 3);
    for (sent, received) in windows {
        let within = |syncs: &&Vec<SyncInterval>| {
            syncs
                .iter()
                .any(|(from, to)| sent <= *from && *to <= received)
        };
        let synced = nodes.iter().filter(within).count();
        assert!(
            synced >= 2,
            "I3: only {synced} nodes synced between {sent} and {received}"
        );
    }
}
