//! Tests of a client whose name servers or token file fail.

use std::net::SocketAddr;
use std::time::Instant;

use super::*;
use crate::net::resolver::UNNAMED_AGE_MAX;

const NAME: &str = "localhost";

/// Returns a grant that closes its connection, so that the next call needs an address.
fn granted_once(first: u64) -> Reply {
    granted_from(first, "Connection: close\r\n")
}

/// Returns a client whose URL has no port, so that only the test's lookups lead to a stub.
fn named_client(deadline: Duration) -> Client {
    let builder = Client::builder().nodes([NAME]);
    builder.deadline(deadline).build().unwrap()
}

/// Ends a lookup, whose result serves all connections until the next one starts.
fn answer(client: &Client, addresses: &[SocketAddr]) {
    let complete = client.shared().resolver.start_for_test(NAME);
    complete(addresses, Instant::now() + DEADLINE_MAX);
}

/// Ends a lookup too late for any connection, and starts another that hangs while the result exists.
fn answer_late(client: &Client, addresses: &[SocketAddr]) -> impl Sized + use<> {
    client.shared().resolver.start_for_test(NAME)(addresses, Instant::now());
    hang(client)
}

/// Starts a lookup, which hangs for as long as the result exists.
fn hang(client: &Client) -> impl Sized + use<> {
    client.shared().resolver.start_for_test(NAME)
}

/// Returns a client that has a grant of the cluster `c`, and has last found it at `addresses`.
async fn running_client(addresses: &[SocketAddr]) -> Client {
    let first = Stub::start([granted_once(1)]).await;
    let client = named_client(DEADLINE_MAX);
    answer(&client, &[first.address]);
    lease(&client).await.unwrap();
    answer(&client, addresses);
    client
}

/// Returns the error of a lease that cannot succeed.
async fn failed_lease(client: &Client) -> ClientError {
    let deadline = Duration::from_secs(1);
    let client = Client {
        deadline,
        ..client.clone()
    };
    let error = lease(&client).await.unwrap_err();
    assert_eq!(error.outcome(), ProblemOutcome::NotApplied);
    error
}

#[tokio::test]
async fn last_address_is_used_without_another_request_if_the_lookup_hangs_or_fails() {
    for hangs in [true, false] {
        let stub = Stub::start([granted_once(4)]).await;
        let client = running_client(&[stub.address]).await;
        let _lookup = hang(&client);
        if !hangs {
            answer(&client, &[]);
        }

        assert_eq!(lease(&client).await.unwrap().first(), 4);

        assert_eq!(stub.probes(), 0);
    }
}

#[tokio::test]
async fn late_answer_replaces_the_connection_to_a_last_address() {
    let old = Stub::start([granted_from(4, "")]).await;
    let new = Stub::start([granted_once(7)]).await;
    let client = running_client(&[old.address]).await;
    answer(&client, &[]);
    lease(&client).await.unwrap();

    answer(&client, &[new.address]);

    assert_eq!(lease(&client).await.unwrap().first(), 7);
}

