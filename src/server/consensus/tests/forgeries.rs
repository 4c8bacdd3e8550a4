//! What a peer says, said by a stranger: as it was or changed, in the clear, replayed as it was overheard, or inside TLS of the
//! stranger's own. A protected node reads none of it (xerj#75, GHSA-p378-jp5r-gpgw).

use std::cell::Cell;
use std::future::pending;

use openraft::network::{RPCOption, RaftNetworkV2};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::appends::append_behind;
use super::fuzz::say;
use super::strangers::start;
use super::*;
use crate::server::host::Socket;
use crate::server::protection::testing::{Intruder, Pretence, certificate_gate, secret_gate};
use crate::server::types::{SnapshotMeta, StoredMembership};

/// What a caller said, connection by connection.
type Said = Vec<Vec<u8>>;

/// However short the run is.
const FORGERIES_MIN: u64 = 300;

/// Passes connections on to the node, and writes down what is said to it.
async fn tap(node: &Node, said: Arc<Mutex<Said>>) -> SocketAddr {
    let (socket, address) = free_socket().await;
    let (to, tasks) = (node.address, node.tasks.clone());
    node.tasks.spawn(async move {
        for connection in 0.. {
            let (mut from_caller, mut to_caller) = socket.accept().await.unwrap().0.into_split();
            let (mut from_node, mut to_node) = TcpStream::connect(to).await.unwrap().into_split();
            let said = Arc::clone(&said);
            said.lock().unwrap().push(Vec::new());
            tasks.spawn(async move { drop(tokio::io::copy(&mut from_node, &mut to_caller).await) });
            tasks.spawn(async move {
                let mut bytes = [0; 4096];
                while let Ok(length @ 1..) = from_caller.read(&mut bytes).await {
                    said.lock().unwrap()[connection].extend(&bytes[..length]);
                    to_node.write_all(&bytes[..length]).await.ok();
                }
            });
        }
    });
    address
}

/// What goes over the wire where a peer asks for a vote, appends an entry and sends a snapshot.
async fn overheard(gate: &Gate) -> Said {
    let (node, said) = (start(gate).await, Arc::default());
    let tapped = member(NODE, tap(&node, Arc::clone(&said)).await);
    let caller = Caller::behind(gate.clone(), patient());
    let mut client = caller.client_to(&tapped).await;
    let option = || RPCOption::new(AT_MOST);

    let request = VoteRequest::new(vote(4, 1), Some(log_id(3, 2, 8)));
    client.vote(request, option()).await.unwrap();
    let appends = client.stream_append(stream::iter([append_behind(8)]), option());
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
    std::mem::take(&mut said.lock().unwrap())
}

/// One of them, with up to three changes.
fn forged(genuine: &Said, chance: &mut StdRng) -> Vec<u8> {
    let mut bytes = genuine.choose(chance).unwrap().clone();
    for _ in 0..chance.random_range(0..=3) {
        let at = chance.random_range(0..=bytes.len());
        match chance.random_range(0..5) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, chance.random()),
            2 => bytes.extend_from_within(at..),
            3 => drop(bytes.splice(at.., genuine.choose(chance).unwrap().clone())),
            _ => {
                let end = bytes.len().min(at + chance.random_range(1..=8));
                chance.fill(&mut bytes[at..end]);
            }
        }
    }
    bytes
}

async fn connect(node: &Node) -> Socket {
    let stream = TcpStream::connect(node.address).await.unwrap();
    stream.try_into().unwrap()
}

/// How often the node has judged who calls, voted, appended and installed.
fn deeds(node: &Node) -> [usize; 4] {
    let recorded = &node.service.shared;
    [
        recorded.roster_asked.load(Ordering::Relaxed),
        recorded.votes(),
        recorded.appends.lock().unwrap().len(),
        recorded.installed.lock().unwrap().len(),
    ]
}

/// Tells whether a task of this thread has panicked since: the runtime keeps that to itself.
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
async fn votes_appends_snapshots_and_handshakes_that_are_forged_or_replayed_change_nothing() {
    let seed = setting("HIGHWATER_TEST_SEED").unwrap_or_else(rand::random);
    let seconds = setting("HIGHWATER_TEST_FORGERY_SECONDS").unwrap_or(0);
    println!("seed {seed}");
    let (chance, has_panicked) = (&mut StdRng::seed_from_u64(seed), watch_for_panics());
    let words = overheard(&Gate::default()).await;
    let mut targets = Vec::new();
    for gate in [secret_gate("a"), certificate_gate()] {
        let (node, encrypted) = (start(&gate).await, overheard(&gate).await);
        let replayed = say(connect(&node).await, &encrypted[0]).await;
        assert!(!replayed.is_empty(), "it shakes hands with everybody");
        targets.push((node, encrypted, gate));
    }
    let intruder = Intruder::against("a");

    let (end, mut count) = (Instant::now() + Duration::from_secs(seconds), 0);
    while count < FORGERIES_MIN || Instant::now() < end {
        let (node, encrypted, _) = targets.choose(chance).unwrap();
        let socket = connect(node).await;
        match chance.random_range(0..3) {
            0 => drop(say(socket, &forged(&words, chance)).await),
            1 => drop(say(socket, &forged(encrypted, chance)).await),
            _ => {
                let pretence = *Pretence::ALL.choose(chance).unwrap();
                let socket = intruder.enter(socket, pretence).await;
                let answer = say(socket, &forged(&words, chance)).await;
                assert!(answer.is_empty(), "forgery {count}, {pretence:?}: answered");
            }
        }
        assert_eq!(deeds(node), [0; 4], "forgery {count}");
        assert!(!has_panicked(), "forgery {count}");
        count += 1;
    }

    // The nodes are well, and it was not for the words that nothing happened: said by a peer, they do all of it.
    for (node, _, gate) in &targets {
        let mut open = Vec::new();
        for bytes in &words {
            let passed = gate.pass(connect(node).await, &node.address.into()).await;
            let mut socket = passed.unwrap();
            socket.writes.write_all(bytes).await.unwrap();
            socket.writes.flush().await.unwrap();
            open.push(socket);
        }
        wait_until(|| !deeds(node).contains(&0)).await;
    }
    println!("{count} forgeries: no panic, and nothing was read");
}
