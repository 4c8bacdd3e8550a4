//! Runs over a hundred misbehaving clients alongside well-behaved workers. The workers must receive
//! ordered grants, and node memory must stay bounded (I9).

use std::io;
use std::time::Duration;

use highwater::chaos::ProcessUse;
use highwater_common::isolation::enter_own_process_with_many_files;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::lease_load::{LeaseLoad, TimedGrant, check_order};
use crate::pauses::report;
use crate::support::settings::setting;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::TestCluster;

/// Well-behaved workers per node.
const WORKERS: usize = 21;
/// The allowed memory growth of a node: its request and response body budgets plus per-connection
/// memory.
const MEMORY_MAX: u64 = 256 * 1024 * 1024;
/// How often a slow client sends a byte.
const BYTE_INTERVAL: Duration = Duration::from_millis(200);

/// A kind of client misbehavior.
#[derive(Debug, Clone, Copy)]
enum Misbehavior {
    /// Sends the request head one byte at a time.
    SlowHead,
    /// Sends the request body one byte at a time.
    SlowBody,
    /// Pipelines 1,000 requests and reads no response.
    Flood,
    /// Sends a request head above the size limit.
    LargeHead,
    /// Sends nothing.
    Silent,
    /// Sends one request and shuts down its write half.
    HalfClosed,
}

const MISBEHAVIORS: [Misbehavior; 6] = [
    Misbehavior::SlowHead,
    Misbehavior::SlowBody,
    Misbehavior::Flood,
    Misbehavior::LargeHead,
    Misbehavior::Silent,
    Misbehavior::HalfClosed,
];

/// Starts `count` misbehaving clients on a separate runtime. The workers' latency then reflects the
/// nodes, not queueing inside the test.
fn hostile_clients(count: usize, urls: &[String]) -> Runtime {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build().unwrap();
    for (number, url) in (0..count).zip(urls.iter().cycle()) {
        let address = url.trim_start_matches("http://").to_owned();
        // Every node receives every kind of misbehavior.
        runtime.spawn(misbehave(
            MISBEHAVIORS[number / 3 % MISBEHAVIORS.len()],
            address,
        ));
    }
    runtime
}

/// Connects, misbehaves until disconnected, and repeats.
async fn misbehave(manner: Misbehavior, address: String) {
    loop {
        // Any reaction of the node is acceptable as long as it serves the other clients.
        drop(misbehave_once(manner, &address).await);
        wait_a_moment().await;
    }
}

async fn wait_a_moment() {
    sleep(BYTE_INTERVAL).await;
}

async fn misbehave_once(manner: Misbehavior, address: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let head = "POST /v1/sequences/p/leases HTTP/1.1\r\nhost: n\r\n";
    match manner {
        Misbehavior::SlowHead => write_slowly(&mut stream, head).await?,
        Misbehavior::SlowBody => {
            let head = format!("{head}content-length: 4000\r\n\r\n");
            stream.write_all(head.as_bytes()).await?;
            write_slowly(&mut stream, &" ".repeat(4000)).await?;
        }
        Misbehavior::Flood => {
            let requests = "GET /livez HTTP/1.1\r\nhost: n\r\n\r\n".repeat(1000);
            stream.write_all(requests.as_bytes()).await?;
            // Keep writing, without reading, until the node closes the connection.
            while stream.write(b"G").await? != 0 {
                wait_a_moment().await;
            }
        }
        Misbehavior::LargeHead => {
            let head = format!("{head}x: {}\r\n\r\n", "x".repeat(64 * 1024));
            stream.write_all(head.as_bytes()).await?;
            stream.read_to_end(&mut Vec::new()).await?;
        }
        Misbehavior::Silent => {
            stream.read_to_end(&mut Vec::new()).await?;
        }
        Misbehavior::HalfClosed => {
            stream
                .write_all(b"GET /v1/sequences/p HTTP/1.1\r\nhost: n\r\n\r\n")
                .await?;
            stream.shutdown().await?;
            wait_until_closed(&mut stream).await;
        }
    }
    Ok(())
}

/// Waits until the node closes the connection.
async fn wait_until_closed(stream: &mut TcpStream) {
    drop(timeout(WAIT_TIMEOUT, stream.read_to_end(&mut Vec::new())).await);
}

async fn write_slowly(stream: &mut TcpStream, text: &str) -> io::Result<()> {
    for byte in text.bytes() {
        stream.write_all(&[byte]).await?;
        wait_a_moment().await;
    }
    Ok(())
}

/// Runs the workers for `grants` grants. Returns the grants and their p99 latency.
async fn measure_load(fixture: &TestCluster, grants: u64) -> (Vec<TimedGrant>, Duration) {
    let load = LeaseLoad::start(&fixture.cluster.urls(), WORKERS);
    load.wait_until_granted(grants).await;
    let taken = load.stop().await;
    let mut after: Vec<Duration> = taken.iter().map(|one| one.latency).collect();
    after.sort_unstable();
    let p99 = after[after.len() * 99 / 100];
    (taken, p99)
}

fn memory(fixture: &TestCluster) -> Vec<u64> {
    let pids = fixture.cluster.ids().into_iter();
    let pids = pids.map(|id| fixture.cluster.pid(id).unwrap());
    pids.map(|pid| ProcessUse::of(pid).unwrap().memory)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn misbehaving_clients_cause_no_errors_and_bounded_memory_growth() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let fixture = TestCluster::new().await;
    let hostile: usize = setting("HOSTILE_CLIENTS").unwrap_or(120);
    let grants = setting("HOSTILE_GRANTS").unwrap_or(500);
    let mut ratios = Vec::new();
    let mut growth = 0;
    // Warm up, so that caches and buffers reach their steady size.
    let (mut all, _) = measure_load(&fixture, grants).await;
    let before = memory(&fixture);

    for _ in 0..setting("HOSTILE_ROUNDS").unwrap_or(1) {
        let (taken, quiet) = measure_load(&fixture, grants).await;
        all.extend(taken);
        let others = hostile_clients(hostile, &fixture.cluster.urls());
        let (taken, disturbed) = measure_load(&fixture, grants).await;
        all.extend(taken);
        let grown = memory(&fixture).into_iter().zip(&before);
        growth = grown
            .map(|(now, before)| now.saturating_sub(*before))
            .max()
            .unwrap()
            .max(growth);
        others.shutdown_background();
        ratios.push(disturbed.as_secs_f64() / quiet.as_secs_f64());
    }

    assert!(growth < MEMORY_MAX, "a node has grown by {growth} bytes");
    check_order(all.clone());
    fixture.check(crate::lease_load::values(&all)).await;
    ratios.sort_by(f64::total_cmp);
    let ratio = ratios[ratios.len() / 2];
    let text = format!(
        "{hostile} misbehaving clients, {} rounds: p99 of normal leases {ratio:.2} times that of quiet runs (median), a node \
         grows by {} MiB at most",
        ratios.len(),
        growth / 1024 / 1024
    );
    report(&text);
    if let Some(limit) = setting::<f64>("HOSTILE_LIMIT") {
        assert!(ratio <= limit, "{text}: the limit is {limit}");
    }
}
