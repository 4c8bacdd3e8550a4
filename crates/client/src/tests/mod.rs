//! Tests of retries, failover and error classification against stub nodes with scripted responses.

mod hedging;
mod host;
mod majority_view;
mod node_list;
mod other_cluster;
mod single_url;
mod stragglers;
mod stub;

use std::sync::Arc;
use std::time::Duration;

use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{
    ClusterBody, ImportBody, MemberBody, MemberRole, Problem, ProblemOutcome, Urgency,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::stub::{Reply, Stub, http_reply, member_of, read_request};
use super::*;
use crate::attempt::last_error::LastErrorResponse;
use crate::attempt::request::Effect;

fn granted() -> Reply {
    Reply::Http {
        status: 201,
        headers: "Highwater-Node: 3\r\n".to_owned(),
        body: "{\"sequence\":\"photos\",\"first\":1,\"last\":3,\"count\":3,\"increment\":1,\"epoch\":1,\
               \"cluster\":\"c\",\"term\":2,\"index\":17}"
            .to_owned(),
    }
}

/// Returns a grant of 3 ids that starts at `first`.
fn granted_from(first: u64, headers: &str) -> Reply {
    Reply::Http {
        status: 201,
        headers: headers.to_owned(),
        body: grant_of("photos", first, 3),
    }
}

/// Returns a grant of this cluster, with 3 ids that start at `first`.
fn grant_from(cluster: &str, epoch: u64, first: u64) -> Reply {
    let identity = format!("\"epoch\":{epoch},\"cluster\":\"{cluster}\"");
    let body = grant_of("photos", first, 3);
    http_reply(
        201,
        &body.replace("\"epoch\":1,\"cluster\":\"c\"", &identity),
    )
}

pub(crate) fn problem(status: u16, code: &str, outcome: ProblemOutcome) -> Problem {
    Problem {
        kind: format!("/errors/{code}"),
        title: code.to_owned(),
        status,
        detail: format!("the detail of {code}"),
        position: None,
        code: code.to_owned(),
        outcome,
        retryable: status == 503,
        request_id: "r".to_owned(),
        hint: String::new(),
        ids_per_second: None,
        lease_max: None,
        waiting_for_cluster: false,
    }
}

fn rejected(status: u16, code: &str) -> Reply {
    problem_reply(problem(status, code, ProblemOutcome::NotApplied), "")
}

fn problem_reply(problem: Problem, headers: &str) -> Reply {
    Reply::Http {
        status: problem.status,
        headers: headers.to_owned(),
        body: serde_json::to_string(&problem).unwrap(),
    }
}

fn unknown(status: u16) -> Reply {
    problem_reply(problem(status, "timed_out", ProblemOutcome::Unknown), "")
}

/// Returns an address on which nothing listens. It stays bound, so that no other test can take it.
fn unused_address() -> String {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket))
        .local_addr()
        .unwrap()
        .to_string()
}

fn client(nodes: impl IntoIterator<Item = String>) -> Client {
    Client::builder().nodes(nodes).build().unwrap()
}

fn client_for(stubs: &[&Stub]) -> Client {
    client(stubs.iter().map(|stub| stub.address.to_string()))
}

async fn lease(client: &Client) -> Result<Grant, ClientError> {
    client
        .lease(&"photos".parse().unwrap(), RangeCount::constant(3))
        .await
}

#[tokio::test]
async fn grant_exposes_response_fields() {
    let stub = Stub::start([granted()]).await;

    let grant = lease(&client_for(&[&stub])).await.unwrap();

    assert_eq!((grant.first(), grant.last(), grant.increment()), (1, 3, 1));
    assert_eq!((grant.epoch(), grant.cluster()), (1, "c"));
    assert_eq!((grant.term(), grant.index()), (2, 17));
    assert_eq!((grant.count(), grant.node()), (3, Some(3)));
}

/// Returns an error response with an extra field, and a text that states no facts.
fn rejected_with(status: u16, code: &str, field: &str, value: serde_json::Value) -> Reply {
    let mut body = serde_json::json!(problem(status, code, ProblemOutcome::NotApplied));
    body["retryable"] = (field == "ids_per_second").into();
    body[field] = value;
    http_reply(status, &body.to_string())
}

