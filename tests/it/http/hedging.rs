//! Tests of requests with the `Highwater-Hedged` header.

use std::fs;

use highwater::chaos::{ClusterSize, DiskAction, DiskFault};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::cluster::{
    WAIT_TIMEOUT, create_sequence, last_index, program, send, send_until_logged, start_cluster,
    three_nodes_with_fast_elections, wait_for_readyz,
};
use crate::support::node::wait_until;
use crate::support::preload::FaultInjector;

const FIRST: &str = "Highwater-Hedged: false";
const HEDGED: &str = "Highwater-Hedged: true";

/// Sends a request that retires the sequence, and returns the open connection.
async fn start_retire(url: &str, sequence: &str, header: &str) -> TcpStream {
    let address = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "DELETE /v1/sequences/{sequence}?timeout=60s HTTP/1.1\r\nHost: {address}\r\n{header}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn read_response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn is_retired(url: &str, sequence: &str) -> bool {
    let url = format!("{url}/v1/sequences/{sequence}?timeout=60s");
    send("GET", &url, "", &[]).await.field("retired") == "true"
}

#[tokio::test]
async fn hedged_request_waits_for_pending_commits() {
    let directory = tempfile::tempdir().unwrap();
    let disk = FaultInjector::new(directory.path());
    let cluster = start_cluster(directory.path(), ClusterSize::One, disk.program(&[]), &[]).await;
    create_sequence(&cluster, "p").await;
    let url = cluster.url(1).unwrap();
    let lease = async |key: u32, timeout, header| {
        let url = format!("{url}/v1/sequences/p/leases?timeout={timeout}");
        let key = format!("Idempotency-Key: {key}");
        send("POST", &url, "", &[header, &key]).await
    };
    assert_eq!(lease(1, "60s", HEDGED).await.field("first"), "1");
    disk.inject(DiskFault {
        call: "fsync,fdatasync",
        path: "node-1",
        nth: 1,
        action: DiskAction::Hang,
    });

    let pending = send_until_logged(&url, lease(2, "60s", FIRST)).await;

    let expired = lease(3, "200ms", HEDGED).await;
    disk.clear();
    let after_the_commit = lease(4, "60s", HEDGED).await;

    assert_eq!(expired.field("outcome"), "not_applied", "{}", expired.text);
    assert_eq!(pending.await.field("first"), "2");
    assert_eq!(after_the_commit.field("first"), "3");
}

#[tokio::test]
async fn node_that_resumes_from_a_pause_drops_only_abandoned_changes_and_counts_no_error() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let url = cluster.url(1).unwrap();
    for (sequence, header, is_applied) in [("a", FIRST, false), ("b", "Accept: */*", true)] {
        create_sequence(&cluster, sequence).await;
        cluster.freeze(1, WAIT_TIMEOUT).await.unwrap();
        let mut stream = start_retire(&url, sequence, header).await;
        stream.shutdown().await.unwrap();

        cluster.thaw(1).unwrap();

        let response = read_response(stream).await;
        assert_eq!(is_retired(&url, sequence).await, is_applied, "{response}");
    }
    let metrics = send("GET", &format!("{url}/metrics"), "", &[]).await.text;
    let mut counts = metrics
        .lines()
        .filter(|line| line.contains("\"overloaded\""));
    assert!(counts.all(|line| line.ends_with(" 0")), "{metrics}");
}

#[tokio::test]
async fn change_that_is_abandoned_after_it_was_sent_is_audited_with_its_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let disk = FaultInjector::new(directory.path());
    let audit = directory.path().join("audit");
    let flags = ["--audit-log", audit.to_str().unwrap()];
    let cluster = start_cluster(
        directory.path(),
        ClusterSize::One,
        disk.program(&[]),
        &flags,
    )
    .await;
    create_sequence(&cluster, "p").await;
    let url = cluster.url(1).unwrap();
    let before = last_index(&url).await;
    disk.inject(DiskFault {
        call: "fsync,fdatasync",
        path: "node-1",
        nth: 1,
        action: DiskAction::Hang,
    });
    let mut stream = start_retire(&url, "p", FIRST).await;
    wait_until("the change is in the log", async || {
        last_index(&url).await != before
    })
    .await;

    stream.shutdown().await.unwrap();
    // The node notices the disconnect while it serves another request.
    last_index(&url).await;
    disk.clear();

    let record = || {
        let text = fs::read_to_string(&audit).unwrap();
        let mut lines = text.split_inclusive('\n');
        let line = lines.find(|line| line.contains("DELETE") && line.ends_with('\n'));
        line.map(str::to_owned)
    };
    wait_until("the change is audited", async || record().is_some()).await;
    let record = record().unwrap();
    assert!(record.contains(r#""status":200"#), "{record}");
    assert!(is_retired(&url, "p").await);
}

#[tokio::test]
async fn abandoned_change_is_not_applied_when_the_quorum_returns() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    create_sequence(&cluster, "p").await;
    let url = cluster.url(1).unwrap();
    cluster.kill(&[2, 3]).await.unwrap();
    wait_for_readyz(&url, 503, "no leader\n").await;
    let mut stream = start_retire(&url, "p", FIRST).await;
    send("GET", &format!("{url}/v1/cluster"), "", &[]).await;

    stream.shutdown().await.unwrap();

    cluster.start_all().unwrap();
    let response = read_response(stream).await;
    assert!(response.contains("not_applied"), "{response}");
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    assert!(!is_retired(&url, "p").await);
}
