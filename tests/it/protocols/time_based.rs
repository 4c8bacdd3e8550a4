//! Time-based sequences through the CLI, the HTTP API, the Rust client and the other protocols.

use std::time::UNIX_EPOCH;

use highwater::TimeLayout;
use highwater::client::Run;
use highwater::wire::CreateBody;
use serde_json::{Value, json};

use crate::support::cli::highwater;
use crate::support::cluster::{HttpResponse, client, send, three_nodes, wait_for_convergence};
use crate::support::protocols::Server;
use crate::support::socket::Socket;

const JS: TimeLayout = TimeLayout::JS;

fn now_ms() -> u64 {
    UNIX_EPOCH
        .elapsed()
        .unwrap()
        .as_millis()
        .try_into()
        .unwrap()
}

fn url(server: &Server) -> String {
    format!("http://{}", server.address("api"))
}

async fn request(server: &Server, method: &str, path: &str, body: &Value) -> HttpResponse {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    send(method, &format!("{}/v1/{path}", url(server)), &body, &[]).await
}

async fn get(server: &Server, path: &str) -> Value {
    request(server, "GET", path, &Value::Null).await.json()
}

async fn lease(server: &Server, name: &str, count: u32) -> u64 {
    let path = format!("sequences/{name}/leases?count={count}&timeout=30s");
    let grant = request(server, "POST", &path, &Value::Null).await;
    grant.field("last").parse().expect(&grant.text)
}

#[tokio::test]
async fn each_layout_has_its_id_form_and_end_and_decodes_to_the_time_of_the_lease() {
    let server = Server::start(&[]).await;

    for (name, text, end) in [
        ("a", "js", "2094-09-07"),
        ("b", "snowflake", "2080-07-10"),
        ("c", "tso", "3084-12-12"),
        ("d", "1420070400000:22", "2084-09-06"),
    ] {
        server
            .cli(&format!("sequence create {name} --time {text}"))
            .await;
        let before = now_ms();
        let id = lease(&server, name, 1).await;

        let decoded = server
            .cli(&format!("sequence time {name} {id} --json"))
            .await;
        let decoded: Value = serde_json::from_str(&decoded).unwrap();
        assert!(
            (before..=now_ms()).contains(&decoded["unix_ms"].as_u64().unwrap()),
            "{decoded}"
        );
        let status = get(&server, &format!("sequences/{name}")).await;
        assert_eq!(status["time"], json!(text.parse::<TimeLayout>().unwrap()));
        assert_eq!(status["high"].is_number(), text == "js", "{status}");
        assert_eq!(status["ids_per_second"], Value::Null);
        let shown = server.cli(&format!("sequence show {name}")).await;
        assert!(shown.contains(text) && shown.contains(end), "{shown}");
    }
    // The example in Discord's API reference.
    assert_eq!(
        server.cli("sequence time d 175928847299117063").await,
        "2016-04-30T11:18:25.796Z"
    );
}

#[tokio::test]
async fn counter_has_no_time_fields_and_no_time() {
    let server = Server::start(&[]).await;
    server.cli("sequence create counter").await;

    let status = get(&server, "sequences/counter").await;
    let output = highwater(&["sequence", "time", "counter", "5", "--url", &url(&server)]);

    assert_eq!((status.get("time"), status.get("ahead_ms")), (None, None));
    assert_eq!(output.exit, 2);
    assert!(
        output.err.contains("counter is a counter"),
        "{}",
        output.err
    );
}

#[tokio::test]
async fn invalid_layout_or_dry_run_creates_nothing() {
    let server = Server::start_upgraded().await;
    server.cli("sequence create s --time js --dry-run").await;
    assert_eq!(get(&server, "cluster").await["feature_level"], 1);

    for (body, detail) in [
        (json!({"time": "sonyflake"}), "invalid time layout"),
        (
            json!({"time": {"since_ms": 0, "shift": 30}}),
            "a shift from 12 to 22",
        ),
        (
            json!({"time": format!("{}:12", 2 * now_ms())}),
            "starts in the future",
        ),
        (
            json!({"time": "0:22", "max_value": 1_000_000}),
            "within a year",
        ),
        (json!({"time": "js", "column": "int"}), "within a year"),
        (json!({"time": "js", "cache": 10}), "cannot have a cache"),
        (
            json!({"time": "js", "max_lease": 3_000_000}),
            "use 2048000 or less",
        ),
        (
            json!({"time": "js", "start": 1_u64 << 52}),
            "the current id of this time layout",
        ),
    ] {
        let response = request(&server, "PUT", "sequences/s", &body).await;

        assert_eq!(response.field("code"), "invalid_body", "{body}");
        assert!(
            response.field("detail").contains(detail),
            "{}",
            response.text
        );
    }
    assert_eq!(get(&server, "sequences").await["sequences"], json!([]));
}

