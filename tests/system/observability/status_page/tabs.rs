//! Tests of several tabs, which share a browser's 6 connections to a node.

use serde_json::Value;

use crate::support::browser::Page;
use crate::support::cluster::{WAIT_TIMEOUT, three_nodes};
use crate::support::node::wait_until;

const READ_TABS: usize = 7;

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn hidden_tabs_keep_no_connection_and_show_the_missed_events_when_they_return() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.url(leader).unwrap();
    let started = format!("Node {leader} started");
    let mut page = Page::open("about:blank").await;

    // The operator opens one tab in the background, and reads the others.
    let mut tabs = vec![page.open_background_tab(&url).await];
    page.wait_for("#health", |text| text == "Healthy").await;
    assert_eq!(page.text("#events").await, "");
    for _ in 0..READ_TABS {
        tabs.push(page.open_background_tab(&url).await);
        page.show().await;
        page.wait_for("#events", |text| text.contains(&started))
            .await;
    }
    page.open_background_tab("about:blank").await;
    page.show().await;
    page.select(tabs.last().unwrap());
    wait_until("the last tab is hidden", async || {
        page.run("document.hidden").await == true
    })
    .await;
    let follower = leader % 3 + 1;
    cluster.kill(&[follower]).await.unwrap();
    // A hidden tab still updates its title.
    wait_until("the title shows the fault", async || {
        page.run("document.title").await == "Degraded – Highwater"
    })
    .await;

    let missed = format!("Node {follower} is unreachable");
    for tab in tabs.iter().rev() {
        page.select(tab);
        assert!(!page.text("#events").await.contains(&missed));
        page.show().await;
        let events = page
            .wait_for("#events", |text| text.contains(&missed))
            .await;
        assert_eq!(events.matches(&started).count(), 1, "{events}");
    }
    assert_eq!(page.errors, [Value::Null; 0]);
}
