//! Tests of which peers the listener accepts, and of the reasons that it gives for a rejection
//! (peer identity, I12).

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::log::Log;
use super::*;
use crate::consensus::peer::handshake::{self, HandshakeError};
use crate::consensus::peer::listener::HANDSHAKES_MAX;
use crate::consensus::peer::messages::{
    CONNECTIONS_MAX, Call, HelloReply, PeerHello, PeerIdentity, PeerRefusal, Probe, ProbeReply,
    Purpose, Reply, VoteCall,
};
use crate::consensus::peer::probe::{ProbeError, probe};

fn hello() -> PeerHello {
    PeerHello {
        purpose: Purpose::Calls,
        cluster: cluster_id(),
        from: PeerIdentity {
            node: id(1),
            incarnation: incarnation(1),
        },
        to: PeerIdentity {
            node: id(NODE),
            incarnation: incarnation(NODE),
        },
        boot_info: BootInfo::default(),
    }
}

async fn refusal(node: &Node, hello: PeerHello) -> PeerRefusal {
    let dialed = with_timeout(handshake::dial(
        &PeerAuth::default(),
        &node.address.into(),
        hello,
    ))
    .await;
    match dialed {
        Err(HandshakeError::Refused(refusal)) => refusal,
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("the handshake was accepted"),
    }
}

fn vote_call() -> Call {
    Call::Vote(VoteCall::from(VoteRequest::new(vote(9, 1), None)))
}

#[tokio::test]
async fn peer_of_another_cluster_is_rejected() {
    let node = Node::start().await;

    let hello = PeerHello {
        cluster: fixed(0xc2),
        ..hello()
    };
    let refusal = refusal(&node, hello).await;

    assert_eq!(
        refusal,
        PeerRefusal::OtherCluster {
            remote: fixed(0xc1),
            local: fixed(0xc2)
        }
    );
    assert_eq!(
        refusal.to_string(),
        "cluster id mismatch (remote 000000000000000000000000000000c1, local \
         000000000000000000000000000000c2): check the peer addresses"
    );
}

#[tokio::test]
async fn handshake_for_another_node_is_rejected() {
    let node = Node::start().await;

    let mut hello = hello();
    hello.to.node = id(3);
    let refusal = refusal(&node, hello).await;

    let remote = id(2);
    let requested = id(3);
    assert_eq!(refusal, PeerRefusal::OtherNode { remote, requested });
    assert_eq!(
        refusal.to_string(),
        "expected node 3 at this address, but found node 2: check the peer addresses"
    );
}

#[tokio::test]
async fn peer_with_the_same_node_id_is_rejected() {
    let node = Node::start().await;

    let mut hello = hello();
    hello.from.node = id(NODE);
    let refusal = refusal(&node, hello).await;

    assert_eq!(refusal, PeerRefusal::SameNode { node: id(2) });
    assert_eq!(
        refusal.to_string(),
        "the peer is also node 2: two nodes have the same id, or a peer address points to the \
         node itself"
    );
}

#[tokio::test]
async fn peer_with_a_wrong_incarnation_is_rejected() {
    let node = Node::start().await;

    let mut hello = hello();
    hello.from.incarnation = fixed(0xbad);
    let refusal = refusal(&node, hello).await;

    assert_eq!(
        refusal,
        PeerRefusal::OtherIncarnation {
            node: id(1),
            known: fixed(0xa1),
            given: fixed(0xbad)
        }
    );
    assert_eq!(
        refusal.to_string(),
        "node 1 is on record with data directory incarnation 000000000000000000000000000000a1, \
         not 00000000000000000000000000000bad: a node that lost its data cannot rejoin under the \
         same id"
    );
}

#[tokio::test]
async fn handshake_for_another_incarnation_is_rejected() {
    let node = Node::start().await;

    let mut hello = hello();
    hello.to.incarnation = fixed(0xbad);
    let refusal = refusal(&node, hello).await;

    assert_eq!(
        refusal,
        PeerRefusal::OtherIncarnation {
            node: id(2),
            known: fixed(0xa2),
            given: fixed(0xbad)
        }
    );
}

#[tokio::test]
async fn version_mismatch_reply_contains_both_versions() {
    let node = Node::start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    // The bytes after the version are arbitrary, because a future version's layout is unknown.
    let from_the_future = b"\0\0\0\x0ehighwatr\x0c\0abcd";

    stream.write_all(from_the_future).await.unwrap();
    let mut answer = Vec::new();
    with_timeout(stream.read_to_end(&mut answer)).await.unwrap();

    assert_eq!(answer[4..14], *b"highwatr\x0b\0");
    let reply = crate::codec::decode::<HelloReply, 64>(&answer[14..]).unwrap();
    let refusal = PeerRefusal::OtherVersion {
        remote: 11,
        local: 12,
    };
    assert_eq!(reply, HelloReply::Refused(refusal));
    assert_eq!(
        refusal.to_string(),
        "peer protocol mismatch (remote 11, local 12): run the same version of highwater on both \
         nodes"
    );
}

