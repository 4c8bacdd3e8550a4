//! Checks the OpenAPI document against real responses. `assert_described` also runs on the
//! responses that other tests receive.

use std::collections::BTreeSet;

use crate::support::cluster::{FAST_ELECTIONS, program, send, three_nodes_with, wait_for_readyz};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_until, wait_until_ready};
use crate::support::openapi::{DOCUMENT, resolve_ref};

#[tokio::test]
async fn query_parameters_match_document() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;

    for (path, operations) in DOCUMENT["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            if operation["responses"]["200"]["content"]["text/event-stream"].is_object() {
                // The event stream takes no query parameters and stays open for a minute.
                continue;
            }
            let parameters = operation["parameters"].as_array().unwrap();
            let options = parameters.iter().map(|value| resolve_ref(&DOCUMENT, value));
            let options = options.filter(|parameter| parameter["in"] == "query");
            let described: BTreeSet<_> = options
                .map(|option| option["name"].as_str().unwrap().to_owned())
                .collect();
            let asked = path.replace("{name}", "p").replace("{id}", "1");
            let asked = format!("{url}{asked}?nonsense=1");
            let answer = send(&method.to_ascii_uppercase(), &asked, "", &[]).await;

            // The error lists every parameter that the endpoint accepts.
            let known = match answer.status {
                400 => answer.field("detail"),
                _ => String::new(),
            };
            let known = known.split('`').skip(1).step_by(2).map(str::to_owned);
            let known: BTreeSet<_> = known.filter(|name| name != "nonsense").collect();
            assert_eq!(known, described, "{method} {path}: {}", answer.text);
        }
    }
}

#[tokio::test]
async fn served_and_printed_documents_match_checked_in_one() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;

    let served = send("GET", &format!("{url}/openapi.json"), "", &[]).await;
    let printed = crate::support::cli::highwater(&["openapi"]);

    assert_eq!((served.status, printed.exit), (200, 0));
    assert_eq!(served.json(), *DOCUMENT);
    assert_eq!(printed.out, served.text);
}

#[test]
fn reference_page_lists_every_operation() {
    let page = read_page("docs/reference/http-api.md");
    let (_, section) = page.split_once("\n## Endpoints\n").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
    let documented: BTreeSet<_> = rows
        .map(|row| row.split_once('`').unwrap().0.to_owned())
        .collect();

    let mut operations = BTreeSet::new();
    for (path, methods) in DOCUMENT["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            operations.insert(format!("{} {path}", method.to_ascii_uppercase()));
        }
    }

    assert_eq!(documented, operations);
}

#[tokio::test]
async fn healthz_matches_readyz_and_needs_no_token() {
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("admin.token");
    let flags = [
        "--admin-token-file",
        token.to_str().unwrap(),
        FAST_ELECTIONS,
    ];
    let mut cluster = three_nodes_with(directory.path(), program(), &flags).await;
    let url = cluster.url(1).unwrap();
    let healthz = format!("{url}/healthz");

    wait_until("/healthz returns 200", async || {
        let response = send("GET", &healthz, "", &[]).await;
        response.status == 200 && response.text == "ok\n"
    })
    .await;

    cluster.kill(&[2, 3]).await.unwrap();
    wait_for_readyz(&url, 503, "no leader\n").await;
    let response = send("GET", &healthz, "", &[]).await;
    assert_eq!(
        (response.status, response.text.as_str()),
        (503, "no leader\n")
    );
}
