//! Tests of handles with a reserve. They backdate the measurement instead of waiting for it.

use super::*;
use crate::sequence::reserve::MEASUREMENT_TIME;

const RESERVE: Duration = Duration::from_secs(900);

/// Opens a handle that has used 15 seconds' worth of ids at about 10 per second, and waits for its
/// reserve. Returns the last id taken.
async fn with_reserve(client: &Client) -> (Sequence, u64) {
    let builder = client.sequence_builder("photos");
    let photos = builder.open_with_reserve(RESERVE).unwrap();
    take_ids(&photos, 150).await;
    let stock = photos.own_handle().unwrap().supply.stock();
    stock.with_reserve(|reserve, _| reserve.backdate(MEASUREMENT_TIME));
    let last = take_ids(&photos, 40).await.pop().unwrap();
    let is_full =
        || stock.with_reserve(|reserve, _| reserve.target() > 0) && stock.need().is_none();
    wait_until("the reserve is full", is_full).await;
    (photos, last)
}

/// Returns settings with which the reserve spans many ranges.
fn small_ranges() -> CreateBody {
    CreateBody {
        max_lease: Some(500.into()),
        ..CreateBody::default()
    }
}

/// Takes ids until the condition holds. It takes at most the ids that are buffered now, because the
/// refill thread can add ids faster than this loop takes them.
fn take_until(photos: &Sequence, holds: impl Fn() -> bool) {
    for _ in 0..photos.remaining() {
        if holds() {
            return;
        }
        let _taken = photos.try_next_id();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn reserve_serves_concurrent_callers_without_waiting_while_refills_hang() {
    let (cluster, client) = cluster(small_ranges(), TEST_TIMEOUT).await;
    let (photos, last) = with_reserve(&client).await;
    cluster.set_fault(FakeFault::NotAnswered);
    let each = photos.remaining() / 4;
    assert!(each > 500, "the reserve must span many ranges");

    let taken = thread::scope(|scope| {
        let take = || (0..each).map(|_| photos.try_next_id().unwrap()).collect();
        let callers = [(); 4].map(|()| scope.spawn(take));
        callers.map(|caller| -> Vec<u64> { caller.join().unwrap() })
    });

    assert!(taken.iter().all(|ids| ids.is_sorted()));
    let all: BTreeSet<u64> = taken.into_iter().flatten().collect();
    assert!(all.into_iter().eq(last + 1..=last + 4 * each));
}

#[tokio::test]
async fn reserve_returns_after_an_outage_without_a_call() {
    let (cluster, client) = cluster(CreateBody::default(), Duration::from_millis(500)).await;
    let (photos, _) = with_reserve(&client).await;
    let stock = photos.own_handle().unwrap().supply.stock();
    let target = stock.with_reserve(|reserve, _| reserve.target());
    cluster.set_fault(FakeFault::Unreachable);
    take_until(&photos, || photos.remaining() == 0);
    photos.next_id().await.unwrap_err();

    cluster.set_fault(FakeFault::None);

    wait_until("the reserve is back", || photos.remaining() >= target).await;
}

#[tokio::test]
async fn caller_gets_a_range_while_the_reserve_waits_for_a_slot() {
    let (_cluster, client) = cluster(small_ranges(), TEST_TIMEOUT).await;
    let (photos, _) = with_reserve(&client).await;
    let stock = photos.own_handle().unwrap().supply.stock();
    let target = stock.with_reserve(|reserve, _| reserve.target());
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(client.shared().slots.acquire().await);
    }

    // The last of these ids needs a new range, which is far smaller than the reserve.
    let buffered = u32::try_from(photos.remaining()).unwrap();
    take_ids(&photos, buffered + 1).await;
    assert!(photos.remaining() < target);

    drop(held);
    wait_until("the reserve is back", || photos.remaining() >= target).await;
}

#[tokio::test]
async fn refill_for_the_reserve_holds_the_claim_that_protects_its_backoff() {
    let (cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let (photos, _) = with_reserve(&client).await;
    let supply = &photos.own_handle().unwrap().supply;
    let leases = cluster.leases();
    cluster.set_fault(FakeFault::AnswersLost);

    take_until(&photos, || supply.need().is_some());
    wait_until("the refill is in flight", || cluster.leases() > leases).await;

    assert!(!supply.claim_refill_for_test());
}

#[tokio::test]
async fn discard_and_close_return_the_whole_reserve() {
    for is_closed in [false, true] {
        let (_cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
        let (photos, last) = with_reserve(&client).await;
        let high = client.show_sequence(photos.name()).await.unwrap().high;
        let high = high.unwrap().get().unwrap();

        let unused = if is_closed {
            photos.close().await
        } else {
            photos.discard()
        };

        let ids = unused.iter().flat_map(|range| range.first()..=range.last());
        assert!(ids.eq(last + 1..=high));
        assert_eq!(photos.try_next_id(), None);
    }
}

#[tokio::test]
async fn repeated_id_drops_the_reserve() {
    let (_cluster, client) = cluster(CreateBody::default(), TEST_TIMEOUT).await;
    let (photos, _) = with_reserve(&client).await;
    pretend_rollback(&client, 1_000_000).await;
    let supply = &photos.own_handle().unwrap().supply;

    take_until(&photos, || supply.need().is_some() || is_fenced(&photos));

    wait_until("the reserve is dropped", || photos.remaining() == 0).await;
    assert_fenced(&photos).await;
}

#[test]
fn handle_settings_override_the_clients_reserve() {
    let client = FakeCluster::new().client_builder().reserve(RESERVE);
    let client = client.build().unwrap();
    let builder = || client.sequence_builder("photos");
    let has_reserve = |photos: Sequence| {
        let stock = photos.own_handle().unwrap().supply.stock();
        stock.with_reserve(|reserve, _| reserve.exceeds_lead())
    };

    assert!(has_reserve(builder().open().unwrap()));
    assert!(!has_reserve(builder().max_age(RESERVE).open().unwrap()));
    assert!(!has_reserve(
        builder().open_with_reserve(Duration::ZERO).unwrap()
    ));
    let both = builder().max_age(RESERVE).open_with_reserve(RESERVE);
    assert!(matches!(both, Err(ReserveError::MaxAge)));
}
