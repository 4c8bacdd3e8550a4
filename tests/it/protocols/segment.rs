//! The Leaf and TinyId front ends.

use std::fs;

use crate::support::protocols::Server;
use crate::support::socket::{Socket, error_code, header};

const TEXT: &str = "text/plain;charset=UTF-8";
const JSON: &str = "application/json;charset=UTF-8";
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
const LEAF: &str = "/api/segment/get/photos";
const NEXT_ID: &str = "/tinyid/id/nextIdSimple?bizType=photos";
const TOKEN_ERROR: &str = r#"{"data":null,"code":5,"message":"token is error"}"#;

/// Starts a node with the sequence `photos`, and connects to one of its listeners.
async fn connect(listener: &str, arguments: &[&str]) -> (Server, Socket) {
    let server = Server::start(arguments).await;
    server.cli("sequence create photos").await;
    let socket = Socket::plain(server.address(listener));
    (server, socket)
}

#[tokio::test]
async fn leaf_returns_one_id_as_bare_digits() {
    let (server, mut leaf) = connect("leaf", &[]).await;
    server.cli("sequence create order:1.a --start 70").await;

    let response = leaf.get(LEAF);

    assert_eq!((response.status, response.text.as_str()), (200, "1"));
    assert_eq!(header(&response, "content-type"), TEXT);
    assert_eq!(header(&response, "cache-control"), "no-store");
    assert_eq!(error_code(&response), "");
    assert_eq!(leaf.request(&format!("POST {LEAF}"), &[], "x").text, "2");
    assert_eq!(leaf.get(&format!("{LEAF}/?batchSize=9")).text, "3");
    assert_eq!(leaf.get("/api/segment/get/order%3A1.a").text, "70");
}

#[tokio::test]
async fn leaf_reports_a_failed_lease_as_500_and_has_no_other_routes() {
    let (_server, mut leaf) = connect("leaf", &[]).await;

    let unknown = leaf.get("/api/segment/get/albums");

    assert_eq!(unknown.status, 500);
    assert_eq!(header(&unknown, "content-type"), JSON);
    assert_eq!(header(&unknown, "highwater-outcome"), "not_applied");
    assert_eq!(unknown.field("error"), "Internal Server Error");
    assert_eq!(unknown.field("path"), "/api/segment/get/albums");
    let message = unknown.field("message");
    assert!(message.ends_with("(unknown_sequence, not applied)"));
    let injected = leaf.get("/api/segment/get/%22%0d%0aX:%201");
    assert_eq!(error_code(&injected), "invalid_name");
    assert_eq!(injected.field("status"), "500");
    let snowflake = leaf.get("/api/snowflake/get/photos");
    assert_eq!(snowflake.status, 404);
    assert!(snowflake.text.contains("--leaf-snowflake-sequence"));
    for target in ["/api/segment/get/", "/api/segment/get/photos/2", NEXT_ID] {
        assert_eq!(leaf.get(target).status, 404, "{target}");
    }
    assert_eq!(leaf.get(LEAF).text, "1");
}

