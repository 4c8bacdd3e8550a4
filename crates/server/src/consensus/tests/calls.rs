//! Tests of RPCs and the connection pool.

use bytes::Bytes;
use futures::FutureExt;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::TransferLeaderError;

use super::*;
use crate::consensus::peer::frame::{FRAME_BYTES_MAX, IN_FLIGHT_MAX, Limits, ping, tagged, untag};
use crate::consensus::peer::handshake;
use crate::consensus::peer::messages::{Call, ForwardReply, Purpose, Reply, TransferLeaderReply};
use crate::consensus::peer::pool::CallError;

const READ: Call = Call::ReadIndex { left_ms: 60_000 };

fn status_reply() -> Reply {
    Reply::Status(NodeStatus {
        version: "1.2.3".to_owned(),
        applied: Some(log_id(1, 2, 3).into()),
        last_log_index: None,
        state_hash: StateHash::default(),
        checkpoints: Vec::new(),
        disk: DiskState::Fit,
        log: LogStatus::default(),
        level_max: FeatureLevel::FIRST,
        insecure: false,
        load: Load::default(),
    })
}

impl Caller {
    async fn call(&self, node: &Node, call: Call) -> Result<Reply, CallError> {
        with_timeout(self.peers.call(id(NODE), &node.member(), call, deadline())).await
    }
}

#[tokio::test]
async fn replies_are_sent_in_completion_order() {
    let node = Node::start().await;
    let caller = Caller::new();
    let mut slow = Box::pin(caller.call(&node, READ));

    tokio::select! {
        biased;
        _ = &mut slow => panic!("the read completed before leadership was confirmed"),
        reply = caller.call(&node, Call::Status) => assert_eq!(reply, Ok(status_reply())),
    }

    node.service.shared.read_permits.add_permits(1);
    let read = log_id(1, 2, 3).into();
    assert_eq!(
        slow.await,
        Ok(Reply::ReadIndex(ReadIndexReply::Confirmed { read }))
    );
}

#[tokio::test]
async fn read_index_is_unconfirmed_after_its_timeout() {
    let node = Node::start().await;
    let caller = Caller::new();

    let reply = caller.call(&node, Call::ReadIndex { left_ms: 1 }).await;

    assert_eq!(reply, Ok(Reply::ReadIndex(ReadIndexReply::Unconfirmed)));
}

#[tokio::test]
async fn forwarded_batch_reaches_the_proposer_queue_unchanged() {
    let mut node = Node::start().await;
    let caller = Caller::new();
    let batch = Bytes::from_static(b"frozen");
    let call = Call::Forward {
        batch: batch.clone(),
        left_ms: 10_000,
        traced: Vec::new(),
    };

    let earliest = Instant::now() + Duration::from_secs(10);
    let dispatch = async {
        let forwarded = node.forwarded.recv().await.unwrap();
        assert_eq!(forwarded.batch, batch);
        assert!(earliest <= forwarded.deadline);
        let leader = Some(id(3));
        forwarded
            .reply
            .send(ForwardReply::NotLeader { leader })
            .unwrap();
    };
    let peer = member(NODE, node.address);
    let call = caller.peers.call(id(NODE), &peer, call, deadline());
    let (reply, ()) = tokio::join!(call, with_timeout(dispatch));

    let leader = Some(id(3));
    assert_eq!(
        reply,
        Ok(Reply::Forward(ForwardReply::NotLeader { leader }))
    );
}

