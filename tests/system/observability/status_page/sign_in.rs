//! Tests of the page in a cluster that requires tokens.

use std::path::Path;

use highwater::TokenSecret;
use highwater::chaos::LocalCluster;

use crate::support::browser::{Page, wait_until_stale};
use crate::support::cli::highwater;
use crate::support::cluster::{program, send, three_nodes_with, wait_for_readyz};
use crate::support::node::wait_until;

const UNKNOWN: &str = "The token is unknown, expired or revoked.";

/// Starts three nodes that require tokens, and returns them with the admin token.
async fn start_cluster(directory: &Path) -> (LocalCluster, String) {
    let file = directory.join("admin.token");
    let flags = ["--admin-token-file", file.to_str().unwrap()];
    let cluster = three_nodes_with(directory, program(), &flags).await;
    let token = std::fs::read_to_string(&file).unwrap();
    (cluster, token.trim().to_owned())
}

fn create_token(cluster: &LocalCluster, name: &str, scope: &str) -> String {
    let admin = cluster.directory().join("admin.token");
    let url = cluster.url(1).unwrap();
    let connect = ["--url", &url, "--token-file", admin.to_str().unwrap()];
    let file = cluster.directory().join(name);
    let create = [
        "token",
        "create",
        name,
        "--scope",
        scope,
        "--out",
        file.to_str().unwrap(),
    ];
    let output = highwater(&[&create[..], &connect].concat());
    assert_eq!(output.exit, 0, "{}", output.err);
    std::fs::read_to_string(file).unwrap()
}