#[tokio::test]
async fn refill_gets_the_limit_from_a_quota_field() {
    for field in ["lease_max", "ids_per_second"] {
        let stub = Stub::start([rejected_with(429, "quota", field, 2.into()), granted()]).await;
        let client = client_for(&[&stub]);
        let name = "photos".parse().unwrap();
        let count = RangeCount::constant(3);

        let leased = client
            .lease_for_refill(
                &name,
                count,
                Urgency::Needed,
                None,
                &LastErrorResponse::default(),
            )
            .await;

        let Err(ClientError::Refused { problem }) = leased else {
            panic!("{field}: {leased:?}");
        };
        assert_eq!(serde_json::json!(problem)[field], 2);
    }
}

#[tokio::test]
async fn only_a_needed_refill_waits_for_a_rate_quota_that_allows_its_size() {
    for (urgency, is_granted) in [(Urgency::Needed, true), (Urgency::Optional, false)] {
        let over_quota = rejected_with(429, "quota", "ids_per_second", 1_000.into());
        let stub = Stub::start([over_quota, granted()]).await;
        let client = client_for(&[&stub]);
        let name = "photos".parse().unwrap();
        let count = RangeCount::constant(3);
        let last_error = LastErrorResponse::default();

        let leased = client.lease_for_refill(&name, count, urgency, None, &last_error);

        assert_eq!(leased.await.is_ok(), is_granted, "{urgency:?}");
        assert_eq!(stub.has_optional_request(), !is_granted);
    }
}

#[tokio::test]
async fn node_timeout_is_shorter_than_client_deadline() {
    let stub = Stub::start([granted()]).await;
    let client = Client::builder()
        .nodes([stub.address.to_string()])
        .deadline(Duration::from_secs(2))
        .build()
        .unwrap();

    lease(&client).await.unwrap();

    let millis = timeout_ms(&stub.requests()[0]);
    assert!((500..2_000).contains(&millis), "{millis}");
}

/// Runs a call until each stub has a further request, and then skips to the call's deadline. On a
/// busy machine, a short deadline could pass before the request is sent.
async fn expire_after_arrival<T>(stubs: &[Stub], call: impl Future<Output = T>) -> T {
    let before = Vec::from_iter(stubs.iter().map(|stub| stub.requests().len()));
    let lacks_request = |(stub, before): (&Stub, &usize)| stub.requests().len() == *before;
    let mut call = Box::pin(call);
    while stubs.iter().zip(&before).any(lacks_request) {
        let ended = tokio::time::timeout(Duration::from_millis(1), &mut call).await;
        assert!(
            ended.is_err(),
            "the call has ended before it reached each stub"
        );
    }
    tokio::time::pause();
    let result = call.await;
    tokio::time::resume();
    result
}

/// Returns the `timeout` parameter of a request line, in milliseconds.
fn timeout_ms(requests: &str) -> u64 {
    let millis = requests
        .split_once("timeout=")
        .and_then(|(_, rest)| rest.strip_suffix("ms HTTP/1.1"));
    millis.unwrap().parse().unwrap()
}

#[tokio::test]
async fn unreachable_node_fails_over() {
    let stub = Stub::start([granted(), granted_from(4, "")]).await;
    let client = client([unused_address(), stub.address.to_string()]);

    lease(&client).await.unwrap();
    lease(&client).await.unwrap();

    assert_eq!(stub.requests().len(), 2);
}

#[tokio::test]
async fn calls_stick_to_the_responding_node() {
    let busy = Stub::start([rejected(503, "overloaded")]).await;
    let good = Stub::start([granted(), granted_from(4, "")]).await;
    let client = client_for(&[&busy, &good]);

    lease(&client).await.unwrap();
    lease(&client).await.unwrap();

    assert_eq!((busy.requests().len(), good.requests().len()), (1, 2));
}

#[tokio::test]
async fn round_robin_starts_each_call_at_the_next_node() {
    let stubs = [
        Stub::start([granted(), granted_from(7, "")]).await,
        Stub::start([granted_from(4, ""), granted_from(10, "")]).await,
    ];
    let client = Client::builder()
        .nodes(stubs.iter().map(|stub| stub.address.to_string()))
        .spread(Spread::RoundRobin)
        .build()
        .unwrap();

    for _ in 0..4 {
        lease(&client).await.unwrap();
    }

    assert_eq!(stubs[0].requests().len(), 2);
    assert_eq!(stubs[1].requests().len(), 2);
}

