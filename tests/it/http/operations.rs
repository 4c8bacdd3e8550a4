//! Tests of further HTTP API operations, through a follower of a three-node cluster: list, alter,
//! retire, multi-sequence leases, dry runs, local reads and auto-create.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::cluster::{
    FAST_ELECTIONS, HttpResponse, WAIT_TIMEOUT, follower_url, program, send, three_nodes,
    three_nodes_with, wait_for_convergence,
};
use crate::support::node::wait_until;

/// Asserts that the response is this error, with the outcome `not_applied`.
#[track_caller]
fn assert_rejected(answer: &HttpResponse, status: u16, code: &str, detail: &str) {
    assert_eq!(
        (answer.status, answer.field("code").as_str()),
        (status, code),
        "{}",
        answer.text
    );
    assert_eq!(answer.field("detail"), detail);
    assert_eq!(answer.field("outcome"), "not_applied");
}

/// Reads a sequence or a list of sequences, without the fields that change with time.
async fn read_without_rates(url: &str) -> Value {
    let mut body = send("GET", url, "", &[]).await.json();
    body.as_object_mut().unwrap().remove("estimates_pending");
    let sequences = if body["sequences"].is_array() {
        body["sequences"].as_array_mut().unwrap().as_mut_slice()
    } else {
        std::slice::from_mut(&mut body)
    };
    for sequence in sequences {
        let fields = sequence.as_object_mut().unwrap();
        fields.remove("ids_per_second");
        fields.remove("exhausted_in_seconds");
    }
    body
}

fn names(answer: &HttpResponse) -> Vec<String> {
    let body = answer.json();
    let sequences = body["sequences"].as_array().unwrap();
    let name = |sequence: &Value| sequence["sequence"].as_str().unwrap().to_owned();
    sequences.iter().map(name).collect()
}

#[tokio::test]
async fn list_is_sorted_and_paginated() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let list = format!("{url}/v1/sequences");
    let empty = send("GET", &list, "", &[]).await;
    let numbered: Vec<String> = (0..101).map(|number| format!("n{number:03}")).collect();
    for name in numbered.iter().chain([&"Z".to_owned(), &"n".to_owned()]) {
        send("PUT", &format!("{list}/{name}"), "", &[]).await;
    }
    send("DELETE", &format!("{list}/n001"), "", &[]).await;

    let mut pages = Vec::new();
    let mut after = String::new();
    loop {
        let page = send("GET", &format!("{list}?limit=40&after={after}"), "", &[]).await;
        let next = page.json()["next"].clone();
        pages.push(names(&page));
        assert!(pages.len() < 100, "the pages do not end");
        match next {
            Value::String(next) => after = next,
            _ => break,
        }
    }
    let first = send("GET", &list, "", &[]).await;
    let within = send("GET", &format!("{list}?prefix=n09&limit=10"), "", &[]).await;
    let between = send(
        "GET",
        &format!("{list}?prefix=n00&after=n000zzz&limit=2&consistency=linearizable"),
        "",
        &[],
    )
    .await;
    let none = send("GET", &format!("{list}?prefix=x"), "", &[]).await;

    assert_eq!(empty.json(), json!({"sequences": [], "next": null}));
    let sizes: Vec<usize> = pages.iter().map(Vec::len).collect();
    assert_eq!(sizes, [40, 40, 23]);
    let mut all = vec!["Z".to_owned(), "n".to_owned()];
    all.extend(numbered.clone());
    assert_eq!(pages.concat(), all);
    assert_eq!(names(&first), all[..100]);
    assert_eq!(first.json()["next"], json!("n097"));
    assert_eq!(names(&within), numbered[90..100]);
    assert_eq!(within.json()["next"], json!(null));
    assert_eq!(names(&between), ["n001", "n002"]);
    assert_eq!(between.json()["next"], json!("n002"));
    let listed = read_without_rates(&format!("{list}?prefix=n001")).await;
    let alone = read_without_rates(&format!("{list}/n001")).await;
    assert_eq!(listed["sequences"][0], alone);
    assert_eq!(alone["retired"], json!(true));
    assert_eq!(none.json(), json!({"sequences": [], "next": null}));
}

