//! Tests of daily counters: auto-create rules for prefixes, and purges.

use highwater::client::Run;
use highwater::wire::PurgeBody;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::docs::pages::run_page;
use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{
    HttpResponse, client, follower_url, send, three_nodes, wait_for_convergence,
};
use crate::support::manual::read_page;
use crate::support::node::{
    Node, form_at_level_1, serve_args, wait_until, wait_until_ready, with_args,
};

const RULES: &str = "order:* max_value=99999 expire=ignore,order:eu:* start=500,fast:* cache=100";
const PURGE: &str = r#"{"prefix":"order:","before":"order:20260101"}"#;

/// Starts an upgraded node, whose feature level shows whether a request has raised it.
async fn start() -> (Node, String, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    form_at_level_1(&data).await;
    let arguments = with_args(serve_args(&data), &["--auto-create-prefix", RULES]);
    let node = Node::start(&directory.path().join("log"), arguments);
    (node, wait_until_ready(&data).await, directory)
}

async fn request(url: &str, method: &str, path: &str, body: &str) -> HttpResponse {
    send(method, &format!("{url}/v1/{path}"), body, &[]).await
}

async fn lease(url: &str, name: &str) -> HttpResponse {
    request(url, "POST", &format!("sequences/{name}/leases"), "").await
}

async fn lease_all(url: &str, names: &[&str]) -> HttpResponse {
    let parts = names
        .iter()
        .map(|name| json!({"sequence": name, "count": 1}));
    request(url, "POST", "leases", &parts.collect::<Value>().to_string()).await
}

async fn names(url: &str) -> Vec<String> {
    let page = request(url, "GET", "sequences", "").await.json();
    let listed = page["sequences"].as_array().unwrap().iter();
    listed
        .map(|one| one["sequence"].as_str().unwrap().to_owned())
        .collect()
}

async fn level(url: &str) -> Value {
    request(url, "GET", "cluster", "").await.json()["feature_level"].clone()
}

fn run_purge(url: &str, more: &[&str]) -> CliOutput {
    let range = ["--prefix", "order:", "--before", "order:20260101"];
    highwater(&[&["sequence", "purge", "--url", url], &range[..], more].concat())
}

#[tokio::test]
async fn lease_creates_a_name_with_the_settings_of_its_longest_prefix() {
    let (_node, url, _directory) = start().await;

    assert_eq!(lease(&url, "order:20261225").await.json()["first"], 1);
    assert_eq!(lease(&url, "order:eu:20261225").await.json()["first"], 500);
    assert_eq!(
        lease(&url, "orders").await.field("code"),
        "unknown_sequence"
    );
    let too_many = request(&url, "POST", "sequences/order:1/leases?count=100000", "").await;

    assert_eq!(too_many.field("code"), "exhausted");
    assert_eq!(names(&url).await, ["order:20261225", "order:eu:20261225"]);
    assert_eq!(level(&url).await, 1);
    assert_eq!(lease(&url, "fast:1").await.json()["first"], 1);
    assert_eq!(level(&url).await, 2, "a cache needs level 2");
}