#[tokio::test]
async fn full_queue_replies_overloaded_and_dropped_reply_is_unknown() {
    let mut node = Node::start().await;
    let member = node.member();
    let caller = Caller::new();
    let forward = || {
        let call = Call::Forward {
            batch: Bytes::from_static(b"frozen"),
            left_ms: 60_000,
            traced: Vec::new(),
        };
        caller.peers.call(id(NODE), &member, call, deadline())
    };
    let mut first = Box::pin(forward());
    let mut second = Box::pin(forward());
    assert!((&mut first).now_or_never().is_none());
    assert!((&mut second).now_or_never().is_none());

    let third = tokio::select! {
        _ = &mut first => panic!("the call completed before a response was sent"),
        _ = &mut second => panic!("the call completed before a response was sent"),
        reply = async {
            wait_until(|| node.service.shared.forwards.capacity() == 0).await;
            forward().await
        } => reply,
    };
    assert_eq!(third, Ok(Reply::Forward(ForwardReply::Overloaded)));

    drop(node.forwarded.try_recv().unwrap());
    drop(node.forwarded.try_recv().unwrap());
    let unknown = Ok(Reply::Forward(ForwardReply::Unknown));
    assert_eq!((first.await, second.await), (unknown.clone(), unknown));
}

#[tokio::test]
async fn call_is_cancelled_when_its_caller_disconnects() {
    let mut node = Node::start().await;
    let caller = Caller::new();
    let member = node.member();
    let call = Call::Forward {
        batch: Bytes::from_static(b"frozen"),
        left_ms: 60_000,
        traced: Vec::new(),
    };
    let call = caller.peers.call(id(NODE), &member, call, deadline());
    let mut forwarded = tokio::select! {
        reply = call => panic!("{reply:?}"),
        forwarded = node.forwarded.recv() => forwarded.unwrap(),
    };

    caller.tasks.stop().await;

    // The call is cancelled long before its deadline, which frees the connection's permit.
    with_timeout(forwarded.reply.closed()).await;
}

#[tokio::test]
async fn vote_round_trip_preserves_all_fields() {
    let node = Node::start().await;
    let caller = Caller::new();
    let mut client = caller.client_to(&node.member()).await;
    let request = VoteRequest {
        vote: vote(4, 1),
        last_log_id: Some(log_id(3, 2, 8)),
        leadership_transfer_from: Some(vote(4, 1)),
    };

    let option = RPCOption::new(TEST_TIMEOUT);
    let response = client.vote(request.clone(), option.clone()).await.unwrap();
    let pre_vote = client.pre_vote(request.clone(), option).await.unwrap();

    assert_eq!(*node.service.shared.votes.lock().unwrap(), [request]);
    assert_eq!(
        response,
        VoteResponse::new(vote(4, 1), Some(log_id(1, 3, 9)), true)
    );
    // A denied vote is a response, not an RPC error.
    assert_eq!(pre_vote, VoteResponse::new(vote(4, 1), None, false));
}

#[tokio::test]
async fn transfer_response_round_trip_preserves_the_error() {
    let refusals = [
        Ok(()),
        Err(TransferLeaderError::VoteChanged {
            expected: vote(1, 1),
            actual: vote(2, 3),
        }),
        Err(TransferLeaderError::LogNotFlushed {
            expected: Some(log_id(1, 1, 8)),
            actual: None,
        }),
    ];

    for response in refusals {
        let reply = TransferLeaderReply::from(response.clone());
        assert_eq!(TransferLeaderResponse::from(reply), response);
    }
}

#[tokio::test]
async fn call_to_a_dead_peer_fails_fast_as_not_sent() {
    let port = closed_port();
    let address = port.address();
    let caller = Caller::new();
    let member = member(NODE, address);

    let call = caller
        .peers
        .call(id(NODE), &member, Call::Status, deadline());
    let error = with_timeout(call).await.unwrap_err();

    let CallError::NotSent { to, reason } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(*to, id(NODE));
    assert!(reason.contains("refused"), "{reason}");
    assert!(
        error
            .to_string()
            .starts_with("cannot send request to node 2: no connection: ")
    );
    // A call to a peer that is known to be down fails without waiting.
    let again = caller
        .peers
        .call(id(NODE), &member, Call::Status, deadline());
    assert_eq!(again.now_or_never(), Some(Err(error)));
}

