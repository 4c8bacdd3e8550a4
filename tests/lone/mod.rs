//! A single-node cluster for tests that start many nodes. Runs the built binary on a given data
//! directory and on free ports.

mod expected_state;

pub(crate) use expected_state::ExpectedState;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Longer than any startup takes on a busy machine. A node that is neither ready nor has exited by
/// then is considered hung.
const START_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A node process. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct SingleNode {
    child: Child,
    data_dir: PathBuf,
    log: PathBuf,
    /// The base URL of the API, set once the node is ready.
    pub(crate) api: String,
    /// The node's standard input. Closing it makes the node exit.
    _lifeline: Option<ChildStdin>,
}

/// The outcome of starting a node.
#[derive(Debug)]
pub(crate) enum StartOutcome {
    Serving(SingleNode),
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
        let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("HIGHWATER_") {
                command.env_remove(name);
            }
        }
        let mut child = command
            .arg("serve")
            .args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"])
            // A short heartbeat speeds up the first election.
            .args(["--heartbeat-ms", "10", "--end-with-stdin", "--data-dir"])
            .arg(data_dir)
            .envs(environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(log).unwrap())
            .spawn()
            .unwrap();
        Self {
            _lifeline: child.stdin.take(),
            child,
            data_dir: data_dir.to_owned(),
            log: log.to_owned(),
            api: String::new(),
        }
    }

    /// Waits until the node is ready, and panics otherwise.
    pub(crate) async fn wait_until_serving(self) -> Self {
        match self.wait_until_started().await {
            StartOutcome::Serving(node) => node,
            other => panic!("the node does not serve: {other:?}"),
        }
    }

    /// Waits until the node is ready or has exited.
    pub(crate) async fn wait_until_started(mut self) -> StartOutcome {
        let http = http();
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait().unwrap() {
                return self.classify_exit(status);
            }
            if let Some(api) = self.address() {
                let answer = http.get(format!("http://{api}/readyz")).send().await;
                if answer.is_ok_and(|answer| answer.status().is_success()) {
                    self.api = format!("http://{api}");
                    return StartOutcome::Serving(self);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        StartOutcome::Hung(self.output())
    }

    /// Returns the API address from `ready.json`, unless that file is left over from an earlier
    /// process.
    fn address(&self) -> Option<String> {
        let text = fs::read(self.data_dir.join("ready.json")).ok()?;
        let ready: Value = serde_json::from_slice(&text).ok()?;
        (ready["pid"] == self.child.id()).then(|| ready["api"].as_str().unwrap().to_owned())
    }

    fn classify_exit(&self, status: ExitStatus) -> StartOutcome {
        let said = self.output();
        match refusal(status.code(), &said) {
            Some(line) => StartOutcome::Refused(line.to_owned()),
            None => StartOutcome::Crashed(format!("{status}: {said}")),
        }
    }

    /// Returns the node's output so far.
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().try_into().unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    /// Waits for the node to exit after a signal.
    pub(crate) async fn wait_for_exit(&mut self) -> ExitStatus {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            assert!(Instant::now() < deadline, "the node does not end");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Returns the error line if the node refused to start cleanly: exit code 1 and exactly one line
/// besides log output.
fn refusal(code: Option<i32>, said: &str) -> Option<&str> {
    // Log lines start with a timestamp.
    let is_logged = |line: &str| line.starts_with(|first: char| first.is_ascii_digit());
    let mut lines = said.lines().filter(|line| !is_logged(line));
    let line = lines.next()?;
    let is_one = code == Some(1) && lines.next().is_none();
    let is_refusal = line.starts_with("highwater: ") && !line.contains("internal error");
    (is_one && is_refusal).then_some(line)
}

/// Returns an HTTP client that ignores proxy settings.
pub(crate) fn http() -> reqwest::Client {
    reqwest::Client::builder()
        .no_proxy()
        .timeout(START_TIMEOUT)
        .build()
        .unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_requires_one_error_line_and_exit_code_1() {
        let logged = "2026-01-01T00:00:00.000000Z  INFO highwater::server: stopping\n";
        let line = "highwater: DIR/sled is missing: put it back";
        let panicked = "highwater: internal error, the process ends: page 7; please report this";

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