/// The replies of another cluster or service, with the text that names each.
fn foreign_replies() -> [(Reply, &'static str); 4] {
    let other_cluster = "last known address fails too: it leads to another cluster";
    let other_server = "last known address fails too: another server responds there";
    [
        (rejected(409, "other_cluster"), other_cluster),
        (grant_from("staging", 2, 100), other_cluster),
        (http_reply(200, "a web page"), other_server),
        (http_reply(200, "{}"), other_server),
    ]
}

#[tokio::test]
async fn last_address_of_another_cluster_or_service_makes_the_cluster_unavailable() {
    for (reply, cause) in foreign_replies() {
        let other = Stub::start([reply]).await;
        let client = running_client(&[]).await;
        let _lookup = answer_late(&client, &[other.address]);

        let error = failed_lease(&client).await;

        assert!(matches!(error, ClientError::Unavailable { .. }), "{error}");
        assert!(error.why().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn last_address_of_another_cluster_or_service_is_left_for_the_next() {
    for (reply, cause) in foreign_replies() {
        let other = Stub::start([reply]).await;
        let own = Stub::start([granted_once(4)]).await;
        let client = running_client(&[]).await;
        let _lookup = answer_late(&client, &[other.address, own.address]);

        assert_eq!(lease(&client).await.unwrap().first(), 4, "{cause}");
    }
}

#[tokio::test]
async fn rejection_at_a_last_address_ends_the_call() {
    let own = Stub::start([rejected(404, "unknown_sequence")]).await;
    let client = running_client(&[]).await;
    let _lookup = answer_late(&client, &[own.address]);

    let unused = "albums".parse().unwrap();
    let error = client.lease(&unused, RangeCount::ONE).await.unwrap_err();

    assert!(matches!(error, ClientError::Refused { .. }), "{error}");
}

#[tokio::test]
async fn late_answer_that_confirms_the_address_of_another_cluster_is_used() {
    let restored = Stub::start([grant_from("restored", 2, 100)]).await;
    restored.reply_to_probes([member_of("restored", 2)]);
    let client = running_client(&[]).await;
    let _lookup = answer_late(&client, &[restored.address]);
    failed_lease(&client).await;
    let node = client.first_node();
    assert!(!client.shared().resolver.has_late_confirmation(&node));

    let _lookup = answer_late(&client, &[restored.address]);

    assert!(client.shared().resolver.has_late_confirmation(&node));
    assert_eq!(lease(&client).await.unwrap().first(), 100);
    assert!(!client.shared().resolver.has_late_confirmation(&node));
}

#[tokio::test]
async fn cluster_check_excuses_another_cluster_at_a_last_address() {
    let own = Stub::start([granted_once(1), granted_once(4)]).await;
    let other = Stub::start([rejected(409, "other_cluster")]).await;
    let nodes = [own.address.to_string(), NAME.to_owned()];
    let builder = Client::builder().nodes(nodes).deadline(DEADLINE_MAX);
    let client = builder.build().unwrap();
    answer(&client, &[other.address]);
    lease(&client).await.unwrap();
    other.reply_to_probes([member_of("staging", 2)]);
    answer(&client, &[]);

    client.shared().abandon_connections();
    client.shared().check.repeat();

    assert_eq!(lease(&client).await.unwrap().first(), 4);
}

#[tokio::test]
async fn cluster_check_tries_the_next_last_address_after_another_cluster() {
    let other = Stub::start([rejected(409, "other_cluster")]).await;
    other.reply_to_probes([member_of("staging", 2)]);
    let own = Stub::start([granted_once(1)]).await;
    let builder = Client::builder().nodes([NAME]).cluster_id("c");
    let client = builder.deadline(DEADLINE_MAX).build().unwrap();
    let _lookup = answer_late(&client, &[other.address, own.address]);

    assert_eq!(lease(&client).await.unwrap().first(), 1);
}

#[tokio::test]
async fn change_is_not_ended_by_another_service_at_a_last_address() {
    let other = Stub::start([http_reply(200, r#"{"status":"up"}"#)]).await;
    let advanced = r#"{"sequence":"photos","previous":3,"high":9,"changed":true}"#;
    let own = Stub::start([http_reply(200, advanced)]).await;
    let client = running_client(&[]).await;
    let _lookup = answer_late(&client, &[other.address, own.address]);

    let advanced = client.advance(&"photos".parse().unwrap(), 9).await;

    assert!(advanced.unwrap().changed);
}

#[tokio::test]
async fn client_that_knows_no_cluster_uses_only_recent_addresses() {
    let stub = Stub::start([granted_once(1)]).await;
    let client = named_client(DEADLINE_MAX);
    let resolver = &client.shared().resolver;
    resolver.start_for_test(NAME)(&[stub.address], Instant::now() - UNNAMED_AGE_MAX);
    let _lookup = hang(&client);

    let error = failed_lease(&client).await;
    assert!(error.why().contains("DNS"), "{error}");
    assert_eq!(stub.requests(), [""; 0]);

    answer(&client, &[stub.address]);
    let _lookup = hang(&client);
    lease(&client).await.unwrap();
}

#[tokio::test]
async fn forked_child_keeps_the_last_addresses() {
    let address = unused_address().parse().unwrap();
    let client = running_client(&[address]).await;
    let _lookup = hang(&client);

    let child = client.shared().resolver.after_fork();

    assert_eq!(child.failure(NAME), None);
    let _lookup = child.start_for_test(NAME);
    let resolved = child.resolve(NAME, Duration::ZERO).await;
    assert_eq!(resolved.unwrap().addresses, [address]);
}

#[tokio::test]
async fn hung_lookups_are_named_by_the_cluster_check_and_by_a_handle() {
    let builder = Client::builder().nodes(["localhost:1", "localhost:2"]);
    let client = builder.deadline(DEADLINE_MIN).build().unwrap();
    let _lookup = hang(&client);
    let handle = client.sequence("photos").unwrap();

    let of_check = lease(&client).await.unwrap_err().to_string();
    let of_handle = handle.next_id().await.unwrap_err().to_string();

    for error in [of_check, of_handle] {
        assert!(error.contains("the DNS lookup timed out"), "{error}");
    }
}

#[cfg(unix)]
#[tokio::test]
async fn hung_token_file_delays_only_the_rejected_call() {
    use highwater_common::secrets::read_or_create_token;

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("token");
    read_or_create_token(&file).unwrap();
    let stub = Stub::start([rejected(401, "unauthenticated"), granted()]).await;
    let builder = Client::builder().nodes([stub.address.to_string()]);
    let client = builder.token_file(&file).build().unwrap();
    // Opening a FIFO blocks until it has a writer.
    std::fs::remove_file(&file).unwrap();
    let mut mkfifo = highwater_common::isolation::isolated_command("mkfifo");
    assert!(mkfifo.arg("-m600").arg(&file).status().unwrap().success());

    // The test has one thread, which a blocking read would stop.
    let (one, other) = tokio::join!(lease(&client), lease(&client));

    assert_ne!(one.is_ok(), other.is_ok());
    let error = one.and(other).unwrap_err();
    assert_eq!(error.problem().unwrap().code, "unauthenticated");
}