#[tokio::test]
async fn single_node_is_retried_after_not_applied() {
    let stub = Stub::start([
        rejected(503, "no_leader"),
        rejected(503, "no_leader"),
        granted(),
    ])
    .await;

    lease(&client_for(&[&stub])).await.unwrap();

    assert_eq!(stub.requests().len(), 3);
}

/// Returns the replies that leave the outcome of a request unknown.
fn ambiguous_replies() -> [Reply; 6] {
    [
        Reply::Close,
        // The missing part of the body would have contained the outcome.
        Reply::Truncated(503),
        Reply::Truncated(201),
        unknown(504),
        unknown(500),
        Reply::Http {
            status: 502,
            headers: String::new(),
            body: "a proxy's page".to_owned(),
        },
    ]
}

#[tokio::test]
async fn lost_lease_is_retried_on_another_node_with_same_key() {
    for reply in ambiguous_replies() {
        let stub = Stub::start([reply]).await;
        let other = Stub::start([granted(), granted_from(4, "")]).await;
        let client = client_for(&[&stub, &other]);

        let first = lease(&client).await.unwrap();
        let second = lease(&client).await.unwrap();

        assert_eq!((first.first(), second.first()), (1, 4));
        assert_eq!((stub.requests().len(), other.requests().len()), (1, 2));
        let keys = [&stub, &other].map(|stub| stub.keys());
        assert_eq!(keys[0][0], keys[1][0], "one request, one key");
        assert_ne!(keys[1][0], keys[1][1], "another request, another key");
        assert_eq!(keys[0][0].len(), 32);
    }
}

#[tokio::test]
async fn keyed_lease_sends_the_callers_key() {
    let stub = Stub::start([Reply::Close, granted()]).await;
    let key = "order 17".parse().unwrap();

    let leased = client_for(&[&stub])
        .lease_keyed(&"photos".parse().unwrap(), RangeCount::constant(3), &key)
        .await;

    leased.unwrap();
    assert_eq!(stub.keys(), ["order 17", "order 17"]);
}

// Workers keep the ids that they leased before a restore, so a second grant of those ids must be
// rejected.
#[tokio::test]
async fn duplicate_range_is_fenced_without_retry() {
    let stub = Stub::start([granted_from(4, ""), granted_from(4, "")]).await;
    let client = client_for(&[&stub]);

    lease(&client).await.unwrap();
    let rejected = lease(&client).await.unwrap_err();

    let ClientError::Fenced { grant, reason } = rejected else {
        panic!("{rejected}")
    };
    assert_eq!((grant.first(), grant.last()), (4, 6));
    assert_eq!(reason, FenceReason::NotAbove { highest: 6 });
    assert_eq!(stub.requests().len(), 2);
}

#[tokio::test]
async fn repeated_range_is_fenced_unless_marked_as_replay() {
    let photos = "photos".parse().unwrap();
    let key = "order 17".parse().unwrap();
    let three = RangeCount::constant(3);
    let replayed = granted_from(4, "idempotency-replayed: true\r\n");
    let stub = Stub::start([granted_from(4, ""), replayed, granted_from(4, "")]).await;
    let client = client_for(&[&stub]);

    for _ in 0..2 {
        let leased = client.lease_keyed(&photos, three, &key).await;
        assert_eq!(leased.unwrap().first(), 4);
    }
    let rejected = client.lease_keyed(&photos, three, &key).await;

    assert!(
        matches!(rejected, Err(ClientError::Fenced { .. })),
        "{rejected:?}"
    );
}

#[tokio::test]
async fn lease_all_fences_each_grant() {
    let both = |a, b| {
        let grants = [grant_of("a", a, 3), grant_of("b", b, 1)];
        http_reply(201, &format!("{{\"grants\":[{}]}}", grants.join(",")))
    };
    let stub = Stub::start([both(1, 1), both(4, 2), both(7, 2)]).await;
    let client = client_for(&[&stub]);

    for _ in 0..2 {
        client.lease_all(&two_leases()).await.unwrap();
    }
    let rejected = client.lease_all(&two_leases()).await.unwrap_err();

    let ClientError::Fenced { grant, .. } = rejected else {
        panic!("{rejected}")
    };
    assert_eq!(grant.body().sequence.as_str(), "b");
    let again = client.lease_all(&two_leases()).await;
    assert!(matches!(again, Err(ClientError::Fenced { .. })));
    assert_eq!(stub.requests().len(), 3);
}