#[tokio::test]
async fn dial_fails_on_a_reply_of_another_version() {
    let (socket, address) = free_socket().await;
    let answer = async {
        let (mut stream, _) = socket.accept().await.unwrap();
        stream
            .write_all(b"\0\0\0\x0ehighwatr\x0c\0abcd")
            .await
            .unwrap();
        stream
    };

    let open = PeerAuth::default();
    let address = address.into();
    let (dialed, _stream) = tokio::join!(
        with_timeout(handshake::dial(&open, &address, hello())),
        answer
    );

    let Err(HandshakeError::Refused(refusal)) = dialed else {
        panic!("expected the handshake to be rejected");
    };
    assert_eq!(
        refusal,
        PeerRefusal::OtherVersion {
            remote: 12,
            local: 11
        }
    );
}

#[tokio::test]
async fn dial_reports_a_foreign_protocol() {
    let (socket, address) = free_socket().await;
    let answer = async {
        let (mut stream, _) = socket.accept().await.unwrap();
        stream.write_all(b"\0\0\0\x08HTTP/1.1").await.unwrap();
        stream
    };

    let open = PeerAuth::default();
    let address = address.into();
    let (dialed, _stream) = tokio::join!(
        with_timeout(handshake::dial(&open, &address, hello())),
        answer
    );

    assert_eq!(
        dialed.unwrap_err().to_string(),
        "the peer is not a highwater node, or uses a different peer authentication method"
    );
}

#[tokio::test]
async fn listener_reports_starting_and_not_formed() {
    let node = Node::start().await;

    node.running.send(None).unwrap();
    let starting = refusal(&node, hello()).await;
    node.identity
        .send_modify(|identity| identity.formation = None);
    let not_formed = refusal(&node, hello()).await;

    assert_eq!(starting, PeerRefusal::Starting);
    assert_eq!(
        starting.to_string(),
        "the peer is still starting, or has not reached this node at its address yet"
    );
    assert_eq!(not_formed, PeerRefusal::NotFormed);
    assert_eq!(
        not_formed.to_string(),
        "the peer is not part of a cluster yet"
    );
}

#[tokio::test]
async fn unknown_node_id_is_accepted() {
    let node = Node::start().await;

    let mut hello = hello();
    hello.from = PeerIdentity {
        node: id(9),
        incarnation: fixed(0x99),
    };

    with_timeout(handshake::dial(
        &PeerAuth::default(),
        &node.address.into(),
        hello,
    ))
    .await
    .unwrap();
}

#[tokio::test]
async fn call_error_contains_the_rejection_reason() {
    let node = Node::start().await;
    let tasks = Tasks::default();
    let wiped = LocalNode {
        incarnation: fixed(0xbad),
        ..local(1)
    };
    let peers = Peers::new(wiped, Timing::default(), tasks, PeerAuth::default());

    let member = node.member();
    let call = peers.call(id(NODE), &member, vote_call(), deadline());
    let error = with_timeout(call).await.unwrap_err().to_string();

    assert!(
        error.starts_with("cannot send request to node 2: no connection: node 1 is on record with")
    );
    assert_eq!(
        node.service.shared.votes(),
        0,
        "I12: the rejected vote request reached raft"
    );
}

#[tokio::test]
async fn vote_does_not_reach_raft_after_the_sender_incarnation_changes() {
    let node = Node::start().await;
    node.service.shared.roster.lock().unwrap().clear();
    let caller = Caller::new();
    let member = node.member();
    let call = || {
        caller
            .peers
            .call(id(NODE), &member, vote_call(), deadline())
    };
    assert!(matches!(with_timeout(call()).await, Ok(Reply::Vote(_))));

    let roster = || node.service.shared.roster.lock().unwrap();
    roster().insert(id(1), fixed(0xbad));
    let reply = with_timeout(call()).await.unwrap();

    let reason = "node 1 now has a different data directory".to_owned();
    assert_eq!(reply, Reply::Failed { reason });
    assert_eq!(
        node.service.shared.votes(),
        1,
        "I12: the rejected vote request reached raft"
    );
}

/// Starts a node whose timeouts are minutes long.
async fn node_with_long_timeouts() -> Node {
    let (socket, _) = free_socket().await;
    Node::start_with(socket, slow_timing())
}

#[tokio::test]
async fn idle_connections_do_not_block_peers() {
    let node = node_with_long_timeouts().await;
    let mut idle = Vec::new();
    for _ in 0..5 * HANDSHAKES_MAX {
        idle.push(TcpStream::connect(node.address).await.unwrap());
    }

    let dialed = with_timeout(handshake::dial(
        &PeerAuth::default(),
        &node.address.into(),
        hello(),
    ))
    .await;

    dialed.unwrap();
    // The oldest handshakes were evicted. The newest are still waiting for their timeout.
    with_timeout(idle[0].read_to_end(&mut Vec::new()))
        .await
        .unwrap();
    let newest = idle.last_mut().unwrap();
    assert!(
        newest.try_read(&mut [0]).is_err(),
        "the newest connection must stay open"
    );
}

