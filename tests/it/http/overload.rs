//! Tests of overload (I9, bounded resources). Excess requests are rejected immediately, memory
//! stays bounded, and a rejected request changes nothing.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use highwater::RangeCount;
use highwater::chaos::{Connection, LocalCluster, ProcessUse, Program, RawAnswer};
use highwater_common::isolation::enter_own_process_with_many_files;
use highwater_common::isolation::isolated_command;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::cluster::{
    self, FAST_ELECTIONS, WAIT_TIMEOUT, program_under, send, three_nodes, three_nodes_with,
    three_nodes_with_fast_elections,
};
use crate::support::node::{run_to_exit, serve_args};

/// Number of concurrent requests that wait for a quorum. Exceeds the batcher's queue of 4,096.
const BURST_SIZE: usize = 5_500;
/// Number of requests that arrive one at a time. Exceeds the 16 batches that may be in flight on a
/// slow link, which a busy machine resembles.
const SPACED_REQUESTS: usize = 32;
/// Maximum growth of a node's memory with `BURST_SIZE` connections that have one request each.
const BURST_MEMORY_MAX: u64 = 192 * 1024 * 1024;
/// Maximum anonymous memory of an idle node, in KiB. It excludes the binary, whose size depends on
/// the build profile.
const IDLE_ANONYMOUS_KIB_MAX: u64 = 16 * 1024;

/// Returns the binary with a limit of `files` open files.
fn program_with_file_limit(files: u32) -> Program {
    let script = format!("ulimit -n {files}; exec \"$@\"");
    program_under(&["sh", "-c", &script, "sh"])
}

/// Returns the number of files that a process has open.
fn open_files(pid: u32) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/fd"))
        .unwrap()
        .count()
}

fn url(cluster: &LocalCluster, id: u64) -> String {
    cluster.urls().remove(usize::try_from(id - 1).unwrap())
}

fn field(answer: &RawAnswer, name: &str) -> Value {
    let body: Value = serde_json::from_slice(&answer.body).unwrap();
    body[name].clone()
}

async fn high(cluster: &LocalCluster, name: &str) -> u64 {
    let shown = cluster::client(cluster)
        .show_sequence(&name.parse().unwrap())
        .await
        .unwrap();
    shown.high.and_then(highwater::wire::Number::get).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn queue_overflow_is_rejected_unapplied_in_bounded_memory() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let pid = cluster.pid(leader).unwrap();
    let others: Vec<u64> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    let url = url(&cluster, leader);
    cluster.kill(&others).await.unwrap();
    cluster::wait_for_readyz(&url, 503, "no leader\n").await;
    let before = ProcessUse::of(pid).unwrap();

    // The first requests each form their own batch, so all later ones wait in the queue.
    let lease = "/v1/sequences/p/leases?timeout=60s";
    let mut burst = Vec::new();
    for number in 0..BURST_SIZE {
        let mut connection = Connection::open(&url).await.unwrap();
        if number < SPACED_REQUESTS {
            // This read times out, so the batcher has time to take the previous lease.
            let read = connection.ask("GET", "/v1/sequences/p?timeout=50ms", "");
            assert_eq!(read.await.unwrap().status, 503);
        }
        connection.send("POST", lease, "").await.unwrap();
        burst.push(connection);
    }
    let (output, mut answers) = tokio::sync::mpsc::unbounded_channel();
    let mut waiting = JoinSet::new();
    for mut connection in burst {
        let output = output.clone();
        waiting.spawn(async move { output.send(connection.receive().await.unwrap()).unwrap() });
    }
    // Queued requests get no response until there is a quorum.
    for _ in 0..1_000 {
        let answer = timeout(WAIT_TIMEOUT, answers.recv()).await;
        assert_overloaded(&answer.expect("the excess must be rejected").unwrap());
    }
    while let Ok(Some(answer)) = timeout(Duration::from_secs(1), answers.recv()).await {
        assert_overloaded(&answer);
    }
    let during = ProcessUse::of(pid).unwrap();
    assert!(
        during.memory < before.memory + BURST_MEMORY_MAX,
        "from {before:?} to {during:?}"
    );

    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let responded = async { while waiting.join_next().await.is_some() {} };
    let responded = timeout(WAIT_TIMEOUT, responded).await;
    responded.expect("each queued request must get a response");
    let mut granted = Vec::new();
    let mut unknown = 0;
    while let Ok(answer) = answers.try_recv() {
        match answer.status {
            201 => granted.push(field(&answer, "first").as_u64().unwrap()),
            // The request was sent to a leader that was replaced in the meantime.
            504 => unknown += 1,
            _ => assert_overloaded(&answer),
        }
    }

    assert!(!granted.is_empty(), "queued requests must be granted");
    granted.sort_unstable();
    assert!(granted.windows(2).all(|pair| pair[0] < pair[1]), "I1");
    let all = u64::try_from(granted.len()).unwrap();
    let high = high(&cluster, "p").await;
    assert!(
        (all..=all + unknown).contains(&high),
        "I5: {high} with {all} grants and {unknown} unknown: a rejected request was applied"
    );
    let after = send("POST", &format!("{url}/v1/sequences/p/leases"), "", &[]).await;
    assert_eq!(
        (after.status, after.json()["first"].as_u64()),
        (201, Some(high + 1))
    );
}

