//! Connections to the addresses of a host name, which may be outdated.

use std::future::pending;

use highwater_common::dns::{Answer, LookupError, LookupFault};

use super::*;
use crate::consensus::peer::dial::Dial;
use crate::consensus::peer::handshake::HandshakeError;
use crate::host::{Socket, bind_without_jumbo_frames};

fn outdated(addresses: &[SocketAddr]) -> Answer {
    Answer {
        addresses: addresses.to_vec(),
        doubt: Some(LookupError {
            name: "node.test".to_owned(),
            fault: LookupFault::NotFound,
        }),
    }
}

/// Connects node 1 to node 2.
async fn connect(
    answer: Answer,
    moved: impl Future<Output = Vec<SocketAddr>>,
) -> Result<Socket, HandshakeError> {
    let peers = Caller::new().peers;
    let dial = Dial {
        peer_auth: &PeerAuth::default(),
        address: &"node.test:7201".parse().unwrap(),
        hello: peers.hello(id(NODE), &member(NODE, answer.addresses[0]), Purpose::Calls),
        limits: slow_timing().into(),
    };
    with_timeout(dial.connect(answer, moved)).await
}

/// Starts a node that has the member's id, but another data directory.
async fn start_other_node() -> Node {
    let other_node = Node::start_with(free_socket().await.0, slow_timing());
    let change = |identity: &mut Identity| identity.incarnation = incarnation(9);
    other_node.identity.send_modify(change);
    other_node
}

#[tokio::test]
async fn member_is_found_among_its_last_addresses() {
    let (_silent, silent_address) = free_socket().await;
    let other_node = start_other_node().await;
    let node = Node::start_with(free_socket().await.0, slow_timing());

    let answer = outdated(&[silent_address, other_node.address, node.address]);
    let socket = connect(answer, pending()).await.unwrap();

    assert_eq!(socket.peer, node.address);
}

#[tokio::test]
async fn other_node_at_the_last_address_gets_no_handshake() {
    let other_node = start_other_node().await;

    let error = connect(outdated(&[other_node.address]), pending()).await;

    assert_eq!(
        error.unwrap_err().to_string(),
        "the DNS lookup of node.test finds no address, and its last known address fails: another \
         node responds there"
    );
}

#[tokio::test]
async fn refusal_at_the_last_address_still_suggests_a_crash() {
    let closed = closed_port();

    let error = connect(outdated(&[closed.address()]), pending()).await;

    assert!(error.unwrap_err().is_connection_refused());
}

#[tokio::test]
async fn new_address_ends_the_attempt_at_the_last_one() {
    let (silent, silent_address) = free_socket().await;
    let (_socket, new_address) = free_socket().await;
    let moved = async {
        let _probe = silent.accept().await.unwrap();
        vec![new_address]
    };

    let socket = connect(outdated(&[silent_address]), moved).await.unwrap();

    assert_eq!(socket.peer, new_address);
}

#[tokio::test]
async fn later_address_is_used_if_the_earlier_ones_refuse_or_are_silent() {
    let closed = closed_port();
    // Linux drops new connections while a listener's queue is full.
    let silent = tokio::net::TcpSocket::new_v4().unwrap();
    silent.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let silent = silent.listen(0).unwrap();
    let silent_address = silent.local_addr().unwrap();
    let _queued = Socket::open(&[silent_address]).await.unwrap();
    let (_socket, address) = free_socket().await;

    let addresses = [closed.address(), silent_address, address];
    let socket = with_timeout(Socket::open(&addresses)).await.unwrap();

    assert_eq!(socket.peer, address);
}

/// The loopback interface allows much larger frames than Ethernet does.
#[tokio::test]
async fn dialing_node_avoids_jumbo_frames_only_if_the_listener_does() {
    let peer = bind_without_jumbo_frames(([127, 0, 0, 1], 0).into()).unwrap();
    let peer_address = peer.local_addr().unwrap();
    let (_proxy, proxy_address) = free_socket().await;

    let to_peer = with_timeout(Socket::open(&[peer_address])).await.unwrap();
    let to_proxy = with_timeout(Socket::open(&[proxy_address])).await.unwrap();

    assert!(
        (1_400..=1_460).contains(&to_peer.segment_bytes),
        "{to_peer:?}"
    );
    assert!(to_proxy.segment_bytes > 9_000, "{to_proxy:?}");
}
