//! Tests of isolation between clients: a rejected request loses no values of a cached sequence
//! (I5), and one token cannot use up the idempotency keys.

use highwater::TokenSecret;
use highwater::chaos::{ClusterSize, LocalCluster, Program};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::cluster::{
    HttpResponse, WAIT_TIMEOUT, bootstrap, program, program_under, send,
};

const LEASES: &str = "/v1/sequences/p/leases";

/// A cluster that requires tokens.
struct SecuredCluster {
    nodes: LocalCluster,
    _directory: tempfile::TempDir,
    leader: Caller,
    /// A follower, or the leader in a one-node cluster.
    follower: Caller,
}

/// A node and a token.
#[derive(Clone)]
struct Caller {
    url: String,
    token: String,
}

impl SecuredCluster {
    async fn start(size: ClusterSize) -> Self {
        Self::start_with(size, program()).await
    }

    async fn start_with(size: ClusterSize, program: Program) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = LocalCluster::create(directory.path(), size, program).unwrap();
        let file = directory.path().join("admin.token");
        let path = file.to_str().unwrap();
        cluster.serve_with(&["--admin-token-file", path]);
        bootstrap(&mut cluster).await;
        let token = std::fs::read_to_string(&file).unwrap().trim().to_owned();
        cluster.show_token(&token.parse().unwrap()).unwrap();
        let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        let follower = cluster.ids().into_iter().find(|id| *id != leader);
        let [leader, follower] = [leader, follower.unwrap_or(leader)].map(|id| Caller {
            url: cluster.url(id).unwrap(),
            token: token.clone(),
        });
        Self {
            nodes: cluster,
            _directory: directory,
            leader,
            follower,
        }
    }
}

impl Caller {
    /// Sends a request such as `POST /v1/leases`. An empty key is omitted.
    async fn send(&self, request: &str, body: &str, key: &str) -> HttpResponse {
        let (method, path) = request.split_once(' ').unwrap();
        let token = format!("Authorization: Bearer {}", self.token);
        let key_header = format!("Idempotency-Key: {key}");
        let mut headers = vec![token.as_str()];
        headers.extend((!key.is_empty()).then_some(key_header.as_str()));
        send(method, &format!("{}{path}", self.url), body, &headers).await
    }

    /// Creates a sequence, and waits until this node has applied it.
    async fn create(&self, name: &str, settings: &str) {
        for (method, body, status) in [("PUT", settings, 201), ("GET", "", 200)] {
            let answer = self
                .send(&format!("{method} /v1/sequences/{name}"), body, "")
                .await;
            assert_eq!(answer.status, status, "{}", answer.text);
        }
    }

    /// Leases one value of `p`.
    async fn next(&self, key: &str) -> u64 {
        let answer = self
            .send(&format!("POST {LEASES}?timeout=60s"), "", key)
            .await;
        assert_eq!(answer.status, 201, "{}", answer.text);
        answer.json()["first"].as_u64().unwrap()
    }

    /// Creates a token that may lease from `p` and `q`.
    async fn worker(&self, name: &str, limits: Value) -> Self {
        let token = TokenSecret::generate().reveal().to_owned();
        let hash = blake3::hash(token.as_bytes()).to_string();
        let body = json!({"hash": hash, "scopes": ["lease:p", "lease:q"], "limits": limits});
        let created = self
            .send(&format!("PUT /v1/tokens/{name}"), &body.to_string(), "")
            .await;
        assert_eq!(created.status, 200, "{}", created.text);
        let url = self.url.clone();
        Self { url, token }
    }
}