#[tokio::test]
async fn invalid_query_error_names_the_parameter() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;

    for (method, query, reason) in [
        (
            "GET",
            "?limit=0",
            "limit: expected an integer from 1 to 1000, got \"0\"",
        ),
        (
            "GET",
            "?limit=1001",
            "limit: expected an integer from 1 to 1000, got \"1001\"",
        ),
        (
            "GET",
            "?prefix=a%2Fb",
            "prefix: invalid character '/' at byte 1 of the sequence name: start with a letter or \
             digit, then use letters, digits, '.', '_', ':' or '-'",
        ),
        (
            "GET",
            "?after=-",
            "after: invalid character '-' at byte 0 of the sequence name: start with a letter or \
             digit, then use letters, digits, '.', '_', ':' or '-'",
        ),
        (
            "GET",
            "?consistency=stale",
            "consistency: expected linearizable or local, got \"stale\"",
        ),
        (
            "GET",
            "/p?consistency=",
            "consistency: expected linearizable or local, got \"\"",
        ),
        (
            "GET",
            "/p?limit=1",
            "unknown parameter `limit`: expected `timeout` or `consistency`",
        ),
        (
            "PUT",
            "/p?dry_run=1",
            "dry_run: expected true or false, got \"1\"",
        ),
        (
            "POST",
            "/p/leases?dry_run=true",
            "unknown parameter `dry_run`: expected `count` or `timeout`",
        ),
        (
            "DELETE",
            "/p?dry_run=true&dry_run=false",
            "parameter `dry_run` appears more than once",
        ),
    ] {
        let answer = send(method, &format!("{url}/v1/sequences{query}"), "", &[]).await;

        let detail = format!("invalid query: {reason}");
        assert_rejected(&answer, 400, "invalid_query", &detail);
    }
    let several = send("POST", &format!("{url}/v1/leases?dry_run=true"), "[]", &[]).await;
    assert_rejected(
        &several,
        400,
        "invalid_query",
        "invalid query: unknown parameter `dry_run`: expected `timeout`",
    );
}

/// Invalid changes to a sequence that starts at 10 and has a high-water mark of 17: body, status,
/// code and detail.
const INVALID_ALTERATIONS: &[(&str, u16, &str, &str)] = &[
    (
        r#"{"max_value":16}"#,
        409,
        "below_granted",
        "max_value 16 is below the high-water mark: use 17 or more",
    ),
    (
        r#"{"start":11}"#,
        409,
        "immutable_setting",
        "cannot change start from 10 to 11: it is fixed when the sequence is created",
    ),
    (
        r#"{"increment":"2"}"#,
        409,
        "immutable_setting",
        "cannot change increment from 1 to 2: it is fixed when the sequence is created",
    ),
    (
        r#"{"max_value":9007199254740992}"#,
        409,
        "immutable_setting",
        "cannot change max_value to 9007199254740992: the sequence's ids are JSON numbers, so \
         max_value must stay at or below 2^53 - 1",
    ),
    (
        r#"{"max_lease":5,"cache":4294967296}"#,
        400,
        "invalid_body",
        "cache is out of range: expected 0 to 2^32 - 1",
    ),
    (
        r#"{"column":"int4","max_value":2147483648}"#,
        400,
        "invalid_body",
        "max_value is above 2147483647, the largest value that the column holds",
    ),
    (
        r#"{"column":"int8"}"#,
        409,
        "immutable_setting",
        "cannot change max_value to 9223372036854775807: the sequence's ids are JSON numbers, so \
         max_value must stay at or below 2^53 - 1",
    ),
    (
        r#"{"column":null}"#,
        400,
        "invalid_body",
        "invalid request body: `column` must be a string, got null",
    ),
    (
        r#"{"max_lease":0}"#,
        400,
        "invalid_body",
        "max_lease is out of range: expected 1 to 2^32 - 1",
    ),
    (
        r#"{"colour":"blue"}"#,
        400,
        "unknown_field",
        "invalid request body: unknown field `colour`: expected one of `start`, `increment`, \
         `max_value`, `column`, `cache`, `max_lease`, `time`",
    ),
    (
        "{}",
        400,
        "invalid_body",
        "no setting to change: set max_value, column, cache or max_lease",
    ),
    (
        "",
        400,
        "invalid_body",
        "no setting to change: set max_value, column, cache or max_lease",
    ),
    (
        r#"{"max_lease":7,"max_lease":7}"#,
        400,
        "invalid_body",
        "invalid request body: duplicate field `max_lease`",
    ),
];

