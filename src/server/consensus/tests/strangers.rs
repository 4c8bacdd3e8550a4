//! A peer port that something protects: strangers get nothing there, and Raft hears nothing of them.

use super::*;
use crate::server::protection::testing::secret_gate;

pub(super) async fn start(gate: &Gate) -> Node {
    let (socket, _) = free_socket().await;
    Node::start_behind(gate.clone(), socket, patient())
}

async fn dial(gate: &Gate, at: SocketAddr) -> Result<Connection, handshake::HandshakeError> {
    let hello = Caller::new()
        .peers
        .hello(id(NODE), &member(NODE, at), Purpose::Calls);
    within(handshake::dial(gate, &at.into(), hello)).await
}

/// Raft was asked nothing, and peers are let in.
async fn is_well(node: &Node, gate: &Gate) {
    dial(gate, node.address).await.unwrap();
    assert_eq!(node.service.shared.votes(), 0);
    assert!(node.service.shared.appended().is_empty());
    assert!(node.service.shared.installed.lock().unwrap().is_empty());
}

#[tokio::test]
async fn who_does_not_have_the_secret_is_refused_whatever_it_calls_itself() {
    let ours = secret_gate("a");
    let node = start(&ours).await;

    for (stranger, reason) in [
        (secret_gate("b"), "it ends the connection unheard: "),
        (Gate::default(), "the other end is not a highwater node"),
    ] {
        let error = dial(&stranger, node.address).await.unwrap_err();
        assert!(error.to_string().starts_with(reason), "{error}");
    }

    is_well(&node, &ours).await;
}

#[tokio::test]
async fn a_protected_node_calls_nobody_who_is_not() {
    let node = start(&Gate::default()).await;

    let error = dial(&secret_gate("a"), node.address).await.unwrap_err();

    assert!(
        matches!(&error, handshake::HandshakeError::Gate(_)),
        "{error:?}"
    );
}
