//! Leaf's snowflake route.

use std::time::UNIX_EPOCH;

use crate::support::node::wait_until;
use crate::support::protocols::Server;
use crate::support::socket::{Socket, error_code, header};

const FLAG: &str = "--leaf-snowflake-sequence=ids";
const ROUTE: &str = "/api/snowflake/get/photos";
/// Leaf's layout is the milliseconds since this time, a 10-bit worker id and a 12-bit counter.
const SINCE_MS: u64 = 1_288_834_974_657;

fn unix_ms() -> u64 {
    let since_1970 = UNIX_EPOCH.elapsed().unwrap();
    since_1970.as_millis().try_into().unwrap()
}

fn time_of(id: u64) -> u64 {
    (id >> 22) + SINCE_MS
}

/// Returns the ids of one Snowflake worker, whose clock is `ahead_ms` fast.
fn generator(worker: u64, ahead_ms: u64) -> impl Iterator<Item = u64> {
    (0..1 << 12)
        .map(move |counter| ((unix_ms() + ahead_ms - SINCE_MS) << 22) | (worker << 12) | counter)
}

fn take(leaf: &mut Socket, key: &str) -> u64 {
    let response = leaf.get(&format!("/api/snowflake/get/{key}"));
    assert_eq!(response.status, 200, "{}", response.text);
    assert_eq!(header(&response, "cache-control"), "no-store");
    response.text.parse().unwrap()
}

#[tokio::test]
async fn snowflake_route_continues_above_a_stopped_generator_and_follows_the_clock() {
    let server = Server::start(&[FLAG]).await;
    let mut leaf = Socket::plain(server.address("leaf"));
    let workers = [generator(0, 0), generator(7, 800), generator(1023, 0)];
    let highest = workers.into_iter().flatten().max().unwrap();

    server.cli("sequence create ids --time snowflake").await;
    server.cli(&format!("sequence advance ids {highest}")).await;

    let keys = ["photos", "albums", "ids", "not%20a%20name"].repeat(5);
    let ids: Vec<u64> = keys.iter().map(|key| take(&mut leaf, key)).collect();
    assert!(highest < ids[0], "{highest} {ids:?}");
    assert!(ids.is_sorted_by(|a, b| a < b), "{ids:?}");
    // A counter would need millions of leases to get this far.
    wait_until("the ids have passed the fast clock", async || {
        time_of(highest) + 1 < time_of(take(&mut leaf, "photos"))
    })
    .await;
    let before = unix_ms();
    let id = take(&mut leaf, "albums");
    let after = unix_ms();
    // The cluster's time is an estimate.
    assert!((before - 1_000..=after + 1_000).contains(&time_of(id)));
}

#[tokio::test]
async fn snowflake_route_neither_creates_nor_uses_a_counter() {
    let server = Server::start(&[FLAG, "--auto-create"]).await;
    let mut leaf = Socket::plain(server.address("leaf"));

    let missing = leaf.get(ROUTE);
    server.cli("sequence create ids --start 5").await;
    let counter = leaf.get(ROUTE);

    for (response, code, fault) in [
        (missing, "unknown_sequence", "does not exist"),
        (counter, "invalid_request", "is not time-based"),
    ] {
        assert_eq!((response.status, error_code(&response)), (500, code));
        assert_eq!(header(&response, "highwater-outcome"), "not_applied");
        let message = response.field("message");
        assert!(message.contains(fault), "{message}");
        assert!(message.contains("--time snowflake"), "{message}");
    }
    for target in ["/api/snowflake/get/", "/api/snowflake/get/photos/2"] {
        assert_eq!(leaf.get(target).status, 404, "{target}");
    }
    assert_eq!(leaf.get("/api/segment/get/ids").text, "5");
}

#[tokio::test]
async fn snowflake_route_applies_the_scope_and_the_quota_of_the_leaf_token() {
    let mut server = Server::start_with_tokens(&[]).await;
    for name in ["ids", "photos"] {
        let create = format!("sequence create {name} --time snowflake");
        server.cli(&create).await;
    }
    let options = "--scope lease:ids --ids-per-second 1";
    server.create_token("leaf", options).await;
    let arguments = |flag| {
        [
            "--admin-token-file=admin.token",
            "--leaf-token-file=leaf.token",
            flag,
        ]
    };

    server.stop().await;
    let other = arguments("--leaf-snowflake-sequence=photos");
    let mut server = server.start_again(&other).await;
    let denied = Socket::plain(server.address("leaf")).get("/api/snowflake/get/ids");
    assert_eq!((denied.status, error_code(&denied)), (500, "denied"));

    server.stop().await;
    let server = server.start_again(&arguments(FLAG)).await;
    let mut leaf = Socket::plain(server.address("leaf"));
    take(&mut leaf, "photos");
    let mut responses = (0..1_000).map(|_| leaf.get(ROUTE));
    let rejected = responses.find(|response| response.status != 200).unwrap();
    assert_eq!(error_code(&rejected), "quota");
}