#[tokio::test]
async fn call_without_a_reply_is_lost_at_its_deadline() {
    let (socket, address) = free_socket().await;
    let caller = Caller::new();
    let member = member(NODE, address);
    caller.peers.link(id(NODE), &member);
    let _open = silent_peer(&socket, Purpose::Calls).await;

    let soon = Instant::now() + Duration::from_secs(1);
    let call = caller.peers.call(id(NODE), &member, Call::Status, soon);
    let error = with_timeout(call).await.unwrap_err();

    assert_eq!(
        error,
        CallError::Lost {
            to: id(NODE),
            reason: "deadline exceeded".to_owned()
        }
    );
    assert_eq!(
        error.to_string(),
        "no response from node 2: deadline exceeded"
    );
}

#[tokio::test]
async fn call_is_not_sent_if_the_handshake_stalls() {
    let (_socket, address) = free_socket().await;
    let caller = Caller::new();
    let member = member(NODE, address);

    let soon = Instant::now() + Duration::from_millis(50);
    let call = caller.peers.call(id(NODE), &member, Call::Status, soon);
    let error = with_timeout(call).await.unwrap_err();

    assert!(matches!(error, CallError::NotSent { .. }), "{error:?}");
}

#[tokio::test]
async fn calls_in_flight_are_lost_with_their_connection() {
    let node = Node::start().await;
    let caller = Caller::new();
    let mut call = Box::pin(caller.call(&node, READ));
    tokio::select! {
        biased;
        _ = &mut call => panic!("the read completed before leadership was confirmed"),
        reply = caller.call(&node, Call::Status) => assert_eq!(reply, Ok(status_reply())),
    }

    node.tasks.stop().await;

    let error = call.await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "no response from node 2: the connection was lost before the response arrived"
    );
}

#[tokio::test]
async fn link_reconnects_after_the_peer_restarts() {
    let port = closed_port();
    let first = Node::start_on(TcpListener::bind(port.address()).await.unwrap());
    let caller = Caller::new();
    let member = first.member();
    assert_eq!(caller.call(&first, Call::Status).await, Ok(status_reply()));

    first.tasks.stop().await;
    let call = || {
        caller
            .peers
            .call(id(NODE), &member, Call::Status, deadline())
    };
    wait_until_async(async || call().await.is_err()).await;
    let _second = Node::start_on(TcpListener::bind(first.address).await.unwrap());

    wait_until_async(async || call().await == Ok(status_reply())).await;
}

#[tokio::test]
async fn silent_connection_is_closed_and_reopened() {
    let (socket, address) = free_socket().await;
    let limits = Limits {
        ping: Duration::from_millis(500),
        silence: Duration::from_secs(2),
        ..Timing::default().into()
    };
    let caller = Caller::new();
    let link = caller.link_to(address, limits);

    let mut first = silent_peer(&socket, Purpose::Calls).await;
    let call = link
        .channel()
        .await
        .unwrap()
        .send(&Call::Status)
        .await
        .unwrap();

    let _second = silent_peer(&socket, Purpose::Calls).await;
    let error = with_timeout(call.receive::<Reply>()).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the connection was lost before the response arrived"
    );
    // The link sent a ping before it gave up.
    assert_eq!(first.receive().await.unwrap()[0], 1);
    assert_eq!(first.receive().await.unwrap(), [0; 8].as_slice());
}

#[tokio::test]
async fn pings_keep_a_connection_open_for_a_late_reply() {
    let (socket, address) = free_socket().await;
    let limits = Limits {
        ping: Duration::from_millis(40),
        silence: Duration::from_secs(2),
        ..Timing::default().into()
    };
    let caller = Caller::new();
    let link = caller.link_to(address, limits);
    let mut peer = silent_peer(&socket, Purpose::Calls).await;
    let channel = with_timeout(link.channel()).await.unwrap();
    let call = channel.send(&Call::Status).await.unwrap();

    let request_frame = with_timeout(peer.receive()).await.unwrap();
    // Reply to pings for longer than the silence timeout.
    for _ in 0..=limits.silence.as_millis() / limits.ping.as_millis() {
        assert_eq!(with_timeout(peer.receive()).await.unwrap(), ping());
        peer.send(ping()).await.unwrap();
    }
    let (call_id, _) = untag(request_frame).unwrap();
    peer.send(tagged(call_id, &status_reply()).unwrap())
        .await
        .unwrap();

    assert_eq!(
        with_timeout(call.receive::<Reply>()).await.unwrap(),
        status_reply()
    );
}

