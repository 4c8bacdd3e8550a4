//! Tests of the page's record of the past. `deployment::proxies::page_history` has those that need
//! a proxy.

use highwater::chaos::ClusterSize;
use serde_json::json;

use crate::support::browser::{CAPTURE_PLOTS, GAP_MS, Page, is_charted, now_ms};
use crate::support::cluster::{
    WAIT_TIMEOUT, create_sequence, program, send, start_cluster, three_nodes,
};
use crate::support::node::wait_until;

/// Waits until the node has polled the members after the time `at_ms`.
async fn wait_for_sample_after(page: &mut Page, url: &str, at_ms: u64) {
    let history = format!("{url}/v1/cluster/history");
    wait_until("the node records a later sample", async || {
        let now = now_ms(page).await;
        let body = send("GET", &history, "", &[]).await.json();
        let newest = body["samples"].as_array().unwrap().last();
        newest.is_some_and(|sample| now - sample["age_ms"].as_u64().unwrap() > at_ms)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn short_freeze_leaves_events_at_the_other_nodes_and_a_gap_in_its_own_charts() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = leader % 3 + 1;
    let frozen = follower % 3 + 1;
    let url = |node| cluster.url(node).unwrap();
    let mut page = Page::open(&url(follower)).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    wait_for_sample_after(&mut page, &url(frozen), 0).await;

    cluster.freeze(frozen, WAIT_TIMEOUT).await.unwrap();
    let frozen_at = now_ms(&mut page).await;
    let lost = format!("Node {frozen} is unreachable");
    page.wait_for("#problems", |text| text.contains(&lost))
        .await;
    // The connections to the node stay open for much longer than this.
    for node in [leader, follower] {
        wait_for_sample_after(&mut page, &url(node), frozen_at + GAP_MS).await;
    }
    cluster.thaw(frozen).unwrap();

    let back = format!("Node {frozen} is reachable again");
    let since_the_freeze = format!(
        "[...document.querySelectorAll('#events li')] \
            .filter(row => Date.parse(row.firstChild.dateTime) >= {frozen_at}) \
            .map(row => row.lastChild.textContent).join()"
    );
    for node in [follower, leader] {
        let mut page = Page::open(&url(node)).await;
        wait_until("the events show the outage", async || {
            let events = page.run(&since_the_freeze).await;
            let events = events.as_str().unwrap_or_default();
            events.contains(&lost) && events.contains(&back)
        })
        .await;
    }
    let mut page = Page::open(&url(frozen)).await;
    page.wait_for("#health", |text| !text.is_empty()).await;
    page.reload_with(CAPTURE_PLOTS).await;
    assert!(!is_charted(&mut page, frozen_at + GAP_MS / 2).await);
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn charts_show_no_grants_from_before_a_freeze() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_sequence(&cluster, "albums").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let frozen = leader % 3 + 1;
    let urls = [leader, frozen].map(|node| cluster.url(node).unwrap());
    let mut page = Page::open(&urls[0]).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    page.reload_with(CAPTURE_PLOTS).await;
    wait_until("the chart shows the grants of both nodes", async || {
        for url in &urls {
            send(
                "POST",
                &format!("{url}/v1/sequences/albums/leases"),
                "",
                &[],
            )
            .await;
        }
        page.run("globalThis.plots?.[0]?.data[1].at(-1) > 0").await == true
    })
    .await;

    cluster.freeze(frozen, WAIT_TIMEOUT).await.unwrap();
    let frozen_at = now_ms(&mut page).await;
    wait_for_sample_after(&mut page, &urls[0], frozen_at + 2 * GAP_MS).await;
    let thawed_at = now_ms(&mut page).await;
    cluster.thaw(frozen).unwrap();

    // The grants and the lease latencies since the thaw.
    let measured = format!(
        "plots.slice(0, 2).flatMap(({{ data: [times, ...lines] }}) => \
            lines.flatMap(line => line.filter((value, at) => value && times[at] * 1000 > {thawed_at})))"
    );
    for url in &urls {
        wait_for_sample_after(&mut page, url, thawed_at + GAP_MS).await;
    }
    assert_eq!(page.run(&measured).await, json!([]), "the live charts");
    for url in &urls {
        let mut page = Page::open(url).await;
        page.wait_for("#health", |text| !text.is_empty()).await;
        page.reload_with(CAPTURE_PLOTS).await;
        wait_until("the page draws its charts", async || {
            page.run("globalThis.plots?.length").await == 3
        })
        .await;
        assert_eq!(page.run(&measured).await, json!([]), "the history of {url}");
    }
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn charts_have_no_gap_for_a_time_that_only_the_page_missed() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let url = cluster.url(1).unwrap();
    let mut page = Page::open(&url).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    page.reload_with(CAPTURE_PLOTS).await;
    wait_until("the page draws its charts", async || {
        page.run("globalThis.plots?.length").await == 3
    })
    .await;

    page.run("{ online = fetch; fetch = () => Promise.reject(new TypeError('offline')); }")
        .await;
    page.wait_for("#health", |text| text.starts_with("Stale"))
        .await;
    let offline_at = now_ms(&mut page).await;
    wait_for_sample_after(&mut page, &url, offline_at + GAP_MS).await;
    page.run("{ fetch = online; }").await;

    assert!(is_charted(&mut page, offline_at + GAP_MS / 2).await);
}
