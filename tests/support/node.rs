//! Test helpers for a single `highwater` process: building its command line, starting and stopping
//! it, and checking its errors and its data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output};

use highwater::RangeCount;
use highwater::chaos::ClaimedPort;
use highwater::client::Grant;
use highwater::wire::CreateBody;
use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use super::client::client_builder;
pub(crate) use super::process::{Node, highwater_command, serve_args, wrapped_command};
use super::process::{http_client, url_if_ready};
use super::timeouts::WAIT_TIMEOUT;
pub(crate) use super::wait::{wait_for, wait_until};

/// Appends `more` to `arguments`.
pub(crate) fn with_args(mut arguments: Vec<OsString>, more: &[&str]) -> Vec<OsString> {
    arguments.extend(more.iter().map(Into::into));
    arguments
}

pub(crate) fn os_args(arguments: &[&str]) -> Vec<OsString> {
    arguments.iter().map(Into::into).collect()
}

/// The exit code and error that a failing command must produce.
#[derive(Debug, PartialEq)]
pub(crate) struct ExpectedFailure {
    pub(crate) exit: i32,
    /// The error code in `--json` output.
    pub(crate) code: &'static str,
    pub(crate) line: String,
}

/// Returns an expected failure with exit code 1.
pub(crate) fn runtime_failure(code: &'static str, line: String) -> ExpectedFailure {
    ExpectedFailure {
        exit: 1,
        code,
        line,
    }
}

/// Returns an expected failure with exit code 2.
pub(crate) fn usage_failure(code: &'static str, line: &str) -> ExpectedFailure {
    ExpectedFailure {
        exit: 2,
        code,
        line: line.to_owned(),
    }
}

pub(crate) async fn run_to_exit(mut command: Command) -> Output {
    let output = timeout(WAIT_TIMEOUT, command.output()).await;
    output.expect("the process must exit").unwrap()
}

/// Runs a command with and without `--json`. Asserts that both runs report `expected` on standard
/// error and print nothing else.
pub(crate) async fn assert_fails_with(
    command: impl Fn(&[&str]) -> Command,
    expected: &ExpectedFailure,
) {
    let text = run_to_exit(command(&[])).await;
    let json = run_to_exit(command(&["--json"])).await;

    let ExpectedFailure { exit, code, line } = expected;
    let stderr = String::from_utf8(text.stderr).unwrap();
    assert_eq!(stderr, format!("highwater: {line}\n"));
    assert_eq!(text.status.code(), Some(*exit), "{stderr}");
    assert_eq!(text.stdout, b"", "{stderr}");
    let stderr = String::from_utf8(json.stderr).unwrap();
    let error: Value =
        serde_json::from_str(&stderr).unwrap_or_else(|error| panic!("{error}: {stderr}"));
    assert_eq!(error["error"]["text"], *line);
    assert_eq!(error["error"]["exit"], *exit, "{stderr}");
    assert_eq!(error["error"]["code"], *code, "{stderr}");
    assert_eq!(json.status.code(), Some(*exit), "{stderr}");
    assert_eq!(json.stdout, b"", "{stderr}");
}

/// Returns every path under `path` with its mode and contents. The contents of a symlink are its
/// target.
pub(crate) fn read_tree(path: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut open = vec![path.to_path_buf()];
    while let Some(at) = open.pop() {
        let metadata = fs::symlink_metadata(&at).unwrap();
        let content = if metadata.is_symlink() {
            fs::read_link(&at)
                .unwrap()
                .into_os_string()
                .into_encoded_bytes()
        } else if metadata.is_dir() {
            open.extend(
                fs::read_dir(&at)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            Vec::new()
        } else {
            fs::read(&at).unwrap()
        };
        found.insert(at, (metadata.permissions().mode(), content));
    }
    found
}

/// Asserts that the tree under `path` still equals `before`.
#[track_caller]
pub(crate) fn assert_unchanged(path: &Path, before: &BTreeMap<PathBuf, (u32, Vec<u8>)>) {
    let after = read_tree(path);
    let names: BTreeSet<&PathBuf> = before.keys().chain(after.keys()).collect();
    let differ = |name: &&PathBuf| before.get(*name) != after.get(*name);
    let changed: Vec<&PathBuf> = names.into_iter().filter(differ).collect();
    assert!(changed.is_empty(), "these paths changed: {changed:?}");
}

impl Node {
    /// Starts a node whose standard error goes to a file.
    pub(crate) fn start<S: AsRef<OsStr>>(
        stderr: &Path,
        arguments: impl IntoIterator<Item = S>,
    ) -> Self {
        Self::spawn(&mut highwater_command(arguments), stderr)
    }

    /// Waits until `text` occurs exactly `times` times in the node's log.
    pub(crate) async fn wait_until_logged(&self, text: &str, times: usize) {
        wait_until(text, async || self.log().matches(text).count() == times).await;
    }

    /// Waits until the node has this file or directory open.
    pub(crate) async fn wait_until_opened(&mut self, path: &Path) {
        let files = format!("/proc/{}/fd", self.child.id().unwrap());
        wait_until("the node has opened the path", async || {
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("the node exited unexpectedly with {status}: {}", self.log());
            }
            let mut files = fs::read_dir(&files).into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == path))
        })
        .await;
    }

    /// Waits until the node exits with code 1, and returns its log.
    pub(crate) async fn wait_until_failed(mut self) -> String {
        let status = self.wait_for_exit().await;
        assert_eq!(status.code(), Some(1), "{}", self.log());
        self.log()
    }

    /// Sends SIGTERM and waits for the node to exit.
    pub(crate) async fn terminate(self) -> ExitStatus {
        self.stop_with(Signal::TERM).await
    }

    /// Sends `signal` and waits for the node to exit.
    pub(crate) async fn stop_with(mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait_for_exit().await
    }

    /// Kills the node with SIGKILL.
    pub(crate) async fn kill(mut self) {
        self.child.kill().await.unwrap();
    }
}

