//! Tests of the limits at both ends of a peer connection, and of the behavior beyond them (bounded
//! resources, I9).

use bytes::Bytes;
use openraft::network::{RPCOption, RaftNetworkV2};
use tokio::time::timeout;

use super::*;
use crate::consensus::peer::append::{self, Append};
use crate::consensus::peer::frame::{IN_FLIGHT_MAX, tagged};
use crate::consensus::peer::handshake::HELLO_REPLY_BYTES_MAX;
use crate::consensus::peer::messages::{Call, PeerHello};
use crate::consensus::peer::{channel, rpc_server, snapshot_transfer};
use crate::types::{Entry, Payload, Proposal, SnapshotMeta};

const READ: Call = Call::ReadIndex { left_ms: 60_000 };

/// Starts a node with long timeouts, and returns it with a connection from node 1.
async fn dialed(purpose: Purpose) -> (Node, Connection) {
    let (socket, _) = free_socket().await;
    let node = Node::start_with(socket, slow_timing());
    let hello = Caller::new().peers.hello(id(NODE), &node.member(), purpose);
    let connection = handshake::dial(&PeerAuth::default(), &node.address.into(), hello)
        .await
        .unwrap();
    (node, connection)
}

#[tokio::test]
async fn calls_beyond_the_limit_are_not_read() {
    let (node, mut connection) = dialed(Purpose::Calls).await;
    let lookups = || node.service.shared.roster_lookups.load(Ordering::Relaxed);
    let before = lookups();
    for number in 1..=2 * rpc_server::SERVED_MAX as u64 {
        connection
            .send(tagged(number, &READ).unwrap())
            .await
            .unwrap();
    }

    // Every call that is served first looks up its sender's incarnation.
    wait_until(|| lookups() == before + rpc_server::SERVED_MAX).await;
    node.service.shared.read_permits.add_permits(1);
    with_timeout(connection.receive()).await.unwrap();
    wait_until(|| before + rpc_server::SERVED_MAX < lookups()).await;

    assert_eq!(lookups(), before + rpc_server::SERVED_MAX + 1);
    const { assert!(IN_FLIGHT_MAX < rpc_server::SERVED_MAX) };
}

/// Returns how many appends of `size` bytes reach Raft while it replies to none.
async fn appends_accepted(size: usize, expected: usize) -> usize {
    let (node, mut connection) = dialed(Purpose::Append).await;
    let shared = &node.service.shared;
    shared.append_permits.forget_permits(usize::MAX);
    let request = |prev: u64| {
        let proposal = Proposal {
            elapsed_ms: 1,
            batches: vec![Bytes::from(vec![7; size])],
        };
        let log_id = log_id(1, 1, prev + 1);
        let entry: Entry = openraft::entry::RaftEntry::new(log_id, Payload::Normal(proposal));
        AppendEntriesRequest {
            vote: vote(1, 1),
            prev_log_id: Some(LogId::new(*log_id.committed_leader_id(), prev)),
            entries: vec![entry],
            leader_commit: None,
        }
    };
    let sends = async {
        for prev in 0.. {
            let frame = tagged(prev + 1, &Append::new(1, &request(prev))).unwrap();
            connection.send(frame).await.unwrap();
        }
    };
    tokio::select! {
        () = sends => {}
        () = wait_until(|| expected <= shared.append_count.load(Ordering::Relaxed)) => {}
    }
    // Any append read beyond the limit would have arrived by the next reply.
    shared.append_permits.add_permits(1);
    wait_until(|| shared.append_permits.available_permits() == 0).await;
    shared.append_count_peak.load(Ordering::Relaxed)
}

#[tokio::test]
async fn appends_beyond_the_count_limit_are_not_read() {
    let limit = append::SERVED_MAX;
    assert_eq!(appends_accepted(10, limit).await, limit);
}

#[tokio::test]
async fn appends_beyond_the_byte_limit_are_not_read() {
    let size = 1024 * 1024;
    let limit = append::SERVED_BYTES_MAX / size;
    assert_eq!(appends_accepted(size, limit).await, limit);
}

#[tokio::test]
async fn slow_peer_applies_backpressure_to_senders() {
    let (socket, address) = free_socket().await;
    let caller = Caller::new();
    let link = caller.peers.link(id(NODE), &member(NODE, address)).unwrap();
    let _peer = silent_peer(&socket, Purpose::Calls).await;
    let open = with_timeout(link.channel()).await.unwrap();

    let call = Call::Forward {
        batch: Bytes::from(vec![0; 1024 * 1024]),
        left_ms: 60_000,
        traced: Vec::new(),
    };
    let mut waiting = Vec::new();
    while let Ok(sent) = timeout(Duration::from_millis(200), open.send(&call)).await {
        waiting.push(sent.unwrap());
        // Besides the queued frames, the two sockets and the writer buffer some.
        assert!(waiting.len() < channel::QUEUE_MAX + 16);
    }

    assert!(waiting.len() >= channel::QUEUE_MAX);
}

