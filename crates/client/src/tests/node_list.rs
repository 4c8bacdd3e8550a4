//! Tests of the check that all listed nodes belong to one cluster.

use super::*;

/// Starts a node of this cluster that grants 3 ids at a time, beginning at `first`.
async fn node(cluster: &str, epoch: u64, first: u64) -> Stub {
    let grants = (0..10).map(|number| grant_from(cluster, epoch, first + number * 3));
    let stub = Stub::start(grants).await;
    stub.reply_to_probes([member_of(cluster, epoch)]);
    stub
}

fn builder(stubs: &[&Stub]) -> ClientBuilder {
    let nodes = stubs.iter().map(|stub| stub.address.to_string());
    Client::builder().nodes(nodes).deadline(DEADLINE_MAX)
}

#[track_caller]
fn assert_mismatch(error: &ClientError) {
    let ClientError::Refused { problem } = error else {
        panic!("{error}")
    };
    assert_eq!(problem.code, "cluster_mismatch");
}

#[tokio::test]
async fn two_clusters_are_rejected_before_any_request_until_they_agree() {
    for epoch in [1, 7] {
        let wiped = node("new", 1, 1).await;
        let old = node("c", epoch, 101).await;
        let client = builder(&[&wiped, &old]).build().unwrap();

        let leased = lease(&client).await.unwrap_err();
        let advanced = client.advance(&"photos".parse().unwrap(), 9).await;

        assert_mismatch(&leased);
        assert_mismatch(&advanced.unwrap_err());
        assert_eq!((wiped.requests().len(), old.requests().len()), (0, 0));
        wiped.reply_to_probes([Reply::Close]);
        assert_eq!(lease(&client).await.unwrap().first(), 101);
    }
}

