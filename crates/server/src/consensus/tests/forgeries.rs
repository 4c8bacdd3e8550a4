//! Tests that a secured node reads no peer traffic from an unauthenticated client.
//!
//! The client sends recorded traffic, unchanged or mutated: in plaintext, as replayed ciphertext,
//! or inside its own TLS session.

use std::cell::Cell;
use std::future::pending;

use openraft::network::{RPCOption, RaftNetworkV2};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::appends::append_after;
use super::authentication::start;
use super::fuzz::send_and_drain;
use super::*;
use crate::host::Socket;
use crate::security::testing::{ForgedProof, Intruder, certificate_peer_auth, secret_peer_auth};
use crate::types::{SnapshotMeta, StoredMembership};

/// The bytes that a caller sent, per connection.
type Recording = Vec<Vec<u8>>;

/// Minimum number of forgeries, however short the run.
const FORGERIES_MIN: u64 = 300;

/// Proxies connections to the node and records the bytes sent to it.
async fn tap(node: &Node, recording: Arc<Mutex<Recording>>) -> SocketAddr {
    let (socket, address) = free_socket().await;
    let to = node.address;
    let tasks = node.tasks.clone();
    node.tasks.spawn(async move {
        for connection in 0.. {
            let (caller, _) = socket.accept().await.unwrap();
            let (mut from_caller, mut to_caller) = caller.into_split();
            let (mut from_node, mut to_node) = TcpStream::connect(to).await.unwrap().into_split();
            let recording = Arc::clone(&recording);
            recording.lock().unwrap().push(Vec::new());
            tasks.spawn(async move { drop(tokio::io::copy(&mut from_node, &mut to_caller).await) });
            tasks.spawn(async move {
                let mut bytes = [0; 4096];
                while let Ok(length @ 1..) = from_caller.read(&mut bytes).await {
                    recording.lock().unwrap()[connection].extend(&bytes[..length]);
                    to_node.write_all(&bytes[..length]).await.ok();
                }
            });
        }
    });
    address
}

/// Records the traffic of a peer that requests a vote, appends an entry and sends a snapshot.
async fn record_traffic(peer_auth: &PeerAuth) -> Recording {
    let node = start(peer_auth).await;
    let recording = Arc::default();
    let tapped = member(NODE, tap(&node, Arc::clone(&recording)).await);
    let caller = Caller::with_auth(peer_auth.clone(), slow_timing());
    let mut client = caller.client_to(&tapped).await;
    let option = || RPCOption::new(TEST_TIMEOUT);

    let request = VoteRequest::new(vote(4, 1), Some(log_id(3, 2, 8)));
    client.vote(request, option()).await.unwrap();
    let appends = client.stream_append(stream::iter([append_after(8)]), option());
    let appended = appends.await.unwrap().next().await;
    appended.unwrap().unwrap().unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(4, 1, 9)),
        last_membership: StoredMembership::default(),
    };
    let directory = tempfile::tempdir().unwrap();
    let snapshot = testing::snapshot(directory.path(), &meta, 1);
    let snapshot = Snapshot { meta, snapshot };
    let sent = client.full_snapshot(vote(4, 1), snapshot, pending(), option());
    sent.await.unwrap();

    caller.tasks.stop().await;
    node.tasks.stop().await;
    std::mem::take(&mut recording.lock().unwrap())
}

/// Returns one of the recorded connections with up to 3 mutations.
fn forged(genuine: &Recording, rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = genuine.choose(rng).unwrap().clone();
    for _ in 0..rng.random_range(0..=3) {
        let at = rng.random_range(0..=bytes.len());
        match rng.random_range(0..5) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.random()),
            2 => bytes.extend_from_within(at..),
            3 => drop(bytes.splice(at.., genuine.choose(rng).unwrap().clone())),
            _ => {
                let end = bytes.len().min(at + rng.random_range(1..=8));
                rng.fill(&mut bytes[at..end]);
            }
        }
    }
    bytes
}

async fn connect(node: &Node) -> Socket {
    let stream = TcpStream::connect(node.address).await.unwrap();
    stream.try_into().unwrap()
}

/// Returns the node's counts of identity lookups, votes, appends and installed snapshots.
fn operation_counts(node: &Node) -> [usize; 4] {
    let recorded = &node.service.shared;
    [
        recorded.roster_lookups.load(Ordering::Relaxed),
        recorded.votes(),
        recorded.appends.lock().unwrap().len(),
        recorded.installed.lock().unwrap().len(),
    ]
}

/// Returns a function that reports whether a task on this thread has panicked since this call. The
/// runtime does not propagate such panics.
fn watch_for_panics() -> impl Fn() -> bool {
    thread_local!(static PANICKED: Cell<bool> = const { Cell::new(false) });
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICKED.set(true);
        before(panic);
    }));
    || PANICKED.get()
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn forged_and_replayed_peer_traffic_has_no_effect() {
    let seed = setting("HIGHWATER_TEST_SEED").unwrap_or_else(rand::random);
    let seconds = setting("HIGHWATER_TEST_FORGERY_SECONDS").unwrap_or(0);
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let has_panicked = watch_for_panics();
    let plaintext = record_traffic(&PeerAuth::default()).await;
    let mut targets = Vec::new();
    for peer_auth in [secret_peer_auth("a"), certificate_peer_auth()] {
        let node = start(&peer_auth).await;
        let encrypted = record_traffic(&peer_auth).await;
        let replayed = send_and_drain(connect(&node).await, &encrypted[0]).await;
        assert!(
            !replayed.is_empty(),
            "the listener must respond to any handshake"
        );
        targets.push((node, encrypted, peer_auth));
    }
    let intruder = Intruder::against("a");

    let end = Instant::now() + Duration::from_secs(seconds);
    let mut count = 0;
    while count < FORGERIES_MIN || Instant::now() < end {
        let (node, encrypted, _) = targets.choose(rng).unwrap();
        let socket = connect(node).await;
        match rng.random_range(0..3) {
            0 => drop(send_and_drain(socket, &forged(&plaintext, rng)).await),
            1 => drop(send_and_drain(socket, &forged(encrypted, rng)).await),
            _ => {
                let pretence = *ForgedProof::ALL.choose(rng).unwrap();
                let socket = intruder.connect(socket, pretence).await;
                let answer = send_and_drain(socket, &forged(&plaintext, rng)).await;
                assert!(
                    answer.is_empty(),
                    "forgery {count}, {pretence:?}: the listener responded"
                );
            }
        }
        assert_eq!(operation_counts(node), [0; 4], "forgery {count}");
        assert!(!has_panicked(), "forgery {count}");
        count += 1;
    }

    // Control: the nodes are healthy and the recorded traffic is valid. From an authenticated peer
    // it triggers every operation.
    for (node, _, peer_auth) in &targets {
        let mut open = Vec::new();
        for bytes in &plaintext {
            let passed = peer_auth
                .connect(connect(node).await, &node.address.into())
                .await;
            let mut socket = passed.unwrap();
            socket.writes.write_all(bytes).await.unwrap();
            socket.writes.flush().await.unwrap();
            open.push(socket);
        }
        wait_until(|| !operation_counts(node).contains(&0)).await;
    }
    println!("{count} forgeries: no panics, and none reached the service");
}