#[tokio::test]
async fn lease_all_fences_every_sequence_that_has_a_repeat() {
    let grants = [grant_of("a", 1, 3), grant_of("b", 1, 1)].join(",");
    let both = || http_reply(201, &format!("{{\"grants\":[{grants}]}}"));
    let stub = Stub::start([both(), both()]).await;
    let client = client_for(&[&stub]);
    client.lease_all(&two_leases()).await.unwrap();

    client.lease_all(&two_leases()).await.unwrap_err();

    for (sequence, count) in two_leases() {
        let leased = client.lease(&sequence, count).await;
        assert!(matches!(leased, Err(ClientError::Fenced { .. })));
    }
    assert_eq!(stub.requests().len(), 2);
}

#[tokio::test]
async fn malformed_success_is_unknown_without_retry() {
    for body in [
        "{}",
        // This range differs from the requested one.
        "{\"sequence\":\"photos\",\"first\":1,\"last\":4,\"count\":4,\"increment\":1,\"epoch\":1,\
          \"cluster\":\"c\",\"term\":2,\"index\":17}",
    ] {
        let stub = Stub::start([http_reply(201, body), granted()]).await;
        let other = Stub::start([granted()]).await;

        let leased = lease(&client_for(&[&stub, &other])).await;

        let error = leased.expect_err("a rejection must not be retried");
        assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
        assert_eq!(error.outcome(), ProblemOutcome::Unknown);
        assert_eq!((stub.requests().len(), other.requests().len()), (1, 0));
    }
}

// The earlier attempt may still be in flight and may find the sequence, so the client must not
// report "not applied" (I5, a rejected request changes nothing).
#[tokio::test]
async fn rejection_after_lost_response_is_unknown() {
    let stub = Stub::start([Reply::Close]).await;
    let other = Stub::start([rejected(404, "unknown_sequence")]).await;

    let error = lease(&client_for(&[&stub, &other])).await.unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::Unknown);
    assert_eq!(error.problem().unwrap().code, "unknown_sequence");

    // This also holds for a key that the caller chose.
    let name = "photos".parse().unwrap();
    let key = "order 17".parse().unwrap();
    let client = client_for(&[&stub, &other]);
    let keyed = client.lease_keyed(&name, RangeCount::constant(3), &key);
    let error = keyed.await.unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::Unknown);
    assert!(error.to_string().ends_with("; retry the request"));
}

#[tokio::test]
async fn rejection_after_lost_response_is_unknown_for_a_change_but_not_for_a_read() {
    let stub = Stub::start([Reply::Close]).await;
    let other = Stub::start([rejected(410, "retired")]).await;
    let name = "photos".parse().unwrap();
    let nodes = [&stub, &other];

    let change = client_for(&nodes).retire_sequence(&name).await.unwrap_err();
    let read = client_for(&nodes).show_sequence(&name).await.unwrap_err();

    assert_eq!(change.outcome(), ProblemOutcome::Unknown);
    assert_eq!(change.problem().unwrap().code, "retired");
    assert!(matches!(read, ClientError::Refused { .. }), "{read}");
}

#[tokio::test]
async fn unanswered_lease_is_unknown_at_the_deadline() {
    let stubs = [
        Stub::start([Reply::Hang]).await,
        Stub::start([Reply::Hang]).await,
    ];
    let client = client_for(&stubs.each_ref());

    let error = expire_after_arrival(&stubs, lease(&client))
        .await
        .unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::Unknown);
    let text = error.to_string();
    assert!(
        text.starts_with("the outcome is unknown: the request may have been applied: http://"),
        "{text}"
    );
    assert!(
        text.ends_with(
            " did not respond in time; retry the lease; if the first one was applied, its ids \
             become a gap"
        ),
        "{text}"
    );
}

#[tokio::test]
async fn rejection_is_returned_with_its_problem_without_retry() {
    let stub = Stub::start([rejected(404, "unknown_sequence"), granted()]).await;

    let error = lease(&client_for(&[&stub])).await.unwrap_err();

    assert_eq!(error.to_string(), "the detail of unknown_sequence");
    assert_eq!(error.what(), "the request was rejected and not applied");
    assert_eq!(error.why(), "the detail of unknown_sequence");
    assert_eq!(error.way_out(), error.problem().unwrap().hint);
    assert_eq!(error.problem().unwrap().code, "unknown_sequence");
    assert_eq!(error.outcome(), ProblemOutcome::NotApplied);
    assert_eq!(stub.requests().len(), 1);
}

