//! Tests of token authentication and authorization. They send every insufficient credential to
//! every route through a follower, and create, rotate and revoke tokens in a running cluster.

use std::path::PathBuf;

use highwater::chaos::{ClusterSize, Connection, FlowFault, LocalCluster};
use highwater::{RangeCount, TokenSecret};
use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};

use super::tls::write_secret;
use crate::support::backup::run_restore;
use crate::support::cli::{CliOutput, highwater};
use crate::support::client::client_builder;
use crate::support::cluster::{
    FAST_ELECTIONS, HttpResponse, WAIT_TIMEOUT, bootstrap, program, send,
};
use crate::support::convergence::{ConvergedState, wait_until_converged};
use crate::support::examples::{assert_prints, console_examples};
use crate::support::manual::read_page;
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until, wait_until_ready, with_args,
};
use crate::support::process::http_client;

/// Every route: its required permission, method, path template and a request body.
/// `route_permissions_match_expected_table` fails if a route is missing here or requires a
/// different permission.
const ROUTES: [(&str, &str, &str, &str); 36] = [
    ("ReadSequence", "GET", "/v1/sequences/{name}", ""),
    ("Admin", "PUT", "/v1/sequences/{name}", ""),
    (
        "Admin",
        "PATCH",
        "/v1/sequences/{name}",
        r#"{"max_lease":7}"#,
    ),
    ("Admin", "DELETE", "/v1/sequences/{name}", ""),
    ("Read", "GET", "/v1/sequences", ""),
    (
        "Admin",
        "POST",
        "/v1/sequences",
        r#"[{"sequence":"p","at_least":9}]"#,
    ),
    ("Leases", "POST", "/v1/leases", r#"[{"sequence":"p"}]"#),
    ("Lease", "POST", "/v1/sequences/{name}/leases", ""),
    (
        "Admin",
        "POST",
        "/v1/sequences/{name}/advance",
        r#"{"to":9}"#,
    ),
    (
        "Admin",
        "POST",
        "/v1/purges",
        r#"{"prefix":"p","before":"p1"}"#,
    ),
    ("Backup", "GET", "/v1/backup", ""),
    ("Token", "GET", "/v1/cluster", ""),
    ("Admin", "POST", "/v1/cluster/transfer-leader", ""),
    ("Admin", "POST", "/v1/cluster/force-quorum", ""),
    ("Admin", "POST", "/v1/cluster/finish-restore", ""),
    ("Token", "GET", "/v1/cluster/members", ""),
    (
        "Admin",
        "POST",
        "/v1/cluster/members",
        r#"{"incarnation":"00000000000000000000000000000009","api":"a:1","peer":"b:2"}"#,
    ),
    ("Admin", "DELETE", "/v1/cluster/members/{id}", ""),
    ("Admin", "POST", "/v1/cluster/members/{id}/promote", ""),
    ("Admin", "POST", "/v1/cluster/members/{id}/demote", ""),
    (
        "Admin",
        "POST",
        "/v1/cluster/members/{id}/replace",
        r#"{"with":1}"#,
    ),
    ("Admin", "GET", "/v1/tokens", ""),
    ("Admin", "GET", "/v1/tokens/{name}", ""),
    (
        "Admin",
        "PUT",
        "/v1/tokens/{name}",
        r#"{"hash":"","scopes":["admin"]}"#,
    ),
    ("Admin", "DELETE", "/v1/tokens/{name}", ""),
    ("Admin", "GET", "/v1/tokens/{name}/sequence-limit", ""),
    (
        "Admin",
        "PUT",
        "/v1/tokens/{name}/sequence-limit",
        r#"{"limit":1}"#,
    ),
    ("Nothing", "GET", "/livez", ""),
    ("Nothing", "GET", "/readyz", ""),
    ("Nothing", "GET", "/healthz", ""),
    ("Read", "GET", "/metrics", ""),
    ("Read", "GET", "/v1/events", ""),
    ("Read", "GET", "/v1/cluster/history", ""),
    ("Page", "GET", "/", ""),
    ("Page", "GET", "/page/{file}", ""),
    ("Token", "GET", "/openapi.json", ""),
];

/// Three nodes that require tokens, and the admin token.
struct AuthCluster {
    cluster: LocalCluster,
    directory: tempfile::TempDir,
    admin: String,
}

impl AuthCluster {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = LocalCluster::create(directory.path(), ClusterSize::Three, program());
        Self::start_from(directory, cluster.unwrap()).await
    }

    /// Forms the cluster while node 3 supports only feature level 1, and restarts that node with `level_max`.
    async fn start_upgraded(level_max: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("admin.token");
        let start_node_3 = |cluster: &mut LocalCluster, level: &str| {
            let file = file.to_str().unwrap();
            cluster.serve_with(&["--admin-token-file", file, "--feature-level-max", level]);
            cluster.start(&[3]).unwrap();
        };
        let mut cluster =
            LocalCluster::create(directory.path(), ClusterSize::Three, program()).unwrap();
        start_node_3(&mut cluster, "1");
        let mut guarded = Self::start_from(directory, cluster).await;
        guarded.cluster.kill(&[3]).await.unwrap();
        start_node_3(&mut guarded.cluster, level_max);
        guarded.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        guarded
    }

    async fn start_from(directory: tempfile::TempDir, mut cluster: LocalCluster) -> Self {
        let file = directory.path().join("admin.token");
        cluster.serve_with(&["--admin-token-file", file.to_str().unwrap()]);
        bootstrap(&mut cluster).await;
        let admin = std::fs::read_to_string(&file).unwrap().trim().to_owned();
        cluster.show_token(&admin.parse().unwrap()).unwrap();
        let guarded = Self {
            cluster,
            directory,
            admin,
        };
        let made = guarded.admin_request(0, "PUT", "/v1/sequences/p", "").await;
        assert_eq!(made.status, 201, "{}", made.text);
        guarded
    }

    /// Sends a request to a node with the admin token.
    async fn admin_request(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> HttpResponse {
        let url = format!("{}{path}", self.cluster.urls()[node]);
        send_with_token(&url, method, body, &self.admin).await
    }

    /// Creates a token and returns its secret.
    async fn create_token(&self, name: &str, scopes: &[&str], expires: Option<u64>) -> String {
        let secret = TokenSecret::generate();
        let body = json!({"hash": hash(&secret), "scopes": scopes, "expires_in_seconds": expires});
        let path = format!("/v1/tokens/{name}");
        let made = self.admin_request(0, "PUT", &path, &body.to_string()).await;
        assert_eq!(made.status, 200, "{}", made.text);
        assert_eq!(made.json()["unconfirmed"], Value::Null);
        secret.reveal().to_owned()
    }

    async fn revoke(&self, node: usize, name: &str) -> HttpResponse {
        let revoked = self
            .admin_request(node, "DELETE", &format!("/v1/tokens/{name}"), "")
            .await;
        assert_eq!(revoked.status, 200, "{}", revoked.text);
        revoked
    }

    /// Returns the zero-based indexes of a follower and of the leader.
    async fn follower_and_leader(&mut self) -> (usize, usize) {
        let leader = self.cluster.leader(WAIT_TIMEOUT).await.unwrap();
        let leader = usize::try_from(leader - 1).unwrap();
        ((leader + 1) % 3, leader)
    }

    async fn level(&self) -> Value {
        self.admin_request(0, "GET", "/v1/cluster", "").await.json()["feature_level"].clone()
    }

    async fn wait_for_convergence(&self) -> ConvergedState {
        let status = || async {
            let response = self.admin_request(0, "GET", "/v1/cluster", "").await;
            serde_json::from_value(response.json()).unwrap()
        };
        wait_until_converged(WAIT_TIMEOUT, status).await
    }
}

fn hash(secret: &TokenSecret) -> String {
    blake3::hash(secret.reveal().as_bytes()).to_string()
}

async fn send_with_token(url: &str, method: &str, body: &str, token: &str) -> HttpResponse {
    let header = format!("Authorization: Bearer {token}");
    send(method, url, body, &[&header]).await
}

/// Parses the permission, method and path of each route from the router's source.
fn routes_in_source() -> Vec<(String, String, String)> {
    let source = include_str!("../../../crates/server/src/frontend/http/routes.rs");
    let rows = source.lines().map(str::trim);
    let rows = rows.filter_map(|line| line.strip_prefix("route(Permission::"));
    let parts = rows.map(|row| {
        let parts: Vec<&str> = row.split(", ").collect();
        let path = parts[2].trim_matches('"').to_owned();
        (parts[0].to_owned(), parts[1].to_owned(), path)
    });
    parts.collect()
}

#[test]
fn route_permissions_match_expected_table() {
    let expected =
        ROUTES.map(|(need, method, path, _)| (need.to_owned(), method.to_owned(), path.to_owned()));

    assert_eq!(routes_in_source(), expected);
    let source = include_str!("../../../crates/server/src/frontend/http/routes.rs");
    assert_eq!(
        source.matches(".route(").count(),
        1,
        "all routes must be registered in one place"
    );
}

/// Returns `Authorization` headers that must not authenticate: missing, malformed, unknown, revoked
/// and expired. Each comes with the expected error detail.
fn unauthenticated(admin: &str, revoked: &str, expired: &str) -> [(String, &'static str); 11] {
    let missing = "this node requires authentication, and the request has no token";
    let malformed =
        "the request must have exactly one Authorization header, of the form `Bearer TOKEN`";
    let invalid = "the token is unknown, expired or revoked";
    let bearer = |token: &str| format!("Authorization: Bearer {token}");
    let cut = &admin[..52];
    [
        (String::new(), missing),
        ("Authorization: ".to_owned(), malformed),
        (bearer(""), malformed),
        (bearer("hwt_"), invalid),
        (bearer(cut), invalid),
        (bearer(&format!("{cut}x{cut}")), invalid),
        (format!("Authorization: Basic {admin}"), malformed),
        (format!("Authorization: {admin}"), malformed),
        (bearer(TokenSecret::generate().reveal()), invalid),
        (bearer(revoked), invalid),
        (bearer(expired), invalid),
    ]
}

#[tokio::test]
async fn every_route_rejects_insufficient_credentials() {
    let mut guarded = AuthCluster::start().await;
    let (follower, _) = guarded.follower_and_leader().await;
    let url = guarded.cluster.urls().remove(follower);
    let expired = guarded.create_token("expired", &["admin"], Some(0)).await;
    let revoked = guarded.create_token("revoked", &["admin"], None).await;
    guarded.revoke(0, "revoked").await;
    let narrow = guarded
        .create_token("narrow", &["lease:other*"], None)
        .await;
    let reads = guarded.create_token("reads", &["read"], None).await;
    let bearer = |token: &str| format!("Authorization: Bearer {token}");
    let unauthenticated = unauthenticated(&guarded.admin, &revoked, &expired);
    let before = guarded.wait_for_convergence().await;

    for (need, method, path, body) in ROUTES {
        let path = path.replace("{name}", "p").replace("{id}", "2");
        let path = path.replace("{file}", "status.js");
        let ask = async |header: &str| {
            let headers: Vec<&str> = Some(header)
                .filter(|header| !header.is_empty())
                .into_iter()
                .collect();
            send(method, &format!("{url}{path}"), body, &headers).await
        };
        for (header, text) in &unauthenticated {
            let answer = ask(header).await;
            if need == "Nothing" || need == "Page" {
                assert_eq!(answer.status, 200, "{path}");
                continue;
            }
            let what = format!("{method} {path} {header}: {}", answer.text);
            assert_eq!(answer.status, 401, "{what}");
            assert_eq!(answer.headers["www-authenticate"], "Bearer", "{what}");
            let reported = ["code", "outcome", "detail"].map(|field| answer.field(field));
            assert_eq!(
                reported,
                ["unauthenticated", "not_applied", *text],
                "{what}"
            );
        }
        let (token, scope) = match need {
            "Admin" => (&reads, "admin"),
            "Backup" => (&reads, "backup"),
            "Lease" | "Leases" => (&reads, "lease:p"),
            "ReadSequence" => (&narrow, "lease:p"),
            "Read" => (&narrow, "read"),
            _ => continue,
        };
        let answer = ask(&bearer(token)).await;
        assert_eq!(answer.status, 403, "{method} {path}: {}", answer.text);
        let detail = answer.field("detail");
        assert!(
            detail.ends_with(&format!("does not have the required scope {scope}")),
            "{detail}"
        );
    }
    for (method, path) in [
        ("POST", "/"),
        ("GET", "/v1/nothing"),
        ("POST", "/livez"),
        ("PUT", "/v1/leases"),
    ] {
        let answer = send(method, &format!("{url}{path}"), "", &[]).await;
        assert_eq!(answer.status, 401, "{method} {path}");
    }

    assert_eq!(guarded.wait_for_convergence().await, before, "I5");
}

#[tokio::test]
async fn backup_token_takes_a_backup_and_is_denied_every_other_scope() {
    let mut guarded = AuthCluster::start().await;
    let (follower, _) = guarded.follower_and_leader().await;
    let url = guarded.cluster.urls().remove(follower);
    let root = guarded.directory.path().to_owned();
    let path = |name: &str| root.join(name).display().to_string();
    let run = |token: &str, command: &[&str]| {
        let output = highwater(&[command, &["--url", &url, "--token-file", &path(token)]].concat());
        assert_eq!(output.exit, 0, "{command:?}: {}", output.err);
        output.out
    };
    let file = path("b.token");
    run(
        "admin.token",
        &["token", "create", "b", "--scope", "backup", "--out", &file],
    );

    let summary = run("b.token", &["backup", &path("backup")]);

    assert!(summary.contains("1 sequence of cluster"), "{summary}");
    let listed = run("admin.token", &["token", "list", "--json"]);
    assert!(listed.contains(r#""scopes":["backup"]"#), "{listed}");
    let token = std::fs::read_to_string(&file).unwrap();
    for (need, method, path, body) in ROUTES {
        if ["Nothing", "Page", "Token", "Backup"].contains(&need) {
            continue;
        }
        let path = path.replace("{name}", "p").replace("{id}", "2");
        let response = send_with_token(&format!("{url}{path}"), method, body, token.trim()).await;
        assert_eq!(response.status, 403, "{method} {path}: {}", response.text);
    }

    // The restored node reads the scope from its snapshot.
    guarded.cluster.kill(&[1, 2, 3]).await.unwrap();
    let data = root.join("restored");
    let restored = run_restore(&root.join("backup"), &data, &["--no-advance"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);
    let _node = Node::start(&root.join("restored.log"), serve_args(&data));
    let url = wait_until_ready(&data).await;
    for (path, status) in [("/v1/backup", 200), ("/v1/sequences/p", 403)] {
        let response = send_with_token(&format!("{url}{path}"), "GET", "", token.trim()).await;
        assert_eq!(response.status, status, "{path}");
    }
}

#[tokio::test]
async fn member_at_level_3_blocks_backup_tokens_and_widening() {
    let guarded = AuthCluster::start_upgraded("3").await;
    let before = guarded.wait_for_convergence().await;
    let token = json!({"hash": hash(&TokenSecret::generate()), "scopes": ["read", "backup"]});
    let token = token.to_string();
    let requests = [
        ("PUT", "/v1/tokens/b", token.as_str()),
        (
            "PATCH",
            "/v1/sequences/p?allow_string_ids=true",
            r#"{"column":"int8"}"#,
        ),
    ];

    for node in 0..3 {
        for (method, path, body) in requests {
            let rejected = guarded.admin_request(node, method, path, body).await;
            assert_eq!(
                ["code", "outcome", "detail"].map(|field| rejected.field(field)),
                [
                    "upgrade_unfinished",
                    "not_applied",
                    "feature level 4 is required, but node 3 supports only up to level 3"
                ],
            );
        }
    }

    assert_eq!(guarded.wait_for_convergence().await.hash, before.hash, "I5");
    assert_eq!(guarded.level().await, 1);
}

#[tokio::test]
async fn backup_token_raises_the_level() {
    let guarded = AuthCluster::start_upgraded("4").await;
    guarded.create_token("b", &["read"], None).await;
    assert_eq!(guarded.level().await, 2);

    guarded.create_token("other", &["backup"], None).await;

    assert_eq!(guarded.level().await, 4);
}

#[tokio::test]
async fn new_token_is_valid_for_its_scopes_on_every_node() {
    let guarded = AuthCluster::start().await;
    let urls = guarded.cluster.urls();

    for round in 0..10 {
        let name = format!("w{round}");
        let token = guarded.create_token(&name, &["lease:p*"], None).await;
        for url in &urls {
            let ask = async |method, path, body| {
                send_with_token(&format!("{url}{path}"), method, body, &token)
                    .await
                    .status
            };
            assert_eq!(ask("POST", "/v1/sequences/p/leases", "").await, 201);
            assert_eq!(
                ask("POST", "/v1/leases", r#"[{"sequence":"p"}]"#).await,
                201
            );
            assert_eq!(ask("GET", "/v1/sequences/p", "").await, 200);
            assert_eq!(ask("GET", "/v1/cluster/members", "").await, 200);
            assert_eq!(ask("POST", "/v1/sequences/q/leases", "").await, 403);
            assert_eq!(ask("GET", "/v1/sequences/q", "").await, 403);
            let both = r#"[{"sequence":"p"},{"sequence":"q"}]"#;
            assert_eq!(ask("POST", "/v1/leases", both).await, 403);
        }
    }
}

#[tokio::test]
async fn acknowledged_revocation_applies_on_every_node() {
    let mut guarded = AuthCluster::start().await;
    let urls = guarded.cluster.urls();
    let cached = guarded
        .admin_request(0, "PUT", "/v1/sequences/p.cached", r#"{"cache":1000}"#)
        .await;
    assert_eq!(cached.status, 201, "{}", cached.text);
    let (follower, leader) = guarded.follower_and_leader().await;

    for round in 0..20 {
        let name = format!("w{round}");
        let token = guarded
            .create_token(&name, &["lease:p*", "read"], None)
            .await;
        let leases = format!("{}/v1/sequences/p/leases", urls[follower]);
        assert_eq!(
            send_with_token(&leases, "POST", "", &token).await.status,
            201
        );

        guarded.revoke(leader, &name).await;

        for (method, path) in [
            ("GET", "/v1/sequences/p?consistency=local"),
            ("GET", "/metrics"),
            ("POST", "/v1/sequences/p/leases"),
            ("POST", "/v1/sequences/p.cached/leases"),
        ] {
            for node in [follower, 3 - follower - leader, leader] {
                let url = format!("{}{path}", urls[node]);
                let answer = send_with_token(&url, method, "", &token).await;
                assert_eq!(answer.status, 401, "round {round}, {path}: {}", answer.text);
            }
        }
    }
}

#[tokio::test]
async fn revocation_waits_for_lagging_node() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let size = ClusterSize::Three;
    let cluster = LocalCluster::create_with_network(path, size, program()).await;
    let mut guarded = AuthCluster::start_from(directory, cluster.unwrap()).await;
    let (late, leader) = guarded.follower_and_leader().await;
    let urls = guarded.cluster.urls();
    let network = guarded.cluster.network().unwrap();
    let mut round = 0;

    // On a busy machine, the lagging node may miss the revocation's timeout and be reported as
    // unconfirmed. The test then retries.
    wait_until("a revocation waits for the lagging node", async || {
        round += 1;
        let name = format!("w{round}");
        let secret = TokenSecret::generate();
        let body = json!({"hash": hash(&secret), "scopes": ["read"]}).to_string();
        let path = format!("/v1/tokens/{name}");
        assert_eq!(
            guarded
                .admin_request(leader, "PUT", &path, &body)
                .await
                .status,
            200
        );
        let status = async |node: usize| {
            let local = format!("{}/v1/sequences/p?consistency=local", urls[node]);
            send_with_token(&local, "GET", "", secret.reveal())
                .await
                .status
        };
        wait_until("the node accepts the token", async || {
            status(late).await == 200
        })
        .await;
        network.set_to(u64::try_from(late + 1).unwrap(), FlowFault::Hold);
        let revoked = async {
            let revoked = guarded.revoke(leader, &name).await;
            (revoked.json()["unconfirmed"].is_null(), status(late).await)
        };
        let heals = async {
            wait_until("the token is revoked", async || status(leader).await == 401).await;
            // If the revocation did not wait for the lagging node, it returns during this loop, and
            // the assertion below fails.
            for _ in 0..10 {
                assert_eq!(status(late).await, 200, "the node must still be lagging");
            }
            network.heal();
        };
        let ((is_confirmed, status), ()) = tokio::join!(revoked, heals);
        assert!(
            !is_confirmed || status == 401,
            "a confirmed revocation must apply on the lagging node"
        );
        is_confirmed
    })
    .await;
}

// A partitioned node's tokens are stale. The leader, which it needs for a lease or a linearizable
// read, knows of the revocation.
#[tokio::test]
async fn partitioned_node_grants_nothing_to_revoked_token() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let size = ClusterSize::Three;
    let cluster = LocalCluster::create_with_network(path, size, program()).await;
    let mut guarded = AuthCluster::start_from(directory, cluster.unwrap()).await;
    let token = guarded.create_token("w", &["admin"], None).await;
    let (follower, leader) = guarded.follower_and_leader().await;
    let url = guarded.cluster.urls().remove(follower);
    let id = u64::try_from(follower + 1).unwrap();
    let lease = format!("{url}/v1/sequences/p/leases?timeout=60s");
    let local = format!("{url}/v1/sequences/p?consistency=local");
    let advance = format!("{url}/v1/sequences/p/advance?timeout=60s");
    let read = format!("{url}/v1/sequences/p?timeout=60s");
    let others: Vec<u64> = (1..=3).filter(|other| *other != id).collect();
    let network = guarded.cluster.network().unwrap();
    network.split(&[&[id], &others]);

    let revoked = guarded.revoke(leader, "w").await;
    let before = send_with_token(&local, "GET", "", &token).await;
    let heals = async {
        // After these round trips, the other requests have been sent and are waiting.
        for _ in 0..10 {
            send_with_token(&local, "GET", "", &token).await;
        }
        network.heal();
    };
    let (leased, advanced, shown, ()) = tokio::join!(
        send_with_token(&lease, "POST", "", &token),
        send_with_token(&advance, "POST", r#"{"to":99}"#, &token),
        send_with_token(&read, "GET", "", &token),
        heals,
    );

    assert_eq!(revoked.json()["unconfirmed"], json!([id]));
    assert_eq!(before.status, 200, "a partitioned node has stale tokens");
    for answer in [leased, advanced, shown] {
        assert_eq!(answer.status, 401, "{}", answer.text);
    }
    let high = guarded
        .admin_request(leader, "GET", "/v1/sequences/p", "")
        .await;
    assert_eq!(high.json()["high"], Value::Null);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn tokens_survive_crashes_and_reach_node_behind_purged_log() {
    let mut guarded = AuthCluster::start().await;
    let file = guarded.directory.path().join("admin.token");
    let settings = [
        "--admin-token-file",
        file.to_str().unwrap(),
        "--snapshot-entries",
        "100",
    ];
    guarded.cluster.serve_with(&settings);
    // The first token needs all nodes to be up, because each must support the feature level for
    // tokens.
    let first = guarded.create_token("first", &["lease:p"], None).await;
    let (follower, _) = guarded.follower_and_leader().await;
    let id = u64::try_from(follower + 1).unwrap();
    guarded.cluster.kill(&guarded.cluster.ids()).await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|other| *other != id).collect();
    guarded.cluster.start(&others).unwrap();
    let other = usize::try_from(others[0] - 1).unwrap();
    wait_until_node_ready(&guarded, other).await;

    // Write more entries than the leader retains for an absent follower.
    let secret = TokenSecret::generate();
    let body = json!({"hash": hash(&secret), "scopes": ["lease:p"]}).to_string();
    let made = guarded
        .admin_request(other, "PUT", "/v1/tokens/w", &body)
        .await;
    assert_eq!(
        (made.status, &made.json()["unconfirmed"]),
        (200, &json!([id]))
    );
    for _ in 0..400 {
        let leased = guarded
            .admin_request(other, "POST", "/v1/sequences/p/leases", "")
            .await;
        assert_eq!(leased.status, 201, "{}", leased.text);
    }
    guarded.cluster.start(&[id]).unwrap();
    guarded.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    guarded.wait_for_convergence().await;
    let log = std::fs::read_to_string(guarded.directory.path().join(format!("node-{id}.log")));
    assert!(log.unwrap().contains("snapshot received"));
    guarded.cluster.kill(&guarded.cluster.ids()).await.unwrap();
    guarded
        .cluster
        .serve_with(&[&settings[..], &[FAST_ELECTIONS]].concat());
    guarded.cluster.start_all().unwrap();
    guarded.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

    for url in guarded.cluster.urls() {
        let url = format!("{url}/v1/sequences/p/leases");
        for token in [&first, secret.reveal()] {
            let leased = send_with_token(&url, "POST", "", token).await;
            assert_eq!(leased.status, 201, "{}", leased.text);
        }
    }
}

/// Waits until one node is ready, while others may be down.
async fn wait_until_node_ready(guarded: &AuthCluster, node: usize) {
    let url = format!("{}/readyz", guarded.cluster.urls()[node]);
    wait_until("the node is ready", async || {
        let answer = http_client().get(&url).send().await;
        answer.is_ok_and(|answer| answer.status() == 200)
    })
    .await;
}

#[tokio::test]
async fn idempotency_keys_are_per_token_and_survive_rotation() {
    let guarded = AuthCluster::start().await;
    let first = guarded.create_token("first", &["lease:*"], None).await;
    let second = guarded.create_token("second", &["lease:*"], None).await;
    let url = format!("{}/v1/sequences/p/leases", guarded.cluster.urls()[1]);
    let lease = async |token: &str| {
        let bearer = format!("Authorization: Bearer {token}");
        let answer = send("POST", &url, "", &["Idempotency-Key: k", &bearer]).await;
        answer.json()["first"].clone()
    };
    assert_eq!([lease(&first).await, lease(&second).await], [1, 2]);

    let secret = TokenSecret::generate();
    let body = json!({"hash": hash(&secret), "overlap_seconds": 60}).to_string();
    let rotated = guarded
        .admin_request(0, "PUT", "/v1/tokens/first", &body)
        .await;

    assert_eq!(rotated.status, 200, "{}", rotated.text);
    assert_eq!(lease(secret.reveal()).await, 1);
    assert_eq!(lease(&first).await, 1);
}

#[tokio::test]
async fn first_token_enables_authentication_permanently() {
    let mut bare = AuthCluster::start().await;
    // Restart node 3 without `--admin-token-file`.
    bare.cluster.serve_with(&[]);
    bare.cluster.kill(&[3]).await.unwrap();
    bare.cluster.start(&[3]).unwrap();
    bare.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let lease = format!("{}/v1/sequences/p/leases", bare.cluster.urls()[2]);
    let open = send("POST", &lease, "", &[]).await;
    let secret = TokenSecret::generate();
    let body = json!({"hash": hash(&secret), "scopes": ["admin"]}).to_string();
    let token = format!("{}/v1/tokens/w", bare.cluster.urls()[2]);
    let anonymous = send("PUT", &token, &body, &[]).await;

    bare.create_token("w", &["lease:*"], None).await;
    let asked_for = send("POST", &lease, "", &[]).await;
    bare.revoke(0, "w").await;
    let still = send("POST", &lease, "", &[]).await;

    assert_eq!(open.status, 201);
    assert_eq!(
        (anonymous.status, anonymous.field("code").as_str()),
        (403, "denied")
    );
    assert_eq!([asked_for.status, still.status], [401; 2]);
}

// After a crash, the token is only in the part of the log that the node must commit again.
#[tokio::test]
async fn restarting_node_without_admin_token_file_serves_only_probes_anonymously() {
    let mut bare = AuthCluster::start().await;
    bare.create_token("w", &["lease:*"], None).await;
    bare.wait_for_convergence().await;
    bare.cluster.kill(&[1, 2, 3]).await.unwrap();
    bare.cluster.serve_with(&[FAST_ELECTIONS]);
    let url = bare.cluster.urls().remove(0);
    let status = async |path: &str| {
        let mut connection = Connection::open(&url).await.ok()?;
        let head = connection.ask("GET", path, "").await;
        Some(head.unwrap().status)
    };

    bare.cluster.start(&[1, 2]).unwrap();

    wait_until("the node has recovered", async || {
        for path in ["/v1/cluster", "/v1/cluster/members", "/metrics"] {
            let status = status(path).await;
            assert!(
                matches!(status, None | Some(401 | 503)),
                "{path}: {status:?}"
            );
        }
        status("/readyz").await == Some(200)
    })
    .await;
    assert_eq!(status("/metrics").await, Some(401));
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_under_load_causes_no_client_errors() {
    let guarded = AuthCluster::start().await;
    let file = guarded.directory.path().join("worker.token");
    let admin = guarded.directory.path().join("admin.token");
    let urls = guarded.cluster.urls().join(",");
    let file_text = file.to_str().unwrap();
    let admin = admin.to_str().unwrap();
    let token = async |words: &[&str]| {
        let mut arguments = vec!["token"];
        arguments.extend(words);
        arguments.extend(["--out", file_text, "--url", &urls, "--token-file", admin]);
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let run = tokio::task::spawn_blocking(move || {
            highwater(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
        });
        let CliOutput { exit, out, err } = run.await.unwrap();
        assert_eq!((exit, err.as_str()), (0, ""), "{out}");
        assert!(!out.contains("hwt_"), "{out}");
    };
    token(&["create", "worker", "--scope", "lease:p"]).await;
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut workers = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let builder = client_builder(guarded.cluster.urls());
        let builder = builder.spread(highwater::client::Spread::RoundRobin);
        let client = builder.token_file(&file).build().unwrap();
        let stopped = stopped.clone();
        workers.spawn(async move {
            let name = "p".parse().unwrap();
            let mut leases = 0;
            while !*stopped.borrow() {
                client.lease(&name, RangeCount::ONE).await.unwrap();
                leases += 1;
            }
            leases
        });
    }

    for _ in 0..5 {
        let old = std::fs::read_to_string(&file).unwrap();
        token(&["rotate", "worker", "--overlap", "1s"]).await;
        // Once the old token is rejected, the workers must have reloaded their token file.
        wait_until_rejected(&guarded, old.trim()).await;
    }
    stop.send(true).unwrap();

    let leases = workers.join_all().await;
    assert!(leases.iter().all(|leases| *leases > 10), "{leases:?}");
}

#[tokio::test]
async fn rotation_ends_an_earlier_overlap_only_with_force() {
    let guarded = AuthCluster::start().await;
    let admin = guarded.directory.path().join("admin.token");
    let urls = guarded.cluster.urls().join(",");
    let members = format!("{}/v1/cluster/members", guarded.cluster.urls()[0]);
    let connect = ["--url", &urls, "--token-file", admin.to_str().unwrap()];

    // Columns: the token, the options of its rotations, the exit code of the last one, and whether
    // the first secret stays valid.
    for (name, rotations, exit, is_valid) in [
        ("once", &["1d"][..], 0, true),
        ("once-with-force", &["1d --force"], 0, true),
        ("after-an-overlap", &["0s", "1d"], 0, false),
        ("during-an-overlap", &["1d", "1d"], 2, true),
        ("without-a-new-overlap", &["1d", "0s"], 2, true),
        ("forced", &["1d", "1d --force"], 0, false),
    ] {
        let first = guarded.create_token(name, &["read"], None).await;
        let rotate = |options: &&str| {
            let words = format!("token rotate {name} --overlap {options}");
            highwater(&words.split(' ').chain(connect).collect::<Vec<_>>())
        };

        let outputs: Vec<_> = rotations.iter().map(rotate).collect();

        let last = outputs.last().unwrap();
        assert_eq!(last.exit, exit, "{name}: {}", last.err);
        assert_eq!(last.err.contains("add --force"), exit != 0, "{name}");
        assert_eq!(last.out.is_empty(), exit != 0, "{name}");
        let newest = outputs.iter().rfind(|output| output.exit == 0).unwrap();
        let status = async |secret| send_with_token(&members, "GET", "", secret).await.status;
        assert_eq!(status(&first).await == 200, is_valid, "{name}");
        assert_eq!(status(newest.out.trim()).await, 200, "{name}");
    }
}

#[test]
fn rotation_changes_nothing_if_the_token_cannot_be_read() {
    let directory = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());

    for (file, exit) in [("missing/w.token", 2), ("w.token", 8)] {
        let out = directory.path().join(file);
        let flags = ["--out", out.to_str().unwrap(), "--url", &url];

        let rotated =
            highwater(&[&["token", "rotate", "w", "--timeout", "1s"], &flags[..]].concat());

        assert_eq!(rotated.exit, exit, "{}", rotated.err);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

async fn wait_until_rejected(guarded: &AuthCluster, token: &str) {
    let url = format!("{}/v1/cluster/members", guarded.cluster.urls()[0]);
    let is_rejected = async || send_with_token(&url, "GET", "", token).await.status == 401;
    wait_until("the token has expired", is_rejected).await;
}

#[tokio::test]
async fn secret_is_printed_once_and_never_stored() {
    let guarded = AuthCluster::start().await;
    let admin: PathBuf = guarded.directory.path().join("admin.token");
    let urls = guarded.cluster.urls().join(",");
    let connect = ["--url", &urls, "--token-file", admin.to_str().unwrap()];
    let run = |words: &[&str]| highwater(&[words, &connect[..]].concat());

    let made = run(&["token", "create", "w", "--scope", "lease:p"]);
    let secret = made.out.trim().to_owned();
    let shown = run(&["token", "show", "w", "--json"]);
    let rotated = run(&["token", "rotate", "w", "--json"]);
    let listed = run(&["token", "list"]);
    let again = run(&["token", "create", "w", "--scope", "lease:p"]);
    let revoked = run(&["token", "revoke", "w"]);
    let gone = run(&["token", "revoke", "w"]);

    assert_eq!(made.exit, 0, "{}", made.err);
    assert!(secret.parse::<TokenSecret>().is_ok());
    assert!(
        !made.err.contains("hwt_") && !shown.out.contains("hwt_") && !listed.out.contains("hwt_")
    );
    let second: Value = serde_json::from_str(&rotated.out).unwrap();
    let second = second["token"].as_str().unwrap().to_owned();
    assert!(second != secret && second.parse::<TokenSecret>().is_ok());
    assert_eq!(
        [again.exit, revoked.exit, gone.exit],
        [4, 0, 3],
        "{}",
        again.err
    );
    for secret in [&secret, &second] {
        let search = isolated_command("grep")
            .args(["-rlF", secret])
            .arg(guarded.directory.path())
            .output();
        let found = String::from_utf8(search.unwrap().stdout).unwrap();
        assert_eq!(found, "");
    }
}

#[test]
fn token_generate_works_offline_and_never_overwrites() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("admin.token");
    let generate = ["token", "generate", "--out", path.to_str().unwrap()];

    let made = highwater(&generate);
    let token = std::fs::read_to_string(&path).unwrap();
    let again = highwater(&generate);

    assert_eq!(made.exit, 0, "{}", made.err);
    assert!(token.trim().parse::<TokenSecret>().is_ok());
    assert!(!made.out.contains(token.trim()));
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(again.exit, 2, "{}", again.err);
    assert!(again.err.contains("File exists"), "{}", again.err);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), token);
}

#[tokio::test]
async fn node_starts_once_the_hint_for_an_invalid_admin_token_is_followed() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let file = directory.path().join("admin.token");
    write_secret(&file, &["ab"]);
    let flag = ["--admin-token-file", file.to_str().unwrap()];
    let arguments = with_args(serve_args(&data_dir), &flag);

    let rejected = run_to_exit(highwater_command(&arguments)).await;

    let error = String::from_utf8(rejected.stderr).unwrap();
    assert_eq!(rejected.status.code(), Some(2), "{error}");
    assert!(!error.contains("token create"), "{error}");
    let (_, suggested) = error.split_once("from highwater ").unwrap();
    let mut generate = highwater_command(suggested.lines().next().unwrap().split(' '));
    generate.current_dir(directory.path());
    assert!(run_to_exit(generate).await.status.success());
    std::fs::rename(directory.path().join("new.token"), &file).unwrap();
    let _node = Node::start(&directory.path().join("log"), arguments);
    wait_until_ready(&data_dir).await;
}

#[tokio::test]
async fn security_page_token_examples_print_documented_output() {
    // The rest of the page starts its own nodes and is tested separately.
    let page = read_page("docs/operate/security.md");
    let (page, _) = page.split_once("\n## TLS\n").unwrap();
    let mut printing = console_examples(page).into_iter();
    let directory = tempfile::tempdir().unwrap();
    let (generate, output) = printing.next().unwrap();
    assert_prints(directory.path(), "", &generate, &output);
    let cluster = LocalCluster::create(directory.path(), ClusterSize::Three, program());
    let guarded = AuthCluster::start_from(directory, cluster.unwrap()).await;
    let made = guarded
        .admin_request(0, "PUT", "/v1/sequences/photos", "")
        .await;
    assert_eq!(made.status, 201, "{}", made.text);

    assert!(
        printing.len() >= 4,
        "the page must have at least 4 more commands"
    );
    for (command, output) in printing {
        let urls = guarded.cluster.urls().join(",");
        assert_prints(guarded.directory.path(), &urls, &command, &output);
    }
}

#[tokio::test]
async fn audit_log_has_token_name_but_not_secret() {
    let guard = tempfile::tempdir().unwrap();
    let path = |name: &str| guard.path().join(name).to_str().unwrap().to_owned();
    let admin = path("admin.token");
    let audit = path("audit");
    let data_dir = path("data");
    let more = ["--admin-token-file", &admin, "--audit-log", &audit];
    let arguments = with_args(serve_args(data_dir.as_ref()), &more);
    let node = Node::start(&guard.path().join("log"), arguments);
    let url = wait_until_ready(data_dir.as_ref()).await;
    let admin = std::fs::read_to_string(admin).unwrap().trim().to_owned();
    let secret = TokenSecret::generate();
    let body = json!({"hash": hash(&secret), "scopes": ["read"], "expires_in_seconds": 60});
    let body = body.to_string();

    let made = send_with_token(&format!("{url}/v1/tokens/w"), "PUT", &body, &admin).await;
    let denied =
        send_with_token(&format!("{url}/v1/sequences/p"), "PUT", "", secret.reveal()).await;
    let unauthenticated = send("PUT", &format!("{url}/v1/sequences/p"), "", &[]).await;

    assert_eq!(
        [made.status, denied.status, unauthenticated.status],
        [200, 403, 401]
    );
    assert!(node.terminate().await.success());
    let text = std::fs::read_to_string(audit).unwrap();
    assert!(!text.contains("hwt_"), "{text}");
    let lines = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let reported = lines.filter(|line| line["request"].is_string());
    let reported: Vec<_> = reported
        .map(|line| ["event", "token", "body"].map(|field| line[field].clone()))
        .collect();
    let asked_for = json!({"scopes": ["read"], "expires_in_seconds": 60});
    let expected = [
        [
            "administered".into(),
            "(admin-token-file)".into(),
            asked_for,
        ],
        ["refused".into(), "w".into(), Value::Null],
        ["refused".into(), Value::Null, Value::Null],
    ];
    assert_eq!(reported, expected);
}

#[tokio::test]
async fn last_used_time_propagates_to_other_nodes() {
    let guarded = AuthCluster::start().await;
    let token = guarded.create_token("w", &["lease:p"], None).await;
    let lease = format!("{}/v1/sequences/p/leases", guarded.cluster.urls()[0]);
    let used_at = async |node| {
        let shown = guarded.admin_request(node, "GET", "/v1/tokens/w", "").await;
        shown.json()["last_used_at"].as_u64()
    };
    assert_eq!(used_at(1).await, None);

    assert_eq!(
        send_with_token(&lease, "POST", "", &token).await.status,
        201
    );

    let at_once = used_at(0).await;
    assert!(at_once.is_some());
    wait_until("another node reports the same time", async || {
        used_at(1).await == at_once
    })
    .await;
}

#[tokio::test]
async fn restored_cluster_keeps_tokens() {
    let guarded = AuthCluster::start().await;
    let token = guarded.create_token("w", &["lease:p"], None).await;
    let path = |name: &str| {
        guarded
            .directory
            .path()
            .join(name)
            .to_str()
            .unwrap()
            .to_owned()
    };
    let backup = path("backup");
    let admin = path("admin.token");
    let data_dir = path("restored");
    let urls = guarded.cluster.urls().join(",");
    let saved = highwater(&["backup", &backup, "--url", &urls, "--token-file", &admin]);
    assert_eq!(saved.exit, 0, "{}", saved.err);
    let how = ["--no-advance", "--old-cluster-is-stopped"];
    let restored = highwater(&[&["restore", &backup, "--data-dir", &data_dir], &how[..]].concat());
    assert_eq!(restored.exit, 0, "{}", restored.err);

    // No `--admin-token-file` is given. The tokens come from the restored directory.
    let _node = Node::start(
        &guarded.directory.path().join("log"),
        serve_args(data_dir.as_ref()),
    );
    let url = wait_until_ready(data_dir.as_ref()).await;

    let lease = format!("{url}/v1/sequences/p/leases");
    assert_eq!(
        send_with_token(&lease, "POST", "", &token).await.status,
        201
    );
    assert_eq!(send("POST", &lease, "", &[]).await.status, 401);
}

#[tokio::test]
async fn node_joins_with_shared_admin_token_file() {
    let guarded = AuthCluster::start().await;
    let admin = guarded.directory.path().join("admin.token");
    let data_dir = guarded.directory.path().join("joins");
    let url = &guarded.cluster.urls()[0];
    let more = ["--join", url, "--admin-token-file", admin.to_str().unwrap()];
    let arguments = with_args(serve_args(&data_dir), &more);

    let _node = Node::start(&guarded.directory.path().join("joins.log"), arguments);

    let url = wait_until_ready(&data_dir).await;
    let lease = format!("{url}/v1/sequences/p/leases");
    assert_eq!(
        send_with_token(&lease, "POST", "", &guarded.admin)
            .await
            .status,
        201
    );
}
