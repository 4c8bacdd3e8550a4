//! Tests of widening a sequence past 2^53 − 1, which turns its ids into JSON strings.

use highwater::wire::{AlterBody, Column};
use highwater::{IdForm, NUMBER_SAFE_MAX};
use serde_json::{Value, json};

use crate::support::cluster::{
    HttpResponse, client, follower_url, send, three_nodes, wait_for_convergence,
};
use crate::support::node::{Node, form_at_level_1, serve_args, wait_until_ready};

const INT8: &str = r#"{"column":"int8"}"#;
const WIDEN_P: &str = "sequences/p?allow_string_ids=true";

async fn request(url: &str, method: &str, path: &str, body: &str) -> HttpResponse {
    send(method, &format!("{url}/v1/{path}"), body, &[]).await
}

async fn level(url: &str) -> Value {
    request(url, "GET", "cluster", "").await.json()["feature_level"].clone()
}

#[tokio::test]
async fn only_a_confirmed_widening_changes_the_form_and_raises_the_level() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    form_at_level_1(&data).await;
    let _node = Node::start(&directory.path().join("log"), serve_args(&data));
    let url = wait_until_ready(&data).await;
    request(&url, "PUT", "sequences/p", r#"{"column":"int4"}"#).await;
    let dry_run = format!("{WIDEN_P}&dry_run=true");

    for (path, body, status) in [
        ("sequences/p", INT8, 409),
        ("sequences/p?allow_string_ids=false", INT8, 409),
        ("sequences/p?allow_string_ids=1", INT8, 400),
        ("sequences/typo?allow_string_ids=true", INT8, 404),
        (WIDEN_P, r#"{"column":"int8","start":2}"#, 409),
        (WIDEN_P, r#"{"column":"js"}"#, 200),
        (&dry_run, INT8, 200),
    ] {
        let response = request(&url, "PATCH", path, body).await;
        assert_eq!(response.status, status, "{path}: {}", response.text);
    }
    let shown = request(&url, "GET", "sequences/p", "").await;
    assert_eq!(shown.json()["max_value"], NUMBER_SAFE_MAX);
    assert_eq!(level(&url).await, 1);

    for _ in 0..2 {
        let widened = request(&url, "PATCH", WIDEN_P, INT8).await;
        assert_eq!(widened.json()["max_value"], i64::MAX.to_string());
    }

    assert_eq!(level(&url).await, 4);
    let narrowed = request(&url, "PATCH", WIDEN_P, r#"{"column":"js"}"#).await;
    assert_eq!(narrowed.field("code"), "immutable_setting");
}

#[tokio::test]
async fn import_does_not_widen_and_accepts_a_widened_sequence() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data));
    let url = wait_until_ready(&data).await;
    request(&url, "PUT", "sequences/p", "").await;
    let list =
        r#"[{"sequence":"p","max_value":"9223372036854775807","at_least":"9007199254740993"}]"#;
    let import = async || request(&url, "POST", "sequences", list).await.json();
    assert_eq!(import().await["sequences"][0]["result"], "refused");

    request(&url, "PATCH", WIDEN_P, INT8).await;

    assert_eq!(import().await["sequences"][0]["high"], "9007199254740993");
}

#[tokio::test]
async fn widening_a_cached_sequence_ends_its_window_and_keeps_replays() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    request(&url, "PUT", "sequences/p", r#"{"cache":100}"#).await;
    let leases = format!("{url}/v1/sequences/p/leases");
    let keyed = async || send("POST", &leases, "", &["Idempotency-Key: k"]).await;
    assert_eq!(send("POST", &leases, "", &[]).await.json()["first"], 1);
    let original = keyed().await.json();
    assert!(original["first"].is_u64(), "{original}");

    let widened = request(&url, "PATCH", WIDEN_P, INT8).await;

    let mut high: u64 = widened.field("high").parse().unwrap();
    for url in cluster.urls() {
        let grant = request(&url, "POST", "sequences/p/leases", "").await.json();
        let first = grant["first"].as_str().unwrap().parse().unwrap();
        assert!(high < first, "{grant}");
        high = first;
    }
    assert_eq!(keyed().await.json(), original, "I4");
    wait_for_convergence(&url).await;
}

#[tokio::test]
async fn rust_handle_keeps_its_range_and_continues_past_the_old_maximum() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let start = NUMBER_SAFE_MAX - 149;
    let settings = json!({"start": start}).to_string();
    request(&cluster.urls()[0], "PUT", "sequences/p", &settings).await;
    let worker = client(&cluster);
    let admin = client(&cluster);
    let handle = worker.sequence("p").unwrap();
    assert_eq!(handle.next_id().await.unwrap(), start);
    assert_eq!(handle.id_form(), IdForm::Number);
    let int8 = AlterBody {
        column: Some(Column::Int8),
        ..AlterBody::default()
    };

    admin.widen_sequence(handle.name(), &int8).await.unwrap();

    let expected: Vec<u64> = (start + 1..=start + 300).collect();
    assert_eq!(handle.next_ids(300).await.unwrap(), expected);
    assert_eq!(handle.id_form(), IdForm::Text);
}
