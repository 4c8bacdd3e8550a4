//! Tests of snapshot transfer.

use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::pending;
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::*;
use crate::consensus::peer::handshake;
use crate::consensus::peer::messages::Purpose;
use crate::consensus::peer::raft_network::PeerClient;
use crate::consensus::peer::snapshot_transfer::{self, SnapshotHeader};
use crate::types::{SnapshotMeta, StoredMembership};

const BYTES_MIN: usize = 3 * 1024 * 1024 + 5;

/// Creates a snapshot that ends at the entry `last`.
async fn snapshot_in(directory: &tempfile::TempDir, last: LogId) -> Snapshot {
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::default(),
    };
    let file = testing::snapshot(directory.path(), &meta, BYTES_MIN);
    Snapshot {
        meta,
        snapshot: file,
    }
}

fn leader() -> Vote {
    Vote::from_leader_id(Leadership::new(5, id(1)), true)
}

async fn send(
    client: &mut PeerClient,
    snapshot: &Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let sent = client.full_snapshot(
        leader(),
        snapshot.clone(),
        pending(),
        RPCOption::new(TEST_TIMEOUT),
    );
    with_timeout(sent).await
}

async fn content(snapshot: &Snapshot) -> Vec<u8> {
    let length = snapshot.snapshot.length().try_into().unwrap();
    let mut file = snapshot.snapshot.open().await.unwrap();
    let content = file.next(length).await.unwrap().to_vec();
    assert!(content.len() >= BYTES_MIN);
    content
}

fn installed(node: &Node) -> Vec<Snapshot> {
    node.service.shared.installed.lock().unwrap().clone()
}

/// Asserts that exactly one snapshot was installed, and that it equals `sent`.
async fn assert_installed(node: &Node, sent: &Snapshot) {
    let installed = installed(node);
    let [received] = installed.as_slice() else {
        panic!("{installed:?}");
    };
    assert_eq!(received.meta, sent.meta);
    assert!(content(received).await == content(sent).await);
}

/// Proxies connections to the node, and flips one bit at byte `offset` of the first connection that
/// gets that far.
async fn corrupt_once(socket: TcpListener, node: SocketAddr, offset: u64, tasks: Tasks) {
    let offset = Arc::new(AtomicU64::new(offset));
    loop {
        let (from, _) = socket.accept().await.unwrap();
        let to = TcpStream::connect(node).await.unwrap();
        let offset = Arc::clone(&offset);
        tasks.spawn(async move {
            let (from_read, mut from_write) = from.into_split();
            let (mut to_read, to_write) = to.into_split();
            let there = relay(from_read, to_write, &offset);
            let back = tokio::io::copy(&mut to_read, &mut from_write);
            // Close both directions as soon as either one ends.
            tokio::select! {
                () = there => {}
                _ = back => {}
            }
        });
    }
}

async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, offset: &AtomicU64) {
    let mut seen = 0_u64;
    let mut bytes = vec![0; 8192];
    while let Ok(read @ 1..) = from.read(&mut bytes).await {
        let next = seen + u64::try_from(read).unwrap();
        let at = offset.load(Ordering::Relaxed);
        if seen <= at && at < next {
            bytes[usize::try_from(at - seen).unwrap()] ^= 1;
            offset.store(u64::MAX, Ordering::Relaxed);
        }
        seen = next;
        if to.write_all(&bytes[..read]).await.is_err() {
            break;
        }
    }
}

#[tokio::test]
async fn snapshot_arrives_intact() {
    let node = Node::start().await;
    let mut client = Caller::new().client_to(&node.member()).await;
    let directory = tempfile::tempdir().unwrap();
    let snapshot = snapshot_in(&directory, log_id(4, 3, 1000)).await;

    let response = send(&mut client, &snapshot).await.unwrap();

    assert_eq!(response.vote, leader());
    assert_installed(&node, &snapshot).await;
}