/// Requests that grant nothing new: the request, its body, its key and the status.
#[rustfmt::skip]
const HARMLESS: [(&str, &str, &str, u16); 20] = [
    ("POST /v1/sequences/p/leases", r#"{"count":1501}"#, "", 400),
    ("POST /v1/sequences/p/leases", r#"{"count":1501}"#, "new", 400),
    ("POST /v1/sequences/p/leases", r#"{"count":1200}"#, "", 409),
    ("POST /v1/sequences/p/leases", r#"{"count":1200}"#, "new", 409),
    ("POST /v1/sequences/p/leases", r#"{"count":1000}"#, "new", 409),
    ("POST /v1/sequences/p/leases", "", "used", 201),
    ("POST /v1/sequences/p/leases", r#"{"count":2}"#, "used", 422),
    ("POST /v1/leases", r#"[{"sequence":"p"},{"sequence":"missing"}]"#, "", 404),
    ("POST /v1/leases", r#"[{"sequence":"p"},{"sequence":"missing"}]"#, "new", 404),
    ("POST /v1/leases", r#"[{"sequence":"p"},{"sequence":"p","count":1501}]"#, "", 400),
    ("POST /v1/leases", r#"[{"sequence":"p"},{"sequence":"p","count":999}]"#, "", 409),
    ("POST /v1/leases", r#"[{"sequence":"p"},{"sequence":"q","count":11}]"#, "", 409),
    ("PUT /v1/sequences/p", SETTINGS, "", 200),
    ("PUT /v1/sequences/p", r#"{"cache":7}"#, "", 409),
    ("PATCH /v1/sequences/p", r#"{"cache":1000}"#, "", 200),
    ("PATCH /v1/sequences/p", r#"{"max_value":5}"#, "", 409),
    ("POST /v1/sequences/p/advance", r#"{"to":1001}"#, "", 409),
    ("POST /v1/sequences/p/advance", r#"{"to":1001}"#, "new", 409),
    ("POST /v1/sequences", r#"[{"sequence":"p","at_least":1001}]"#, "", 200),
    ("POST /v1/sequences", r#"[{"sequence":"p","at_least":900,"increment":2}]"#, "", 200),
];
/// One window holds the whole sequence, so the loss of that window exhausts it.
const SETTINGS: &str = r#"{"cache":1000,"max_value":1000,"max_lease":1500}"#;

#[tokio::test]
async fn rejected_and_no_op_requests_lose_no_values_of_a_window() {
    let cluster = SecuredCluster::start(ClusterSize::Three).await;
    cluster.follower.create("p", SETTINGS).await;
    cluster
        .follower
        .create("q", r#"{"cache":10,"max_value":10}"#)
        .await;
    let mut last = cluster.leader.next("used").await;

    for node in [&cluster.follower, &cluster.leader] {
        for (request, body, key, status) in HARMLESS {
            let answer = node.send(request, body, key).await;
            assert_eq!(answer.status, status, "{request} {body}: {}", answer.text);

            for key in [String::new(), format!("after {last}")] {
                last += 1;
                assert_eq!(node.next(&key).await, last, "after {request} {body}");
            }
        }
    }
}

#[tokio::test]
async fn advance_and_import_below_the_free_values_keep_the_window() {
    let cluster = SecuredCluster::start(ClusterSize::Three).await;
    cluster.follower.create("p", r#"{"cache":1000}"#).await;
    let mut last = cluster.follower.next("").await;
    let requests = [
        ("POST /v1/sequences/p/advance", r#"{"to":1}"#),
        ("POST /v1/sequences", r#"[{"sequence":"p","at_least":1}]"#),
    ];

    // Both nodes respond without an entry, so that keyed leases can use the window too.
    for node in [&cluster.leader, &cluster.follower] {
        for (request, body) in requests {
            assert_eq!(node.send(request, body, "").await.status, 200);
            last += 1;
            assert_eq!(node.next(&format!("k{last}")).await, last);
        }
    }

    assert_eq!(cluster.follower.next("k").await, last + 1);
    let advance = cluster
        .leader
        .send(requests[0].0, r#"{"to":500}"#, "")
        .await;
    assert_eq!(advance.status, 200);
    assert!(cluster.follower.next("").await > 500, "I2");
}

#[tokio::test]
async fn requests_of_a_revoked_or_limited_token_lose_no_values() {
    let cluster = SecuredCluster::start(ClusterSize::One).await;
    let admin = &cluster.leader;
    admin.create("p", SETTINGS).await;
    let limited = admin.worker("limited", json!({"lease_max": 5})).await;
    let revoked = admin.worker("revoked", json!({})).await;
    assert_eq!(revoked.next("").await, 1);
    admin.send("DELETE /v1/tokens/revoked", "", "").await;

    for (worker, status) in [(&limited, 429), (&revoked, 401)] {
        for key in ["", "k"] {
            let answer = worker
                .send(&format!("POST {LEASES}?count=6"), "", key)
                .await;
            assert_eq!(answer.status, status, "{}", answer.text);
        }
    }

    assert_eq!(admin.next("k").await, 2);
}

#[tokio::test]
async fn contended_sequence_does_not_end_the_window_of_another_in_the_same_request() {
    let cluster = SecuredCluster::start(ClusterSize::One).await;
    let admin = &cluster.leader;
    admin.create("p", r#"{"cache":1000000}"#).await;
    // Two leases of `q` never fit into one window.
    admin.create("q", r#"{"cache":1,"max_lease":1}"#).await;
    let body = r#"[{"sequence":"p"},{"sequence":"q"},{"sequence":"q"}]"#;

    for round in 1..=3 {
        let answer = admin.send("POST /v1/leases?timeout=60s", body, "").await;

        assert_eq!(
            answer.json()["grants"][0]["first"],
            round,
            "{}",
            answer.text
        );
    }
}

#[tokio::test]
async fn token_with_a_small_quota_gets_keyed_leases_after_a_no_op_entry() {
    let cluster = SecuredCluster::start(ClusterSize::One).await;
    let admin = &cluster.leader;
    admin.create("p", r#"{"cache":1000000}"#).await;
    let worker = admin.worker("w", json!({"ids_per_second": 1})).await;
    assert_eq!(admin.next("").await, 1);
    // After this entry, the log accepts no more commands with values of the window.
    let advance = admin
        .send("POST /v1/sequences/p/advance", r#"{"to":1}"#, "k")
        .await;
    assert_eq!(advance.status, 200);

    let first = worker.next("k").await;

    assert_eq!(worker.next("l").await, first + 1);
}

#[tokio::test]
async fn quota_pays_for_the_windows_that_a_request_discards() {
    let cluster = SecuredCluster::start(ClusterSize::One).await;
    let admin = &cluster.leader;
    admin.create("p", r#"{"cache":1000,"max_lease":600}"#).await;
    admin
        .send(&format!("POST {LEASES}?count=500"), "", "")
        .await;
    // A burst of 900 values: enough for the request, but not for a window.
    let worker = admin.worker("w", json!({"ids_per_second": 15})).await;
    // At each try, the second lease needs a new window, which invalidates the values of the first.
    let body = r#"[{"sequence":"p","count":300},{"sequence":"p","count":600}]"#;

    let limited = worker.send("POST /v1/leases?timeout=15s", body, "").await;
    let unlimited = admin.send("POST /v1/leases?timeout=60s", body, "").await;

    assert_eq!(limited.status, 503, "{}", limited.text);
    assert_eq!(unlimited.status, 201, "{}", unlimited.text);
}

#[tokio::test]
async fn retry_is_not_rejected_while_its_first_attempt_holds_the_last_values() {
    let cluster = SecuredCluster::start(ClusterSize::Three).await;
    let nodes = &cluster.nodes;
    let leader = &cluster.leader;
    leader.create("p", r#"{"cache":100,"max_value":100}"#).await;
    leader.next("").await;
    let mut followers = nodes.ids();
    followers.retain(|id| nodes.url(*id).as_ref() != Some(&leader.url));
    for id in &followers {
        nodes.freeze(*id, WAIT_TIMEOUT).await.unwrap();
    }
    let lease = async |timeout: &str| {
        let request = format!("POST {LEASES}?count=99&timeout={timeout}");
        leader.send(&request, "", "k").await
    };
    lease("100ms").await;

    let (retry, ()) = tokio::join!(lease("60s"), async {
        // This read times out, so the retry has arrived before the first attempt can commit.
        leader
            .send("GET /v1/sequences/p?timeout=100ms", "", "")
            .await;
        for id in &followers {
            nodes.thaw(*id).unwrap();
        }
    });

    assert_eq!(
        retry.status,
        lease("60s").await.status,
        "I4: {}",
        retry.text
    );
}

#[tokio::test]
async fn concurrent_keyed_leases_share_the_last_window() {
    let cluster = SecuredCluster::start(ClusterSize::One).await;
    let node = &cluster.leader;
    for round in 0..10 {
        node.create(&format!("s{round}"), r#"{"cache":100,"max_value":100}"#)
            .await;
        let request = format!("POST /v1/sequences/s{round}/leases?count=60&timeout=60s");

        let (a, b) = tokio::join!(node.send(&request, "", "a"), node.send(&request, "", "b"));

        let mut statuses = [a.status, b.status];
        statuses.sort_unstable();
        assert_eq!(statuses, [201, 409], "{} {}", a.text, b.text);
        let winner = if a.status == 201 { "a" } else { "b" };
        assert_eq!(node.send(&request, "", winner).await.json()["last"], 60);
    }
}

#[tokio::test]
async fn concurrent_keyed_leases_are_served_from_any_cache_size() {
    for cache in [1, 1_000_000] {
        let cluster = SecuredCluster::start(ClusterSize::One).await;
        cluster
            .leader
            .create("p", &json!({"cache": cache}).to_string())
            .await;
        let mut leases = JoinSet::new();
        for number in 0..100 {
            let node = cluster.leader.clone();
            let key = if number % 2 == 0 {
                format!("k{number}")
            } else {
                String::new()
            };
            leases.spawn(async move { node.next(&key).await });
        }

        let mut values = leases.join_all().await;

        values.sort_unstable();
        values.dedup();
        assert_eq!(values.len(), 100, "I1");
        assert!(values[99] < 10_000, "cache {cache}: {values:?}");
    }
}

/// Returns the binary with clocks that run 50 times slower, so that a key stays recent for longer
/// than the test takes.
fn with_slow_clock() -> Program {
    let folders = std::fs::read_dir("/usr/lib").unwrap();
    let folders = folders.map(|entry| entry.unwrap().path());
    let mut libraries = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
    let library = libraries.find(|library| library.exists());
    let preload = format!(
        "LD_PRELOAD={}",
        library.expect("libfaketime is installed").display()
    );
    program_under(&[&preload, "FAKETIME=+0 x0.02", "HIGHWATER_HEARTBEAT_MS=10"])
}

#[tokio::test]
#[ignore = "needs libfaketime: run scripts/test-release"]
async fn token_that_floods_idempotency_keys_is_limited_and_others_are_served() {
    const RANGES: usize = 250;
    const SHARE: usize = 800_000;
    let cluster = SecuredCluster::start_with(ClusterSize::One, with_slow_clock()).await;
    let admin = &cluster.leader;
    admin.create("p", "").await;
    let flooder = admin.worker("flooder", json!({})).await;
    let other = admin.worker("other", json!({})).await;
    let body = Value::from(vec![json!({"sequence": "p"}); RANGES]).to_string();
    let lease = async |caller: &Caller, key: &str| caller.send("POST /v1/leases", &body, key).await;
    for number in 0..SHARE / RANGES {
        let answer = lease(&flooder, &format!("k{number}")).await;
        assert_eq!(answer.status, 201, "{number}: {}", answer.text);
    }

    let rejected = lease(&flooder, "new").await;

    assert_eq!((rejected.status, &*rejected.field("code")), (429, "quota"));
    assert!(rejected.headers.contains_key("retry-after"));
    let retried = lease(&flooder, "k0").await;
    assert_eq!(retried.headers["idempotency-replayed"], "true");
    for (caller, key) in [(&flooder, ""), (&other, "new"), (admin, "new")] {
        assert_eq!(lease(caller, key).await.status, 201);
    }
}
