//! Tests of handles with `max_age`.

use std::pin::Pin;
use std::task::{Context, Waker};

use super::*;

async fn aged_photos(max_age: Duration) -> (FakeCluster, Sequence) {
    let (cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let builder = client.sequence_builder("photos").sizes(10..=100);
    (cluster, builder.max_age(max_age).open().unwrap())
}

/// Polls a call once, so that it registers as a waiter.
fn begin<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    let polled = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
    call
}

#[tokio::test]
async fn expired_ids_become_a_gap() {
    let (_cluster, photos) = aged_photos(Duration::from_millis(50)).await;
    photos.next_id().await.unwrap();
    let other_worker = photos.lease(RangeCount::ONE).await.unwrap();

    sleep(Duration::from_millis(50)).await;

    assert!(other_worker.last() < photos.next_id().await.unwrap());
    wait_until("the ids expire", || photos.remaining() == 0).await;
}

#[tokio::test]
async fn unexpired_ids_are_served_prefetched_discarded_and_returned() {
    let (_cluster, photos) = aged_photos(Duration::MAX).await;

    wait_until("ids arrive", || photos.try_next_id() == Some(1)).await;
    assert!(photos.next_ids(89).await.unwrap().into_iter().eq(2..=90));
    wait_until("the refill arrives", || photos.remaining() > 10).await;

    assert_eq!(bounds(&photos.discard())[0], (91, 100));
    // No id was used since the last refill, so the next range may hold only one.
    photos.next_id().await.unwrap();
    let id = photos.next_id().await.unwrap();
    assert_eq!(photos.close().await[0].first(), id + 1);
    assert!(matches!(photos.next_id().await, Err(NextError::Closed)));
}

#[tokio::test]
async fn calls_with_zero_max_age_share_the_next_lease_in_order() {
    let (cluster, photos) = aged_photos(Duration::ZERO).await;
    cluster.set_fault(FakeFault::AnswersLost);
    let first = begin(photos.next_ids(2));
    wait_until("1 and 2 are granted", || cluster.leases() == 1).await;
    let second = begin(photos.next_ids(1));
    let cancelled = begin(photos.next_ids(7));
    let third = begin(photos.next_ids(2));

    // No later call may get the ids of the first one, whose lease is already in flight.
    drop((first, cancelled));
    cluster.set_fault(FakeFault::None);

    assert_eq!(third.await.unwrap(), [4, 5]);
    assert_eq!(second.await.unwrap(), [3]);
    assert_eq!(photos.try_next_id(), None);
    assert_eq!((photos.close().await, cluster.leases()), (vec![], 2));
}

#[tokio::test]
async fn call_keeps_the_ids_of_several_expired_leases() {
    let (cluster, photos) = aged_photos(Duration::from_nanos(1)).await;

    let ids = photos.next_ids(250).await.unwrap();

    assert!(ids.into_iter().eq(1..=250));
    photos.close().await;
    assert_eq!(cluster.leases(), 3);
}

#[tokio::test]
async fn failed_refill_is_given_up_if_no_caller_waits() {
    let (cluster, client) = cluster(CreateBody::default(), Duration::from_millis(500)).await;
    let builder = client.sequence_builder("photos");
    let photos = builder.max_age(TEST_TIMEOUT).open().unwrap();
    cluster.set_fault(FakeFault::Unreachable);

    assert_eq!(photos.try_next_id(), None);

    let supply = &photos.own_handle().unwrap().supply;
    wait_until("the refill is given up", || supply.need().is_none()).await;
    cluster.set_fault(FakeFault::None);
    wait_until("refills resume", || photos.try_next_id() == Some(1)).await;
}

#[tokio::test]
async fn repeat_stops_a_handle_with_max_age() {
    let (_cluster, photos) = aged_photos(Duration::MAX).await;
    photos.next_ids(1).await.unwrap();
    pretend_rollback(&photos.client, 105).await;

    take_until_fenced(&photos).await;

    assert_fenced(&photos).await;
}