#[tokio::test]
async fn time_needs_feature_level_5() {
    let server = Server::start(&["--feature-level-max", "4"]).await;

    let response = request(&server, "PUT", "sequences/s", &json!({"time": "js"})).await;

    assert_eq!(response.field("code"), "upgrade_unfinished");
    assert_eq!(get(&server, "sequences").await["sequences"], json!([]));
}

#[tokio::test]
async fn converted_counter_keeps_its_layout_across_a_restart() {
    let mut server = Server::start(&[]).await;
    server.cli("sequence create s --cache 100").await;
    assert_eq!(lease(&server, "s", 1).await, 1);
    let cached = request(&server, "PATCH", "sequences/s", &json!({"time": "js"})).await;
    assert_eq!(cached.field("code"), "invalid_body");

    server.cli("sequence alter s --time js --cache 0").await;
    let before = now_ms();
    assert!(before <= JS.unix_ms(lease(&server, "s", 1).await));
    server.stop().await;
    let server = server.start_again(&[]).await;

    let before = now_ms();
    assert!(before <= JS.unix_ms(lease(&server, "s", 1).await));
    let changed = request(&server, "PATCH", "sequences/s", &json!({"time": "0:12"})).await;
    assert_eq!(changed.field("code"), "immutable_setting");
}

#[tokio::test]
async fn largest_leases_wait_for_the_clock_instead_of_running_ahead() {
    let server = Server::start(&[]).await;
    server
        .cli("sequence create s --time js --max-lease 2048000")
        .await;

    // Together these span 3 seconds.
    for _ in 0..6 {
        let last = lease(&server, "s", 2_048_000).await;

        assert!(JS.unix_ms(last) < now_ms() + 2_000);
    }
}

#[tokio::test]
async fn sequence_that_is_ahead_grants_as_a_counter_and_reports_its_lead() {
    let server = Server::start(&[]).await;
    server.cli("sequence create s --time js").await;
    let tomorrow = (now_ms() + 86_400_000 - JS.since_ms()) << JS.shift();

    request(
        &server,
        "POST",
        "sequences/s/advance",
        &json!({"to": tomorrow}),
    )
    .await;

    assert_eq!(lease(&server, "s", 1).await, tomorrow + 1);
    assert!(
        get(&server, "sequences/s").await["ahead_ms"]
            .as_u64()
            .unwrap()
            > 80_000_000
    );
    let metrics = send("GET", &format!("{}/metrics", url(&server)), "", &[])
        .await
        .text;
    assert!(
        metrics.contains("\nhighwater_sequence_ahead_seconds{sequence=\"s\"} 8"),
        "{metrics}"
    );
    assert!(
        metrics.contains("\nhighwater_clock_offset_seconds "),
        "{metrics}"
    );
}

#[tokio::test]
async fn keyed_lease_of_a_cached_and_a_time_based_sequence_is_replayed() {
    let server = Server::start(&[]).await;
    server.cli("sequence create cached --cache 100").await;
    server.cli("sequence create timed --time js").await;
    let body = json!([{"sequence": "cached", "count": 2}, {"sequence": "timed", "count": 3}]);
    let url = format!("{}/v1/leases", url(&server));
    let body = body.to_string();
    let before = now_ms();

    let first = send("POST", &url, &body, &["Idempotency-Key: k"]).await;
    let second = send("POST", &url, &body, &["Idempotency-Key: k"]).await;

    assert_eq!(first.status, 201, "{}", first.text);
    assert_eq!(first.text, second.text);
    assert!(before <= JS.unix_ms(first.json()["grants"][1]["first"].as_u64().unwrap()));
}

#[tokio::test]
async fn redis_leaf_and_tinyid_return_ids_with_the_current_time() {
    let server = Server::start(&[]).await;
    server.cli("sequence create s --time snowflake").await;
    let socket = |listener| Socket::plain(server.address(listener));
    let before = now_ms();

    let replies = [
        socket("redis").command("INCR s").replace(':', ""),
        socket("leaf").get("/api/segment/get/s").text,
        socket("tinyid")
            .get("/tinyid/id/nextIdSimple?bizType=s")
            .text,
    ];

    let ids = replies.map(|reply| reply.trim().parse::<u64>().expect(&reply));
    assert!(ids.is_sorted_by(|one, next| one < next), "{ids:?}");
    assert!(before <= TimeLayout::SNOWFLAKE.unix_ms(ids[0]));
}

#[tokio::test]
async fn buffer_serves_ordered_ids_and_replicas_agree() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let client = client(&cluster);
    let name = "s".parse().unwrap();
    let changes = client.changes(Run::Real);
    let settings = CreateBody {
        time: Some(JS),
        ..CreateBody::default()
    };
    changes.create_sequence(&name, &settings).await.unwrap();
    let sequence = client.sequence("s").unwrap();

    let mut ids = Vec::new();
    for _ in 0..20_000 {
        ids.push(sequence.next_id().await.unwrap());
    }

    assert!(ids.is_sorted_by(|one, next| one < next));
    assert!(now_ms().abs_diff(JS.unix_ms(ids[0])) < 86_400_000);
    wait_for_convergence(&cluster.urls()[0]).await;
}
