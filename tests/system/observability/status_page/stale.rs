//! Tests of the page while its requests fail.

use highwater::chaos::{ClaimedPort, ClusterSize, LocalCluster};
use serde_json::json;

use crate::support::browser::{GAP_MS, Page, now_ms, wait_until_stale};
use crate::support::cluster::{WAIT_TIMEOUT, create_sequence, program, start_cluster, three_nodes};
use crate::support::node::wait_until;

/// Records every state of the badge and the notice in `shown`, and counts the status requests that
/// have ended in `requests`. It omits the date, which the badge gains at midnight.
async fn record_changes(page: &mut Page) {
    let script = "{ shown = new Set(); requests = 0; const real = fetch; \
        const record = () => shown.add([health, trouble].map(it => it.hidden ? '' : it.textContent).join('|') \
            .replace(/since [^|]*, /, 'since ')); \
        record(); \
        new MutationObserver(record).observe(document.body, { subtree: true, childList: true, attributes: true }); \
        fetch = (url, options) => real(url, options).finally(() => requests += url.endsWith('/v1/cluster')); }";
    page.run(script).await;
}

async fn wait_for_requests(page: &mut Page, count: u64) {
    wait_until("the page has repeated its status request", async || {
        page.run("requests").await.as_u64() >= Some(count)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_stays_stale_while_all_nodes_are_down() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_sequence(&cluster, "albums").await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#end .answer", |text| text == "OK").await;

    cluster.kill(&[2, 3]).await.unwrap();
    page.wait_for("#health", |text| text == "Quorum lost").await;
    cluster.kill(&[1]).await.unwrap();

    let badge = wait_until_stale(&mut page).await;
    record_changes(&mut page).await;
    wait_for_requests(&mut page, 8).await;
    let (_, time) = badge.rsplit_once(' ').unwrap();
    let only = format!("Stale since {time}|Node 1 is not responding.");
    assert_eq!(page.run("[...shown]").await, json!([only]));
    assert!(wait_until_stale(&mut page).await.ends_with(time));

    cluster.start(&[1]).unwrap();
    page.wait_for("#health", |text| text == "Quorum lost").await;
    cluster.start(&[2, 3]).unwrap();
    page.wait_for("#health", |text| text == "Healthy").await;
    page.wait_for("#end .answer", |text| text == "OK").await;
    assert_eq!(page.run("document.title").await, "Highwater");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn only_a_repeated_timeout_makes_the_page_stale() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    let hang_once = "{ const real = fetch; let hangs = 1; fetch = (url, options) => \
        url.endsWith('/v1/cluster') && hangs-- > 0 \
            ? new Promise((_, reject) => options.signal.onabort = () => reject(options.signal.reason)) \
            : real(url, options); }";
    page.run(hang_once).await;
    record_changes(&mut page).await;
    wait_for_requests(&mut page, 3).await;
    assert_eq!(page.run("[...shown]").await, json!(["Healthy|"]));

    cluster.freeze(1, WAIT_TIMEOUT).await.unwrap();
    wait_until_stale(&mut page).await;
    cluster.thaw(1).unwrap();
    page.wait_for("#health", |text| text == "Healthy").await;
}

// HAProxy returns 504 for a request that it has sent to a node before that node's checks failed.
#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn one_timeout_of_a_proxy_does_not_make_the_page_stale() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    record_changes(&mut page).await;

    let time_out_once = "{ const real = fetch; let timeouts = 1; requests = 0; fetch = async (url, options) => \
        url.endsWith('/v1/cluster') && timeouts-- > 0 ? new Response('', { status: 504 }) : real(url, options); }";
    page.run(time_out_once).await;

    wait_for_requests(&mut page, 3).await;
    assert_eq!(page.run("[...shown]").await, json!(["Healthy|"]));
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn failed_list_makes_only_the_sequences_stale() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    create_sequence(&cluster, "albums").await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#end .answer", |text| text == "OK").await;

    let reject_lists = "{ const real = fetch; fetch = async (url, options) => url.includes('/v1/sequences') \
        ? Response.json({ code: 'overloaded', detail: 'too busy' }, { status: 503 }) : real(url, options); }";
    page.run(reject_lists).await;

    page.wait_for("#end .answer", |text| text == "Stale").await;
    assert_eq!(
        page.text("#trouble").await,
        "Cannot list the sequences: too busy."
    );
    assert_eq!(page.text("#health").await, "Healthy");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn notices_of_an_outage_end_with_the_first_fresh_status() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let mut page = Page::open(&cluster.url(1).unwrap()).await;
    page.wait_for("#end .answer", |text| text == "No sequences")
        .await;
    let fail = "{ online = fetch; fetch = async () => new Response('', { status: 502 }); }";
    page.run(fail).await;
    wait_until_stale(&mut page).await;
    let down_at = now_ms(&mut page).await;
    wait_until("the charts need the node's history", async || {
        now_ms(&mut page).await > down_at + GAP_MS
    })
    .await;

    // The requests for the history and the list never end.
    let only_status = "{ fetch = (url, options) => \
        url.endsWith('/v1/cluster') ? online(url, options) : new Promise(() => {}); }";
    page.run(only_status).await;

    page.wait_for("#health", |text| text == "Healthy").await;
    assert_eq!(page.text("#trouble").await, "");
}

const LINKS: &str = "[...document.querySelectorAll('#members a')].map(link => link.href)";

/// Restarts each node with its address in `admins` as `--admin-listen`.
async fn restart_with_admin_addresses(cluster: &mut LocalCluster, admins: &[String]) {
    cluster.kill(&[1, 2, 3]).await.unwrap();
    for (node, admin) in (1..).zip(admins) {
        cluster.serve_with(&["--admin-listen", admin]);
        cluster.start(&[node]).unwrap();
    }
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_claims_nothing_about_admin_addresses_that_it_does_not_know() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let ports = ClaimedPort::claim(3).unwrap();
    let admins = Vec::from_iter(ports.iter().map(|port| port.address().to_string()));
    restart_with_admin_addresses(&mut cluster, &admins).await;
    let own = format!("http://{}/", admins[0]);
    let mut page = Page::open(&own).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    assert_eq!(page.run(LINKS).await, json!([own]));

    cluster.kill(&[1]).await.unwrap();

    wait_until_stale(&mut page).await;
    record_changes(&mut page).await;
    wait_for_requests(&mut page, 4).await;
    assert_eq!(page.run("shown.size").await, 1);
    assert_eq!(page.text("#trouble").await, "Node 1 is not responding.");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_links_to_the_same_admin_port_only_on_hosts_that_serve_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let ports = ClaimedPort::claim(2).unwrap();
    let [shared, other] = [0, 1].map(|index| ports[index].address().port());
    let admins = [
        format!("127.0.0.1:{shared}"),
        format!("127.0.0.2:{shared}"),
        format!("127.0.0.3:{other}"),
    ];
    restart_with_admin_addresses(&mut cluster, &admins).await;
    let url = format!("http://{}", admins[0]);
    let mut page = Page::open(&url).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    // The harness gives all nodes one API host.
    let mut status = super::wait_for_healthy_status(&url).await;
    for (index, host) in [(1, "127.0.0.2"), (2, "127.0.0.3")] {
        status["members"][index]["api"] = json!(format!("{host}:7101"));
    }
    super::mock_status(&mut page, &status).await;

    page.wait_for("#members tr:nth-child(2) a", |text| text == "Node 2")
        .await;
    let expected = Vec::from_iter(admins[..2].iter().map(|admin| format!("http://{admin}/")));
    assert_eq!(page.run(LINKS).await, json!(expected));
}