/// Waits for the form, submits `token`, and waits until the page has reloaded.
async fn sign_in(page: &mut Page, token: &str) {
    page.wait_for("#token-form", |text| text.contains("requires a token"))
        .await;
    let script = format!(
        "submitted = true; document.querySelector('#token').value = {}; \
        document.querySelector('#token-form button').click()",
        serde_json::json!(token)
    );
    page.run(&script).await;
    wait_until("the page reloads", async || {
        page.run("typeof submitted").await == "undefined"
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn button_does_not_cover_the_focus_ring_of_the_token_field() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, _) = start_cluster(directory.path()).await;
    let mut page = Page::open(&cluster.urls()[0]).await;
    page.wait_for("#token-form", |text| text.contains("requires a token"))
        .await;

    // The ring ends 4 px outside the field.
    let is_covered = "(([field, button]) => button.top < field.bottom + 4 && button.left < field.right + 4) \
        (['#token', '#token-form button'].map(it => document.querySelector(it).getBoundingClientRect()))";
    for width in [1280, 375, 320] {
        page.set_width(width).await;
        assert_eq!(page.run(is_covered).await, false, "at {width} px");
    }
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn page_requires_token_and_keeps_it_only_in_tab() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, admin) = start_cluster(directory.path()).await;
    let worker = create_token(&cluster, "worker", "lease:albums");
    let mut page = Page::open(&cluster.urls()[0]).await;

    let character = "The token has an invalid character";
    for (token, cause) in [
        ("hwt_wrong".to_owned(), UNKNOWN),
        (
            worker,
            "Token worker does not have the required scope read.",
        ),
        (format!("“{admin}”"), character),
        (format!("{admin}\u{200b}"), character),
    ] {
        sign_in(&mut page, &token).await;
        page.wait_for("#token-rejected", |text| text.starts_with(cause))
            .await;
        assert_eq!(page.text("#trouble").await, "");
        assert_eq!(page.text("#cluster").await, "");
    }
    sign_in(&mut page, &format!(" {admin}\n")).await;

    page.wait_for("#leader .answer", |text| text.starts_with("Node"))
        .await;
    page.wait_for("#events", |text| text.contains("became leader"))
        .await;
    assert_eq!(page.text("#token-form").await, "");
    let elsewhere = "localStorage.length + document.cookie + location.hash + location.search";
    assert_eq!(
        page.run(elsewhere).await,
        "0",
        "the token must stay in the tab"
    );
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn revoked_token_makes_the_page_stale() {
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, admin) = start_cluster(directory.path()).await;
    let mut page = Page::open(&cluster.urls()[0]).await;
    sign_in(&mut page, &create_token(&cluster, "reader", "read")).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    let reader = format!("{}/v1/tokens/reader", cluster.urls()[0]);
    let authorization = format!("Authorization: Bearer {admin}");
    let revoked = send("DELETE", &reader, "", &[&authorization]).await;
    assert_eq!(revoked.status, 200, "{}", revoked.text);
    cluster.kill(&[3]).await.unwrap();

    page.wait_for("#token-rejected", |text| text == UNKNOWN)
        .await;
    wait_until_stale(&mut page).await;
    sign_in(&mut page, &admin).await;
    page.wait_for("#health", |text| text == "Degraded").await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn token_can_be_corrected_without_a_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, _) = start_cluster(directory.path()).await;
    let reader = create_token(&cluster, "reader", "read");
    let url = cluster.url(1).unwrap();
    cluster.kill(&[2, 3]).await.unwrap();
    wait_for_readyz(&url, 503, "no leader\n").await;
    let mut page = Page::open(&url).await;

    sign_in(&mut page, TokenSecret::generate().reveal()).await;

    let is_cause = |text: &str| text.starts_with("This node cannot verify the token");
    page.wait_for("#trouble", is_cause).await;
    sign_in(&mut page, &reader).await;
    page.wait_for("#health", |text| text == "Quorum lost").await;

    // Signing in would reload the page, and so replace the last data with the browser's error.
    cluster.kill(&[1]).await.unwrap();
    wait_until_stale(&mut page).await;
    assert_eq!(page.text("#token-form").await, "");
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn form_at_another_node_explains_the_switch() {
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, admin) = start_cluster(directory.path()).await;
    let mut page = Page::open(&cluster.urls()[0]).await;
    sign_in(&mut page, &admin).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    cluster.kill(&[1]).await.unwrap();

    let cause = "Node 1 stopped responding, so this page switched to another node.";
    page.wait_for("#trouble", |text| text == cause).await;
    let title = page.run("document.title").await;
    assert_eq!(title, "Not connected – Highwater");
    assert_eq!(page.run("document.activeElement.id").await, "token");
    sign_in(&mut page, &admin).await;
    page.wait_for("#health", |text| text == "Degraded").await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn tab_at_the_form_causes_no_lease_errors() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, admin) = start_cluster(directory.path()).await;
    let url = cluster.url(1).unwrap();
    let _waiting = Page::open(&url).await;
    let mut page = Page::open(&cluster.url(2).unwrap()).await;
    sign_in(&mut page, &admin).await;
    let authorization = format!("Authorization: Bearer {admin}");

    wait_until("node 1 rejects the tab's requests", async || {
        let status = send("GET", &format!("{url}/v1/cluster"), "", &[&authorization]).await;
        status.json()["members"][0]["refusals_per_second"].as_u64() >= Some(1)
    })
    .await;

    // Wait for a status that was requested after that, and again after the next poll of the members.
    for _ in 0..3 {
        let updated = page.text("#seen").await;
        page.wait_for("#seen", |text| text.contains("Updated") && text != updated)
            .await;
    }
    assert_eq!(page.text(".charts .second").await, "0");

    wait_until("the page shows failed leases", async || {
        send(
            "POST",
            &format!("{url}/v1/sequences/albums/leases"),
            "",
            &[],
        )
        .await;
        page.text(".charts .second").await != "0"
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn form_appears_if_a_proxy_replaces_the_body_of_a_401() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes_with(directory.path(), program(), &[]).await;
    let mut page = Page::open(&cluster.urls()[0]).await;
    page.wait_for("#health", |text| text == "Healthy").await;

    page.run("{ fetch = async () => new Response('Unauthorized', { status: 401 }); }")
        .await;

    wait_until("the form appears", async || {
        page.run("document.querySelector('#token-form').hidden")
            .await
            == false
    })
    .await;
}