#[tokio::test]
async fn ping_is_served_while_a_call_is_pending() {
    let node = Node::start().await;
    let caller = Caller::new();
    for purpose in [Purpose::Calls, Purpose::Append] {
        let hello = caller.peers.hello(id(NODE), &node.member(), purpose);
        let dialed = handshake::dial(&PeerAuth::default(), &node.address.into(), hello).await;
        let mut connection = dialed.unwrap();
        if purpose == Purpose::Calls {
            connection.send(tagged(1, &READ).unwrap()).await.unwrap();
        }

        connection.send(ping()).await.unwrap();

        assert_eq!(with_timeout(connection.receive()).await.unwrap(), ping());
    }
}

#[tokio::test]
async fn abandoned_calls_release_their_in_flight_slots() {
    let node = Node::start().await;
    let caller = Caller::new();
    let link = caller.peers.link(id(NODE), &node.member()).unwrap();
    let channel = with_timeout(link.channel()).await.unwrap();

    for _ in 0..IN_FLIGHT_MAX + 1 {
        drop(channel.send(&READ).await.unwrap());
    }
    node.service
        .shared
        .read_permits
        .add_permits(IN_FLIGHT_MAX + 1);

    // Late replies are discarded, and the next call receives its own reply.
    assert_eq!(caller.call(&node, Call::Status).await, Ok(status_reply()));
}

#[tokio::test]
async fn calls_in_flight_are_bounded() {
    let node = Node::start().await;
    let caller = Caller::new();
    let link = caller.peers.link(id(NODE), &node.member()).unwrap();
    let channel = with_timeout(link.channel()).await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..IN_FLIGHT_MAX {
        waiting.push(channel.send(&READ).await.unwrap());
    }

    let error = caller.call(&node, Call::Status).await.unwrap_err();

    assert_eq!(
        error.to_string(),
        "cannot send request to node 2: too many requests in flight to this peer (limit: 256)"
    );
    waiting.pop();
    assert_eq!(caller.call(&node, Call::Status).await, Ok(status_reply()));
}

#[tokio::test]
async fn call_above_the_frame_limit_is_not_sent() {
    let node = Node::start().await;
    let caller = Caller::new();
    let batch = Bytes::from(vec![0; FRAME_BYTES_MAX]);

    let call = Call::Forward {
        batch,
        left_ms: 9,
        traced: Vec::new(),
    };
    let error = caller.call(&node, call).await.unwrap_err();

    assert!(matches!(error, CallError::NotSent { .. }));
    assert!(
        error
            .to_string()
            .contains("exceeds the limit of 2097152 bytes")
    );
}

#[tokio::test]
async fn pool_connects_to_members_and_drops_former_members() {
    let node = Node::start().await;
    let caller = Caller::new();
    let members = BTreeMap::from([(id(NODE), node.member()), (id(1), Member::default())]);

    caller.peers.set_members(&members);
    let link = caller.peers.link(id(NODE), &node.member()).unwrap();
    with_timeout(link.channel()).await.unwrap();
    drop(link);
    caller.peers.set_members(&BTreeMap::new());

    let renewed = caller.peers.link(id(NODE), &node.member()).unwrap();
    // The link is new, so it has not connected yet.
    assert!(renewed.channel().now_or_never().is_none());
}

#[tokio::test]
async fn address_change_opens_a_new_connection() {
    let node = Node::start().await;
    let caller = Caller::new();
    let port = closed_port();
    let elsewhere = port.address();

    let moved = member(NODE, elsewhere);
    let call = caller
        .peers
        .call(id(NODE), &moved, Call::Status, deadline());
    assert!(with_timeout(call).await.is_err());

    assert_eq!(caller.call(&node, Call::Status).await, Ok(status_reply()));
}
