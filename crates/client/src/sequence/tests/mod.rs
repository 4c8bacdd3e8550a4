//! Tests of sequence handles against a `FakeCluster`.

mod documented_sizes;
mod max_age;
mod recorded_reserves;
mod recorded_sizes;
mod reserve;
mod simulated_demand;

use std::collections::BTreeSet;
use std::fs;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_core::Stream as _;
use highwater_common::isolation::enter_own_process;
use highwater_common::wire::{CreateBody, ProblemOutcome};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::buffer::Piece;
use super::supply::Supply;
use super::*;
use crate::{Client, ClientError, FakeCluster, FakeFault};

/// A generous timeout for events that must happen.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a cluster with the sequence `photos`, and a client with this deadline.
async fn cluster(settings: CreateBody, deadline: Duration) -> (FakeCluster, Client) {
    let cluster = FakeCluster::new();
    let client = cluster.client_builder().deadline(deadline).build().unwrap();
    let name = "photos".parse().unwrap();
    client.create_sequence(&name, &settings).await.unwrap();
    (cluster, client)
}

async fn photos(settings: CreateBody) -> (FakeCluster, Sequence) {
    let (cluster, client) = cluster(settings, Duration::from_secs(5)).await;
    (cluster, client.sequence("photos").unwrap())
}

async fn take_ids(sequence: &Sequence, count: u32) -> Vec<u64> {
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(sequence.next_id().await.unwrap());
    }
    ids
}

async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let until = Instant::now() + TEST_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < until, "{what}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn ids_are_served_in_order_from_few_leases() {
    let (cluster, photos) = photos(CreateBody::default()).await;

    let ids = take_ids(&photos, 1_000).await;

    assert!(ids.iter().copied().eq(1..=1_000));
    assert!(cluster.leases() < 10, "{} leases", cluster.leases());
}

#[tokio::test]
async fn next_ids_spans_ranges_and_respects_increment() {
    let ten = CreateBody {
        start: Some(5.into()),
        increment: Some(10.into()),
        ..CreateBody::default()
    };
    let (_cluster, photos) = photos(ten).await;

    let ids = photos.next_ids(350).await.unwrap();

    assert!(ids.iter().copied().eq((5..).step_by(10).take(350)));
    assert!(photos.next_ids(0).await.unwrap().is_empty());
}