#[tokio::test]
async fn tinyid_routes_return_the_bodies_of_tinyid() {
    let (_server, mut tinyid) = connect("tinyid", &[]).await;
    let segment = r#"{"maxId":1008,"loadingId":208,"currentId":8,"delta":1,"remainder":0}"#;
    let json = |data: &str| {
        (
            JSON,
            format!(r#"{{"data":{data},"code":200,"message":""}}"#),
        )
    };
    let text = |body: &str| (TEXT, body.to_owned());

    for (route, (content_type, body)) in [
        ("nextId?", json("[1]")),
        ("nextId?batchSize=2&", json("[2,3]")),
        ("nextIdSimple?token=any&_=1&", text("4")),
        ("nextIdSimple?batchSize=&", text("5")),
        ("nextIdSimple/?batchSize=3&", text("6,7,8")),
        ("nextSegmentId?", json(segment)),
        ("nextSegmentIdSimple?", text("1008,1208,2008,1,0")),
        ("nextIdSimple?", text("2009")),
    ] {
        let response = tinyid.get(&format!("/tinyid/id/{route}bizType=photos"));

        assert_eq!(header(&response, "content-type"), content_type, "{route}");
        assert_eq!(header(&response, "cache-control"), "no-store", "{route}");
        assert_eq!((response.status, response.text), (200, body), "{route}");
    }
}

#[tokio::test]
async fn segment_starts_below_its_first_id_and_carries_the_increment() {
    let (server, mut tinyid) = connect("tinyid", &["--tinyid-segment-size=3"]).await;
    server
        .cli("sequence create tens --start 3 --increment 10")
        .await;
    server.cli("sequence create zero --start 0").await;
    let mut segment = |name: &str| {
        let line = format!("POST /tinyid/id/nextSegmentIdSimple?token=t&bizType={name}");
        tinyid.request(&line, &[FORM], "").text
    };

    assert_eq!(segment("tens"), "2,6,23,10,3");
    assert_eq!(segment("tens"), "32,36,53,10,3");
    assert_eq!(segment("zero"), "-1,-1,2,1,0");
}

#[tokio::test]
async fn segment_that_would_overflow_in_the_client_uses_no_ids() {
    let (server, mut tinyid) = connect("tinyid", &[]).await;
    let start = i64::MAX - 999;
    let top = format!(
        "sequence create top --start {start} --max-value {}",
        i64::MAX
    );
    server.cli(&top).await;
    server
        .cli("sequence create wide --increment 2147483648")
        .await;

    for (name, code, first) in [("top", "exhausted", start), ("wide", "invalid_count", 1)] {
        let segment = tinyid.get(&format!("/tinyid/id/nextSegmentId?bizType={name}"));
        let id = tinyid.get(&format!("/tinyid/id/nextIdSimple?bizType={name}"));

        assert_eq!(error_code(&segment), code);
        assert_eq!(id.text, first.to_string());
    }
}

#[tokio::test]
async fn tinyid_reads_parameters_from_a_posted_form_only() {
    let (_server, mut tinyid) = connect("tinyid", &[]).await;
    let post = format!("POST {NEXT_ID}");
    let get = format!("GET {NEXT_ID}");
    let mut send = |line: &str, content_type, body| tinyid.request(line, &[content_type], body);

    let whole = "bizType=ph%6Ftos&batchSize=2";
    assert_eq!(
        send("POST /tinyid/id/nextIdSimple", FORM, whole).text,
        "1,2"
    );
    assert_eq!(send(&post, FORM, "batchSize=2").text, "3,4");
    assert_eq!(send(&get, FORM, "batchSize=2").text, "5");
    assert_eq!(
        send(&post, "Content-Type: application/json", "{}").text,
        "6"
    );
    assert_eq!(send(&post, FORM, "bizType=albums").status, 400);
    let multipart = "Content-Type: multipart/form-data; boundary=b";
    assert_eq!(send(&post, multipart, "--b--").status, 415);
}

#[tokio::test]
async fn tinyid_batch_is_cut_to_100000_ids() {
    let (_server, mut tinyid) = connect("tinyid", &[]).await;

    let response = tinyid.get(&format!("{NEXT_ID}&batchSize=100001"));

    let ids = response
        .text
        .split(',')
        .map(|id| id.parse::<u32>().unwrap());
    assert!(ids.eq(1..=100_000));
    assert_eq!(tinyid.get(NEXT_ID).text, "100001");
}

#[tokio::test]
async fn tinyid_reports_a_failed_lease_as_200_with_error_headers() {
    let (_server, mut tinyid) = connect("tinyid", &[]).await;

    for (route, query, code, number) in [
        ("nextId", "bizType=albums", "unknown_sequence", "6"),
        ("nextSegmentId", "bizType=albums", "unknown_sequence", "6"),
        ("nextId", "bizType=photos&batchSize=0", "invalid_count", "6"),
        (
            "nextId",
            "bizType=photos&batchSize=-1",
            "invalid_count",
            "6",
        ),
        ("nextId", "token=t", "invalid_name", "5"),
    ] {
        let json = tinyid.get(&format!("/tinyid/id/{route}?{query}"));
        let simple = tinyid.get(&format!("/tinyid/id/{route}Simple?{query}"));

        assert_eq!([json.field("data"), json.field("code")], ["null", number]);
        assert_eq!(simple.text, "");
        for response in [json, simple] {
            assert_eq!((response.status, error_code(&response)), (200, code));
            assert_eq!(header(&response, "highwater-outcome"), "not_applied");
        }
    }
    assert_eq!(tinyid.get(&format!("{NEXT_ID}&batchSize=two")).status, 400);
    assert_eq!(tinyid.get(LEAF).status, 404);
    assert_eq!(tinyid.get(NEXT_ID).text, "1");
}

#[tokio::test]
async fn other_methods_and_other_sites_lease_nothing() {
    let (server, _) = connect("leaf", &["--allowed-origin=https://app.example"]).await;
    let link = "Sec-Fetch-Site: cross-site|Sec-Fetch-Mode: navigate|Sec-Fetch-Dest: document";
    // Over plain HTTP, a browser does not reveal that another site embeds the URL as an image.
    let image = "User-Agent: Mozilla/5.0 Gecko/20100101 Firefox/140.0|Accept-Language: en";
    let rebound = "Host: rebound.example|Sec-Fetch-Site: same-origin";

    for (listener, target, id) in [("leaf", LEAF, "1"), ("tinyid", NEXT_ID, "2")] {
        let mut socket = Socket::plain(server.address(listener));
        for method in ["HEAD", "OPTIONS", "PUT", "DELETE"] {
            let response = socket.request(&format!("{method} {target}"), &[], "");
            assert_eq!(
                (response.status, header(&response, "allow")),
                (405, "GET, POST")
            );
        }
        let line = format!("GET {target}");
        for headers in ["Origin: https://other.example", link, image, rebound] {
            let response = socket.request(&line, &headers.split('|').collect::<Vec<_>>(), "");
            assert_eq!(
                (response.status, error_code(&response)),
                (403, "cross_site")
            );
        }
        let allowed = socket.request(&line, &["Origin: https://app.example"], "");
        assert_eq!(allowed.text, id);
    }
}

#[tokio::test]
async fn oversized_or_malformed_segment_request_leases_nothing() {
    let (server, mut tinyid) = connect("tinyid", &[]).await;
    let fresh = || Socket::plain(server.address("tinyid"));
    let post = format!("POST {NEXT_ID}");
    let full = "x".repeat(16 * 1024);

    let body = fresh().request(&post, &[FORM], &format!("{full}x"));
    let head = fresh().request(&post, &[&format!("Padding: {full}")], "");
    let mut other = fresh();
    other.send("*1\r\n$4\r\nPING\r\n");

    assert_eq!((body.status, error_code(&body)), (413, "body_too_large"));
    assert_eq!(head.status, 431);
    assert_eq!(other.response().status, 400);
    assert_eq!(tinyid.request(&post, &[FORM], &full).text, "1");
}

#[tokio::test]
async fn tinyid_checks_the_token_of_each_request_and_never_logs_it() {
    let mut server = Server::start_secure(&["--log-level=trace"]).await;
    server.cli("sequence create photos").await;
    let token = server.create_token("app", "--scope lease:photos").await;
    let mut tinyid = Socket::tls(&server, "tinyid");
    let mut get = |query: &str| tinyid.get(&format!("/tinyid/id/nextId?{query}"));
    let valid = format!("bizType=photos&token={token}");

    assert_eq!(get(&valid).field("data"), "[1]");
    for (query, code) in [
        ("bizType=photos", "unauthenticated"),
        ("bizType=photos&token=old-tinyid-secret", "unauthenticated"),
        (&format!("bizType=albums&token={token}"), "denied"),
    ] {
        let response = get(query);
        assert_eq!(
            (response.text.as_str(), error_code(&response)),
            (TOKEN_ERROR, code)
        );
    }
    assert_eq!(get(&valid).field("data"), "[2]");
    server.cli("token revoke app").await;
    assert_eq!(get(&valid).text, TOKEN_ERROR);
    let plaintext =
        Socket::plain(server.address("tinyid")).get(&format!("{NEXT_ID}&token={token}"));
    assert_eq!(
        (plaintext.status, error_code(&plaintext)),
        (400, "tls_required")
    );

    server.stop().await;
    for file in ["log", "audit", "grants"] {
        let text = fs::read_to_string(server.path(file)).unwrap();
        assert!(text.contains("tinyid"), "{file}");
        for hidden in [token.as_str(), "old-tinyid-secret", "bizType"] {
            assert!(!text.contains(hidden), "{file} has {hidden}");
        }
    }
}

#[tokio::test]
async fn leaf_leases_under_its_token_until_that_is_revoked() {
    let mut server = Server::start_secure(&[]).await;
    server.cli("sequence create photos").await;
    server.create_token("leaf", "--scope lease:photos").await;
    server.stop().await;
    let arguments = [
        "--tls-cert=node.crt",
        "--tls-key=node.key",
        "--admin-token-file=admin.token",
        "--leaf-token-file=leaf.token",
    ];
    let server = server.start_again(&arguments).await;
    let mut leaf = Socket::tls(&server, "leaf");

    assert_eq!(leaf.get(LEAF).text, "1");
    assert_eq!(error_code(&leaf.get("/api/segment/get/albums")), "denied");
    // The TinyId listener does not lend Leaf's token to its clients.
    let anonymous = Socket::tls(&server, "tinyid").get(NEXT_ID);
    assert_eq!(error_code(&anonymous), "unauthenticated");
    server.cli("token revoke leaf").await;
    let revoked = leaf.get(LEAF);
    assert_eq!(
        (revoked.status, error_code(&revoked)),
        (500, "unauthenticated")
    );
}

#[tokio::test]
async fn plain_http_on_a_node_with_tls_still_checks_tokens_and_host_names() {
    let server = Server::start_secure(&["--segment-plain-http"]).await;
    server.cli("sequence create photos").await;
    let mut leaf = Socket::plain(server.address("leaf"));
    let mut tinyid = Socket::plain(server.address("tinyid"));
    let rebound = ["Host: rebound.example", "Sec-Fetch-Site: same-origin"];

    assert_eq!(
        leaf.request(&format!("GET {LEAF}"), &rebound, "").status,
        403
    );
    assert_eq!(error_code(&tinyid.get(NEXT_ID)), "unauthenticated");
    assert_eq!(leaf.get(LEAF).text, "1");
    let token = server.token("admin");
    assert_eq!(tinyid.get(&format!("{NEXT_ID}&token={token}")).text, "2");
}