/// Waits until the node with this data directory is ready, and returns its URL.
pub(crate) async fn wait_until_ready(data_dir: &Path) -> String {
    let http = http_client();
    let file = data_dir.join("ready.json");
    let mut url = None;
    wait_until("the node is ready", async || {
        let Ok(text) = fs::read_to_string(&file) else {
            return false;
        };
        url = url_if_ready(&http, &serde_json::from_str(&text).unwrap()).await;
        url.is_some()
    })
    .await;
    url.unwrap()
}

/// Forms an empty one-node cluster at feature level 1, as an older release does, and stops it. The next
/// start on `data_dir` is like an upgrade.
pub(crate) async fn form_at_level_1(data_dir: &Path) {
    let arguments = with_args(serve_args(data_dir), &["--feature-level-max", "1"]);
    let node = Node::start(&data_dir.with_extension("old.log"), arguments);
    wait_until_ready(data_dir).await;
    assert!(node.terminate().await.success());
}

/// Creates `photos` if necessary and leases three values from it.
pub(crate) async fn lease_photos(urls: &[String]) -> Grant {
    let client = client_builder(urls).build().unwrap();
    let name = "photos".parse().unwrap();
    client
        .create_sequence(&name, &CreateBody::default())
        .await
        .unwrap();
    client.lease(&name, RangeCount::constant(3)).await.unwrap()
}

/// Runs a node, leases from it once and stops it. Returns its data directory.
pub(crate) async fn populated_data_dir(directory: &Path, name: &str) -> PathBuf {
    let data_dir = directory.join(name);
    let node = Node::start(&directory.join("made.log"), serve_args(&data_dir));
    lease_photos(&[wait_until_ready(&data_dir).await]).await;
    assert!(node.terminate().await.success());
    data_dir
}

/// Returns the arguments for `serve` with `ports[0]` as its API port and `ports[1]` as its peer
/// port. A member that restarts on other ports has moved, and its peers reject it for 5 s.
pub(crate) fn serve_args_on_ports(ports: &[ClaimedPort], data_dir: &Path) -> Vec<OsString> {
    let api = ports[0].address().to_string();
    let peer = ports[1].address().to_string();
    let mut arguments = os_args(&["serve", "--listen", &api, "--peer-listen", &peer]);
    arguments.extend(["--data-dir".into(), data_dir.into()]);
    arguments
}

/// Starts a node with [`serve_args_on_ports`].
pub(crate) fn start_on_ports(ports: &[ClaimedPort], log: &Path, data_dir: &Path) -> Node {
    Node::start(log, serve_args_on_ports(ports, data_dir))
}

/// Writes a cluster file for these node ids. The ports stay claimed until the result is dropped.
#[must_use]
pub(crate) fn cluster_file(path: &Path, ids: &[u64]) -> Vec<ClaimedPort> {
    let ports = ClaimedPort::claim(2 * ids.len()).unwrap();
    let mut text = "[cluster]\nname = \"local\"\n".to_owned();
    for (id, ports) in ids.iter().zip(ports.chunks(2)) {
        let api = ports[0].address();
        let peer = ports[1].address();
        text.push_str(&format!(
            "[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n"
        ));
    }
    fs::write(path, text).unwrap();
    ports
}

/// Returns the arguments for `serve` as node `node` of the cluster in `file`.
pub(crate) fn member_args(file: &Path, node: u64, data_dir: &Path) -> Vec<OsString> {
    let mut arguments = os_args(&["serve", "--node", &node.to_string(), "--cluster"]);
    arguments.extend([file.into(), "--data-dir".into(), data_dir.into()]);
    arguments
}
