//! Checks the OpenAPI document against real responses. `assert_described` also runs on the
//! responses that other tests receive.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde_json::Value;

use crate::support::cluster::{
    FAST_ELECTIONS, HttpResponse, program, send, three_nodes_with, wait_for_readyz,
};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_until, wait_until_ready};

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../../docs/openapi.json")).unwrap());

pub(crate) static AGENT_DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../../docs/agent-openapi.json")).unwrap()
});

/// Follows `value` if it is a `$ref`.
fn resolve_ref<'d>(document: &'d Value, value: &'d Value) -> &'d Value {
    match value["$ref"].as_str() {
        Some(reference) => document.pointer(&reference[1..]).unwrap(),
        None => value,
    }
}

/// Returns whether `path` matches a path template, in which `{name}` matches any segment.
fn matches_template(template: &str, path: &str) -> bool {
    let (mut template, mut path) = (template.split('/'), path.split('/'));
    loop {
        match (template.next(), path.next()) {
            (None, None) => return true,
            (Some(part), Some(given)) if part == given || part.starts_with('{') => {}
            _ => return false,
        }
    }
}

/// Asserts that a node's document describes this response, if it comes from a node.
pub(crate) fn assert_described(method: &str, url: &str, answer: &HttpResponse) {
    // The agent serves some of the same paths, but sends this header only with a node's grant.
    if answer.headers.contains_key("highwater-node") {
        assert_described_in(&DOCUMENT, method, url, answer);
    }
}

/// Asserts that `document` describes this response. Ignores requests that it does not list.
pub(crate) fn assert_described_in(
    document: &Value,
    method: &str,
    url: &str,
    answer: &HttpResponse,
) {
    let path = url
        .trim_start_matches("http://")
        .trim_start_matches("https://");
    let path = &path[path.find('/').unwrap_or(path.len())..];
    let path = path.split('?').next().unwrap();
    let mut paths = document["paths"].as_object().unwrap().iter();
    let operations = paths.find(|(template, _)| matches_template(template, path));
    let method = method.to_ascii_lowercase();
    let Some(operation) = operations.and_then(|(_, operations)| operations.get(&method)) else {
        return;
    };
    let media = answer.headers["content-type"].to_str().unwrap();
    let media = media.split(';').next().unwrap();
    let code = match media {
        "application/problem+json" => answer.field("code"),
        _ => String::new(),
    };
    if ["unknown_path", "method_not_allowed"].contains(&code.as_str()) {
        // The endpoint is served on another address, or the name in the path is empty.
        return;
    }
    let status = answer.status;
    let response = resolve_ref(document, &operation["responses"][status.to_string()]);
    let content = response["content"].get(media);
    let content = content.unwrap_or(&response["x-alternative-content"][media]);
    let codes = &content["schema"]["properties"]["code"]["enum"];
    let is_described = match codes.as_array() {
        Some(codes) => codes.iter().any(|known| *known == code),
        None => content.is_object() && code.is_empty(),
    };
    assert!(
        is_described,
        "the document {} does not have {status} {media} {code} for {method} {path}: {:.500}",
        document["info"]["title"], answer.text
    );
}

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
    let printed = crate::commands::basics::highwater(&["openapi"]);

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
        (response.status, response.text.as_str()) == (200, "ok\n")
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
