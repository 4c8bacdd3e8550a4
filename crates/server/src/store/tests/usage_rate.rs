//! Tests that usage rates cover only the last few minutes, and nothing from before recovery
//! completed.

use std::time::Duration;

use highwater_common::sequence::Settings;
use openraft::storage::RaftStateMachine as _;
use tokio_util::sync::CancellationToken;

use super::fixture::*;
use crate::store::Store;
use crate::store::state_machine::creation_times::CREATION_TIMES_MAX;
use crate::store::state_machine::usage_rate::{INTERVAL, MarkGrowth, RateTracker, UsageRate};
use crate::table::{Command, ImportPart, NamedSettings};

/// Applies an advance of sequence `s`.
async fn advance(store: &mut Store, index: u64, to: u64) {
    let sequence = name("s");
    let command = Command::Advance { sequence, to };
    apply(store, [entry_of(1, index, vec![command])]).await;
}

async fn lease(store: &mut Store, index: u64, text: &str, count: u64) {
    let sequence = name(text);
    let count = count.try_into().unwrap();
    let command = Command::Grant { sequence, count };
    apply(store, [entry_of(1, index, vec![command])]).await;
}

async fn create(store: &mut Store, index: u64, text: &str, start: u64) {
    let settings = Settings::new(start, 1, 1_000_000, Settings::MAX_LEASE_DEFAULT).unwrap();
    let sequence = name(text);
    let command = Command::Create { sequence, settings };
    apply(store, [entry_of(1, index, vec![command])]).await;
}

/// Starts a rate tracker for a node that has completed recovery.
fn tracking(store: &Store) -> (RateTracker, tokio::task::JoinSet<()>) {
    let tracker = RateTracker::new(store.tables.clone());
    let mut tracking = tokio::task::JoinSet::new();
    tracking.spawn(tracker.clone().run(async || ()));
    (tracker, tracking)
}

fn rate_of(store: &Store, tracker: &RateTracker, text: &str) -> Option<UsageRate> {
    let sequence = store.tables.table().get(&name(text)).unwrap();
    tracker.rates().unwrap().rate(&name(text), &sequence)
}

#[tokio::test(start_paused = true)]
async fn growth_covers_last_5_to_10_minutes() {
    let (_guard, mut store) = new_store();
    create(&mut store, 1, "s", 1).await;
    advance(&mut store, 2, 100).await;
    let tracker = RateTracker::new(store.tables.clone());
    assert_eq!(
        tracker.growth(&store.tables.table()),
        MarkGrowth::default(),
        "no rate has been measured yet"
    );
    let recovered = CancellationToken::new();
    let recovery = recovered.clone();
    let mut tracking = tokio::task::JoinSet::new();
    tracking.spawn(
        tracker
            .clone()
            .run(move || recovery.clone().cancelled_owned()),
    );
    tokio::time::sleep(INTERVAL * 3).await;
    assert_eq!(
        tracker.growth(&store.tables.table()),
        MarkGrowth::default(),
        "not recovered"
    );

    recovered.cancel();
    tokio::time::sleep(Duration::from_millis(999)).await;
    assert_eq!(
        tracker.growth(&store.tables.table()),
        MarkGrowth::default(),
        "no time has elapsed"
    );
    tokio::time::sleep(Duration::from_millis(59_001)).await;
    lease(&mut store, 3, "s", 300).await;
    create(&mut store, 4, "new", 50).await;
    create(&mut store, 5, "idle", 50).await;
    lease(&mut store, 6, "new", 2).await;

    let growth = tracker.growth(&store.tables.table());
    assert_eq!(growth.window_ms, 60_000);
    let expected = [(name("s"), 300), (name("new"), 2)];
    assert_eq!(growth.by_name, expected.into());

    // The third sample evicts the first.
    tokio::time::sleep(INTERVAL * 2).await;
    lease(&mut store, 7, "s", 1).await;
    let growth = tracker.growth(&store.tables.table());
    assert_eq!(growth.window_ms, 60_000 + 300_000);
    assert_eq!(growth.by_name, [(name("s"), 1)].into());
}

// Otherwise a backup from a node that has just joined would make a restore exhaust the sequence.
#[tokio::test(start_paused = true)]
async fn installed_snapshot_does_not_count_as_usage() {
    let (_source_guard, mut source) = new_store();
    create(&mut source, 1, "s", 1).await;
    advance(&mut source, 2, 500_000).await;
    let sent = build(&mut source).await;
    let (_guard, mut store) = new_store();
    let (tracker, _tracking) = tracking(&store);
    tokio::time::sleep(Duration::from_secs(10)).await;

    let received = receive(&store, &sent).await;
    let meta = received.meta().clone();
    let installed = store.machine.install_snapshot(&meta, received);
    installed.await.unwrap();

    assert_eq!(tracker.growth(&store.tables.table()), MarkGrowth::default());
    tokio::time::sleep(Duration::from_secs(10)).await;
    lease(&mut store, 3, "s", 30).await;
    let growth = tracker.growth(&store.tables.table());
    assert_eq!(growth.by_name, [(name("s"), 30)].into());
}

