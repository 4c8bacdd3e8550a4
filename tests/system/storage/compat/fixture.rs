//! Unpacks the stored data of a release, starts nodes on it, and compares their state with what
//! the release reported.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use highwater::chaos::ClaimedPort;
use serde_json::{Value, json};

use super::ROOT;
use crate::support::cli::highwater;
use crate::support::cluster::{HttpResponse, send};
use crate::support::node::{Node, member_args, os_args, serve_args, wait_until_ready, with_args};

/// The unpacked fixtures.
pub(super) struct Fixture {
    directory: tempfile::TempDir,
    /// What the release reported for the same data.
    pub(super) expected: Value,
}

impl Fixture {
    pub(super) fn unpack(release: &str, archives: &[&str]) -> Self {
        eprintln!("release {release}");
        let directory = tempfile::tempdir().unwrap();
        for archive in archives {
            let status = Command::new("tar")
                .args(["--extract", "--no-same-owner", "--file"])
                .arg(format!("{ROOT}/tests/compat/{release}/{archive}.tar.xz"))
                .current_dir(directory.path())
                .status();
            assert!(status.unwrap().success());
        }
        let expected = fs::read(directory.path().join("expected.json")).unwrap();
        let expected = serde_json::from_slice(&expected).unwrap();
        Self {
            directory,
            expected,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn argument(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// Starts the three nodes at their recorded addresses, and returns them with their URLs.
    pub(super) async fn start_cluster(&self) -> (Vec<Node>, Vec<String>) {
        let token = self.argument("admin.token");
        let options = ["--admin-token-file", &token, "--heartbeat-ms", "200"];
        let data_dir = |id| self.path(&format!("node-{id}"));
        let start = |id| self.start_member(id, &format!("node-{id}"), &options);
        let nodes = (1..=3).map(start).collect();
        let mut urls = Vec::new();
        for id in 1..=3 {
            urls.push(wait_until_ready(&data_dir(id)).await);
        }
        (nodes, urls)
    }

    /// Starts one node of the cluster file, and does not wait until it is ready.
    pub(super) fn start_member(&self, id: u64, directory: &str, options: &[&str]) -> Node {
        let arguments = member_args(&self.path("cluster.toml"), id, &self.path(directory));
        let log = self.path(&format!("{id}.log"));
        Node::start(&log, with_args(arguments, options))
    }

    /// Restores `rolled-back.backup` to the directory `restored`, 5 ids above the log `grants`.
    pub(super) fn restore_with_grant_log(&self) {
        let restored = highwater(&[
            "restore",
            &self.argument("rolled-back.backup"),
            "--data-dir",
            &self.argument("restored"),
            "--floors",
            &self.argument("grants"),
            "--advance-by",
            "5",
            "--old-cluster-is-stopped",
        ]);
        assert_eq!(restored.exit, 0, "{}", restored.err);
    }

    /// Starts the only node of a cluster, and returns it with its URL.
    pub(super) async fn start_node(&self, directory: &str, options: &[&str]) -> (Node, String) {
        let data_dir = self.path(directory);
        let node = Node::start(&self.path("log"), with_args(serve_args(&data_dir), options));
        (node, wait_until_ready(&data_dir).await)
    }

    /// Sends a request with the token in the file `token`.
    pub(super) async fn send(&self, token: &str, method: &str, url: &str) -> HttpResponse {
        let url = format!("{url}?timeout=60s");
        send(method, &url, "", &[&self.authorization(token)]).await
    }

    fn authorization(&self, token: &str) -> String {
        let secret = fs::read_to_string(self.path(token)).unwrap();
        format!("Authorization: Bearer {}", secret.trim())
    }

    /// Checks the marks and settings of all sequences, the tokens, their limits and the purged
    /// ranges.
    pub(super) async fn assert_state(&self, url: &str, expected: &Value) {
        for (kind, key) in [("sequences", "sequence"), ("tokens", "name")] {
            for item in list(&expected[kind]) {
                let url = format!("{url}/v1/{kind}/{}", text(&item[key]));
                assert_fields(&self.send("admin.token", "GET", &url).await.json(), item);
            }
        }
        for (path, response) in expected["reads"].as_object().into_iter().flatten() {
            let url = format!("{url}{path}");
            assert_fields(
                &self.send("admin.token", "GET", &url).await.json(),
                response,
            );
        }
        for token in list(&expected["tokens"]) {
            let Some(prefix) = text(&token["name"]).strip_suffix("-worker") else {
                continue;
            };
            let url = format!("{url}/v1/sequences/{prefix}-plain");
            for (name, status) in [
                ("worker", 200),
                ("reader", 200),
                ("former", 200),
                ("revoked", 401),
            ] {
                let token = format!("{prefix}-{name}.token");
                let response = self.send(&token, "GET", &url).await;
                assert_eq!(response.status, status, "{token}: {}", response.text);
            }
        }
    }

    /// Checks that each keyed request gets the response that the release gave under the same
    /// idempotency key.
    pub(super) async fn assert_replayed(&self, url: &str, expected: &Value) {
        for request in list(&expected["keyed"]) {
            let key = format!("Idempotency-Key: {}", text(&request["key"]));
            let token = request["token"].as_str();
            let token = token.map(|token| self.authorization(token));
            let headers: Vec<&str> = token.iter().chain([&key]).map(String::as_str).collect();
            let url = format!("{url}{}?timeout=60s", text(&request["path"]));
            let response = send("POST", &url, &request["body"].to_string(), &headers).await;
            assert_fields(&response.json(), &request["response"]);
            assert!(response.headers.contains_key("idempotency-replayed"));
        }
    }

    /// Checks that every sequence continues right above its mark, or anywhere above it if it is
    /// time-based. A retired one is created again first. During a pending restore, a sequence that
    /// is created starts where it did in the release.
    pub(super) async fn assert_leases_continue(&self, url: &str, expected: &Value) {
        for (name, next) in expected["created"].as_object().into_iter().flatten() {
            let url = format!("{url}/v1/sequences/{name}");
            let created = self.send("admin.token", "PUT", &url).await.json();
            assert_fields(&created, &json!({"next": next}));
        }
        for sequence in list(&expected["sequences"]) {
            let name = text(&sequence["sequence"]);
            if !expected["created"][name].is_null() {
                continue;
            }
            let url = format!("{url}/v1/sequences/{name}");
            let leases = format!("{url}/leases");
            if sequence["retired"] == true {
                assert_eq!(self.send("admin.token", "POST", &leases).await.status, 410);
                assert_eq!(self.send("admin.token", "PUT", &url).await.status, 201);
            }
            let response = self.send("admin.token", "POST", &leases).await.json();
            if sequence["time"].is_object() {
                assert!(id(&response["first"]) > id(&sequence["high"]), "{response}");
                continue;
            }
            let expected = match &sequence["next"] {
                Value::Null => json!({"code": "exhausted"}),
                next => json!({"first": next}),
            };
            assert_fields(&response, &expected);
        }
    }

    /// Restores a backup without an advance, and checks the node that starts from it.
    pub(super) async fn assert_restores(&self, backup: &str, expected: &Value) {
        let ports = ClaimedPort::claim(2).unwrap();
        let api = ports[0].address().to_string();
        let peer = ports[1].address().to_string();
        let data_dir = self.argument(&format!("{backup}.restored"));
        let node = ["--data-dir", &data_dir, "--listen", &api];
        let node = [&node[..], &["--peer-listen", &peer]].concat();
        let file = self.argument(backup);
        let token = self.argument("admin.token");
        let restore = ["restore", &file, "--no-advance", "--old-cluster-is-stopped"];
        let restored = highwater(&[&restore[..], &node].concat());
        assert_eq!(restored.exit, 0, "{backup}: {}", restored.err);

        let arguments = with_args(os_args(&["serve", "--admin-token-file", &token]), &node);
        let _node = Node::start(&self.path("restored.log"), arguments);
        let url = wait_until_ready(data_dir.as_ref()).await;

        // A restore raises a time-based mark to the clock. The leases show that it did not fall.
        let mut unchanged = expected.clone();
        for sequence in unchanged["sequences"].as_array_mut().unwrap() {
            if sequence["time"].is_object() {
                sequence.as_object_mut().unwrap().remove("high");
            }
        }
        self.assert_state(&url, &unchanged).await;
        self.assert_leases_continue(&url, expected).await;
    }
}

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Reads an id, which is a JSON number or a string.
fn id(value: &Value) -> u64 {
    value
        .as_u64()
        .unwrap_or_else(|| text(value).parse().unwrap())
}

/// Returns whether `actual` has every field of `expected`, at any depth. A later build may add
/// fields.
fn has_fields(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected
            .iter()
            .all(|(name, field)| actual.get(name).is_some_and(|own| has_fields(own, field))),
        (Value::Array(actual), Value::Array(expected)) => {
            let mut pairs = actual.iter().zip(expected);
            actual.len() == expected.len() && pairs.all(|(own, item)| has_fields(own, item))
        }
        _ => actual == expected,
    }
}

#[track_caller]
pub(super) fn assert_fields(actual: &Value, expected: &Value) {
    let message = format!("expected {expected}\n   found {actual}");
    assert!(has_fields(actual, expected), "{message}");
}
