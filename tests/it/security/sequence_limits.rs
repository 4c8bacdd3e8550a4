//! Tests that one token cannot fill the table of sequences through auto-create.

use std::ops::Range;

use serde_json::{Value, json};

use crate::support::cli::highwater;
use crate::support::cluster::{HttpResponse, send};
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};

/// One node with auto-create and the tokens `admin`, `a` and `b`.
struct Server {
    directory: tempfile::TempDir,
    node: Option<Node>,
    url: String,
}

impl Server {
    async fn new(options: &[&str]) -> Self {
        let mut server = Self {
            directory: tempfile::tempdir().unwrap(),
            node: None,
            url: String::new(),
        };
        server.restart(options).await;
        for name in ["a", "b"] {
            server.admin(&[
                "token",
                "create",
                name,
                "--scope",
                "lease:*",
                "--out",
                &server.path(name),
            ]);
        }
        server
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    async fn restart(&mut self, options: &[&str]) {
        if let Some(node) = self.node.take() {
            assert!(node.terminate().await.success());
        }
        let data = self.directory.path().join("data");
        let admin = self.path("admin");
        let arguments = with_args(
            serve_args(&data),
            &["--auto-create", "--admin-token-file", &admin],
        );
        self.node = Some(Node::start(
            self.path("log").as_ref(),
            with_args(arguments, options),
        ));
        self.url = wait_until_ready(&data).await;
    }

    fn admin(&self, command: &[&str]) -> String {
        let connect = ["--url", &self.url, "--token-file", &self.path("admin")];
        let output = highwater(&[command, &connect].concat());
        assert_eq!(output.exit, 0, "{command:?}: {}", output.err);
        output.out
    }

    async fn request(&self, token: &str, method: &str, path: &str, body: &str) -> HttpResponse {
        let secret = std::fs::read_to_string(self.path(token)).unwrap();
        let header = format!("Authorization: Bearer {}", secret.trim());
        send(
            method,
            &format!("{}{path}?timeout=30s", self.url),
            body,
            &[&header],
        )
        .await
    }

    /// Leases from the sequences with these numbers as names.
    async fn lease(&self, token: &str, names: Range<u32>) -> HttpResponse {
        let parts: Value = names
            .map(|name| json!({"sequence": name.to_string()}))
            .collect();
        self.request(token, "POST", "/v1/leases", &parts.to_string())
            .await
    }

    async fn level(&self) -> Value {
        self.request("admin", "GET", "/v1/cluster", "").await.json()["feature_level"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_at_its_limit_creates_nothing_until_an_admin_raises_the_limit() {
    let mut server = Server::new(&[]).await;
    server.admin(&["token", "sequence-limit", "a", "3"]);
    assert_eq!(server.lease("a", 0..3).await.status, 201);
    server.restart(&[]).await;

    let rejected = server
        .request("a", "POST", "/v1/sequences/3/leases", "")
        .await;

    assert_eq!(rejected.field("code"), "too_many_sequences");
    assert_eq!(
        rejected.field("detail"),
        "this token may create at most 3 sequences"
    );
    assert_eq!(server.lease("a", 0..3).await.status, 201);
    assert_eq!(server.lease("b", 10..20).await.status, 201);
    assert_eq!(
        server.admin(&["token", "sequence-limit", "a", "4"]),
        "a has created 3 of at most 4 sequences\n"
    );
    assert_eq!(server.lease("a", 3..4).await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_creates_no_name_at_a_level_that_would_not_count_it() {
    let mut server = Server::new(&["--feature-level-max", "2"]).await;
    assert_eq!(server.lease("admin", 0..2).await.status, 201);
    assert_eq!(server.lease("a", 0..2).await.status, 201);

    let rejected = server.lease("a", 1..3).await;

    assert_eq!(rejected.field("code"), "upgrade_unfinished");
    server.restart(&[]).await;
    assert_eq!(server.lease("a", 0..2).await.status, 201);
    assert_eq!(server.level().await, 2);

    assert_eq!(server.lease("a", 0..9).await.status, 201);

    assert_eq!(server.level().await, 3);
    assert_eq!(
        server.admin(&["token", "sequence-limit", "a"]),
        "a has created 7 of at most 100000 sequences\n"
    );
    let path = "/v1/tokens/typo/sequence-limit";
    let typo = server.request("admin", "PUT", path, r#"{"limit":1}"#).await;
    assert_eq!(typo.field("code"), "unknown_token");
}