#[tokio::test]
async fn sequence_that_disappears_has_a_hint_against_creating_it() {
    let stub = Stub::start([granted(), rejected(404, "unknown_sequence")]).await;
    let client = client_for(&[&stub]);
    lease(&client).await.unwrap();

    let error = lease(&client).await.unwrap_err();

    assert!(error.way_out().contains("#fenced-refills"), "{error:?}");
}

#[tokio::test]
async fn refused_connection_is_reported_as_unavailable() {
    let address = unused_address();
    let client = Client::builder()
        .nodes([address.clone()])
        .deadline(Duration::from_secs(1))
        .build()
        .unwrap();

    let error = lease(&client).await.unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::NotApplied);
    let ClientError::Unavailable { attempts, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(
        error.to_string(),
        format!(
            "the request failed after {attempts} attempts in 1s and was not applied: \
             http://{address} is unreachable: connection refused; no node is listening at this \
             address: start one, or correct the address"
        )
    );
}

#[tokio::test]
async fn retry_after_is_honored() {
    let wait = problem_reply(
        problem(503, "overloaded", ProblemOutcome::NotApplied),
        "Retry-After: 30\r\n",
    );
    let stub = Stub::start([wait, granted()]).await;
    let patient = client_for(&[&stub]);
    let hurried = Client::builder()
        .nodes([stub.address.to_string()])
        .deadline(Duration::from_secs(20))
        .build()
        .unwrap();

    let error = lease(&hurried).await.unwrap_err();

    // `Retry-After` ends after the deadline, so the call fails without waiting or retrying.
    assert!(matches!(
        error,
        ClientError::Unavailable { attempts: 1, .. }
    ));
    assert_eq!(error.problem().unwrap().code, "overloaded");
    assert_eq!(stub.requests().len(), 1);
    lease(&patient).await.unwrap();
}

#[tokio::test]
async fn redirect_is_not_followed() {
    let stub = Stub::start([granted()]).await;
    let elsewhere = Stub::start([Reply::Http {
        status: 307,
        headers: format!("Location: http://{}/elsewhere\r\n", stub.address),
        body: String::new(),
    }])
    .await;

    lease(&client_for(&[&elsewhere, &stub])).await.unwrap();

    let requests = stub.requests();
    assert_eq!((elsewhere.requests().len(), requests.len()), (1, 1));
    assert!(requests[0].starts_with("POST /v1/sequences/photos/leases?"));
}