fn assert_overloaded(answer: &RawAnswer) {
    assert_eq!(answer.status, 503, "{answer:?}");
    assert_eq!(field(answer, "code"), "overloaded");
    assert_eq!(field(answer, "outcome"), "not_applied");
    assert_eq!(answer.header("retry-after"), Some("1"));
}

// Opens thousands of unauthenticated connections to the API and peer ports.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn idle_connections_do_not_block_workers_or_peers() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    // A limit of 640 files allows 128 API connections.
    let program = program_with_file_limit(640);
    let mut cluster = three_nodes_with(directory.path(), program, &[FAST_ELECTIONS]).await;
    cluster::create_sequence(&cluster, "p").await;
    let mut strangers = Vec::new();
    for id in cluster.ids() {
        let api = url(&cluster, id);
        let api = api.strip_prefix("http://").unwrap();
        let peer = cluster.peer_address(id).unwrap();
        for number in 0..700 {
            let mut stream = TcpStream::connect(api).await.unwrap();
            if number % 2 == 1 {
                let half = b"POST /v1/sequences/p/leases HTTP/1.1\r\nhost:";
                // The node may already have evicted this connection for a newer one.
                stream.write_all(half).await.ok();
            } else {
                // Once served, a connection stays open for longer than this test waits, so only
                // eviction closes it. A concurrent connection may evict it before it has sent
                // anything.
                let whole = b"GET /livez HTTP/1.1\r\nhost: n\r\n\r\n";
                stream.write_all(whole).await.ok();
                let answered = timeout(WAIT_TIMEOUT, stream.read(&mut [0; 512])).await;
                answered.expect("the node must evict idle connections").ok();
            }
            strangers.push(stream);
            strangers.push(TcpStream::connect(peer).await.unwrap());
        }
        // 128 API connections, 192 established or silent peer connections, and the node's own
        // files.
        let files = open_files(cluster.pid(id).unwrap());
        assert!(files < 400, "{files} of 640 files are open");
    }

    let sequence = "p".parse().unwrap();
    let client = cluster::client(&cluster);
    for _ in 0..30 {
        client.lease(&sequence, RangeCount::ONE).await.unwrap();
    }
    let oldest = &mut strangers[0];
    let end = timeout(WAIT_TIMEOUT, oldest.read_to_end(&mut Vec::new())).await;
    // The read fails if the node closed the connection with unread data.
    drop(end.expect("the oldest connection must be closed"));
    // A restarted node and its peers can still connect to each other.
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    cluster.kill(&[leader]).await.unwrap();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

    let high = high(&cluster, "p").await;
    assert_eq!(high, 30);
    // The idle connections do not block a graceful shutdown either.
    let ended = cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();
    assert!(ended.iter().all(ExitStatus::success), "{ended:?}");
    drop(strangers);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn bodies_over_budget_are_rejected_while_leases_continue() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let url = url(&cluster, 1);
    let address = url.strip_prefix("http://").unwrap();
    let head = "POST /v1/sequences/p/leases HTTP/1.1\r\nhost: n\r\ncontent-length: 65536\r\n\r\n";

    // 256 such bodies fill the 16 MiB budget. Each request waits 10 s for a body that never
    // arrives.
    let mut answered = JoinSet::new();
    for _ in 0..300 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        answered.spawn(async move {
            let mut answer = vec![0; 4096];
            let read = stream.read(&mut answer).await.unwrap();
            String::from_utf8_lossy(&answer[..read]).into_owned()
        });
    }
    let first = timeout(WAIT_TIMEOUT, answered.join_next()).await.unwrap();
    let lease = cluster::client(&cluster)
        .lease(&"p".parse().unwrap(), RangeCount::ONE)
        .await;

    let refused = first.unwrap().unwrap();
    assert!(refused.starts_with("HTTP/1.1 503 "), "{refused}");
    assert!(
        refused.contains(
            "this node has reached its limit of 16777216 bytes of large request bodies in flight"
        ),
        "{refused}"
    );
    assert_eq!(lease.unwrap().first(), 1);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-release"]
async fn low_open_file_limit_fails_startup() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let program = program_with_file_limit(500);

    let mut command = tokio::process::Command::from(isolated_command(program.path));
    command
        .args(program.arguments)
        .args(serve_args(&data))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let ended = run_to_exit(command).await;

    assert_eq!(ended.status.code(), Some(1));
    let stderr = String::from_utf8(ended.stderr).unwrap();
    let expected = "the open file limit is 500, but a node needs at least 576; raise it with \
                    ulimit -n or LimitNOFILE";
    assert!(stderr.contains(expected), "{stderr}");
    assert!(!data.exists());
}

// Each of the build settings under "Memory" in docs/internals/design.md saves more than this test allows.
#[tokio::test]
#[ignore = "slow: run scripts/test-release"]
async fn idle_node_has_little_anonymous_memory_and_no_huge_pages() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;

    for id in cluster.ids() {
        let pid = cluster.pid(id).unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let number = |name: &str| -> u64 {
            let mut words = status.split_whitespace().skip_while(|word| *word != name);
            words.nth(1).unwrap().parse().unwrap()
        };
        assert!(number("RssAnon:") <= IDLE_ANONYMOUS_KIB_MAX, "{status}");
        assert_eq!(number("THP_enabled:"), 0);
    }
}
