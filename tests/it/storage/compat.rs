//! Compatibility with every release: its stored data opens with nothing lost, and its interface
//! still exists.
//!
//! The scripts in `tests/compat` generated the files in `tests/compat/VERSION` from that release's
//! binary.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use highwater::chaos::ClaimedPort;
use serde_json::{Value, json};

use crate::commands::basics::{highwater, highwater_with_stdin};
use crate::support::cluster::{HttpResponse, send};
use crate::support::namespaces::enter_private_network;
use crate::support::node::{
    Node, member_args, os_args, serve_args, wait_until, wait_until_ready, with_args,
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const RELEASES: [&str; 2] = ["0.1.0", "0.2.0"];

/// The unpacked fixtures.
struct Fixture {
    directory: tempfile::TempDir,
    /// What the release reported for the same data.
    expected: Value,
}

impl Fixture {
    fn unpack(release: &str, archives: &[&str]) -> Self {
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

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn argument(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// Starts the three nodes at their recorded addresses, and returns them with their URLs.
    async fn start_cluster(&self) -> (Vec<Node>, Vec<String>) {
        let token = self.argument("admin.token");
        let options = ["--admin-token-file", &token, "--heartbeat-ms", "200"];
        let data_dir = |id| self.path(&format!("node-{id}"));
        let start = |id| {
            let arguments = member_args(&self.path("cluster.toml"), id, &data_dir(id));
            Node::start(
                &self.path(&format!("{id}.log")),
                with_args(arguments, &options),
            )
        };
        let nodes = (1..=3).map(start).collect();
        let mut urls = Vec::new();
        for id in 1..=3 {
            urls.push(wait_until_ready(&data_dir(id)).await);
        }
        (nodes, urls)
    }

    /// Starts the only node of a cluster, and returns it with its URL.
    async fn start_node(&self, directory: &str, options: &[&str]) -> (Node, String) {
        let data_dir = self.path(directory);
        let node = Node::start(&self.path("log"), with_args(serve_args(&data_dir), options));
        (node, wait_until_ready(&data_dir).await)
    }

    /// Sends a request with the token in the file `token`.
    async fn send(&self, token: &str, method: &str, url: &str) -> HttpResponse {
        let url = format!("{url}?timeout=60s");
        send(method, &url, "", &[&self.authorization(token)]).await
    }

    fn authorization(&self, token: &str) -> String {
        let secret = fs::read_to_string(self.path(token)).unwrap();
        format!("Authorization: Bearer {}", secret.trim())
    }

    /// Checks the marks and settings of all sequences, the tokens, their limits and the purged
    /// ranges.
    async fn assert_state(&self, url: &str, expected: &Value) {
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
    async fn assert_replayed(&self, url: &str, expected: &Value) {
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

    /// Checks that every sequence continues right above its mark. A retired one is created again
    /// first. During a pending restore, a sequence that is created starts where it did in the
    /// release.
    async fn assert_leases_continue(&self, url: &str, expected: &Value) {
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
            let expected = match &sequence["next"] {
                Value::Null => json!({"code": "exhausted"}),
                next => json!({"first": next}),
            };
            assert_fields(&response, &expected);
        }
    }

    /// Restores a backup without an advance, and checks the node that starts from it.
    async fn assert_restores(&self, backup: &str, expected: &Value) {
        let ports = ClaimedPort::claim(2).unwrap();
        let [api, peer] = [0, 1].map(|index| ports[index].address().to_string());
        let data_dir = self.argument(&format!("{backup}.restored"));
        let node = ["--data-dir", &data_dir, "--listen", &api];
        let node = [&node[..], &["--peer-listen", &peer]].concat();
        let (file, token) = (self.argument(backup), self.argument("admin.token"));
        let restore = ["restore", &file, "--no-advance", "--old-cluster-is-stopped"];
        let restored = highwater(&[&restore[..], &node].concat());
        assert_eq!(restored.exit, 0, "{backup}: {}", restored.err);

        let arguments = with_args(os_args(&["serve", "--admin-token-file", &token]), &node);
        let _node = Node::start(&self.path("restored.log"), arguments);
        let url = wait_until_ready(data_dir.as_ref()).await;

        self.assert_state(&url, expected).await;
        self.assert_leases_continue(&url, expected).await;
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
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
fn assert_fields(actual: &Value, expected: &Value) {
    let message = format!("expected {expected}\n   found {actual}");
    assert!(has_fields(actual, expected), "{message}");
}

/// Node 1 has a snapshot of the release's second newest version, and nodes 2 and 3 of the newest:
/// 4 and 5 for 0.1.0, 6 and 7 for 0.2.0. All have later entries in sled, and the last ones only in
/// the journal. The nodes dial their recorded addresses, so the test runs in a private network.
#[tokio::test]
async fn data_directories_open_with_nothing_lost() {
    if !enter_private_network("storage::compat::data_directories_open_with_nothing_lost") {
        return;
    }
    for release in RELEASES {
        let fixture = Fixture::unpack(release, &["data-dirs", "files"]);
        let expected = &fixture.expected;

        let (_nodes, urls) = fixture.start_cluster().await;

        for url in &urls {
            fixture.assert_state(url, expected).await;
        }
        fixture.assert_replayed(&urls[0], expected).await;
        fixture.assert_leases_continue(&urls[1], expected).await;
        let url = format!("{}/v1/cluster", urls[0]);
        wait_until("all nodes have the same state hash", async || {
            let cluster = fixture.send("admin.token", "GET", &url).await.json();
            assert_fields(&cluster, &expected["cluster"]);
            let members = list(&cluster["members"]).iter();
            let hashes: Vec<&Value> = members.map(|member| &member["state_hash"]).collect();
            hashes[0].is_string() && hashes == [hashes[0]; 3]
        })
        .await;
    }
}

#[tokio::test]
async fn single_node_directory_opens_with_nothing_lost() {
    if !enter_private_network("storage::compat::single_node_directory_opens_with_nothing_lost") {
        return;
    }
    for release in RELEASES {
        let fixture = Fixture::unpack(release, &["single-node", "files"]);
        let expected = &fixture.expected["single"];

        let (_node, url) = fixture.start_node("single", &[]).await;

        // A node without authentication ignores the token that these checks send.
        fixture.assert_state(&url, expected).await;
        fixture.assert_replayed(&url, expected).await;
        fixture.assert_leases_continue(&url, expected).await;
    }
}

#[tokio::test]
async fn pending_restore_continues_from_a_directory_and_from_a_backup() {
    let test = "storage::compat::pending_restore_continues_from_a_directory_and_from_a_backup";
    if !enter_private_network(test) {
        return;
    }
    // Release 0.1.0 has no pending restores.
    for release in &RELEASES[1..] {
        let fixture = Fixture::unpack(release, &["single-node", "files"]);
        let expected = &fixture.expected["pending"];
        let options = ["--admin-token-file", &fixture.argument("admin.token")];

        let (_node, url) = fixture.start_node("pending", &options).await;

        let cluster = format!("{url}/v1/cluster");
        let cluster = fixture.send("admin.token", "GET", &cluster).await.json();
        assert_fields(&cluster, &expected["cluster"]);
        fixture.assert_state(&url, expected).await;
        fixture.assert_replayed(&url, expected).await;
        fixture.assert_leases_continue(&url, expected).await;
        fixture.assert_restores("pending.backup", expected).await;
    }
}

#[tokio::test]
async fn initialized_directory_starts_a_cluster() {
    // Release 0.1.0 has no `highwater init`.
    for release in &RELEASES[1..] {
        let fixture = Fixture::unpack(release, &["single-node", "files"]);

        let (_node, url) = fixture.start_node("initialized", &["--require-init"]).await;

        let url = format!("{url}/v1/sequences/photos");
        assert_eq!(fixture.send("admin.token", "PUT", &url).await.status, 201);
    }
}

#[tokio::test]
async fn data_directories_can_be_backed_up_offline() {
    for release in RELEASES {
        let fixture = Fixture::unpack(release, &["data-dirs", "files"]);

        // One for each snapshot version.
        for node in ["node-1", "node-2"] {
            let backup = format!("{node}.backup");
            let (file, data_dir) = (fixture.argument(&backup), fixture.argument(node));
            let written = highwater(&["backup", &file, "--from-dir", &data_dir]);

            assert_eq!(written.exit, 0, "{}", written.err);
            fixture.assert_restores(&backup, &fixture.expected).await;
        }
    }
}

/// A release has one backup for each of its feature levels.
#[tokio::test]
async fn backups_restore_with_nothing_lost() {
    for release in RELEASES {
        let fixture = Fixture::unpack(release, &["files"]);

        for (backup, expected) in fixture.expected["backups"].as_object().unwrap() {
            fixture.assert_restores(backup, expected).await;
        }
    }
}

#[test]
fn history_verifies_with_the_same_report() {
    for release in RELEASES {
        let fixture = Fixture::unpack(release, &["files"]);
        let history = fs::read_to_string(fixture.path("history.ndjson")).unwrap();

        let verified = highwater_with_stdin(&["verify", "-", "--json"], &history);

        assert_eq!(verified.exit, 0, "{}", verified.err);
        let report = serde_json::from_str(&verified.out).unwrap();
        assert_fields(&report, &fixture.expected["history"]);
    }
}

#[test]
fn interface_still_has_every_name_and_code() {
    let output = Command::new("python3")
        .args(["-B", "tests/compat/list_interface.py"])
        .args([env!("CARGO_BIN_EXE_highwater"), "clients/python"])
        .current_dir(ROOT)
        .output()
        .unwrap();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let current = String::from_utf8(output.stdout).unwrap();
    let current: BTreeSet<&str> = current.lines().collect();
    // A command that requires nothing now still accepts what it required before.
    let is_kept = |line: &str| {
        let relaxed = (line.split_once(" requires "))
            .map(|(command, _)| format!("{command} requires 0 arguments and the flags []"));
        current.contains(line) || relaxed.is_some_and(|relaxed| current.contains(&*relaxed))
    };
    for release in RELEASES {
        let released = format!("{ROOT}/tests/compat/{release}/interface.txt");
        let released = fs::read_to_string(released).unwrap();
        let missing = released.lines().filter(|line| !is_kept(line));
        let missing = missing.collect::<Vec<_>>().join("\n");
        assert!(
            missing.is_empty(),
            "missing from the {release} interface:\n{missing}"
        );
    }
}
