//! Tests of a client whose name servers or token file fail.

use std::net::SocketAddr;
use std::time::Instant;

use super::*;
use crate::last_address::UNPROBED_AGE_MAX;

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
async fn last_address_is_probed_and_used_if_the_lookup_hangs_or_fails() {
    for hangs in [true, false] {
        let stub = Stub::start([granted_once(4)]).await;
        let client = running_client(&[stub.address]).await;
        let _lookup = hang(&client);
        if !hangs {
            answer(&client, &[]);
        }

        assert_eq!(lease(&client).await.unwrap().first(), 4);

        assert_ne!(stub.probes(), 0);
    }
}

#[tokio::test]
async fn fresh_answer_wins_and_needs_no_probe() {
    let old = Stub::start([granted_once(4)]).await;
    let new = Stub::start([granted_once(7)]).await;
    let client = running_client(&[old.address]).await;
    answer(&client, &[]);
    lease(&client).await.unwrap();

    answer(&client, &[new.address]);

    assert_eq!(lease(&client).await.unwrap().first(), 7);
    assert_eq!(new.probes(), 0);
}

#[tokio::test]
async fn last_address_of_another_cluster_or_service_gets_no_lease() {
    for (identity, cause) in [
        (
            member_of("other", 2),
            "last known address fails too: it belongs to cluster other",
        ),
        (
            http_reply(200, "a web page"),
            "another server responds there",
        ),
        (
            rejected(401, "unauthenticated"),
            "the detail of unauthenticated",
        ),
    ] {
        let other = Stub::start([granted_once(4)]).await;
        other.reply_to_probes([identity]);
        let client = running_client(&[]).await;
        let _lookup = answer_late(&client, &[other.address]);

        let error = failed_lease(&client).await;

        assert!(error.why().contains(cause), "{error}");
        assert_eq!(other.requests(), [""; 0]);
    }
}

#[tokio::test]
async fn late_answer_that_confirms_the_address_of_another_cluster_is_used() {
    let restored = Stub::start([granted_once(4)]).await;
    restored.reply_to_probes([member_of("restored", 2)]);
    let client = running_client(&[]).await;
    let _lookup = answer_late(&client, &[restored.address]);
    failed_lease(&client).await;

    let _lookup = answer_late(&client, &[restored.address]);

    assert_eq!(lease(&client).await.unwrap().first(), 4);
}

#[tokio::test]
async fn only_the_last_address_that_passes_is_used() {
    let frozen = Stub::start([Reply::Hang]).await;
    frozen.reply_to_probes([Reply::Hang]);
    let other = Stub::start([granted_once(100)]).await;
    other.reply_to_probes([member_of("other", 2)]);
    let own = Stub::start([granted_once(4)]).await;
    let client = running_client(&[]).await;
    let _lookup = answer_late(&client, &[frozen.address, other.address, own.address]);

    assert_eq!(lease(&client).await.unwrap().first(), 4);

    assert_eq!((frozen.requests().len(), other.requests().len()), (0, 0));
}

#[tokio::test]
async fn approval_applies_only_to_its_port() {
    let address = unused_address().parse().unwrap();
    let client = running_client(&[address]).await;
    answer(&client, &[]);
    let resolver = &client.shared().resolver;

    resolver.approve(NAME, 7101, vec![address]);

    let resolved = resolver.resolve(NAME, 7102, Duration::ZERO).await;
    assert!(resolved.is_err(), "{resolved:?}");
}

#[tokio::test]
async fn last_address_of_a_proxy_that_forwards_only_leases_is_used() {
    let proxy = Stub::start([granted_once(4)]).await;
    proxy.reply_to_probes([http_reply(403, "a proxy's page")]);
    let client = running_client(&[proxy.address]).await;
    answer(&client, &[]);

    assert_eq!(lease(&client).await.unwrap().first(), 4);
}

#[tokio::test]
async fn client_that_knows_no_cluster_uses_only_recent_addresses() {
    let stub = Stub::start([granted_once(1)]).await;
    let client = named_client(DEADLINE_MAX);
    let resolver = &client.shared().resolver;
    resolver.start_for_test(NAME)(&[stub.address], Instant::now() - UNPROBED_AGE_MAX);
    let _lookup = hang(&client);

    let error = failed_lease(&client).await;
    assert!(error.why().contains("DNS"), "{error}");
    assert_eq!(stub.requests(), [""; 0]);

    answer(&client, &[stub.address]);
    let _lookup = hang(&client);
    lease(&client).await.unwrap();
    assert_eq!(stub.probes(), 0);
}

#[tokio::test]
async fn forked_child_keeps_the_last_addresses() {
    let address = unused_address().parse().unwrap();
    let client = running_client(&[address]).await;
    let _lookup = hang(&client);

    let child = client.shared().resolver.after_fork();

    assert_eq!(child.last_addresses(NAME).unwrap().addresses, [address]);
    assert_eq!(child.failure(NAME), None);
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
