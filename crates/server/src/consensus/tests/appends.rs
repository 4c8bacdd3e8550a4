//! Tests of the append stream.

use openraft::entry::RaftEntry;
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkFactory as _, RaftNetworkV2};

use super::*;
use crate::consensus::peer::append::{self, Append, AppendReply};
use crate::consensus::peer::frame::{FRAME_BYTES_MAX, PING, tagged, untag};
use crate::consensus::peer::handshake;
use crate::consensus::peer::messages::Purpose;
use crate::consensus::peer::raft_network::PeerClient;
use crate::types::{Entry, Payload, Proposal};

/// Returns an append of one entry that follows index `prev`.
pub(super) fn append_after(prev: u64) -> AppendEntriesRequest<TypeConfig> {
    append_of(prev, 100)
}

fn append_of(prev: u64, bytes: usize) -> AppendEntriesRequest<TypeConfig> {
    let proposal = Proposal {
        elapsed_ms: 1,
        batches: vec![bytes::Bytes::from(vec![7; bytes])],
    };
    AppendEntriesRequest {
        vote: Vote::from_leader_id(Leadership::new(1, id(1)), true),
        prev_log_id: Some(log_id(1, 1, prev)),
        entries: vec![Entry::new(
            log_id(1, 1, prev + 1),
            Payload::Normal(proposal),
        )],
        leader_commit: Some(log_id(1, 1, prev)),
    }
}

type Results = Vec<Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Sends one append per index in `prevs` as a single stream, and reads at most `results_max`
/// results.
async fn append(
    client: &mut PeerClient,
    prevs: impl Iterator<Item = u64> + Send + Unpin + 'static,
    results_max: usize,
) -> Results {
    let requests = stream::iter(prevs.map(append_after));
    let option = RPCOption::new(Duration::from_millis(40));
    let results = with_timeout(client.stream_append(requests, option))
        .await
        .unwrap();
    with_timeout(results.take(results_max).collect()).await
}

fn matching(indexes: impl Iterator<Item = u64>) -> Results {
    indexes
        .map(|index| Ok(Ok(Some(log_id(1, 1, index)))))
        .collect()
}

#[tokio::test]
async fn appends_and_their_replies_keep_their_order() {
    let node = Node::start().await;
    let mut client = Caller::new().client_to(&node.member()).await;

    let results = append(&mut client, 0..300, usize::MAX).await;

    assert_eq!(results, matching(1..301));
    assert_eq!(node.service.shared.appended(), (0..300).collect::<Vec<_>>());
    let received = node.service.shared.appends.lock().unwrap();
    let sent = append_after(7);
    let received = &received[7];
    assert_eq!(received.vote, sent.vote);
    assert_eq!(received.entries, sent.entries);
    assert_eq!(received.leader_commit, sent.leader_commit);
}

#[tokio::test]
async fn commit_index_is_piggybacked_or_sent_alone_after_a_delay() {
    let node = Node::start().await;
    let mut client = Caller::new().client_to(&node.member()).await;
    let commit = |index| AppendEntriesRequest {
        entries: Vec::new(),
        ..append_after(index)
    };
    let requests = [append_after(0), commit(1), append_after(1), commit(2)];
    let requests = stream::iter(requests).chain(stream::pending());
    let option = RPCOption::new(Duration::from_millis(40));

    let results = with_timeout(client.stream_append(requests, option)).await;
    let results: Results = with_timeout(results.unwrap().take(3).collect()).await;

    assert_eq!(results, matching([1, 2, 2].into_iter()));
    let received = node.service.shared.appends.lock().unwrap();
    let entries = received.iter().map(|request| request.entries.len());
    assert_eq!(entries.collect::<Vec<_>>(), [1, 1, 0]);
}

#[tokio::test]
async fn heartbeats_continue_without_replies() {
    let node = Node::start().await;
    let shared = &node.service.shared;
    shared.append_permits.forget_permits(usize::MAX);
    let mut network = Caller::new().peers.network(None);
    let mut client = network.new_heartbeat_client(id(NODE), &node.member()).await;

    for _ in 0..3 {
        assert_eq!(append(&mut client, 0..1, 1).await, []);
    }

    wait_until(|| shared.append_count.load(Ordering::Relaxed) == 3).await;
}

