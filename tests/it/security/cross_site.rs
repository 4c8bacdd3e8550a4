//! Tests of cross-site protection: pages of other sites cannot use a node or an agent, and the
//! status page still works.

use std::path::Path;

use serde_json::Value;

use crate::support::agent::Agent;
use crate::support::browser::Page;
use crate::support::cluster::send;
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until, wait_until_ready, with_args,
};

const LEASES: &str = "/v1/sequences/p/leases";
const CROSS_SITE: &[&str] = &["origin: https://shop.test", "sec-fetch-site: cross-site"];

/// Starts a node and creates the sequence `p`. Returns the node and the URL that serves its admin
/// endpoints.
async fn node(directory: &Path, more: &[&str]) -> (Node, String) {
    let data_dir = directory.join("data");
    let node = Node::start(
        &directory.join("log"),
        with_args(serve_args(&data_dir), more),
    );
    let url = wait_until_ready(&data_dir).await;
    let ready: Value =
        serde_json::from_slice(&std::fs::read(data_dir.join("ready.json")).unwrap()).unwrap();
    let admin = ready["admin"]
        .as_str()
        .map_or(url.clone(), |admin| format!("http://{admin}"));
    let created = send("PUT", &format!("{admin}/v1/sequences/p"), "", &[]).await;
    assert_eq!(created.status, 201);
    (node, admin)
}

async fn high(url: &str) -> Value {
    let shown = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
    shown.json()["high"].clone()
}

#[tokio::test]
async fn every_listener_rejects_cross_site_and_rebound_requests() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, admin) = node(directory.path(), &["--admin-listen", "127.0.0.1:0"]).await;
    let workers = wait_until_ready(&directory.path().join("data")).await;
    let settings = [
        "--listen",
        "127.0.0.1:0",
        "--allowed-origin",
        "https://app.test",
    ];
    let agent = Agent::start(std::slice::from_ref(&workers), &settings).await;
    let rebound = &["host: rebound.test", "origin: http://rebound.test"];
    let next = format!("{}/v1/sequences/p/next", agent.address);
    let urls = [
        format!("{workers}{LEASES}"),
        format!("{workers}/v1/leases"),
        format!("{admin}{LEASES}"),
        format!("{admin}/v1/sequences/p/advance"),
        format!("{}{LEASES}", agent.address),
        next.clone(),
    ];

    for url in &urls {
        for headers in [CROSS_SITE, rebound] {
            let answer = send("POST", url, "", headers).await;
            assert_eq!(
                (answer.status, &*answer.field("code")),
                (403, "cross_site"),
                "{url}"
            );
        }
    }

    assert_eq!(high(&admin).await, Value::Null);
    let node_js = [
        "host: ids.test",
        "sec-fetch-mode: cors",
        "accept-language: *",
    ];
    assert_eq!(send("POST", &urls[0], "", &node_js).await.status, 201);
    for headers in [&node_js[..], &["origin: https://app.test"]] {
        assert_eq!(send("POST", &next, "", headers).await.status, 200);
    }
}

#[tokio::test]
async fn allowed_origins_come_from_the_flag_the_environment_or_the_file() {
    let origins = [
        "https://flag.test",
        "https://variable.test",
        "https://file.test",
    ];
    for first in 0..origins.len() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let file = directory.path().join("node.toml");
        std::fs::write(&file, format!("allowed_origin = [{:?}]", origins[2])).unwrap();
        let mut command = highwater_command(with_args(
            serve_args(&data_dir),
            &["--auto-create", "--config"],
        ));
        command.arg(file);
        if first == 0 {
            command.arg(format!("--allowed-origin={}", origins[0]));
        }
        if first <= 1 {
            command.env("HIGHWATER_ALLOWED_ORIGIN", origins[1]);
        }
        let stderr = directory.path().join("log");
        let _node = Node::spawn(&mut command, &stderr);
        let url = format!("{}{LEASES}", wait_until_ready(&data_dir).await);

        for (position, origin) in origins.iter().enumerate() {
            let answer = send("POST", &url, "", &[&format!("origin: {origin}")]).await;
            assert_eq!(
                answer.status,
                if position == first { 201 } else { 403 },
                "{origin}"
            );
        }
    }
}

#[tokio::test]
async fn invalid_origin_is_a_usage_error() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = with_args(
        serve_args(directory.path()),
        &["--allowed-origin", "a.test"],
    );

    let output = run_to_exit(highwater_command(arguments)).await;

    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("invalid origin \"a.test\""));
}

#[tokio::test]
#[ignore = "needs Chromium: run scripts/test-release"]
async fn chromium_cannot_lease_from_another_site_but_follows_a_link_to_the_status_page() {
    let directory = tempfile::tempdir().unwrap();
    let allowed = ["--allowed-origin", "http://ids.test"];
    let (_node, url) = node(directory.path(), &allowed).await;
    let agent = Agent::start(std::slice::from_ref(&url), &["--listen", "127.0.0.1:0"]).await;
    let named = |name: &str| url.replace("127.0.0.1", name);
    // The node's error page under a foreign name serves as the other site: it has no content
    // security policy.
    let mut page = Page::open(&named("shop.test")).await;
    page.wait_for("body", |text| text.contains("shop.test"))
        .await;

    // Over plain HTTP, only the loopback address receives `Sec-Fetch-Site`.
    for target in [url.clone(), named("ids.test"), agent.address.clone()] {
        let post = format!("fetch('{target}{LEASES}', {{method: 'POST', mode: 'no-cors'}})");
        assert_eq!(
            page.run(&format!("{post}.then(sent => sent.type)")).await,
            "opaque"
        );
    }
    for request in [
        format!("'{LEASES}', {{method: 'POST'}}"),
        "'/v1/backup'".to_owned(),
    ] {
        let rebound = format!("fetch({request}).then(answer => answer.status)");
        assert_eq!(page.run(&rebound).await, 403, "{request}");
    }
    assert_eq!(high(&url).await, Value::Null);

    page.run(&format!("location = '{url}/v1/cluster'")).await;
    page.wait_for("body", |text| text.contains("members")).await;
    for target in [named("ids.test"), url.clone()] {
        page.run(&format!("location = '{target}/'")).await;
        wait_for_status_page(&mut page, &target).await;
    }
}

async fn wait_for_status_page(page: &mut Page, origin: &str) {
    wait_until("the browser has opened the page", async || {
        page.run("location.origin").await == origin
    })
    .await;
    page.wait_for("#leader .answer", |text| text == "Node 1")
        .await;
}
