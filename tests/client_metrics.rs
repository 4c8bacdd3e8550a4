//! Tests the client-side metrics that handles report with the `metrics` feature.
#![expect(clippy::unwrap_used, reason = "a failure should stop the test")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater::client::FakeCluster;
use highwater::wire::CreateBody;
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};

/// A recorder that keeps counter totals, histogram sample counts and whether a gauge was ever
/// positive, by name and labels.
#[derive(Debug, Default, Clone)]
struct TestRecorder(Arc<Mutex<BTreeMap<String, Arc<Cell>>>>);

#[derive(Debug, Default)]
struct Cell(AtomicU64);

impl CounterFn for Cell {
    fn increment(&self, value: u64) {
        self.0.fetch_add(value, Ordering::SeqCst);
    }

    fn absolute(&self, value: u64) {
        self.0.store(value, Ordering::SeqCst);
    }
}

impl GaugeFn for Cell {
    fn increment(&self, _value: f64) {}

    fn decrement(&self, _value: f64) {}

    fn set(&self, value: f64) {
        self.0.fetch_max((value > 0.0).into(), Ordering::SeqCst);
    }
}

impl HistogramFn for Cell {
    fn record(&self, _value: f64) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl TestRecorder {
    fn cell(&self, key: &Key) -> Arc<Cell> {
        let labels: Vec<String> = key
            .labels()
            .map(|label| format!("{}={}", label.key(), label.value()))
            .collect();
        let name = format!("{} {}", key.name(), labels.join(","));
        Arc::clone(self.0.lock().unwrap().entry(name).or_default())
    }

    fn all(&self) -> Vec<(String, u64)> {
        let recorder = self.0.lock().unwrap();
        let value =
            |(name, cell): (&String, &Arc<Cell>)| (name.clone(), cell.0.load(Ordering::SeqCst));
        recorder.iter().map(value).collect()
    }
}

impl Recorder for TestRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.cell(key))
    }
}

#[tokio::test]
async fn handles_report_leases_failures_waits_and_unused_ids() {
    let recorder = TestRecorder::default();
    metrics::set_global_recorder(recorder.clone()).unwrap();
    let cluster = FakeCluster::new();
    let client = cluster.client_builder().build().unwrap();
    let name = "photos".parse().unwrap();
    let settings = CreateBody::default();
    client.create_sequence(&name, &settings).await.unwrap();

    let photos = client.sequence("photos").unwrap();
    photos.next_id().await.unwrap();
    photos.close().await;
    // This call waits before its lease starts. `next_id` starts the lease first, so a rejection could
    // arrive before it waits, and it would then need a second lease.
    let albums = client.sequence_builder("albums").max_age(Duration::ZERO);
    albums.open().unwrap().next_ids(1).await.unwrap_err();

    let expected = [
        ("highwater_client_lease_seconds sequence=photos", 1),
        ("highwater_client_leases_failed_total sequence=albums", 1),
        ("highwater_client_values_leased_total sequence=photos", 100),
        ("highwater_client_values_unused_total sequence=photos", 99),
        ("highwater_client_waits_total sequence=albums", 1),
        ("highwater_client_waits_total sequence=photos", 1),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value));
    assert_eq!(recorder.all(), expected);

    // A handle knows its rate from the second range on.
    let photos = client.sequence("photos").unwrap();
    photos.next_ids(101).await.unwrap();
    let covered = (
        "highwater_client_buffer_seconds sequence=photos".to_owned(),
        1,
    );
    // The refill sets the gauge after it has woken the caller.
    let reported = async {
        while !recorder.all().contains(&covered) {
            tokio::task::yield_now().await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), reported).await;
    assert!(waited.is_ok(), "{:?}", recorder.all());
}
