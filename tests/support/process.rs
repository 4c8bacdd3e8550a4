//! Starts, signals and probes a `highwater` process.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use highwater_common::isolation::isolated_command;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::timeouts::{CALL_DEADLINE, STABLE_LEADER, WAIT_TIMEOUT};
use super::turns::wait_for_turn;

/// These tests mostly wait for their nodes, so two of them can share a core.
pub(crate) const TESTS_PER_CORE: usize = 2;

/// The variable that lets a test's node start without `highwater init`. A test of the default
/// removes it.
pub(crate) const REQUIRE_INIT: &str = "HIGHWATER_REQUIRE_INIT";

const HELP_TEXTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/golden/help");

/// Adds `--timeout` with [`CALL_DEADLINE`] if the subcommand would use the default deadline of a call.
/// The arguments must start with the subcommand.
pub(crate) fn with_deadline<S: AsRef<OsStr>>(
    arguments: impl IntoIterator<Item = S>,
) -> Vec<OsString> {
    let arguments = arguments.into_iter().map(|word| word.as_ref().to_owned());
    let mut arguments: Vec<OsString> = arguments.collect();
    let words: Vec<_> = arguments.iter().map(|it| it.to_string_lossy()).collect();
    if words.iter().any(|word| word.starts_with("--timeout")) {
        return arguments;
    }
    let has_default_deadline = |length: &usize| {
        let file = format!("{HELP_TEXTS}/{}.txt", words[..*length].join("-"));
        let help = fs::read_to_string(file).unwrap_or_default();
        // A usage error repeats the given flags, so an incomplete command must get none.
        let lacks_arguments = words.len() == *length && help.contains("[OPTIONS] <");
        help.contains("Timeout for a request") && !lacks_arguments
    };
    // A subcommand has 1 or 2 words.
    if let Some(length) = (1..=words.len().min(2)).find(has_default_deadline) {
        let flag = format!("--timeout={}s", CALL_DEADLINE.as_secs());
        arguments.insert(length, flag.into());
    }
    arguments
}

/// Builds a `highwater` command with these arguments. `serve` gets a stable leader, which
/// `--election-timeout-ms` overrides, and starts a [throwaway cluster](REQUIRE_INIT). Other
/// subcommands get [the tests' deadline](with_deadline).
pub(crate) fn highwater_command<S: AsRef<OsStr>>(
    arguments: impl IntoIterator<Item = S>,
) -> Command {
    wrapped_command(&[], arguments)
}

/// Builds a `highwater` command that runs under another program: `wrapper highwater arguments`.
pub(crate) fn wrapped_command<S: AsRef<OsStr>>(
    wrapper: &[String],
    arguments: impl IntoIterator<Item = S>,
) -> Command {
    let binary = env!("CARGO_BIN_EXE_highwater").to_owned();
    let os_args: Vec<&String> = wrapper.iter().chain([&binary]).collect();
    let mut command = Command::from(isolated_command(os_args[0]));
    command
        .args(&os_args[1..])
        .args(with_deadline(arguments))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    if command.as_std().get_args().any(|word| word == "serve") {
        wait_for_turn(TESTS_PER_CORE);
        command.envs([STABLE_LEADER, (REQUIRE_INIT, "false")]);
    }
    command
}

/// Returns the arguments for `serve` on free ports.
pub(crate) fn serve_args(data_dir: &Path) -> Vec<OsString> {
    let mut arguments = ["serve", "--listen", "127.0.0.1:0"]
        .map(OsString::from)
        .to_vec();
    arguments.extend(["--peer-listen", "127.0.0.1:0", "--data-dir"].map(Into::into));
    arguments.push(data_dir.into());
    arguments
}

/// A node process, killed on drop.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) child: Child,
    pub(crate) stderr: PathBuf,
}

impl Node {
    /// Runs `command` with its standard error in the file `stderr`.
    pub(crate) fn spawn(command: &mut Command, stderr: &Path) -> Self {
        let log = File::create(stderr).unwrap();
        Self {
            child: command.stderr(log).spawn().unwrap(),
            stderr: stderr.to_owned(),
        }
    }

    /// Returns the node's standard error so far, including the lines that it has only queued.
    pub(crate) fn log(&self) -> String {
        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        while self.is_writing_log() && std::time::Instant::now() < deadline {
            std::thread::yield_now();
        }
        String::from_utf8_lossy(&fs::read(&self.stderr).unwrap()).into_owned()
    }

    /// Returns whether the thread that writes standard error has work. Queuing a line wakes it.
    fn is_writing_log(&self) -> bool {
        let threads =
            (self.child.id()).and_then(|id| fs::read_dir(format!("/proc/{id}/task")).ok());
        threads.into_iter().flatten().flatten().any(|thread| {
            let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            stat.contains("(stderr) R") || stat.contains("(stderr) D")
        })
    }

    /// Returns the process id, or `None` once the process has been reaped.
    pub(crate) fn pid(&self) -> Option<Pid> {
        Pid::from_raw(self.child.id()?.try_into().unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid().unwrap(), signal).unwrap();
    }

    pub(crate) async fn wait_for_exit(&mut self) -> ExitStatus {
        let Ok(status) = timeout(WAIT_TIMEOUT, self.child.wait()).await else {
            panic!("the node keeps running: {}", self.log());
        };
        status.unwrap()
    }
}

/// Returns an HTTP client that ignores proxy settings.
pub(crate) fn http_client() -> reqwest::Client {
    let builder = reqwest::Client::builder().no_proxy();
    builder.timeout(WAIT_TIMEOUT).build().unwrap()
}

/// Returns the URL of the node that wrote this `ready.json`, if its `/readyz` succeeds.
pub(crate) async fn url_if_ready(http: &reqwest::Client, ready: &Value) -> Option<String> {
    let url = format!("http://{}", ready["api"].as_str().unwrap());
    let response = http.get(format!("{url}/readyz")).send().await.ok()?;
    response.status().is_success().then_some(url)
}
