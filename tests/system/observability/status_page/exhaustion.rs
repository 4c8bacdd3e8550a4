//! Tests of the page's card on the sequences' capacity.

use std::path::Path;

use highwater::chaos::{ClusterSize, LocalCluster};
use highwater_harness::{FaultyClock, find_faketime};
use serde_json::{Value, json};

use crate::support::browser::Page;
use crate::support::cluster::{WAIT_TIMEOUT, program_under, send, start_cluster};
use crate::support::node::{wait_for, wait_until};

const CARD_STATE: &str = "document.querySelector('#end').className";
/// The ids per 5 minutes at which `orders` lasts about 6 hours.
const SIX_HOURS: u32 = 3_000;
/// The ids per 5 minutes at which `orders` lasts about 2 weeks.
const TWO_WEEKS: u32 = 50;

async fn change(method: &str, url: &str, path: &str, body: Value) {
    let url = format!("{url}/v1/sequences/{path}");
    let response = send(method, &url, &body.to_string(), &[]).await;
    assert!(response.status < 300, "{}", response.text);
}

/// A single node whose clocks, including the monotonic one, can jump forward.
struct FastNode {
    cluster: LocalCluster,
    clock: FaultyClock,
    offset_seconds: i64,
}

impl FastNode {
    /// Starts a node with the counter `orders`, which has granted 1 of its 200,000 ids.
    async fn start(directory: &Path) -> Self {
        let control = directory.join("clock");
        let clock = FaultyClock::new(control.clone());
        clock.set(0).unwrap();
        let library = find_faketime().expect("libfaketime is installed");
        let program = program_under(&[
            &format!("LD_PRELOAD={}", library.display()),
            &format!("FAKETIME_TIMESTAMP_FILE={}", control.display()),
            "FAKETIME_NO_CACHE=1",
        ]);
        let node = Self {
            cluster: start_cluster(directory, ClusterSize::One, program, &[]).await,
            clock,
            offset_seconds: 0,
        };
        change("PUT", &node.url(), "orders", json!({"max_value": 200_000})).await;
        change("POST", &node.url(), "orders/leases", json!({})).await;
        node
    }

    fn url(&self) -> String {
        self.cluster.url(1).unwrap()
    }

    async fn restart(&mut self) {
        self.cluster.kill(&[1]).await.unwrap();
        self.cluster.start(&[1]).unwrap();
        self.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }

    /// Returns the first list of sequences that has this field for `orders`.
    async fn wait_for_field(&self, field: &str) -> Value {
        let url = format!("{}/v1/sequences?consistency=local", self.url());
        wait_for(async || {
            let response = send("GET", &url, "", &[]).await;
            let list = response.json();
            let has_field = list["sequences"][0][field].is_number();
            has_field.then_some(list).ok_or(response.text)
        })
        .await
    }

    /// Leases `count` ids and skips 5 minutes. The node must have started after the first grant.
    /// Returns the list with the estimate.
    async fn measure(&mut self, count: u32) -> Value {
        self.wait_for_field("ids_per_second").await;
        let lease = json!({"count": count});
        change("POST", &self.url(), "orders/leases", lease).await;
        self.offset_seconds += 300;
        self.clock.set(self.offset_seconds).unwrap();
        self.wait_for_field("exhausted_in_seconds").await
    }
}

#[tokio::test]
#[ignore = "needs Chromium and libfaketime: run scripts/test-release"]
async fn restarted_node_gives_no_verdict_until_it_has_an_estimate() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = FastNode::start(directory.path()).await;
    node.restart().await;
    // The rate is 0 until the next lease, which must not pass for an idle counter.
    node.wait_for_field("ids_per_second").await;

    let mut page = Page::open(&node.url()).await;

    let card = page
        .wait_for("#end .answer", |text| !["", "Unknown"].contains(&text))
        .await;
    assert_eq!(card, "No estimate yet");
    assert_eq!(page.run(CARD_STATE).await, "");

    node.measure(SIX_HOURS).await;

    page.wait_for("#end .answer", |text| text.contains(" hours "))
        .await;
    assert_eq!(page.run(CARD_STATE).await, "bad");

    let wider = json!({"max_value": 1_u64 << 50});
    change("PATCH", &node.url(), "orders", wider).await;
    page.wait_for("#end .answer", |text| text == "OK").await;
}

#[tokio::test]
#[ignore = "needs Chromium and libfaketime: run scripts/test-release"]
async fn warning_does_not_alternate_between_the_nodes_behind_a_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = FastNode::start(directory.path()).await;
    node.restart().await;
    let estimated = node.measure(SIX_HOURS).await;
    node.restart().await;
    let mut page = Page::open(&node.url()).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    // The list from before the restart is node 2's response. The page's clock stops at `now`.
    let proxy = format!(
        "{{ const real = fetch; isNode2 = true; lists = 0; now = Date.now(); Date.now = () => now; \
            fetch = async (url, options) => {{ \
                if (!url.includes('/v1/sequences')) return real(url, options); \
                lists += !url.includes('order='); \
                return isNode2 ? Response.json({estimated}, {{ headers: {{ 'Highwater-Node': '2' }} }}) \
                    : real(url, options); }}; }}"
    );
    page.run(&proxy).await;
    let warning = page
        .wait_for("#end .answer", |text| text.contains(" hours "))
        .await;

    page.run("isNode2 = false; lists = 0").await;

    // The page requests the next list only after it has shown the previous one.
    wait_until("the restarted node has responded", async || {
        page.run("lists").await.as_u64() >= Some(2)
    })
    .await;
    assert_eq!(page.text("#end .answer").await, warning);

    page.run("now += 60000").await;
    page.wait_for("#end .answer", |text| text == "No estimate yet")
        .await;
}

#[tokio::test]
#[ignore = "needs Chromium and libfaketime: run scripts/test-release"]
async fn idle_sequence_with_few_ids_comes_before_one_with_weeks_left() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = FastNode::start(directory.path()).await;
    let url = node.url();
    node.restart().await;
    node.measure(TWO_WEEKS).await;
    let mut page = Page::open(&url).await;
    page.wait_for("#end .answer", |text| text.ends_with(" days left"))
        .await;
    assert_eq!(page.run(CARD_STATE).await, "warn");

    change("PUT", &url, "seats", json!({"max_value": 1_000})).await;
    change("POST", &url, "seats/advance", json!({"to": 993})).await;

    let detail = "seats is 99% used, with 7 remaining.";
    page.wait_for("#end .detail", |text| text == detail).await;
    assert_eq!(page.run(CARD_STATE).await, "bad");
    assert_eq!(page.text("#sequences td").await, "seats");
}
