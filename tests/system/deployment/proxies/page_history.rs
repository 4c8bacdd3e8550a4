//! Tests of the status page's record of the past behind a proxy that changes nodes.

use std::path::Path;

use highwater::chaos::{ClusterSize, LocalCluster};

use super::{Proxy, start_cluster};
use crate::support::browser::{CAPTURE_PLOTS, GAP_MS, Page, is_charted, now_ms, wait_until_stale};
use crate::support::node::wait_until;

/// Opens the page of three nodes behind nginx, with `script` running before the page's own.
async fn open_behind_nginx(directory: &Path, script: &str) -> (LocalCluster, Proxy, Page) {
    let settings = ["--allowed-origin", "http://ids.test"];
    let cluster = start_cluster(directory, ClusterSize::Three, &settings).await;
    let nginx = Proxy::nginx(directory, &cluster.urls()).await;
    let mut page = Page::open(&nginx.url().replace("127.0.0.1", "ids.test")).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    page.reload_with(script).await;
    (cluster, nginx, page)
}

#[tokio::test]
#[ignore = "needs nginx and Chromium: run scripts/test-release"]
async fn page_lists_each_event_once_while_the_proxy_changes_nodes() {
    // Ends each stream after its first chunk instead of a minute, and counts the changes of node.
    // The extra requests keep the proxy's rotation from choosing the same node every time.
    let short_streams = "changes = 0; { const real = fetch; let last; \
        fetch = async (url, options) => { \
            if (!url.endsWith('/v1/events')) return real(url, options); \
            const response = await real(url, options); \
            const reader = response.body.getReader(); \
            const { value } = await reader.read(); \
            await reader.cancel(); \
            const node = response.headers.get('Highwater-Node'); \
            if (node === last) await real('./readyz'); else changes++; \
            last = node; \
            return new Response(value, response); }; }";
    let directory = tempfile::tempdir().unwrap();
    let (_cluster, _nginx, mut page) = open_behind_nginx(directory.path(), short_streams).await;

    wait_until("the stream has returned to an earlier node", async || {
        page.run("globalThis.changes").await.as_u64() > Some(4)
    })
    .await;

    let rows = "[...document.querySelectorAll('#events li')] \
        .map(row => [Date.parse(row.firstChild.dateTime), row.lastChild.textContent])";
    let rows: Vec<(u64, String)> = serde_json::from_value(page.run(rows).await).unwrap();
    assert!(rows.iter().rev().is_sorted_by_key(|(at, _)| at), "{rows:?}");
    let starts = rows.iter().filter(|(_, text)| text.contains("started"));
    assert_eq!(starts.count(), 1, "{rows:?}");
    let title = page.text("#events-title").await;
    assert!(title.starts_with("Events seen by node "), "{title}");
}

#[tokio::test]
#[ignore = "needs nginx and Chromium: run scripts/test-release"]
async fn charts_have_a_gap_for_an_outage_of_all_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, _nginx, mut page) = open_behind_nginx(directory.path(), CAPTURE_PLOTS).await;
    wait_until("the page draws its charts", async || {
        page.run("globalThis.plots?.length").await == 3
    })
    .await;

    cluster.kill(&[1, 2, 3]).await.unwrap();
    wait_until_stale(&mut page).await;
    let down_at = now_ms(&mut page).await;
    wait_until("the outage is long enough", async || {
        now_ms(&mut page).await > down_at + GAP_MS
    })
    .await;
    cluster.start(&[1, 2, 3]).unwrap();

    assert!(!is_charted(&mut page, down_at + GAP_MS / 2).await);
}