#[tokio::test]
async fn pinned_client_sends_a_change_to_a_late_node_only_if_it_has_the_pinned_cluster() {
    for (cluster, late_requests) in [("other", 0), ("c", 1)] {
        let revoked = http_reply(200, r#"{"name":"worker"}"#);
        let first = Stub::start([rejected(503, "no_leader"), revoked.clone()]).await;
        let late = Stub::start([revoked]).await;
        late.reply_to_probes([Reply::Close]);
        let client = builder(&[&first, &late]).cluster_id("c").build().unwrap();
        let deadline = tokio::time::Instant::now() + DEADLINE_MAX;
        client.check_cluster(deadline).await.unwrap();
        late.reply_to_probes([member_of(cluster, 1)]);

        let result = client.tokens().revoke(&"worker".parse().unwrap()).await;

        result.unwrap();
        assert_eq!(late.requests().len(), late_requests, "{cluster}");
        assert_eq!(first.probes(), 1);
    }
}

#[tokio::test]
async fn check_waits_for_a_busy_node() {
    let wiped = node("new", 1, 1).await;
    let busy = node("c", 1, 101).await;
    busy.reply_to_probes([rejected(503, "overloaded"), member_of("c", 1)]);

    let leased = lease(&builder(&[&wiped, &busy]).build().unwrap()).await;

    assert_mismatch(&leased.unwrap_err());
}

#[tokio::test]
async fn check_passes_without_nodes_that_hang_or_are_down() {
    let hangs = Stub::start([Reply::Hang]).await;
    let good = node("c", 1, 1).await;
    hangs.reply_to_probes([Reply::Hang]);
    let minority = builder(&[&hangs, &good]).nodes([unused_address()]);
    let majority = builder(&[&hangs, &good, &good]);

    for client in [minority, majority] {
        lease(&client.build().unwrap()).await.unwrap();
    }

    assert_eq!((hangs.requests().len(), good.requests().len()), (0, 2));
}

#[tokio::test]
async fn node_that_missed_the_check_cannot_grant_for_another_cluster() {
    let good = node("c", 1, 101).await;
    let late = node("new", 1, 1).await;
    late.reply_to_probes([Reply::Close]);
    let client = builder(&[&late, &good]).spread(Spread::RoundRobin);
    let client = client.build().unwrap();

    assert_eq!(lease(&client).await.unwrap().cluster(), "c");

    late.reply_to_probes([member_of("new", 1)]);
    assert_mismatch(&lease(&client).await.unwrap_err());
}

#[tokio::test]
async fn check_that_finds_two_clusters_discards_the_buffered_ids() {
    let wiped = node("new", 1, 1).await;
    let late = node("c", 1, 101).await;
    late.reply_to_probes([Reply::Close]);
    let client = builder(&[&wiped, &late]).build().unwrap();
    let photos = client.sequence_sized("photos", 3..=3).unwrap();
    photos.next_id().await.unwrap();
    late.reply_to_probes([member_of("c", 1)]);
    client.shared().check.repeat_if_provisional();

    assert_mismatch(&lease(&client).await.unwrap_err());

    let Err(NextError::Client(error)) = photos.next_id().await else {
        panic!("expected a client error")
    };
    assert_mismatch(&error);
}

#[tokio::test]
async fn wiped_node_cannot_replace_the_cluster_that_a_majority_reported() {
    let wiped = node("new", 1, 1).await;
    let good = node("c", 1, 101).await;
    wiped.reply_to_probes([Reply::Close]);
    let client = builder(&[&wiped, &good, &good]).spread(Spread::RoundRobin);
    let client = client.build().unwrap();
    let deadline = tokio::time::Instant::now() + DEADLINE_MAX;
    client.check_cluster(deadline).await.unwrap();
    wiped.reply_to_probes([member_of("new", 1)]);
    good.reply_to_probes([Reply::Close]);
    client.shared().check.repeat();

    for _ in 0..3 {
        if let Ok(grant) = lease(&client).await {
            assert_eq!(grant.cluster(), "c");
        }
    }

    assert_ne!(wiped.requests().len(), 0);
}

#[tokio::test]
async fn learned_address_of_another_cluster_does_not_block_the_client() {
    let good = node("c", 1, 101).await;
    let reused = node("other", 1, 1).await;
    let client = builder(&[&good, &good]).spread(Spread::RoundRobin);
    let client = client.build().unwrap();
    let learned = reused.address.to_string().parse().unwrap();
    lease(&client).await.unwrap();
    client.shared().nodes.learn([learned]);
    lease(&client).await.unwrap();

    assert_eq!(lease(&client).await.unwrap().cluster(), "c");

    assert_eq!(reused.requests().len(), 1);
    client.shared().check.repeat();
    assert_eq!(lease(&client).await.unwrap().cluster(), "c");
}

#[tokio::test]
async fn concurrent_and_later_calls_share_one_check() {
    let stubs = [node("c", 1, 1).await, node("c", 1, 101).await];
    let client = builder(&[&stubs[0], &stubs[1]]).build().unwrap();

    let (first, second) = tokio::join!(lease(&client), lease(&client));
    first.and(second).unwrap();
    lease(&client).await.unwrap();

    assert_eq!(stubs.each_ref().map(Stub::probes), [1, 1]);
}

#[tokio::test]
async fn proxies_that_forward_only_leases_are_usable() {
    let stubs = [node("c", 1, 1).await, node("c", 1, 101).await];
    stubs[0].reply_to_probes([http_reply(404, "not found")]);
    stubs[1].reply_to_probes([rejected(403, "denied")]);

    let leased = lease(&builder(&[&stubs[0], &stubs[1]]).build().unwrap()).await;

    assert_eq!(leased.unwrap().first(), 1);
}

#[tokio::test]
async fn client_that_moved_to_a_restored_cluster_skips_the_old_one() {
    let restored = node("restored", 7, 101).await;
    let old = node("c", 1, 1).await;
    restored.reply_to_probes([Reply::Close]);
    let client = builder(&[&old, &restored]).spread(Spread::RoundRobin);
    let client = client.build().unwrap();
    assert_eq!(lease(&client).await.unwrap().epoch(), 1);
    restored.reply_to_probes([member_of("restored", 7)]);
    old.reply_to_probes([Reply::Close]);
    assert_eq!(lease(&client).await.unwrap().epoch(), 7);

    old.reply_to_probes([member_of("c", 1)]);

    for _ in 0..4 {
        assert_eq!(lease(&client).await.unwrap().epoch(), 7);
    }
}

#[tokio::test]
async fn pinned_client_uses_only_nodes_of_its_cluster() {
    let other = node("other", 7, 1).await;
    let own = node("c", 1, 101).await;
    let pinned = |stubs: &[&Stub]| {
        let client = builder(stubs).spread(Spread::RoundRobin);
        client.cluster_id("C").build().unwrap()
    };
    let client = pinned(&[&other, &own]);

    for _ in 0..4 {
        assert_eq!(lease(&client).await.unwrap().cluster(), "c");
    }

    assert_mismatch(&lease(&pinned(&[&other])).await.unwrap_err());
    assert_eq!(other.requests().len(), 0);
}

#[tokio::test]
async fn waiting_restore_that_responds_alone_does_not_fence_the_running_cluster() {
    let waiting = Stub::start([rejected(503, "starting")]).await;
    let status = r#"{"cluster":"restored","epoch":9,"restore_wait":"no majority"}"#;
    waiting.reply_to_probes([http_reply(200, status)]);
    let running = node("a", 1, 1).await;
    running.reply_to_probes([Reply::Hang]);
    let client = builder(&[&waiting, &running]).build().unwrap();

    assert_eq!(lease(&client).await.unwrap().cluster(), "a");
}