#[tokio::test]
async fn ids_above_2_pow_53_are_exact() {
    let start = (1 << 53) + 1;
    let large = CreateBody {
        start: Some(start.into()),
        max_value: Some(u64::MAX.into()),
        ..CreateBody::default()
    };
    let (_cluster, photos) = photos(large).await;

    assert_eq!(take_ids(&photos, 2).await, [start, start + 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn shared_handle_gives_each_caller_unique_increasing_ids() {
    let (_cluster, photos) = photos(CreateBody::default()).await;
    let photos = Arc::new(photos);
    let mut callers = JoinSet::new();
    for _ in 0..8 {
        let photos = Arc::clone(&photos);
        callers.spawn(async move { take_ids(&photos, 5_000).await });
    }

    let mut all = BTreeSet::new();
    while let Some(ids) = callers.join_next().await {
        let ids = ids.unwrap();
        assert!(ids.is_sorted_by(|one, next| one < next));
        all.extend(ids);
    }

    assert_eq!(all.len(), 8 * 5_000);
    assert_eq!(all.last(), Some(&(8 * 5_000)), "no id may be skipped");
}

#[tokio::test]
async fn buffered_ids_hide_an_outage() {
    let (cluster, photos) = photos(CreateBody::default()).await;
    let mut ids = take_ids(&photos, 50).await;
    cluster.set_fault(FakeFault::Unreachable);

    // The refill that starts at id 80 fails, but ids up to 100 are still buffered.
    ids.extend(take_ids(&photos, 50).await);
    assert_eq!(photos.try_next_id(), None);
    cluster.set_fault(FakeFault::None);
    ids.extend(take_ids(&photos, 50).await);

    assert!(ids.iter().copied().eq(1..=150));
}

#[tokio::test]
async fn hanging_refill_does_not_block_buffered_ids() {
    let (cluster, photos) = photos(CreateBody::default()).await;
    let first = photos.next_id().await.unwrap();
    // The refill that starts along the way never completes.
    cluster.set_fault(FakeFault::NotAnswered);

    let buffered = std::iter::from_fn(|| photos.try_next_id());

    assert_eq!((first, buffered.count()), (1, 99));
}

#[tokio::test]
async fn empty_handle_reports_outage_and_recovers() {
    let (cluster, client) = cluster(CreateBody::default(), Duration::from_millis(100)).await;
    let photos = client.sequence("photos").unwrap();
    cluster.set_fault(FakeFault::Unreachable);

    let NextError::Client(error) = photos.next_id().await.unwrap_err() else {
        panic!("expected a client error")
    };

    assert_eq!(error.outcome(), ProblemOutcome::NotApplied);
    assert!(
        error.to_string().starts_with("the request failed after"),
        "{error}"
    );
    cluster.set_fault(FakeFault::None);
    assert_eq!(take_ids(&photos, 3).await, [1, 2, 3]);
}

#[tokio::test]
async fn lost_response_wastes_no_ids() {
    let (cluster, photos) = photos(CreateBody::default()).await;
    cluster.set_fault(FakeFault::AnswersLost);
    let mut waiting = JoinSet::new();
    waiting.spawn(async move { photos.next_id().await });
    wait_until("a lease is granted", || cluster.leases() == 1).await;

    cluster.set_fault(FakeFault::None);

    let id = waiting.join_next().await.unwrap().unwrap();
    assert_eq!(id.unwrap(), 1);
    assert_eq!(
        cluster.leases(),
        1,
        "the retry must reuse the idempotency key"
    );
}

#[tokio::test]
async fn rejection_is_reported_and_next_call_retries() {
    let (_cluster, client) = cluster(CreateBody::default(), Duration::from_secs(60)).await;
    let albums = client.sequence("albums").unwrap();

    let refused = albums.next_id().await.unwrap_err();

    assert_eq!(refused.to_string(), "sequence albums does not exist");
    let name = "albums".parse().unwrap();
    let created = client.create_sequence(&name, &CreateBody::default()).await;
    created.unwrap();
    assert_eq!(take_ids(&albums, 2).await, [1, 2]);
}

/// Records the ids up to `highest` as received, as before a rollback.
async fn pretend_rollback(client: &Client, highest: u32) {
    let (_, elsewhere) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let name = "photos".parse().unwrap();
    let count = RangeCount::try_from(u64::from(highest)).unwrap();
    let seen = elsewhere.lease(&name, count).await.unwrap();
    let fence = &client.shared().fence;
    fence.admit(seen, None).unwrap();
}

fn is_fenced(handle: &Sequence) -> bool {
    let fence = &handle.client.shared().fence;
    fence.check_sequence(handle.name()).is_err()
}

async fn assert_fenced(handle: &Sequence) {
    let error = handle.next_id().await.unwrap_err();
    assert!(
        matches!(error, NextError::Client(ClientError::Fenced { .. })),
        "{error}"
    );
}

#[tokio::test]
async fn repeat_in_a_refill_stops_every_handle_permanently() {
    let (cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let open = || client.sequence_sized("photos", 10..=10).unwrap();
    let [photos, idle] = [open(), open()];
    take_ids(&photos, 1).await;
    take_ids(&idle, 1).await;
    // The refill of 21 to 30 is a repeat, and the next one would not be.
    pretend_rollback(&client, 25).await;

    take_until_fenced(&photos).await;

    photos.discard();
    for handle in [photos, idle, open()] {
        assert_eq!(handle.try_next_id(), None);
        assert_fenced(&handle).await;
        assert_fenced(&handle).await;
        handle.lease(RangeCount::constant(1)).await.unwrap_err();
    }
    assert_eq!(cluster.leases(), 3);
}

/// Takes the buffered ids until the refill fails.
async fn take_until_fenced(handle: &Sequence) {
    let buffered = u32::try_from(handle.remaining()).unwrap();
    handle.next_ids(buffered + 1).await.unwrap_err();
    assert!(is_fenced(handle));
}

#[tokio::test]
async fn repeat_in_a_direct_lease_drops_the_buffered_ids() {
    let (_cluster, photos) = photos(CreateBody::default()).await;
    take_ids(&photos, 1).await;
    pretend_rollback(&photos.client, 105).await;

    photos.lease(RangeCount::constant(10)).await.unwrap_err();

    assert_eq!(photos.remaining(), 0);
    assert_fenced(&photos).await;
}

#[tokio::test]
async fn handle_uses_sequence_up_to_its_last_id() {
    let seven = CreateBody {
        max_value: Some(7.into()),
        ..CreateBody::default()
    };
    let (cluster, photos) = photos(seven).await;

    assert_eq!(take_ids(&photos, 7).await, [1, 2, 3, 4, 5, 6, 7]);

    let NextError::Client(ClientError::Refused { problem }) = photos.next_id().await.unwrap_err()
    else {
        panic!("expected a rejection")
    };
    assert_eq!(problem.code, "exhausted");
    assert_eq!(cluster.leases(), 1);
}

#[tokio::test]
async fn ranges_respect_max_lease() {
    let small = CreateBody {
        max_lease: Some(3.into()),
        ..CreateBody::default()
    };
    let (_cluster, photos) = photos(small).await;

    assert!(take_ids(&photos, 50).await.into_iter().eq(1..=50));
    assert!(photos.remaining() <= 6);
}

#[tokio::test]
async fn close_returns_unused_ids_and_fails_later_calls() {
    let (_cluster, photos) = photos(CreateBody::default()).await;
    take_ids(&photos, 3).await;

    let unused = photos.close().await;

    let [rest] = unused[..] else {
        panic!("{unused:?}")
    };
    assert_eq!((rest.first(), rest.last()), (4, 100));
    assert!(matches!(photos.next_id().await, Err(NextError::Closed)));
    assert!(matches!(photos.next_ids(2).await, Err(NextError::Closed)));
    assert_eq!(photos.remaining(), 0);
    assert_eq!(photos.close().await, []);
    let mut ids = pin!(photos.ids());
    let next = poll_fn(|context| ids.as_mut().poll_next(context)).await;
    assert!(next.is_none());
}

#[tokio::test]
async fn close_includes_the_range_of_a_refill_in_flight() {
    let (cluster, photos) = photos(CreateBody::default()).await;
    take_ids(&photos, 1).await;
    cluster.set_fault(FakeFault::AnswersLost);
    // The buffer runs low, so a second range is granted. Its response is lost.
    take_ids(&photos, 90).await;
    wait_until("a second range is granted", || cluster.leases() == 2).await;

    let (unused, ()) = tokio::join!(photos.close(), async {
        cluster.set_fault(FakeFault::None);
    });

    let unused: u64 = unused.iter().map(Range::count).sum();
    let shown = cluster.client_builder().build().unwrap();
    let shown = shown.show_sequence(&"photos".parse().unwrap()).await;
    let granted = shown.unwrap().high.unwrap().get().unwrap();
    assert_eq!(unused, granted - 91);
}

#[tokio::test]
async fn stream_yields_ids_in_order() {
    let (_cluster, photos) = photos(CreateBody::default()).await;
    let mut ids = pin!(photos.ids());

    for expected in 1..=250 {
        let next = poll_fn(|context| ids.as_mut().poll_next(context)).await;
        assert_eq!(next.unwrap().unwrap(), expected);
    }
}

#[test]
fn blocking_handle_works_without_a_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let (_cluster, photos) = runtime.unwrap().block_on(photos(CreateBody::default()));
    let blocking = photos.blocking();

    assert_eq!(blocking.next_id().unwrap(), 1);
    assert!(blocking.next_ids(300).unwrap().into_iter().eq(2..=301));
    assert_eq!(blocking.ids().next().unwrap().unwrap(), 302);
    let ten = blocking.lease(RangeCount::constant(10)).unwrap();
    assert!(ten.first() > 302);
    assert!(!blocking.close().is_empty());
    assert!(blocking.ids().next().is_none());
}

#[tokio::test]
async fn blocking_handle_works_inside_a_runtime() {
    // This runtime has one thread, so the test would deadlock if refills ran on it.
    let (_cluster, photos) = photos(CreateBody::default()).await;

    assert!(
        photos
            .blocking()
            .next_ids(300)
            .unwrap()
            .into_iter()
            .eq(1..=300)
    );
}

#[tokio::test]
async fn blocking_handle_ignores_cooperative_budget() {
    let (_cluster, photos) = photos(CreateBody::default()).await;

    // 1,000 calls exceed tokio's cooperative budget.
    let leased = (0..1_000).map(|_| photos.blocking().lease(RangeCount::ONE));

    assert!(
        leased
            .flatten()
            .is_sorted_by(|one, next| one.last() < next.last())
    );
}

#[tokio::test]
async fn waiter_that_drains_the_buffer_requests_a_refill() {
    let (_cluster, client) = cluster(CreateBody::default(), Duration::from_secs(60)).await;
    let supply = Supply::new(
        client,
        "photos".parse().unwrap(),
        builder::Retention::default(),
    );
    let ten = Piece {
        first: 1,
        increment: 1,
        count: 10,
    };
    supply
        .put(
            ten,
            IdForm::Number,
            Some(size::RangePlan {
                sent: std::time::Instant::now(),
                low_at: 8,
                should_prefetch: true,
                ids_per_second: None,
            }),
            supply.version(),
        )
        .unwrap();

    assert_eq!(supply.wait(10).await.unwrap(), ten);

    assert!(
        !supply.claim_refill_for_test(),
        "no refill may be requested"
    );
}

#[tokio::test]
async fn huge_count_fails_as_exhausted_without_allocating() {
    let seven = CreateBody {
        max_value: Some(7.into()),
        ..CreateBody::default()
    };
    let (_cluster, photos) = photos(seven).await;

    let refused = photos.next_ids(u32::MAX).await.unwrap_err();

    assert!(refused.to_string().contains("is exhausted"), "{refused}");
}

#[tokio::test]
async fn outage_does_not_shrink_ranges() {
    let (cluster, client) = cluster(CreateBody::default(), Duration::from_millis(50)).await;
    let photos = client.sequence("photos").unwrap();
    take_ids(&photos, 3_000).await;
    cluster.set_fault(FakeFault::Unreachable);
    // The ids run out after the buffer and a range that was already granted.
    let until = Instant::now() + TEST_TIMEOUT;
    while photos.next_id().await.is_ok() {
        assert!(Instant::now() < until, "refills continue in the outage");
    }
    for _ in 0..10 {
        photos.next_id().await.unwrap_err();
    }

    cluster.set_fault(FakeFault::None);
    photos.next_id().await.unwrap();

    // The size has doubled from 100 to at least 800.
    assert!(photos.remaining() >= 800, "{}", photos.remaining());
}

#[tokio::test]
async fn waiter_times_out_while_a_lease_is_in_flight() {
    let (_cluster, client) = cluster(CreateBody::default(), Duration::from_secs(60)).await;
    let supply = Supply::new(
        client,
        "photos".parse().unwrap(),
        builder::Retention::default(),
    );
    let (sender, receiver) = oneshot::channel();
    supply.add_waiter_for_test(std::time::Instant::now(), sender);

    let output = refill::run_with_waiter_timeouts(&supply, None, receiver)
        .await
        .unwrap();

    let output = output.unwrap_err().to_string();
    assert!(
        output.contains("in-memory did not respond in time"),
        "{output}"
    );
}

fn bounds(ranges: &[Range]) -> Vec<(u64, u64)> {
    let bounds = ranges.iter().map(|range| (range.first(), range.last()));
    bounds.collect()
}

#[tokio::test]
async fn discard_drops_both_buffered_ranges() {
    let (_cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let photos = client.sequence_sized("photos", 10..=10).unwrap();
    take_ids(&photos, 9).await;
    wait_until("the second range arrives", || photos.remaining() == 11).await;

    let dropped = photos.discard();

    assert_eq!(bounds(&dropped), [(10, 10), (11, 20)]);
    assert_eq!(photos.remaining(), 0);
    assert!(photos.next_id().await.unwrap() > 20);
}

#[tokio::test]
async fn discard_drops_the_range_of_a_refill_in_flight() {
    let (cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let photos = client.sequence_sized("photos", 10..=10).unwrap();
    cluster.set_fault(FakeFault::AnswersLost);
    assert_eq!(photos.try_next_id(), None);
    wait_until("1 to 10 are granted", || cluster.leases() == 1).await;

    assert_eq!(client.discard(photos.name()), []);
    cluster.set_fault(FakeFault::None);

    assert_eq!(photos.next_id().await.unwrap(), 11);
}

#[tokio::test]
async fn discarded_ids_do_not_grow_the_ranges() {
    let (_cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let photos = client.sequence("photos").unwrap();
    take_ids(&photos, 3).await;

    photos.discard();

    // The sizer derives the rate from this count.
    assert_eq!(photos.own_handle().unwrap().supply.used(), 3);
}

#[tokio::test]
async fn advance_drops_the_buffers_of_all_handles_to_that_sequence() {
    let (_cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let name = "albums".parse().unwrap();
    let settings = CreateBody::default();
    client.create_sequence(&name, &settings).await.unwrap();
    let handles = ["photos", "photos", "albums"].map(|name| client.sequence(name).unwrap());
    for handle in &handles {
        take_ids(handle, 1).await;
    }

    client.advance(handles[0].name(), 5_000).await.unwrap();

    assert!(handles[0].next_id().await.unwrap() > 5_000);
    assert!(handles[1].next_id().await.unwrap() > 5_000);
    assert_eq!(handles[2].next_id().await.unwrap(), 2);
}

#[tokio::test]
async fn advance_with_an_unknown_outcome_drops_the_buffer() {
    let (cluster, client) = cluster(CreateBody::default(), Duration::from_secs(1)).await;
    let photos = client.sequence("photos").unwrap();
    take_ids(&photos, 1).await;
    cluster.set_fault(FakeFault::AnswersLost);

    let error = client.advance(photos.name(), 5_000).await.unwrap_err();

    assert_eq!(error.outcome(), ProblemOutcome::Unknown);
    assert_eq!(photos.remaining(), 0);
}

#[tokio::test]
async fn create_drops_the_buffer_only_if_it_may_have_created_the_sequence() {
    let (cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let photos = client.sequence("photos").unwrap();
    let settings = CreateBody::default();
    take_ids(&photos, 1).await;
    let create = || client.create_sequence(photos.name(), &settings);
    create().await.unwrap();
    assert_eq!(photos.remaining(), 99);
    cluster.set_fault(FakeFault::NotAnswered);

    let cancelled = tokio::time::timeout(Duration::from_millis(10), create()).await;

    assert!(cancelled.is_err());
    assert_eq!(photos.remaining(), 0);
}

#[tokio::test]
async fn cancelled_advance_drops_the_buffer() {
    let (cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let photos = client.sequence("photos").unwrap();
    take_ids(&photos, 1).await;
    cluster.set_fault(FakeFault::NotAnswered);

    let advance = client.advance(photos.name(), 5_000);
    let cancelled = tokio::time::timeout(Duration::from_millis(10), advance).await;

    assert!(cancelled.is_err());
    assert_eq!(photos.remaining(), 0);
}

#[tokio::test]
async fn invalid_sizes_and_names_are_rejected() {
    let (_cluster, client) = cluster(CreateBody::default(), Duration::from_secs(5)).await;

    #[expect(
        clippy::reversed_empty_ranges,
        reason = "the test passes an invalid range on purpose"
    )]
    for sizes in [0..=5, 3..=2] {
        let refused = client.sequence_sized("photos", sizes).unwrap_err();
        assert!(
            refused.to_string().starts_with("invalid range size "),
            "{refused}"
        );
    }
    assert!(client.sequence("a/b").is_err());
    assert_eq!(
        take_ids(&client.sequence_sized("photos", 1..=1).unwrap(), 3).await,
        [1, 2, 3]
    );
}

#[tokio::test]
async fn background_thread_exits_with_the_last_handle() {
    // The handles of other tests have such threads too.
    if !enter_own_process() {
        return;
    }
    let threads = || {
        let tasks = fs::read_dir("/proc/self/task").unwrap();
        let name = |task: fs::DirEntry| fs::read_to_string(task.path().join("comm"));
        let names = tasks.filter_map(|task| name(task.ok()?).ok());
        names
            .filter(|name| name.starts_with("highwater-refil"))
            .count()
    };
    let before = threads();
    let (_cluster, photos) = photos(CreateBody::default()).await;
    take_ids(&photos, 1).await;
    assert!(before < threads());

    drop(photos);

    wait_until("the thread exits", || threads() == before).await;
}

#[test]
fn separate_handles_get_disjoint_ids() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let (_cluster, client) = runtime
        .unwrap()
        .block_on(cluster(CreateBody::default(), Duration::from_secs(5)));
    let take = || {
        let photos = client.sequence("photos").unwrap();
        photos.blocking().next_ids(1_000).unwrap()
    };

    let all: Vec<u64> = thread::scope(|scope| {
        let workers: Vec<_> = (0..4).map(|_| scope.spawn(take)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });

    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 4_000);
}