#[tokio::test]
async fn idempotent_request_is_retried_on_another_node() {
    let cut = Stub::start([Reply::Close]).await;
    let good = Stub::start([http_reply(200, r#"{"changed":true}"#)]).await;

    let changed = client_for(&[&cut, &good]).members().promote(2).await;

    assert!(changed.unwrap());
    assert_eq!((cut.requests().len(), good.requests().len()), (1, 1));
}

#[tokio::test]
async fn lost_write_is_unknown_and_lost_read_is_not_applied() {
    let stubs = [Stub::start([Reply::Close]).await];
    let client = client_for(&stubs.each_ref());
    let name = "photos".parse().unwrap();

    let change = expire_after_arrival(&stubs, client.advance(&name, 9)).await;
    let read = expire_after_arrival(&stubs, client.show_sequence(&name)).await;

    assert_eq!(change.unwrap_err().outcome(), ProblemOutcome::Unknown);
    assert_eq!(read.unwrap_err().outcome(), ProblemOutcome::NotApplied);
}

#[tokio::test]
async fn oversized_response_is_rejected() {
    let stub = Stub::start([Reply::Http {
        status: 200,
        headers: String::new(),
        body: " ".repeat(2 * 1024 * 1024),
    }])
    .await;
    let client = Client::builder()
        .nodes([stub.address.to_string()])
        .deadline(Duration::from_secs(2))
        .build()
        .unwrap();

    let error = client.cluster().await.unwrap_err();

    assert!(matches!(
        error,
        ClientError::Unavailable { last, .. } if last.reason == SetbackReason::Foreign { status: 200 }
    ));
}

#[tokio::test]
async fn client_fails_over_to_a_learned_node() {
    let other = Stub::start([granted()]).await;
    let mut member = MemberBody::unknown(2, MemberRole::Follower);
    member.api = other.address.to_string();
    let body = ClusterBody {
        cluster: "c".to_owned(),
        epoch: 1,
        node: 1,
        leader: Some(1),
        term: 1,
        members: vec![member],
        tolerates_loss_of: Some(1),
        feature_level: 1,
        ..ClusterBody::default()
    };
    let body = serde_json::to_string(&body).unwrap();
    let given = Stub::start([http_reply(200, &body), Reply::Close]).await;
    let client = client([given.address.to_string()]);

    client.learn_members().await.unwrap();

    lease(&client).await.unwrap();
    assert_eq!((given.requests().len(), other.requests().len()), (2, 1));
    assert_eq!(client.nodes().len(), 2);
}

#[test]
fn builder_rejects_invalid_node_count_and_deadline() {
    let none = Client::builder().build().unwrap_err();
    let many = Client::builder()
        .nodes((1..=65).map(|port| format!("127.0.0.1:{port}")))
        .build()
        .unwrap_err();
    let long = Client::builder()
        .nodes(["127.0.0.1:1"])
        .deadline(Duration::from_secs(61))
        .build()
        .unwrap_err();

    assert_eq!(
        none.to_string(),
        "no node address was given: pass at least one, for example http://127.0.0.1:7101"
    );
    assert_eq!(
        many.to_string(),
        "too many node addresses: got 65, the limit is 64"
    );
    assert_eq!(
        long.to_string(),
        "timeout 61s is out of range: use 50ms to 60s"
    );
}

fn grant_of(sequence: &str, first: u64, count: u64) -> String {
    let last = first + count - 1;
    format!(
        "{{\"sequence\":\"{sequence}\",\"first\":{first},\"last\":{last},\"count\":{count},\"increment\":1,\
         \"epoch\":1,\"cluster\":\"c\",\"term\":2,\"index\":17}}"
    )
}

fn two_leases() -> [(SequenceName, RangeCount); 2] {
    [("a", 3), ("b", 1)].map(|(name, count)| (name.parse().unwrap(), RangeCount::constant(count)))
}

#[tokio::test]
async fn lease_all_sends_one_request_and_keeps_order() {
    let grants = [grant_of("a", 1, 3), grant_of("b", 7, 1)].join(",");
    let stub = Stub::start([http_reply(201, &format!("{{\"grants\":[{grants}]}}"))]).await;

    let granted = client_for(&[&stub]).lease_all(&two_leases()).await.unwrap();

    let ranges: Vec<_> = granted
        .iter()
        .map(|grant| (grant.first(), grant.last()))
        .collect();
    assert_eq!(ranges, [(1, 3), (7, 7)]);
    let requests = stub.requests();
    assert_eq!(requests.len(), 1);
    assert!(
        requests[0].starts_with("POST /v1/leases?timeout="),
        "{}",
        requests[0]
    );
}

#[tokio::test]
async fn lease_all_is_retried_with_same_key() {
    let grants = [grant_of("a", 1, 3), grant_of("b", 7, 1)].join(",");
    let stub = Stub::start([Reply::Close]).await;
    let other = Stub::start([http_reply(201, &format!("{{\"grants\":[{grants}]}}"))]).await;

    let leased = client_for(&[&stub, &other])
        .lease_all(&two_leases())
        .await
        .unwrap();

    assert_eq!(leased.len(), 2);
    assert_eq!(stub.keys(), other.keys());
}

#[tokio::test]
async fn lease_all_with_mismatched_grants_is_unknown_without_retry() {
    let one = grant_of("a", 1, 3);
    let swapped = [grant_of("b", 7, 1), grant_of("a", 1, 3)].join(",");
    for reply in [
        http_reply(201, &format!("{{\"grants\":[{one}]}}")),
        http_reply(201, &format!("{{\"grants\":[{swapped}]}}")),
    ] {
        let stub = Stub::start([reply, granted()]).await;
        let other = Stub::start([granted()]).await;

        let error = client_for(&[&stub, &other])
            .lease_all(&two_leases())
            .await
            .unwrap_err();

        assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
        assert_eq!((stub.requests().len(), other.requests().len()), (1, 0));
    }
}

#[tokio::test]
async fn lease_all_rejection_reports_position() {
    let mut refusal = problem(404, "unknown_sequence", ProblemOutcome::NotApplied);
    refusal.position = Some(1);
    let stub = Stub::start([problem_reply(refusal, "")]).await;

    let error = client_for(&[&stub])
        .lease_all(&two_leases())
        .await
        .unwrap_err();

    assert!(matches!(error, ClientError::Refused { .. }), "{error:?}");
    assert_eq!(error.position(), Some(1));
}

#[tokio::test]
async fn list_sends_prefix_page_and_consistency() {
    let stub = Stub::start([http_reply(200, "{\"sequences\":[],\"next\":\"p:2\"}")]).await;
    let client = client_for(&[&stub]);
    let query = ListQuery {
        prefix: Some("p:".parse().unwrap()),
        after: Some("p:1".parse().unwrap()),
        limit: std::num::NonZeroU32::new(2),
        near_end: false,
    };

    let page = client.list_sequences(&query).await.unwrap();
    let local = client.reads(Consistency::Local);
    local.list_sequences(&ListQuery::default()).await.unwrap();

    assert_eq!(page.next, Some("p:2".parse().unwrap()));
    let requests = stub.requests();
    let first = "GET /v1/sequences?prefix=p%3A&after=p%3A1&limit=2&timeout=";
    assert!(requests[0].starts_with(first), "{}", requests[0]);
    let second = "GET /v1/sequences?consistency=local&timeout=";
    assert!(requests[1].starts_with(second), "{}", requests[1]);
}

#[tokio::test]
async fn dry_run_sets_its_flag_and_is_treated_as_a_read() {
    let stubs = [Stub::start([Reply::Close]).await];
    let client = client_for(&stubs.each_ref());
    let name = "photos".parse().unwrap();

    let retire = client.changes(Run::Dry).retire_sequence(&name);
    let error = expire_after_arrival(&stubs, retire).await.unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::NotApplied);
    let requests = stubs[0].requests();
    let begin = "DELETE /v1/sequences/photos?dry_run=true&timeout=";
    assert!(requests[0].starts_with(begin), "{}", requests[0]);
}

#[tokio::test]
async fn stalled_backup_times_out() {
    let busy = Stub::start([rejected(503, "overloaded")]).await;
    let stalls = Stub::start([Reply::Stall("HWbkup")]).await;
    let mut backup = client_for(&[&busy, &stalls]).backup().await.unwrap();
    assert_eq!(backup.piece().await.unwrap().unwrap(), "HWbkup");
    assert!(
        backup
            .node()
            .to_string()
            .ends_with(&stalls.address.to_string())
    );
    tokio::time::pause();
    let begun = tokio::time::Instant::now();

    let error = backup.piece().await.unwrap_err();

    assert_eq!(begun.elapsed().as_secs(), 30);
    let text = error.to_string();
    assert!(text.contains("did not respond in time"), "{text}");
}

#[tokio::test]
async fn truncated_backup_reports_lost_connection() {
    let stub = Stub::start([Reply::Truncated(200)]).await;
    let mut backup = client_for(&[&stub]).backup().await.unwrap();

    let mut pieces = Vec::new();
    let error = loop {
        match backup.piece().await {
            Ok(piece) => pieces.extend(piece),
            Err(error) => break error,
        }
    };

    assert_eq!(pieces, ["{"]);
    assert!(
        error.to_string().contains("dropped the connection"),
        "{error}"
    );
}

/// The node responds only after the whole burst has arrived, so each call opens its own connection.
/// The test then counts the connections that the client closes.
#[tokio::test]
async fn idle_connections_are_limited_after_a_burst() {
    const BURST: usize = 20;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Arc::new(client([listener.local_addr().unwrap().to_string()]));
    let node = async {
        let mut streams = Vec::new();
        for _ in 0..BURST {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_request(&mut stream).await.unwrap();
            streams.push(stream);
        }
        let Reply::Http { body, .. } = granted() else {
            panic!("expected an HTTP reply")
        };
        let answer = format!(
            "HTTP/1.1 201 X\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        for stream in &mut streams {
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        streams
    };
    let burst = async {
        let mut calls = JoinSet::new();
        for _ in 0..BURST {
            let client = Arc::clone(&client);
            calls.spawn(async move { lease(&client).await.unwrap() });
        }
        calls.join_all().await;
    };

    let (mut streams, ()) = tokio::join!(node, burst);

    let closed = async {
        let mut closed = JoinSet::new();
        for mut stream in streams.drain(..) {
            closed.spawn(async move { stream.read(&mut [0]).await });
        }
        for _ in 0..BURST - connections::IDLE_CONNECTIONS_MAX {
            closed.join_next().await;
        }
    };
    let within = tokio::time::timeout(Duration::from_secs(4), closed).await;
    within.expect("the pool exceeds its limit of idle connections");
}