// Otherwise an operator who migrates a counter would be warned that the sequence will be exhausted
// within seconds.
#[tokio::test(start_paused = true)]
async fn advances_and_imports_do_not_count_as_usage() {
    let (_guard, mut store) = new_store();
    create(&mut store, 1, "s", 1).await;
    advance(&mut store, 2, 1000).await;
    let (tracker, _tracking) = tracking(&store);
    tokio::time::sleep(Duration::from_secs(10)).await;

    lease(&mut store, 3, "s", 30).await;
    advance(&mut store, 4, 500_000).await;
    let part = |text, at_least| ImportPart {
        sequence: name(text),
        settings: Settings::default(),
        named: NamedSettings([false; 5]),
        at_least,
    };
    let parts = [part("s", 700_000), part("new", 700_000)];
    let parts = parts.to_vec().try_into().unwrap();
    apply(
        &mut store,
        [entry_of(1, 5, vec![Command::Import { parts }])],
    )
    .await;
    lease(&mut store, 6, "new", 20).await;

    for looks in 0..3 {
        let table = store.tables.table();
        let expected = match looks {
            0 | 1 => vec![(name("s"), 30), (name("new"), 20)],
            _ => vec![],
        };
        assert_eq!(
            tracker.growth(&table).by_name,
            expected.into_iter().collect(),
            "{looks}"
        );
        assert_eq!(table.get(&name("s")).unwrap().high, Some(700_000));
        tokio::time::sleep(INTERVAL).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ordered_rates_handle_skipped_and_new_names() {
    let (_guard, mut store) = new_store();
    for (index, text) in [(1, "a"), (3, "c")] {
        create(&mut store, index, text, 1).await;
        lease(&mut store, index + 1, text, 100 * index).await;
    }
    let (tracker, _tracking) = tracking(&store);
    tokio::time::sleep(Duration::from_secs(10)).await;
    create(&mut store, 5, "b", 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    lease(&mut store, 6, "b", 20).await;
    lease(&mut store, 7, "c", 100).await;

    let table = store.tables.table();
    let rates = tracker.rates().unwrap();
    let mut rate = rates.in_order();
    let found = table.iter().skip(1).map(|(name, one)| rate(name, &one));

    let expected = [UsageRate::Initial(2.0), UsageRate::Initial(5.0)];
    assert_eq!(found.collect::<Vec<_>>(), expected.map(Some));
}

#[tokio::test(start_paused = true)]
async fn new_sequence_is_measured_over_its_own_age() {
    let (_guard, mut store) = new_store();
    create(&mut store, 1, "old", 1).await;
    let (tracker, _tracking) = tracking(&store);
    tokio::time::sleep(INTERVAL + Duration::from_secs(80)).await;
    create(&mut store, 2, "new", 1).await;
    lease(&mut store, 3, "new", 40).await;
    lease(&mut store, 4, "old", 40).await;
    let rate = |text| {
        let rate = rate_of(&store, &tracker, text).unwrap().per_second();
        format!("{rate:.2}")
    };

    assert_eq!(rate("new"), "40.00", "the window is at least 1 second");
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!([rate("new"), rate("old")], ["2.00", "0.10"]);
    tokio::time::sleep(INTERVAL).await;
    assert_eq!(rate("new"), format!("{:.2}", 40.0 / 320.0));
    tokio::time::sleep(INTERVAL).await;
    assert_eq!(rate("new"), "0.00");
}

#[tokio::test(start_paused = true)]
async fn rate_is_initial_until_a_sample_with_a_mark_is_one_interval_old() {
    let (_guard, mut store) = new_store();
    create(&mut store, 1, "unused", 1).await;
    create(&mut store, 2, "used", 1).await;
    lease(&mut store, 3, "used", 1).await;
    let (tracker, _tracking) = tracking(&store);
    tokio::time::sleep(Duration::from_secs(10)).await;
    create(&mut store, 4, "new", 1).await;

    let mut indices = 5..;
    for expected in [[false; 3], [false, false, true], [true; 3]] {
        let mut is_ongoing = Vec::new();
        for text in ["new", "unused", "used"] {
            lease(&mut store, indices.next().unwrap(), text, 100).await;
            let rate = rate_of(&store, &tracker, text).unwrap();
            assert!(rate.per_second() > 0.0, "{text}");
            is_ongoing.push(matches!(rate, UsageRate::Ongoing(_)));
        }
        assert_eq!(is_ongoing, expected);
        tokio::time::sleep(INTERVAL).await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_sequences_beyond_the_limit_have_no_rate_but_count_for_a_restore() {
    let (_guard, mut store) = new_store();
    let (tracker, _tracking) = tracking(&store);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let mut indices = 1..;
    let mut index = || indices.next().unwrap();
    for number in 1..CREATION_TIMES_MAX {
        create(&mut store, index(), &format!("s{number}"), 1).await;
    }
    for text in ["last", "beyond"] {
        create(&mut store, index(), text, 1).await;
        lease(&mut store, index(), text, 40).await;
    }

    let measured = Some(UsageRate::Initial(40.0));
    assert_eq!(rate_of(&store, &tracker, "last"), measured);
    assert_eq!(rate_of(&store, &tracker, "beyond"), None);
    let growth = tracker.growth(&store.tables.table());
    assert_eq!(growth.by_name[&name("beyond")], 40);

    tokio::time::sleep(INTERVAL * 2).await;
    create(&mut store, index(), "later", 1).await;
    lease(&mut store, index(), "later", 40).await;
    assert_eq!(rate_of(&store, &tracker, "later"), measured);
    assert!(rate_of(&store, &tracker, "beyond").is_some());
}