/// Sends appends of `size` bytes while the follower withholds its replies, then releases them.
/// Returns the peak number in flight.
async fn peak_in_flight(size: usize, expected: usize) -> usize {
    let node = Node::start().await;
    let shared = &node.service.shared;
    shared.append_permits.forget_permits(usize::MAX);
    let mut client = Caller::new().client_to(&node.member()).await;
    let requests = stream::iter((0..100).map(move |prev| append_of(prev, size)));
    let option = RPCOption::new(Duration::from_millis(40));

    let results = with_timeout(client.stream_append(requests, option))
        .await
        .unwrap();
    let mut results = Box::pin(results.collect::<Results>());
    tokio::select! {
        _ = &mut results => panic!("the stream ended before any response was sent"),
        () = wait_until(|| shared.append_count.load(Ordering::Relaxed) == expected) => {}
    }
    shared.append_permits.add_permits(100);
    assert_eq!(with_timeout(results).await, matching(1..101));
    shared.append_count_peak.load(Ordering::Relaxed)
}

#[tokio::test]
async fn appends_are_pipelined_up_to_the_limit() {
    assert_eq!(peak_in_flight(100, 64).await, 64);
}

#[tokio::test]
async fn large_appends_in_flight_are_bounded_in_bytes() {
    assert_eq!(peak_in_flight(1024 * 1024, 16).await, 16);
}

#[tokio::test]
async fn dropped_stream_does_not_affect_the_next_one() {
    let node = Node::start().await;
    node.service
        .shared
        .append_permits
        .forget_permits(usize::MAX);
    let mut client = Caller::new().client_to(&node.member()).await;

    for round in 0..20 {
        let from = round * 1000;
        node.service.shared.append_permits.add_permits(3);
        // Drop the stream while the follower still has requests in flight, as happens with
        // heartbeats.
        let results = append(&mut client, from..from + 50, 3).await;
        assert_eq!(results, matching(from + 1..from + 4));
        node.service.shared.append_permits.add_permits(47);
    }
    node.service.shared.append_permits.add_permits(10);
    let results = append(&mut client, 90_000..90_010, usize::MAX).await;

    assert_eq!(results, matching(90_001..90_011));
    let appended = node.service.shared.appended();
    assert!(appended.is_sorted(), "{appended:?}");
}