#[tokio::test]
async fn connection_beyond_the_limit_is_rejected() {
    let node = node_with_long_timeouts().await;
    let address = Address::from(node.address);
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        connections.push(
            handshake::dial(&PeerAuth::default(), &address, hello())
                .await
                .unwrap(),
        );
    }

    let error = handshake::dial(&PeerAuth::default(), &address, hello())
        .await
        .unwrap_err();

    assert!(matches!(
        error,
        HandshakeError::Refused(PeerRefusal::TooManyConnections)
    ));
    assert_eq!(
        error.to_string(),
        "the peer has reached its limit of 128 peer connections: check what is holding them open"
    );
    connections.pop();
    wait_until_async(async || {
        handshake::dial(&PeerAuth::default(), &address, hello())
            .await
            .is_ok()
    })
    .await;
}

#[tokio::test]
async fn rejection_is_logged_only_when_it_changes() {
    let Some(log) = Log::capture() else {
        return;
    };
    let node = Node::start().await;
    let roster = || node.service.shared.roster.lock().unwrap();
    let logged = || log.text();
    let attempts = async |count: usize| {
        let requested = || node.service.shared.roster_lookups.load(Ordering::Relaxed);
        let before = requested();
        wait_until(|| before + count <= requested()).await;
    };

    roster().insert(id(1), fixed(0xb1));
    let caller = Caller::new();
    caller.peers.link(id(NODE), &node.member());
    attempts(4).await;
    assert_eq!(
        logged().matches("peer unreachable").count(),
        1,
        "{}",
        logged()
    );
    assert!(logged().contains("WARN"), "{}", logged());
    assert!(logged().contains("b1, not 000000000000000000000000000000a1"));

    roster().insert(id(1), fixed(0xb2));
    attempts(4).await;
    assert_eq!(
        logged().matches("peer unreachable").count(),
        2,
        "{}",
        logged()
    );
}

#[tokio::test]
async fn incomplete_handshake_times_out() {
    let node = Node::start().await;
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(b"\0\0\0\x0ehighw").await.unwrap();

    let mut answer = Vec::new();
    with_timeout(stream.read_to_end(&mut answer)).await.unwrap();

    assert!(answer.is_empty());
}

#[tokio::test]
async fn idle_accepted_connection_is_closed() {
    let node = Node::start().await;
    for purpose in [Purpose::Calls, Purpose::Append] {
        let hello = PeerHello { purpose, ..hello() };
        let dialed = handshake::dial(&PeerAuth::default(), &node.address.into(), hello).await;

        let end = with_timeout(dialed.unwrap().receive()).await.unwrap_err();

        assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    }
}

#[tokio::test]
async fn probe_is_served_before_raft_runs() {
    let node = Node::start().await;
    node.running.send(None).unwrap();
    node.identity
        .send_modify(|identity| identity.formation = None);
    let request = Probe {
        from: id(1),
        to: id(2),
        incarnation: incarnation(1),
        file_hash: FILE,
    };

    let reply = probe(
        &PeerAuth::default(),
        &node.address.into(),
        request,
        TEST_TIMEOUT,
    )
    .await
    .unwrap();

    let mut expected = ProbeReply {
        node: id(2),
        incarnation: incarnation(2),
        file_hash: FILE,
        record: None,
    };
    assert_eq!(reply, expected);

    node.identity.send(identity(2)).unwrap();
    let reply = probe(
        &PeerAuth::default(),
        &node.address.into(),
        request,
        TEST_TIMEOUT,
    )
    .await
    .unwrap();
    expected.record = identity(2).formation;
    assert_eq!(reply, expected);
}

#[tokio::test]
async fn probe_to_the_wrong_node_is_rejected() {
    let node = Node::start().await;
    let peer = Address::from(node.address);
    let request = |from, to| Probe {
        from: id(from),
        to: id(to),
        incarnation: incarnation(1),
        file_hash: FILE,
    };

    let other = probe(&PeerAuth::default(), &peer, request(1, 3), TEST_TIMEOUT)
        .await
        .unwrap_err();
    let same = probe(&PeerAuth::default(), &peer, request(2, 2), TEST_TIMEOUT)
        .await
        .unwrap_err();

    assert_eq!(
        other.to_string(),
        format!(
            "{peer}: expected node 3 at this address, but found node 2: check the peer addresses"
        )
    );
    assert!(matches!(same, ProbeError::Refused { .. }));
    assert!(same.to_string().contains("the peer is also node 2"));
}

#[tokio::test(start_paused = true)]
async fn probe_times_out() {
    let (_socket, address) = free_socket().await;
    let request = Probe {
        from: id(1),
        to: id(2),
        incarnation: incarnation(1),
        file_hash: FILE,
    };

    let within = Duration::from_millis(30);
    let start = Instant::now();
    let error = probe(&PeerAuth::default(), &address.into(), request, within)
        .await
        .unwrap_err();

    assert_eq!(start.elapsed(), within);
    assert_eq!(
        error.to_string(),
        format!("no response from {address} within 30ms")
    );
}