#[tokio::test]
async fn multi_lease_creates_names_only_if_all_missing_ones_have_the_same_settings() {
    let (_node, url, _directory) = start().await;
    request(&url, "PUT", "sequences/plain", "").await;
    request(&url, "PUT", "sequences/cached", r#"{"cache":10}"#).await;

    for (leases, position, detail) in [
        (&["order:1", "typo"][..], 1, "does not exist"),
        (&["typo", "order:1"], 0, "does not exist"),
        (&["order:1", "order:eu:1"], 1, "different settings"),
        (
            &["cached", "order:1", "order:eu:1"],
            2,
            "different settings",
        ),
    ] {
        let refused = lease_all(&url, leases).await;
        assert_eq!(refused.field("code"), "unknown_sequence");
        assert_eq!(refused.json()["position"], position);
        assert!(refused.field("detail").contains(detail), "{}", refused.text);
    }
    assert_eq!(names(&url).await, ["cached", "plain"], "I5");

    assert_eq!(
        lease_all(&url, &["plain", "order:1", "order:2"])
            .await
            .status,
        201
    );
    assert_eq!(
        lease_all(&url, &["cached", "order:1", "order:eu:1"])
            .await
            .status,
        201
    );
    assert_eq!(lease(&url, "order:eu:1").await.json()["first"], 501);
    let shown = request(&url, "GET", "sequences/order:2", "").await;
    assert_eq!(shown.json()["max_value"], 99_999);
}

#[tokio::test]
async fn purge_needs_confirmation_and_forbids_every_use_of_the_names() {
    let (node, url, directory) = start().await;
    let all = [
        "order:20251230",
        "order:20251231:a",
        "order:20260101",
        "order:eu:20200101",
    ];
    for name in all {
        lease(&url, name).await;
    }
    let effect = "2 sequences (order:20251230 to order:20251231:a) and all other names from \
                  order:0 to before order:20260101\n";
    assert_eq!(
        run_purge(&url, &["--dry-run"]).out,
        format!("this purges {effect}")
    );
    let unconfirmed = run_purge(&url, &[]);
    assert_eq!(unconfirmed.exit, 2);
    assert!(unconfirmed.err.contains("--yes"), "{}", unconfirmed.err);
    assert_eq!((names(&url).await.len(), level(&url).await), (4, json!(1)));

    assert_eq!(run_purge(&url, &["--yes"]).out, format!("purged {effect}"));

    for name in ["order:20251230", "order:20240101"] {
        for (method, path, body) in [
            ("GET", "", ""),
            ("PUT", "", ""),
            ("PATCH", "", r#"{"cache":1}"#),
            ("DELETE", "", ""),
            ("POST", "/leases", ""),
            ("POST", "/advance", r#"{"to":5}"#),
        ] {
            let refused = request(&url, method, &format!("sequences/{name}{path}"), body).await;
            assert_eq!(refused.field("code"), "retired", "{method} {path}");
            assert!(refused.field("detail").contains("purged"));
        }
        assert_eq!(lease_all(&url, &["order:20260102", name]).await.status, 410);
        let list = json!([{"sequence": name, "at_least": 5}]).to_string();
        let imported = request(&url, "POST", "sequences", &list).await.json();
        assert_eq!(imported["sequences"][0]["problem"]["code"], "retired");
    }
    assert_eq!(names(&url).await, all[2..]);
    assert_eq!(lease(&url, "order:20260101").await.json()["first"], 2);
    assert_eq!(
        request(&url, "POST", "purges", PURGE).await.json()["sequences"],
        0
    );
    node.kill().await;
    let data = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log2"), serve_args(&data));
    let url = wait_until_ready(&data).await;
    assert_eq!(
        request(&url, "PUT", "sequences/order:20251230", "")
            .await
            .status,
        410
    );
}

#[tokio::test]
async fn purge_that_may_forbid_names_in_use_is_rejected() {
    let (_node, url, _directory) = start().await;
    for name in [
        "order:20251231",
        "order:20260101",
        "order:total",
        "order:2026-12-25",
    ] {
        lease(&url, name).await;
    }
    let assert_rejected = async |prefix: &str, before: &str, reason: &str| {
        let body = json!({"prefix": prefix, "before": before}).to_string();
        let refused = request(&url, "POST", "purges", &body).await;
        assert_eq!(refused.status, 400, "{before}: {}", refused.text);
        assert!(refused.field("detail").contains(reason), "{}", refused.text);
    };

    assert_rejected(
        "order:",
        "order:20260101",
        "order:2026-12-25 is in the range",
    )
    .await;
    request(&url, "DELETE", "sequences/order:2026-12-25", "").await;
    for (prefix, before, reason) in [
        ("order:", "order:20260102", "future"),
        ("ordre:", "ordre:20260101", "future"),
        ("order:", "order:3", "format"),
        ("order:", "order:202601010", "format"),
        ("order:", "order:", "followed by a date"),
        ("order:", "other:20260101", "followed by a date"),
        ("order:", "order:us:20260101", "followed by a date"),
        ("order:", "order:17:20260101", "followed by a date"),
        ("order:", "order:17-20260101", "followed by a date"),
        ("order:20", "order:20260101", "followed by a date"),
    ] {
        assert_rejected(prefix, before, reason).await;
    }

    assert_eq!(
        (names(&url).await.len(), level(&url).await),
        (4, json!(1)),
        "I5"
    );
    assert_eq!(
        request(&url, "POST", "purges", PURGE).await.json()["sequences"],
        2
    );
}

#[tokio::test]
async fn purge_rejects_a_date_only_if_its_year_is_last() {
    let (_node, url, _directory) = start().await;
    let last_year = time::OffsetDateTime::now_utc().year() % 100 - 1;
    let hour_on_the_20th = format!("{last_year}012001");
    let year_first = [
        hour_on_the_20th.as_str(),
        "20201220",
        "2020-12-20",
        "20121220",
        "2012122020",
        "202012",
        "2012-01",
        "2020",
        "2012001",
        "201220",
        "20-12-20",
        "18616",
        "1608422400",
        "1801202500000",
    ];
    let year_last = [
        "12312020",
        "30062021",
        "19122020",
        "3112-2020",
        "31122020_23",
        "311220202359",
        "122020",
        "522020",
        "3652020",
        "311220",
        "12-31-20",
        "1220",
    ];

    for (case, date) in year_first.iter().chain(&year_last).enumerate() {
        let prefix = format!("order:x{case}:");
        let before = format!("{prefix}{date}");
        lease(&url, &before).await;
        let body = json!({"prefix": prefix, "before": before}).to_string();

        let response = request(&url, "POST", "purges", &body).await;

        let is_rejected = year_last.contains(date);
        let status = if is_rejected { 400 } else { 200 };
        assert_eq!(response.status, status, "{date}: {}", response.text);
        assert_eq!(response.text.contains("its year last"), is_rejected);
        // The lowest name of the range.
        let lowest = lease(&url, &format!("{prefix}0")).await;
        assert_eq!(lowest.status == 201, is_rejected, "{date}");
    }
}

#[tokio::test]
async fn hint_about_the_year_helps_whether_it_is_first_or_last() {
    let (_node, url, _directory) = start().await;
    let run = |line: &str| highwater(&line.split(' ').chain(["--url", &url]).collect::<Vec<_>>());
    let purge = |before: &str| {
        let prefix = before.trim_end_matches(|last: char| last.is_ascii_digit());
        run(&format!(
            "sequence purge --prefix {prefix} --before {before} --yes"
        ))
    };
    // 240625 is 25 June 2024 in the first series, and 24 June 2025 in the second.
    for date in ["ymd:240531", "ymd:240625", "dmy:230625", "dmy:240625"] {
        lease(&url, &format!("order:{date}")).await;
    }

    for before in ["order:ymd:240625", "order:dmy:240625"] {
        let error = purge(before).err;
        for advice in ["first day of that month", "retire their sequences"] {
            assert!(error.contains(advice), "{error}");
        }
    }

    let purged = purge("order:ymd:240601");
    assert!(purged.out.contains("(order:ymd:240531)"), "{}", purged.err);
    // The advice for the other order of the fields does no harm.
    assert_eq!(purge("order:dmy:010625").exit, 2);
    assert_eq!(run("sequence retire order:dmy:230625").exit, 0);
    assert_eq!(lease(&url, "order:dmy:230625").await.status, 410);
    assert_eq!(lease(&url, "order:dmy:010126").await.status, 201);
}

#[tokio::test]
async fn names_that_start_with_the_date_are_purged_with_the_prefix_of_the_hint() {
    let (_node, url, _directory) = start().await;
    let kept = ["20260101_log", "20991231_log", "order:20251231"];
    let all = ["20251230_log", "20251231_log"].iter().chain(&kept);
    let parts: Value = all
        .map(|name| json!({"sequence": name, "at_least": 5}))
        .collect();
    request(&url, "POST", "sequences", &parts.to_string()).await;
    let purge = async |prefix: &str, before: &str| {
        let body = json!({"prefix": prefix, "before": before}).to_string();
        request(&url, "POST", "purges", &body).await
    };

    for (prefix, before, reason) in [
        ("2", "20260101", "use the prefix 20 if"),
        ("2025", "20251231", "use the prefix 20 if"),
        ("20", "20819", "followed by a date"),
        ("20", "20991231", "later than tomorrow"),
    ] {
        let refused = purge(prefix, before).await;
        assert!(refused.text.contains(reason), "{}", refused.text);
    }

    assert_eq!(purge("20", "20260101").await.json()["sequences"], 2);
    assert_eq!(names(&url).await, kept);
}

#[tokio::test]
async fn large_purge_closes_windows_keeps_replays_and_converges() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    for day in 10..30 {
        let parts = (0..125)
            .map(|shop| json!({"sequence": format!("order:202511{day}:{shop}"), "at_least": 5}));
        request(
            &url,
            "POST",
            "sequences",
            &parts.collect::<Value>().to_string(),
        )
        .await;
    }
    for name in ["order:20251231", "order:20260101"] {
        request(
            &url,
            "PUT",
            &format!("sequences/{name}"),
            r#"{"cache":100}"#,
        )
        .await;
        assert_eq!(lease(&url, name).await.json()["first"], 1);
    }
    let leases = format!("{url}/v1/sequences/order:20251231/leases");
    let keyed = async |key| send("POST", &leases, "", &[key]).await;
    let original = keyed("Idempotency-Key: k").await.json();
    let range: PurgeBody = serde_json::from_str(PURGE).unwrap();

    let admin = client(&cluster);
    let purge = async || {
        admin
            .changes(Run::Real)
            .purge_sequences(&range)
            .await
            .unwrap()
    };
    let purged = purge().await;
    assert_eq!(purged.sequences, 2_501);
    if !purged.complete {
        wait_until("the purge is complete", async || purge().await.complete).await;
    }

    for url in cluster.urls() {
        assert_eq!(lease(&url, "order:20251231").await.status, 410);
        assert_eq!(names(&url).await, ["order:20260101"]);
    }
    assert_eq!(lease(&url, "order:20260101").await.json()["first"], 2);
    let replayed = keyed("Idempotency-Key: k").await.json();
    assert_eq!(replayed["first"], original["first"], "I4");
    assert_eq!(keyed("Idempotency-Key: new").await.status, 410);
    wait_for_convergence(&url).await;
}

#[tokio::test]
async fn daily_counters_section_examples_print_what_they_show() {
    let (_node, url, directory) = start().await;
    let page = read_page("docs/guide/sequences.md");
    let (_, section) = page.split_once("\n## Daily counters").unwrap();

    run_page(section, directory.path(), &url, &mut Vec::new()).await;

    assert_eq!(names(&url).await, ["order:20260101"]);
}
