//! Tests that random input on the peer port never reaches Raft, and that the node keeps serving its
//! peers.

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::consensus::peer::handshake;
use crate::consensus::peer::messages::{Call, PROTOCOL_VERSION, Purpose, Reply};
use crate::host::{ReadStream, Socket, WriteStream};

/// Sends the bytes, closes the write side, and returns all that the node sends until it closes too.
pub(super) async fn send_and_drain(mut socket: Socket, bytes: &[u8]) -> Vec<u8> {
    // The node may close before it has read everything.
    socket.writes.write_all(bytes).await.ok();
    socket.writes.shutdown().await.ok();
    let mut answer = Vec::new();
    with_timeout(socket.reads.read_to_end(&mut answer))
        .await
        .ok();
    answer
}

/// Sends the bytes, waits until the node closes the connection, and checks that it is healthy.
async fn assert_survives(
    node: &Node,
    halves: (impl ReadStream + 'static, impl WriteStream + 'static),
    bytes: &[u8],
) {
    send_and_drain(Socket::new(halves, node.address), bytes).await;
    assert_healthy(node).await;
}

async fn assert_healthy(node: &Node) {
    let caller = Caller::new();
    let member = node.member();
    let call = caller
        .peers
        .call(id(NODE), &member, Call::Status, deadline());
    let reply = with_timeout(call).await;
    assert!(matches!(reply, Ok(Reply::Status(_))), "{reply:?}");
    assert_eq!(node.service.shared.votes(), 0);
    assert!(node.service.shared.appended().is_empty());
    assert!(node.service.shared.installed.lock().unwrap().is_empty());
}

fn with_length(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap();
    [&length.to_be_bytes(), body].concat()
}

/// Generates raw bytes, a frame of random bytes, or a frame with a valid handshake prefix.
fn first_bytes() -> impl Strategy<Value = Vec<u8>> {
    let bytes = || vec(any::<u8>(), 0..200);
    prop_oneof![
        bytes(),
        bytes().prop_map(|body| with_length(&body)),
        bytes().prop_map(|body| {
            let version = PROTOCOL_VERSION.to_le_bytes();
            with_length(&[b"highwatr".as_slice(), &version, &body].concat())
        }),
        (any::<u32>(), bytes())
            .prop_map(|(length, body)| [&length.to_be_bytes()[..], &body].concat()),
    ]
}

/// Generates frames for an accepted connection. Some have an id and a plausible message tag.
fn frames() -> impl Strategy<Value = Vec<u8>> {
    let body = (any::<u64>(), 0..8_u32, vec(any::<u8>(), 0..200)).prop_map(|(id, tag, rest)| {
        let id = id.to_le_bytes();
        [&id[..], &tag.to_le_bytes(), &rest].concat()
    });
    let frame = prop_oneof![vec(any::<u8>(), 0..20), body];
    vec(frame.prop_map(|body| with_length(&body)), 1..5).prop_map(|frames| frames.concat())
}

fn run<S: Strategy>(cases: u32, inputs: S, test: impl AsyncFn(&Node, S::Value)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let node = runtime.block_on(Node::start());
    let mut runner = prop::test_runner::TestRunner::new(ProptestConfig::with_cases(cases));
    runner
        .run(&inputs, |input| {
            runtime.block_on(test(&node, input));
            Ok(())
        })
        .unwrap();
}

#[test]
fn node_survives_random_handshake_bytes() {
    run(300, first_bytes(), async |node, bytes| {
        let stream = TcpStream::connect(node.address).await.unwrap();
        assert_survives(node, stream.into_split(), &bytes).await;
    });
}

#[test]
fn node_survives_random_frames_from_a_peer() {
    let purposes = prop::sample::select(vec![Purpose::Calls, Purpose::Append, Purpose::Snapshot]);
    run(300, (purposes, frames()), async |node, (purpose, bytes)| {
        let hello = Caller::new().peers.hello(id(NODE), &node.member(), purpose);
        let connection = handshake::dial(&PeerAuth::default(), &node.address.into(), hello)
            .await
            .unwrap();
        let socket = (
            connection.reader.into_inner(),
            connection.writer.into_inner(),
        );
        assert_survives(node, socket, &bytes).await;
    });
}

#[tokio::test]
async fn oversized_frame_closes_only_its_connection() {
    let (socket, _) = free_socket().await;
    let node = Node::start_with(socket, slow_timing());
    let too_long = 4097_u32.to_be_bytes();

    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(&too_long).await.unwrap();
    assert_eq!(with_timeout(stream.read(&mut [0])).await.unwrap(), 0);
    assert_healthy(&node).await;

    let hello = Caller::new()
        .peers
        .hello(id(NODE), &node.member(), Purpose::Calls);
    let mut connection = handshake::dial(&PeerAuth::default(), &node.address.into(), hello)
        .await
        .unwrap();
    let too_long = (2 * 1024 * 1024 + 1_u32).to_be_bytes();
    connection
        .writer
        .get_mut()
        .write_all(&too_long)
        .await
        .unwrap();
    let end = with_timeout(connection.receive()).await.unwrap_err();
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    assert_healthy(&node).await;
}
