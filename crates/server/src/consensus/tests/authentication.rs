//! Tests of a secured peer port: unauthenticated clients are rejected and never reach Raft.

use tokio::net::TcpStream;

use super::*;
use crate::consensus::peer::frame::Limits;
use crate::consensus::peer::messages::Probe;
use crate::consensus::peer::probe::{ProbeError, probe};
use crate::security::testing::secret_peer_auth;

pub(super) async fn start(peer_auth: &PeerAuth) -> Node {
    let (socket, _) = free_socket().await;
    Node::start_with_auth(peer_auth.clone(), socket, slow_timing())
}

async fn dial(
    peer_auth: &PeerAuth,
    at: SocketAddr,
) -> Result<Connection, handshake::HandshakeError> {
    let hello = Caller::new()
        .peers
        .hello(id(NODE), &member(NODE, at), Purpose::Calls);
    with_timeout(handshake::dial(peer_auth, &at.into(), hello)).await
}

/// Asserts that no request reached Raft and that the node still accepts peers.
async fn assert_healthy(node: &Node, peer_auth: &PeerAuth) {
    dial(peer_auth, node.address).await.unwrap();
    assert_eq!(node.service.shared.votes(), 0);
    assert!(node.service.shared.appended().is_empty());
    assert!(node.service.shared.installed.lock().unwrap().is_empty());
}

#[tokio::test]
async fn client_without_the_secret_is_rejected_despite_a_valid_identity() {
    let ours = secret_peer_auth("a");
    let node = start(&ours).await;

    for (client_auth, reason) in [
        (secret_peer_auth("b"), "cluster secret"),
        (PeerAuth::default(), "the peer is not a highwater node"),
    ] {
        let error = dial(&client_auth, node.address).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }

    assert_healthy(&node, &ours).await;
}

/// Forwards connections to `to`, each after a delay, as if the node there were short of CPU.
async fn slow_relay(to: SocketAddr, delay: Duration, tasks: &Tasks) -> SocketAddr {
    let (socket, address) = free_socket().await;
    let connections = tasks.clone();
    tasks.spawn(async move {
        loop {
            let (mut caller, _) = socket.accept().await.unwrap();
            connections.spawn(async move {
                let mut node = TcpStream::connect(to).await.unwrap();
                tokio::time::sleep(delay).await;
                drop(tokio::io::copy_bidirectional(&mut caller, &mut node).await);
            });
        }
    });
    address
}

#[tokio::test]
async fn tls_handshake_that_exceeds_the_first_timeout_succeeds_on_a_later_attempt() {
    let ours = secret_peer_auth("a");
    let (socket, _) = free_socket().await;
    let node = Node::start_with_auth(ours.clone(), socket, Timing::default());
    let within = Limits::from(Timing::default()).handshake;
    let tasks = Tasks::default();
    let address = slow_relay(node.address, within * 5 / 4, &tasks)
        .await
        .into();
    let request = Probe {
        from: id(1),
        to: id(NODE),
        incarnation: incarnation(1),
        file_hash: FILE,
    };

    let first = probe(&ours, &address, request, within).await;

    assert!(
        matches!(first, Err(ProbeError::TimedOut { .. })),
        "{first:?}"
    );
    wait_until_async(async || probe(&ours, &address, request, within).await.is_ok()).await;
}

#[tokio::test]
async fn secured_node_does_not_connect_to_an_unsecured_peer() {
    let node = start(&PeerAuth::default()).await;

    let error = dial(&secret_peer_auth("a"), node.address)
        .await
        .unwrap_err();

    assert!(
        matches!(&error, handshake::HandshakeError::Auth(_)),
        "{error:?}"
    );
}