#[tokio::test]
async fn alter_changes_settings_but_not_below_mark() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let photos = format!("{url}/v1/sequences/photos");
    let wide = format!("{url}/v1/sequences/wide");
    send("PUT", &photos, r#"{"start":10,"max_value":100}"#, &[]).await;
    send("PUT", &wide, r#"{"max_value":"18446744073709551615"}"#, &[]).await;
    send("POST", &format!("{photos}/leases?count=5"), "", &[]).await;

    let altered = send(
        "PATCH",
        &photos,
        r#"{"start":"10","increment":1,"max_value":14,"max_lease":3,"cache":0}"#,
        &[],
    )
    .await;
    let full = send("POST", &format!("{photos}/leases"), "", &[]).await;
    let raised = send("PATCH", &photos, r#"{"max_value":9007199254740991}"#, &[]).await;
    let next = send("POST", &format!("{photos}/leases?count=3"), "", &[]).await;
    let top = send("PATCH", &wide, r#"{"max_value":9007199254740992}"#, &[]).await;

    assert_eq!(altered.status, 200);
    let body = altered.json();
    assert_eq!(
        (&body["max_value"], &body["max_lease"], &body["high"]),
        (&json!(14), &json!(3), &json!(14))
    );
    assert_eq!(
        (&body["next"], &body["remaining"]),
        (&json!(null), &json!(0))
    );
    assert_rejected(
        &full,
        409,
        "exhausted",
        "the sequence is exhausted: 1 requested, 0 remaining up to max_value",
    );
    assert_eq!(raised.status, 200, "{}", raised.text);
    assert_eq!(next.json()["first"], json!(15));
    assert_eq!(top.json()["max_value"], json!("9007199254740992"));

    for (column, max_value) in [("int4", 2_147_483_647_u64), ("js", 9_007_199_254_740_991)] {
        let body = json!({"column": column}).to_string();
        let altered = send("PATCH", &photos, &body, &[]).await;
        assert_eq!(altered.json()["max_value"], max_value, "{}", altered.text);
    }

    let before = read_without_rates(&photos).await;
    for (body, status, code, detail) in INVALID_ALTERATIONS {
        let answer = send("PATCH", &photos, body, &[]).await;

        assert_rejected(&answer, *status, code, detail);
    }
    let narrow = send("PATCH", &wide, r#"{"max_value":9007199254740991}"#, &[]).await;
    assert_rejected(
        &narrow,
        409,
        "immutable_setting",
        "cannot change max_value to 9007199254740991: the sequence's ids are JSON strings, so \
         max_value must stay above 2^53 - 1",
    );
    let unknown = send(
        "PATCH",
        &format!("{url}/v1/sequences/none"),
        r#"{"max_lease":1}"#,
        &[],
    )
    .await;
    assert_rejected(
        &unknown,
        404,
        "unknown_sequence",
        "the sequence does not exist",
    );
    assert_eq!(read_without_rates(&photos).await, before);
}

#[tokio::test]
async fn retired_sequence_rejects_leases_and_resumes_when_recreated() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let photos = format!("{url}/v1/sequences/photos");
    let leases = format!("{photos}/leases");
    send("PUT", &photos, "", &[]).await;
    let lease = send("POST", &format!("{leases}?count=10"), "", &[]).await;

    let retired = send("DELETE", &photos, "", &[]).await;
    let again = send("DELETE", &photos, "", &[]).await;
    let shown = send("GET", &photos, "", &[]).await;

    assert_eq!([retired.status, again.status, shown.status], [200; 3]);
    let body = retired.json();
    assert_eq!(
        (&body["retired"], &body["high"], &body["index"]),
        (&json!(true), &json!(10), &lease.json()["index"])
    );
    assert_eq!(again.json(), body);
    assert_eq!(read_without_rates(&photos).await, body);
    let text = "the sequence is retired";
    for (method, path, body) in [
        ("POST", "/leases", ""),
        ("POST", "/advance", r#"{"to":50}"#),
        ("PATCH", "", r#"{"max_lease":7}"#),
    ] {
        let answer = send(method, &format!("{photos}{path}"), body, &[]).await;
        assert_rejected(&answer, 410, "retired", text);
    }
    let below = send("PUT", &photos, r#"{"max_value":9}"#, &[]).await;
    assert_rejected(
        &below,
        409,
        "below_granted",
        "max_value 9 is below the high-water mark: use 10 or more",
    );
    let unknown = send("DELETE", &format!("{url}/v1/sequences/none"), "", &[]).await;
    assert_rejected(
        &unknown,
        404,
        "unknown_sequence",
        "the sequence does not exist",
    );
    let bodied = send("DELETE", &photos, "{}", &[]).await;
    assert_rejected(
        &bodied,
        400,
        "invalid_body",
        "invalid request body: this endpoint does not accept a body",
    );

    // Retirement and the high-water mark survive a crash of all nodes.
    cluster.kill(&cluster.ids()).await.unwrap();
    cluster.serve_with(&[FAST_ELECTIONS]);
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let created = send("PUT", &photos, r#"{"start":1,"increment":5}"#, &[]).await;
    let equal = send("PUT", &photos, r#"{"increment":5}"#, &[]).await;
    let other = send("PUT", &photos, "", &[]).await;
    let next = send("POST", &leases, "", &[]).await;

    assert_eq!((created.status, equal.status), (201, 200));
    assert_eq!(
        (&created.json()["retired"], &created.json()["high"]),
        (&json!(false), &json!(11))
    );
    assert_rejected(
        &other,
        409,
        "sequence_exists",
        "the sequence already exists with different settings",
    );
    assert_eq!(next.json()["first"], json!(16));
}

#[tokio::test]
async fn multi_lease_is_granted_in_one_commit() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let leases = format!("{url}/v1/leases");
    for (name, body) in [
        ("photos", r#"{"max_value":10}"#),
        (
            "wide",
            r#"{"start":"18446744073709551614","max_value":"18446744073709551615"}"#,
        ),
    ] {
        send("PUT", &format!("{url}/v1/sequences/{name}"), body, &[]).await;
    }

    let all = send(
        "POST",
        &leases,
        r#"[{"sequence":"photos","count":3},{"sequence":"wide","count":"2"},{"sequence":"photos"}]"#,
        &[],
    )
    .await;
    let text = send(
        "POST",
        &leases,
        r#"[{"sequence":"photos","count":2},{"sequence":"photos"}]"#,
        &["accept: text/plain"],
    )
    .await;

    assert_eq!((all.status, text.status), (201, 201), "{}", all.text);
    let grants = all.json()["grants"].clone();
    let bounds: Vec<_> = grants
        .as_array()
        .unwrap()
        .iter()
        .map(|grant| {
            json!([
                grant["sequence"],
                grant["first"],
                grant["last"],
                grant["count"]
            ])
        })
        .collect();
    assert_eq!(
        bounds,
        [
            json!(["photos", 1, 3, 3]),
            json!(["wide", "18446744073709551614", "18446744073709551615", 2]),
            json!(["photos", 4, 4, 1])
        ]
    );
    let indices: BTreeSet<u64> = grants
        .as_array()
        .unwrap()
        .iter()
        .map(|grant| grant["index"].as_u64().unwrap())
        .collect();
    assert_eq!(indices.len(), 1, "all grants must share one log index");
    assert_eq!(text.text, "5 6\n7 7\n");
}

/// Invalid lease lists: body, position, status, code and detail.
const INVALID_LEASE_LISTS: &[(&str, Option<u32>, u16, &str, &str)] = &[
    (
        r#"[{"sequence":"photos"},{"sequence":"none"}]"#,
        Some(1),
        404,
        "unknown_sequence",
        "at position 1: the sequence does not exist",
    ),
    (
        r#"[{"sequence":"gone"}]"#,
        Some(0),
        410,
        "retired",
        "at position 0: the sequence is retired",
    ),
    (
        r#"[{"sequence":"photos","count":2},{"sequence":"photos","count":2}]"#,
        Some(1),
        409,
        "exhausted",
        "at position 1: the sequence is exhausted: 2 requested, 1 remaining up to max_value",
    ),
    (
        r#"[{"sequence":"photos"},{"sequence":"photos","count":0}]"#,
        Some(1),
        400,
        "invalid_count",
        "at position 1: invalid count 0: expected an integer from 1 to 4294967295",
    ),
    (
        r#"[{"sequence":"photos"},{"sequence":"photos","count":1000001}]"#,
        Some(1),
        400,
        "invalid_count",
        "at position 1: a lease of 1000001 ids exceeds the sequence's max_lease: lease at most \
         1000000 per request",
    ),
    (
        r#"[{"sequence":"photos"},{"sequence":"../photos"}]"#,
        Some(1),
        400,
        "invalid_name",
        "at position 1: invalid character '.' at byte 0 of the sequence name: start with a letter \
         or digit, then use letters, digits, '.', '_', ':' or '-'",
    ),
    (
        r#"[{"sequence":"photos"},{"sequence":"photos","cuont":1}]"#,
        Some(1),
        400,
        "unknown_field",
        "at position 1: invalid request body: unknown field `cuont`: did you mean `count`?",
    ),
    (
        r#"[{"count":1}]"#,
        Some(0),
        400,
        "invalid_body",
        "at position 0: invalid request body: missing field `sequence`",
    ),
    (
        "[]",
        None,
        400,
        "invalid_body",
        "a request must list 1 to 256 leases, got 0",
    ),
    (
        "",
        None,
        400,
        "invalid_body",
        "a request must list 1 to 256 leases, got 0",
    ),
    (
        r#"{"sequence":"photos"}"#,
        None,
        400,
        "invalid_body",
        "invalid request body: expected a list, got an object",
    ),
];

#[tokio::test]
async fn rejected_multi_lease_names_position_and_grants_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let leases = format!("{url}/v1/leases");
    let sequence = |name: &str| format!("{url}/v1/sequences/{name}");
    send("PUT", &sequence("photos"), r#"{"max_value":3}"#, &[]).await;
    send("PUT", &sequence("gone"), "", &[]).await;
    send("DELETE", &sequence("gone"), "", &[]).await;

    let list = format!("{url}/v1/sequences");
    let before = read_without_rates(&list).await;
    for (body, position, status, code, detail) in INVALID_LEASE_LISTS {
        let answer = send("POST", &leases, body, &[]).await;

        assert_rejected(&answer, *status, code, detail);
        assert_eq!(
            answer.json()["position"],
            json!(position),
            "{}",
            answer.text
        );
    }
    let many = format!("[{}]", vec![r#"{"sequence":"photos"}"#; 257].join(","));
    let many = send("POST", &leases, &many, &[]).await;
    assert_rejected(
        &many,
        400,
        "invalid_body",
        "a request must list 1 to 256 leases, got 257",
    );
    assert_eq!(read_without_rates(&list).await, before);
}

#[tokio::test]
async fn dry_run_previews_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let photos = format!("{url}/v1/sequences/photos");
    send("PUT", &photos, "", &[]).await;
    send("POST", &format!("{photos}/leases?count=10"), "", &[]).await;

    for (method, path, body) in [
        ("PUT", "/v1/sequences/new", r#"{"start":5}"#),
        ("PUT", "/v1/sequences/photos", ""),
        ("PATCH", "/v1/sequences/photos", r#"{"max_value":50}"#),
        ("POST", "/v1/sequences/photos/advance", r#"{"to":40}"#),
        ("DELETE", "/v1/sequences/photos", ""),
    ] {
        let before = wait_for_convergence(&url).await;

        let dry = send(method, &format!("{url}{path}?dry_run=true"), body, &[]).await;
        let after = wait_for_convergence(&url).await;
        let done = send(method, &format!("{url}{path}?dry_run=false"), body, &[]).await;

        assert_eq!(dry.status, 200, "{}", dry.text);
        assert_eq!(dry.headers["highwater-dry-run"], "true");
        assert_eq!(after, before, "{method} {path}");
        assert_eq!(dry.json(), done.json());
        assert!(!done.headers.contains_key("highwater-dry-run"));
    }
    let refusal = send(
        "PUT",
        &format!("{photos}?dry_run=true"),
        r#"{"max_value":1}"#,
        &[],
    )
    .await;
    assert_rejected(
        &refusal,
        409,
        "below_granted",
        "max_value 1 is below the high-water mark: use 40 or more",
    );
}

// Without a quorum, a node serves only reads that explicitly accept local state (I6, linearizable
// reads; I11, no grant without a quorum).
#[tokio::test]
async fn node_without_quorum_serves_only_local_reads() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let photos = format!("{url}/v1/sequences/photos");
    send("PUT", &photos, "", &[]).await;
    send("POST", &format!("{photos}/leases?count=3"), "", &[]).await;
    wait_for_convergence(&url).await;
    let urls = cluster.urls();
    let own = urls
        .iter()
        .zip(cluster.ids())
        .find(|(other, _)| **other == url);
    let (_, own) = own.unwrap();
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != own).collect();

    cluster.kill(&others).await.unwrap();

    let list = format!("{url}/v1/sequences");
    for read in [&photos, &list] {
        let local = send("GET", &format!("{read}?consistency=local"), "", &[]).await;
        assert_eq!(local.status, 200, "{}", local.text);
        for query in ["?timeout=200ms", "?timeout=200ms&consistency=linearizable"] {
            let proved = send("GET", &format!("{read}{query}"), "", &[]).await;
            assert_rejected(
                &proved,
                503,
                "no_leader",
                "timed out waiting for a leader to confirm the read",
            );
        }
    }
    let local = send("GET", &format!("{photos}?consistency=local"), "", &[]).await;
    assert_eq!(local.json()["high"], json!(3));
    let dry = send(
        "DELETE",
        &format!("{photos}?dry_run=true&timeout=200ms"),
        "",
        &[],
    )
    .await;
    assert_rejected(
        &dry,
        503,
        "no_leader",
        "timed out waiting for a leader to confirm the read",
    );

    // After restarting alone, the node cannot know what the others have committed since.
    cluster.kill(&[own]).await.unwrap();
    cluster.start(&[own]).unwrap();
    wait_until_up(&url).await;
    let text = "this node is starting and has not caught up with the cluster yet";
    for read in [&photos, &list] {
        let local = send("GET", &format!("{read}?consistency=local"), "", &[]).await;
        assert_rejected(&local, 503, "starting", text);
    }
    let lease = send("POST", &format!("{photos}/leases"), "", &[]).await;
    assert_rejected(&lease, 503, "starting", text);
}

/// Waits until the node has opened its store. Until then, it responds to every request with
/// `starting`.
async fn wait_until_up(url: &str) {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let cluster = format!("{url}/v1/cluster");
    wait_until("the node has opened its store", async || {
        let answer = http.get(&cluster).send().await;
        answer.is_ok_and(|answer| answer.status().is_success())
    })
    .await;
}

#[tokio::test]
async fn auto_create_creates_sequence_on_first_granted_lease() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with(directory.path(), program(), &["--auto-create"]).await;
    let url = follower_url(&mut cluster).await;
    let photos = format!("{url}/v1/sequences/photos");

    let large = send("POST", &format!("{photos}/leases?count=1000001"), "", &[]).await;
    let still = send("GET", &photos, "", &[]).await;
    let first = send("POST", &format!("{photos}/leases?count=3"), "", &[]).await;
    let leases = format!("{photos}/leases");
    let second = send("POST", &leases, "", &["accept: text/plain"]).await;
    let shown = send("GET", &photos, "", &[]).await;

    assert_rejected(
        &large,
        400,
        "invalid_count",
        "a lease of 1000001 ids exceeds the sequence's max_lease: lease at most 1000000 per \
         request",
    );
    assert_eq!(
        still.status, 404,
        "I5: a rejected lease must not create the sequence"
    );
    assert_eq!(
        (first.status, first.json()["last"].clone()),
        (201, json!(3))
    );
    assert_eq!(second.text, "4 4\n");
    assert_eq!(shown.json()["max_value"], json!(9_007_199_254_740_991_u64));

    // The largest possible list must fit every layer that carries it.
    let names: Vec<String> = (0..256).map(|number| format!("{number:0>128}")).collect();
    let parts: Vec<String> = names
        .iter()
        .map(|name| format!(r#"{{"sequence":"{name}","count":1000000}}"#))
        .collect();
    let body = format!("[{}]", parts.join(","));
    let all = send("POST", &format!("{url}/v1/leases"), &body, &[]).await;
    assert_eq!(all.status, 201, "{}", all.text);
    let grants = all.json()["grants"].as_array().unwrap().clone();
    for (name, grant) in names.iter().zip(&grants) {
        assert_eq!(
            (&grant["sequence"], &grant["last"]),
            (&json!(name), &json!(1_000_000))
        );
    }

    send("DELETE", &photos, "", &[]).await;
    let text = "the sequence is retired";
    let retired = send("POST", &format!("{photos}/leases"), "", &[]).await;
    assert_rejected(&retired, 410, "retired", text);
    let several = r#"[{"sequence":"fresh"},{"sequence":"photos"}]"#;
    let several = send("POST", &format!("{url}/v1/leases"), several, &[]).await;
    assert_rejected(&several, 410, "retired", &format!("at position 1: {text}"));
    let fresh = send("GET", &format!("{url}/v1/sequences/fresh"), "", &[]).await;
    assert_eq!(
        fresh.status, 404,
        "I5: a rejected lease must not create the sequence"
    );

    let list = format!("{url}/v1/sequences?limit=1000");
    let before = read_without_rates(&list).await;
    cluster.kill(&cluster.ids()).await.unwrap();
    cluster.serve_with(&["--auto-create", FAST_ELECTIONS]);
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    wait_for_convergence(&url).await;
    assert_eq!(
        read_without_rates(&list).await,
        before,
        "I3, I8: replaying the log must recreate the same sequences"
    );
}

// A burst of concurrent leases on a sequence that does not exist yet.
#[tokio::test]
async fn concurrent_auto_create_grants_no_duplicates() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with(directory.path(), program(), &["--auto-create"]).await;
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    let mut leases = tokio::task::JoinSet::new();
    for url in cluster.urls().into_iter().cycle().take(60) {
        let leases_at = format!("{url}/v1/sequences/cold/leases");
        leases.spawn(async move { send("POST", &leases_at, "", &[]).await });
    }
    let answers = leases.join_all().await;

    let values: BTreeSet<u64> = answers
        .iter()
        .map(|answer| {
            assert_eq!(answer.status, 201, "{}", answer.text);
            answer.json()["first"].as_u64().unwrap()
        })
        .collect();
    assert_eq!(values, (1..=60).collect());
}
