//! Isolates tests from each other and from the user's environment.
//!
//! `cargo test` runs all tests of a binary as threads of one process. A test needs its own process
//! if it forks, opens hundreds of files, or changes or inspects state that belongs to the process.

use std::env;
use std::ffi::OsStr;
use std::process::{Command, Stdio};
use std::thread;

/// The variable that is set in the test's own process.
const IS_ISOLATED: &str = "HIGHWATER_TEST_IS_ISOLATED";

/// The variables that a test's child process inherits, because it may need them to run at all.
const INHERITED: [&str; 4] = ["PATH", "LD_LIBRARY_PATH", "TMPDIR", "RUST_BACKTRACE"];

/// The prefix of the variables with which scripts configure tests. A child inherits them too.
const TEST_SETTING_PREFIX: &str = "HIGHWATER_TEST_";

/// Builds a command that does not inherit the user's settings. A variable such as `HIGHWATER_URL`
/// or `http_proxy` could otherwise send its requests to a server that the test did not start.
pub fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    let inherited = env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy();
        INHERITED.contains(&&*name) || name.starts_with(TEST_SETTING_PREFIX)
    });
    let mut command = Command::new(program);
    command.env_clear().envs(inherited);
    command
}

/// Returns `true` in a process that runs only the calling test. Elsewhere, runs the test again in
/// such a process, and returns `false` once it has passed there.
///
/// # Panics
/// Panics if the test fails in its own process.
#[must_use]
pub fn enter_own_process() -> bool {
    enter_own_process_under(|| isolated_command("env"))
}

/// Works like [`enter_own_process`], and raises that process's limit on open files. The usual soft
/// limit of 1,024 is too low for a burst of connections.
///
/// # Panics
/// Panics if the test fails in its own process.
#[must_use]
pub fn enter_own_process_with_many_files() -> bool {
    enter_own_process_under(|| {
        let mut shell = isolated_command("sh");
        shell.args(["-c", r#"ulimit -Sn "$(ulimit -Hn)" && exec "$@""#, "sh"]);
        shell
    })
}

/// Works like [`enter_own_process`], but appends the test's command line to the command that
/// `wrapper` returns, such as `unshare --net`.
///
/// # Panics
/// Panics if the test fails in its own process.
#[must_use]
#[expect(clippy::expect_used, reason = "only tests call this")]
pub fn enter_own_process_under(wrapper: impl FnOnce() -> Command) -> bool {
    if env::var_os(IS_ISOLATED).is_some() {
        return true;
    }
    let thread = thread::current();
    let test = thread.name().expect("the harness names a test's thread");
    let output = wrapper()
        .arg(env::current_exe().expect("the test binary exists"))
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(IS_ISOLATED, "1")
        .stderr(Stdio::inherit())
        .output()
        .expect("the wrapper is installed");
    // The exit code is not enough, because a name that matches no test also succeeds.
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{test}: {report}");
    false
}
