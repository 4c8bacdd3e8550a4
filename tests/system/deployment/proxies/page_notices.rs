//! Tests of the status page's notices behind a proxy whose nodes are frozen.

use highwater::chaos::ClusterSize;
use serde_json::json;

use super::{Proxy, documented, start_cluster};
use crate::support::browser::{Page, wait_until_stale};
use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::node::wait_until;

const SETTINGS: [&str; 2] = ["--allowed-origin", "http://ids.test"];
const NO_RESPONSE: &str = "The status request got no response.";

/// Records every notice in `notices`. `slow` counts the status requests that have outlasted the
/// proxy's wait for a node.
const RECORD: &str = "{ notices = new Set(); slow = 0; const real = fetch; \
    new MutationObserver(() => trouble.hidden || notices.add(trouble.textContent)) \
        .observe(trouble, { childList: true, attributes: true }); \
    fetch = async (url, options) => { const sent = performance.now(); \
        const response = await real(url, options); \
        slow += url.endsWith('/v1/cluster') && performance.now() - sent > 6500; \
        return response; }; }";

async fn open(url: &str) -> Page {
    let mut page = Page::open(&url.replace("127.0.0.1", "ids.test")).await;
    page.wait_for("#health", |text| text == "Healthy").await;
    page.wait_for("#end .answer", |text| text == "OK").await;
    page.run(RECORD).await;
    page
}

#[tokio::test]
#[ignore = "needs nginx and Chromium: run scripts/test-release"]
async fn page_waits_until_nginx_skips_a_frozen_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(directory.path(), ClusterSize::Three, &SETTINGS).await;
    let frozen = cluster.leader(WAIT_TIMEOUT).await.unwrap() % 3 + 1;
    // The weight makes nginx send the next status request to that node.
    let url = cluster.url(frozen).unwrap();
    let server = format!("server {}", url.strip_prefix("http://").unwrap());
    let site = documented("nginx", &cluster.urls());
    let site = site.replace(&format!("{server};"), &format!("{server} weight=1000;"));
    let nginx = Proxy::nginx_with_site(directory.path(), &site).await;
    let mut page = open(&nginx.url()).await;

    cluster.freeze(frozen, WAIT_TIMEOUT).await.unwrap();

    wait_until("a request has waited for the frozen node", async || {
        page.run("slow").await.as_u64() > Some(0)
    })
    .await;
    page.wait_for("#health", |text| text == "Degraded").await;
    let problem = format!("Node {frozen} is unreachable.");
    page.wait_for("#problems", |text| text == problem).await;
    let culprits = format!("[...notices].filter(notice => notice !== {NO_RESPONSE:?})");
    assert_eq!(page.run(&culprits).await, json!([]));
}

#[tokio::test]
#[ignore = "needs nginx and Chromium: run scripts/test-release"]
async fn timeout_behind_a_proxy_names_no_culprit() {
    for prefix in ["/ids/", "/"] {
        let directory = tempfile::tempdir().unwrap();
        let cluster = start_cluster(directory.path(), ClusterSize::Three, &SETTINGS).await;
        let site = documented("nginx", &cluster.urls());
        // The harness checks the prefix, so the proxy serves the page at both paths.
        let root = "location / { proxy_pass http://highwater; include proxy_params; }";
        let site = site.replace("location /ids/", &format!("{root} location /ids/"));
        let nginx = Proxy::nginx_with_site(directory.path(), &site).await;
        let mut page = open(&nginx.url().replace("/ids", prefix)).await;

        for node in 1..=3 {
            cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
        }

        wait_until_stale(&mut page).await;
        assert_eq!(page.text("#trouble").await, NO_RESPONSE, "{prefix}");
    }
}