#[tokio::test]
async fn corrupt_snapshot_is_rejected_and_retry_succeeds() {
    let node = Node::start().await;
    let (socket, proxy) = free_socket().await;
    let caller = Caller::new();
    caller.tasks.spawn(corrupt_once(
        socket,
        node.address,
        2 * 1024 * 1024,
        caller.tasks.clone(),
    ));
    let mut client = caller.client_to(&member(NODE, proxy)).await;
    let directory = tempfile::tempdir().unwrap();
    let snapshot = snapshot_in(&directory, log_id(4, 3, 1000)).await;

    let error = send(&mut client, &snapshot).await.unwrap_err();

    assert!(matches!(error, StreamingError::Unreachable(_)), "{error:?}");
    assert!(
        error.to_string().contains("cannot store the snapshot"),
        "{error}"
    );
    assert!(installed(&node).is_empty());
    assert!(!snapshot.snapshot.is_damaged());

    send(&mut client, &snapshot).await.unwrap();
    assert_installed(&node, &snapshot).await;
}

#[tokio::test]
async fn transfer_stops_when_openraft_cancels_it() {
    let (socket, address) = free_socket().await;
    let mut client = Caller::new().client_to(&member(NODE, address)).await;
    let directory = tempfile::tempdir().unwrap();
    let snapshot = snapshot_in(&directory, log_id(4, 3, 1000)).await;

    let cancel = async move {
        socket.accept().await.unwrap();
        ReplicationClosed::new("the leader is gone")
    };
    let sent = client.full_snapshot(leader(), snapshot, cancel, RPCOption::new(TEST_TIMEOUT));

    let error = with_timeout(sent).await.unwrap_err();
    assert_eq!(
        error,
        StreamingError::Closed(ReplicationClosed::new("the leader is gone"))
    );
}

/// A follower with a full disk rejects a snapshot in the same way as a busy one.
#[tokio::test]
async fn interrupted_or_rejected_transfer_does_not_mark_the_file_as_damaged() {
    let node = Node::start().await;
    let (socket, silent) = free_socket().await;
    let caller = Caller::new();
    let directory = tempfile::tempdir().unwrap();
    let snapshot = snapshot_in(&directory, log_id(4, 3, 1000)).await;

    let mut client = caller.client_to(&member(NODE, silent)).await;
    let interrupt = async {
        let mut receiver = silent_peer(&socket, Purpose::Snapshot).await;
        with_timeout(receiver.receive()).await.unwrap();
    };
    let (interrupted, ()) = tokio::join!(send(&mut client, &snapshot), interrupt);
    let inbox = node.service.snapshots();
    let _busy = [inbox.begin().await.unwrap(), inbox.begin().await.unwrap()];
    let mut client = caller.client_to(&node.member()).await;
    let rejected = send(&mut client, &snapshot).await;

    interrupted.unwrap_err();
    rejected.unwrap_err();
    assert!(!snapshot.snapshot.is_damaged());
}

#[tokio::test]
async fn snapshot_newer_than_the_sender_vote_does_not_reach_raft() {
    let node = Node::start().await;
    let mut client = Caller::new().client_to(&node.member()).await;
    let directory = tempfile::tempdir().unwrap();
    let snapshot = snapshot_in(&directory, log_id(6, 1, 1000)).await;

    let error = send(&mut client, &snapshot).await.unwrap_err();

    assert!(
        error
            .to_string()
            .contains("a later leadership than its sender")
    );
    assert!(installed(&node).is_empty());
}

#[tokio::test]
async fn snapshot_longer_than_announced_is_rejected() {
    let node = Node::start().await;
    let directory = tempfile::tempdir().unwrap();
    let snapshot = snapshot_in(&directory, log_id(4, 3, 1000)).await;
    let hello = Caller::new()
        .peers
        .hello(id(NODE), &node.member(), Purpose::Snapshot);
    let mut connection = handshake::dial(&PeerAuth::default(), &node.address.into(), hello)
        .await
        .unwrap();
    let header = SnapshotHeader::new(leader(), &snapshot);
    let header = crate::codec::encode(&header).into();

    connection.send(header).await.unwrap();
    let length = snapshot.snapshot.length();
    for _ in 0..=length / (1024 * 1024) {
        let piece = vec![0; 1024 * 1024].into();
        connection.send(piece).await.unwrap();
    }

    let reply = with_timeout(snapshot_transfer::read_reply(connection.reader))
        .await
        .unwrap();
    assert_eq!(
        reply,
        snapshot_transfer::SnapshotReply::Refused {
            reason: format!("the snapshot is longer than its declared length of {length} bytes")
        }
    );
    assert!(installed(&node).is_empty());
}
