//! A single-node cluster for tests that start many nodes. Runs the built binary on a given data
//! directory and on free ports.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Instant;

use rustix::process::{WaitId, WaitIdOptions, waitid};
use serde_json::Value;
use tokio::process::ChildStdin;

use crate::support::process::{Node, highwater_command, http_client, serve_args, url_if_ready};
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};

/// A node process. Dropping it kills the process and waits until it has exited.
#[derive(Debug)]
pub(crate) struct SingleNode {
    pub(crate) process: Node,
    data_dir: PathBuf,
    /// The base URL of the API, set once the node is ready.
    pub(crate) api: String,
    /// The node's standard input. Closing it makes the node exit.
    _lifeline: Option<ChildStdin>,
}

/// The outcome of starting a node.
#[derive(Debug)]
pub(crate) enum StartOutcome {
    Serving(Box<SingleNode>),
    /// The node refused to start: it exited with code 1 and this single error line.
    Refused(String),
    /// The node exited in any other way, which is a bug. Holds its output.
    Crashed(String),
    /// The node neither became ready nor exited. Holds its output.
    Hung(String),
}

impl SingleNode {
    /// Starts the built binary. `log` is its log file, which must be outside the data directory.
    pub(crate) fn spawn(data_dir: &Path, log: &Path, environment: &[(&str, &Path)]) -> Self {
        let mut command = highwater_command(serve_args(data_dir));
        command
            // Short timeouts speed up the first election.
            .args(["--heartbeat-ms=10", "--election-timeout-ms=30"])
            .arg("--end-with-stdin")
            .envs(environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let mut process = Node::spawn(&mut command, log);
        Self {
            _lifeline: process.child.stdin.take(),
            process,
            data_dir: data_dir.to_owned(),
            api: String::new(),
        }
    }

    /// Waits until the node is ready, and panics otherwise.
    pub(crate) async fn wait_until_serving(self) -> Self {
        match self.wait_until_started().await {
            StartOutcome::Serving(node) => *node,
            other => panic!("the node did not start: {other:?}"),
        }
    }

    /// Waits until the node is ready or has exited.
    pub(crate) async fn wait_until_started(mut self) -> StartOutcome {
        let http = http_client();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.process.child.try_wait().unwrap() {
                return self.classify_exit(status);
            }
            if let Some(ready) = self.ready_file()
                && let Some(api) = url_if_ready(&http, &ready).await
            {
                self.api = api;
                return StartOutcome::Serving(Box::new(self));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        StartOutcome::Hung(self.process.log())
    }

    /// Returns the contents of `ready.json`, unless that file is left over from an earlier process.
    fn ready_file(&self) -> Option<Value> {
        let text = fs::read(self.data_dir.join("ready.json")).ok()?;
        let ready: Value = serde_json::from_slice(&text).ok()?;
        (ready["pid"] == self.process.child.id()?).then_some(ready)
    }

    fn classify_exit(&self, status: ExitStatus) -> StartOutcome {
        let log = self.process.log();
        match refusal(status.code(), &log) {
            Some(line) => StartOutcome::Refused(line.to_owned()),
            None => StartOutcome::Crashed(format!("{status}: {log}")),
        }
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        // Block until the process has exited, because the caller deletes the data directory next.
        // `NOWAIT` leaves the reaping to tokio.
        if let Some(pid) = self.process.pid() {
            drop(self.process.child.start_kill());
            waitid(
                WaitId::Pid(pid),
                WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
            )
            .ok();
        }
    }
}

/// Returns the error line if the node refused to start cleanly: exit code 1 and exactly one line
/// besides log output.
fn refusal(code: Option<i32>, log: &str) -> Option<&str> {
    // Log lines start with a timestamp.
    let is_logged = |line: &str| line.starts_with(|first: char| first.is_ascii_digit());
    let mut lines = log.lines().filter(|line| !is_logged(line));
    let line = lines.next()?;
    let is_one = code == Some(1) && lines.next().is_none();
    let is_refusal = line.starts_with("highwater: ") && !line.contains("internal error");
    (is_one && is_refusal).then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_requires_one_error_line_and_exit_code_1() {
        let logged = "2026-01-01T00:00:00.000000Z  INFO highwater::server: shutting down\n";
        let line = "highwater: DIR/sled is missing: put it back";
        let panicked = "highwater: internal error, exiting: page 7; please report this";

        let refused = format!("{logged}{line}\n");
        assert_eq!(refusal(Some(1), &refused), Some(line));
        assert_eq!(refusal(Some(2), &refused), None);
        assert_eq!(refusal(None, &refused), None);
        for broke in [
            logged.to_owned(),
            format!("{logged}{panicked}\n"),
            format!("thread 'x' panicked at src/y.rs:1:1:\n{line}\n"),
            format!("{line}\nstack backtrace:\n"),
            "memory allocation of 99999999999 bytes failed\n".to_owned(),
        ] {
            assert_eq!(refusal(Some(1), &broke), None, "{broke}");
        }
    }
}
