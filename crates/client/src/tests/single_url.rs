//! Tests of one URL that leads to several nodes, through a proxy or a host name.

use std::time::Instant;

use tokio::sync::Notify;

use super::*;

#[tokio::test]
async fn hanging_attempt_is_retried_at_the_same_url() {
    let proxy = Stub::start([Reply::Hang, granted()]).await;

    lease(&client_for(&[&proxy])).await.unwrap();

    assert_eq!(proxy.keys()[0], proxy.keys()[1]);
}

#[tokio::test]
async fn hanging_lookup_is_not_applied() {
    let builder = Client::builder().nodes(["localhost"]);
    let client = builder
        .deadline(Duration::from_millis(500))
        .build()
        .unwrap();
    let _pending = client.shared().resolver.start_for_test("localhost");

    let error = lease(&client).await.unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::NotApplied);
    assert!(error.why().ends_with("the DNS lookup timed out"), "{error}");
}

#[tokio::test]
async fn lookup_that_outlives_its_attempt_serves_the_next() {
    static RETRIED: Notify = Notify::const_new();
    let stub = Stub::start([granted()]).await;
    // The URL has no port, so only this lookup leads to the stub.
    let builder = Client::builder().nodes(["localhost"]);
    let client = builder.on_retry(|_| RETRIED.notify_one()).build().unwrap();
    let complete = client.shared().resolver.start_for_test("localhost");

    let lookup = async {
        RETRIED.notified().await;
        complete(&[stub.address], Instant::now() + DEADLINE_MAX);
        std::future::pending::<()>().await;
    };

    tokio::select! {
        leased = lease(&client) => assert_eq!(leased.unwrap().first(), 1),
        () = lookup => {}
    }
}

#[tokio::test]
async fn attempt_after_a_timeout_starts_with_the_next_address() {
    let frozen = Stub::start([Reply::Hang]).await;
    let healthy = Stub::start([granted()]).await;
    let client = client(["localhost".to_owned()]);
    let complete = client.shared().resolver.start_for_test("localhost");
    complete(
        &[frozen.address, healthy.address],
        Instant::now() + DEADLINE_MAX,
    );

    lease(&client).await.unwrap();
}

#[tokio::test]
async fn expired_lookup_is_repeated() {
    let stub = Stub::start([granted()]).await;
    let client = client([format!("localhost:{}", stub.address.port())]);
    let complete = client.shared().resolver.start_for_test("localhost");
    complete(&[], Instant::now() - Duration::from_secs(1));

    lease(&client).await.unwrap();
}

#[tokio::test]
async fn long_running_request_is_not_hedged_at_the_only_url() {
    let stub = Stub::start([Reply::Hang]).await;
    let builder = Client::builder().nodes([stub.address.to_string()]);
    let client = builder.deadline(Duration::from_secs(1)).build().unwrap();

    let error = client.backup().await.unwrap_err();

    assert!(error.what().contains("after 1 attempt in"), "{error}");
}