#[tokio::test]
async fn oversized_handshake_reply_is_rejected() {
    let (socket, address) = free_socket().await;
    let hello: PeerHello =
        Caller::new()
            .peers
            .hello(id(NODE), &member(NODE, address), Purpose::Calls);
    let answer = async {
        let (mut stream, _) = socket.accept().await.unwrap();
        let length = u32::try_from(HELLO_REPLY_BYTES_MAX + 1).unwrap();
        let length = length.to_be_bytes();
        tokio::io::AsyncWriteExt::write_all(&mut stream, &length)
            .await
            .unwrap();
        stream
    };

    let open = PeerAuth::default();
    let address = address.into();
    let (dialed, _stream) = tokio::join!(
        with_timeout(handshake::dial(&open, &address, hello)),
        answer
    );

    let error = dialed.map(drop).unwrap_err();
    assert!(
        matches!(error, handshake::HandshakeError::Foreign),
        "{error}"
    );
}

fn test_snapshot(directory: &tempfile::TempDir) -> Snapshot {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, 1, 9)),
        ..SnapshotMeta::default()
    };
    let snapshot = testing::snapshot(
        directory.path(),
        &meta,
        3 * snapshot_transfer::CHUNK_BYTES_MAX,
    );
    Snapshot { meta, snapshot }
}

#[tokio::test]
async fn stalled_snapshot_sender_is_disconnected_and_its_permit_released() {
    let (node, mut connection) = dialed(Purpose::Snapshot).await;
    let permits_left = || testing::permits_left(&node.service.shared.inbox);
    let before = permits_left();
    let directory = tempfile::tempdir().unwrap();
    let header = snapshot_transfer::SnapshotHeader::new(vote(5, 1), &test_snapshot(&directory));
    let header = crate::codec::encode(&header);
    connection.send(header.into()).await.unwrap();
    let chunk = Bytes::from(vec![0; snapshot_transfer::CHUNK_BYTES_MAX]);
    connection.send(chunk).await.unwrap();
    wait_until(|| permits_left() == before - 1).await;

    tokio::time::pause();
    let ended = with_timeout(connection.receive()).await;

    assert_eq!(ended.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    wait_until(|| permits_left() == before).await;
}

#[tokio::test]
async fn snapshot_chunks_respect_the_size_limit() {
    let (socket, address) = free_socket().await;
    let mut client = Caller::new().client_to(&member(NODE, address)).await;
    let directory = tempfile::tempdir().unwrap();
    let sent = test_snapshot(&directory);
    let length = usize::try_from(sent.snapshot.length()).unwrap();
    let received = async {
        let mut peer = silent_peer(&socket, Purpose::Snapshot).await;
        let _header = peer.receive().await.unwrap();
        let mut pieces = Vec::new();
        while pieces.iter().sum::<usize>() < length {
            pieces.push(peer.receive().await.unwrap().len());
        }
        pieces
    };

    let never = futures::future::pending();
    let option = RPCOption::new(TEST_TIMEOUT);
    let sending = client.full_snapshot(vote(5, 1), sent, never, option);
    let pieces = tokio::select! {
        ended = sending => panic!("the transfer ended without a response: {ended:?}"),
        pieces = with_timeout(received) => pieces,
    };

    let (last, others) = pieces.split_last().unwrap();
    let largest = snapshot_transfer::CHUNK_BYTES_MAX;
    assert!(!others.is_empty() && *last <= largest, "{pieces:?}");
    assert!(others.iter().all(|chunk| *chunk == largest), "{pieces:?}");
}

#[tokio::test]
async fn snapshot_transfer_times_out_on_a_stalled_receiver() {
    let (socket, address) = free_socket().await;
    let caller = Caller::new();
    let mut client = caller.client_to(&member(NODE, address)).await;
    let directory = tempfile::tempdir().unwrap();
    let option = RPCOption::new(Duration::from_millis(100));

    let never = futures::future::pending();
    let sent = client.full_snapshot(vote(5, 1), test_snapshot(&directory), never, option);
    let (sent, _peer) = tokio::join!(with_timeout(sent), silent_peer(&socket, Purpose::Snapshot));

    let error = sent.unwrap_err().to_string();
    assert!(
        error.contains("snapshot transfer stalled for more than"),
        "{error}"
    );
}

#[tokio::test]
async fn server_stops_reading_from_a_peer_that_reads_no_replies() {
    // The limit is a count, because the time to fill the sockets depends on the machine's load.
    const MORE_THAN_SOCKETS_HOLD: u64 = 10_000_000;
    let (_node, mut connection) = dialed(Purpose::Calls).await;
    let mut sent = 0_u64;

    // Send until every buffer between the two ends is full.
    loop {
        let frame = tagged(sent + 1, &Call::Status).unwrap();
        let flushed = timeout(Duration::from_millis(300), connection.send(frame)).await;
        if flushed.is_err() {
            break;
        }
        sent += 1;
        assert!(sent < MORE_THAN_SOCKETS_HOLD, "the server keeps reading");
    }

    assert!(sent > 64);
}
