//! Tests of the page's rates, times and sequences.

use std::time::Duration;

use highwater::chaos::ClusterSize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::support::browser::Page;
use crate::support::cluster::{
    WAIT_TIMEOUT, create_sequence, program, send, start_cluster, three_nodes,
    wait_for_leader_change,
};
use crate::support::node::wait_until;

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_adds_rates_below_one_per_second() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    create_sequence(&cluster, "albums").await;
    let urls = cluster.urls();
    let mut page = Page::open(&urls[0]).await;

    let mut load = JoinSet::new();
    load.spawn(async move {
        let mut ticks = interval(Duration::from_millis(450));
        for url in urls.iter().cycle() {
            ticks.tick().await;
            send(
                "POST",
                &format!("{url}/v1/sequences/albums/leases"),
                "",
                &[],
            )
            .await;
        }
    });

    let is_within = |text: &str, low, high| {
        text.parse::<f64>()
            .is_ok_and(|rate| low < rate && rate < high)
    };
    page.wait_for(".charts .first", |text| is_within(text, 2.0, 2.5))
        .await;
    for node in 1..=3 {
        let cell = format!("#members tr:nth-child({node}) td:nth-child(6)");
        page.wait_for(&cell, |text| is_within(text, 0.5, 1.0)).await;
    }
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_reports_failing_leases_only_without_a_cache() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let url = cluster.url(1).unwrap();
    let change = async |method, path: &str, body| {
        let response = send(method, &format!("{url}/v1/sequences/{path}"), body, &[]).await;
        assert_eq!(response.status, 201, "{}", response.text);
    };
    change("PUT", "cached", r#"{"cache":1000,"max_value":1000}"#).await;
    change("POST", "cached/leases", "").await;

    let mut page = Page::open(&url).await;

    let card = page
        .wait_for("#end .answer", |text| !["", "Unknown"].contains(&text))
        .await;
    assert_eq!(card, "Fully reserved");
    assert_eq!(
        page.text("#end .detail").await,
        "cached is exhausted, except for any ids in the leader's cache."
    );
    assert_eq!(
        page.text("#sequences td:last-child").await,
        "Fully reserved"
    );
    change("POST", "cached/leases", "").await;

    change("PUT", "plain", r#"{"max_value":1}"#).await;
    change("POST", "plain/leases", "").await;
    page.wait_for("#end .detail", |text| text == "Leases fail for plain.")
        .await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn restarted_node_shows_the_time_of_the_election() {
    const ELECTED: &str = "Date.parse([...document.querySelectorAll('#events li')] \
        .find(row => row.textContent.includes('became leader'))?.firstChild.dateTime)";
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let gone = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    cluster.kill(&[gone]).await.unwrap();
    wait_for_leader_change(&mut cluster, gone).await;
    let mut page = Page::open(&cluster.url(gone % 3 + 1).unwrap()).await;
    let elected_by = page.run("Date.now()").await.as_u64().unwrap();
    wait_until("the election is 5 seconds old", async || {
        page.run("Date.now()").await.as_u64() > Some(elected_by + 5_000)
    })
    .await;

    cluster.start(&[gone]).unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let mut page = Page::open(&cluster.url(gone).unwrap()).await;

    page.wait_for("#events", |text| text.contains("became leader"))
        .await;
    // The node learned of the election after its start, but the list is in the order of time.
    let oldest = page.text("#events li:last-child").await;
    assert!(oldest.contains("became leader"), "{oldest}");
    let time = page
        .run(&format!("new Date({ELECTED}).toLocaleTimeString('en-GB')"))
        .await;
    page.wait_for("#leader .detail", |text| {
        text.ends_with(time.as_str().unwrap())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn filter_shows_the_exact_match_first() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let url = cluster.url(1).unwrap();
    create_sequence(&cluster, "orders").await;
    let entry = |number| json!({"sequence": format!("orders-{number}"), "at_least": 1});
    for entries in Vec::from_iter((1..=150).map(entry)).chunks(100) {
        let list = json!(entries).to_string();
        let imported = send("POST", &format!("{url}/v1/sequences"), &list, &[]).await;
        assert_eq!(imported.status, 200, "{}", imported.text);
    }
    let mut page = Page::open(&url).await;
    page.wait_for("#sequences td", |text| text.starts_with("orders-"))
        .await;

    let script = "{ const filter = document.querySelector('#find'); filter.value = 'orders'; \
        filter.dispatchEvent(new Event('input')); }";
    page.run(script).await;

    page.wait_for("#sequences td", |text| text == "orders")
        .await;
    let more = "Showing 100 of 151 sequences: the exact match, and those closest to exhaustion.";
    assert_eq!(page.text("#more").await, more);
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn percentage_is_rounded_down_exactly() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    let script = "import('/page/words.js').then(({ percent }) => Array.from({ length: 1001 }, \
        (_, used) => percent({ used_ratio: used / 1000, remaining: 1000 - used })))";
    let shown = page.run(script).await;

    for used in 0..=1_000 {
        let expected = match used {
            1..10 => "< 1%".to_owned(),
            _ => format!("{}%", used / 10),
        };
        assert_eq!(shown[used], expected, "{used} of 1000");
    }
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn late_response_for_an_earlier_filter_is_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    create_sequence(&cluster, "albums").await;
    create_sequence(&cluster, "orders").await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#sequences", |text| text.contains("orders"))
        .await;
    let hold_first_filter = "{ const real = fetch; held = []; \
        fetch = async (url, options) => { const response = await real(url, options); \
            if (!url.endsWith('prefix=a')) return response; \
            const body = await response.json(); \
            return { ok: true, headers: response.headers, json: () => new Promise(resolve => held.push(() => resolve(body))) }; }; \
        type = text => { const filter = document.querySelector('#find'); filter.value = text; \
            filter.dispatchEvent(new Event('input')); }; \
        type('a'); }";
    page.run(hold_first_filter).await;
    wait_until("the response is held", async || {
        page.run("held.length").await.as_u64() > Some(0)
    })
    .await;
    page.run("type('o')").await;
    page.wait_for("#sequences", |text| !text.contains("albums"))
        .await;

    // The timer runs after the page has handled the response.
    let release = "held.forEach(release => release()); new Promise(resolve => setTimeout(resolve)) \
        .then(() => document.querySelector('#sequences td').textContent)";
    assert_eq!(page.run(release).await, "orders");
}