#[tokio::test]
async fn conflict_ends_the_stream_but_not_the_next_one() {
    let node = Node::start().await;
    *node.service.shared.conflict_at.lock().unwrap() = Some(9);
    let mut client = Caller::new().client_to(&node.member()).await;

    let results = append(&mut client, (0..5).chain(9..300), usize::MAX).await;

    let mut expected = matching(1..6);
    expected.push(Ok(Err(AppendError::Conflict {
        log_id: log_id(1, 1, 9),
        hint: None,
    })));
    assert_eq!(results, expected);

    let results = append(&mut client, 400..410, usize::MAX).await;
    assert_eq!(results, matching(401..411));
    let appended = node.service.shared.appended();
    assert_eq!(
        appended[appended.len() - 10..],
        (400..410).collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn appends_after_a_conflict_in_the_same_stream_do_not_reach_raft() {
    let node = Node::start().await;
    *node.service.shared.conflict_at.lock().unwrap() = Some(5);
    let hello = Caller::new()
        .peers
        .hello(id(NODE), &node.member(), Purpose::Append);
    let dialed = handshake::dial(&PeerAuth::default(), &node.address.into(), hello).await;
    let mut connection = dialed.unwrap();
    let mut exchange = async |message_id: u64, stream: u64, prev: u64| {
        let append = Append::new(stream, &append_after(prev));
        let frame = tagged(message_id, &append).unwrap();
        connection.send(frame).await.unwrap();
        let (answered, body) = untag(with_timeout(connection.receive()).await.unwrap()).unwrap();
        assert_eq!(answered, message_id);
        crate::codec::decode::<AppendReply, FRAME_BYTES_MAX>(&body).unwrap()
    };

    let refused = exchange(1, 1, 5).await;
    let after = exchange(2, 1, 6).await;
    let next_stream = exchange(3, 2, 7).await;

    assert_eq!(refused, AppendReply::Conflict(log_id(1, 1, 5).into()));
    assert_eq!(after, AppendReply::Stopped);
    assert_eq!(
        next_stream,
        AppendReply::Matching(Some(log_id(1, 1, 8).into()))
    );
    assert_eq!(node.service.shared.appended(), [5, 7]);
}

#[tokio::test]
async fn lost_connection_ends_the_stream_with_an_error() {
    let node = Node::start().await;
    node.service
        .shared
        .append_permits
        .forget_permits(usize::MAX);
    node.service.shared.append_permits.add_permits(2);
    let mut client = Caller::new().client_to(&node.member()).await;

    let mut results = Box::pin(append(&mut client, 0..300, usize::MAX));
    tokio::select! {
        _ = &mut results => panic!("the stream ended before any response was sent"),
        () = wait_until(|| node.service.shared.append_permits.available_permits() == 0) => {}
    }
    node.tasks.stop().await;

    let results = results.await;
    let (last, before) = results.split_last().unwrap();
    assert!(before.len() <= 2);
    assert!(matches!(last, Err(RPCError::Network(_))), "{last:?}");
}

#[tokio::test]
async fn stream_to_a_dead_peer_fails_as_unreachable() {
    let port = closed_port();
    let address = port.address();
    let mut client = Caller::new().client_to(&member(NODE, address)).await;

    let option = RPCOption::new(Duration::from_millis(40));
    let requests = stream::iter([append_after(1)]);
    let opened = with_timeout(client.stream_append(requests, option)).await;

    let error = opened.err().unwrap();
    assert!(matches!(error, RPCError::Unreachable(_)), "{error:?}");
    let pauses: Vec<_> = client.backoff().unwrap().take(6).collect();
    assert!(pauses[0] <= Duration::from_millis(20), "{pauses:?}");
    assert!(pauses[5] <= Duration::from_millis(200), "{pauses:?}");
}

#[tokio::test]
async fn stream_opens_once_the_peer_is_reachable() {
    let port = closed_port();
    let address = port.address();
    let mut client = Caller::new().client_to(&member(NODE, address)).await;
    let option = || RPCOption::new(Duration::from_millis(40));
    let requests = || stream::iter([append_after(1)]);
    assert!(client.stream_append(requests(), option()).await.is_err());

    let socket = TcpListener::bind(address).await.unwrap();
    let _node = Node::start_with(socket, Timing::default());

    let begins = async {
        while client.stream_append(requests(), option()).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    with_timeout(begins).await;
}

#[tokio::test]
async fn append_with_a_gap_closes_only_the_connection() {
    let node = Node::start().await;
    let mut client = Caller::new().client_to(&node.member()).await;
    let mut request = append_after(1);
    request.entries[0].log_id = log_id(1, 1, 3);

    let option = RPCOption::new(Duration::from_millis(40));
    let sent = with_timeout(client.append_entries(request, option.clone())).await;

    assert!(matches!(sent, Err(RPCError::Network(_))), "{sent:?}");
    assert!(node.service.shared.appended().is_empty());
    wait_until_async(async || {
        client
            .append_entries(append_after(1), option.clone())
            .await
            .is_ok()
    })
    .await;
}

#[tokio::test]
async fn reordered_replies_are_yielded_in_request_order() {
    let (socket, address) = free_socket().await;
    let caller = Caller::new();
    let destination =
        (caller.peers).destination_at(id(NODE), &member(NODE, address), Purpose::Append);
    let link = Link::start(destination, &caller.tasks);
    // Raft replies in order, but the sender must not rely on a peer doing so.
    let peer = async {
        let mut peer = silent_peer(&socket, Purpose::Append).await;
        let mut ids = Vec::new();
        while ids.len() < 3 {
            let (id, _) = untag(peer.receive().await.unwrap()).unwrap();
            ids.extend(Some(id).filter(|id| *id != PING));
        }
        for (id, index) in ids.into_iter().zip([1, 2, 3]).rev() {
            let matching = AppendReply::Matching(Some(log_id(1, 1, index).into()));
            peer.send(tagged(id, &matching).unwrap()).await.unwrap();
        }
        peer
    };

    let sender = async {
        let channel = link.channel().await.unwrap();
        let requests = stream::iter((0..3).map(append_after));
        let guard = caller.peers.rollback_guard().clone();
        let to = caller
            .peers
            .hello(id(NODE), &member(NODE, address), Purpose::Append)
            .to;
        let results = append::send(channel, 1, guard, to, requests);
        results.collect::<Vec<_>>().await
    };

    let (results, _peer) = tokio::join!(with_timeout(sender), with_timeout(peer));

    assert_eq!(results, matching(1..4));
}

#[tokio::test]
async fn new_stream_is_rejected_after_the_leader_incarnation_changes() {
    let node = Node::start().await;
    node.service.shared.roster.lock().unwrap().clear();
    let mut client = Caller::new().client_to(&node.member()).await;
    assert_eq!(append(&mut client, 0..1, 1).await, matching(1..2));

    let roster = || node.service.shared.roster.lock().unwrap();
    roster().insert(id(1), fixed(0xbad));
    let results = append(&mut client, 1..2, 1).await;

    assert!(
        matches!(results[..], [Err(RPCError::Network(_))]),
        "{results:?}"
    );
    assert_eq!(
        node.service.shared.appended(),
        [0],
        "I12: the rejected append reached raft"
    );
}
