//! Runs a test in a process of its own.
//!
//! `cargo test` runs all tests of a binary as threads of one process. A test needs its own process
//! if it forks, or if it changes or inspects state that belongs to the process.

use std::env;
use std::process::{Command, Stdio};
use std::thread;

/// The variable that is set in the test's own process.
const IS_ISOLATED: &str = "HIGHWATER_TEST_IS_ISOLATED";

/// Returns `true` in a process that runs only the calling test. Elsewhere, runs the test again in
/// such a process, and returns `false` once it has passed there.
///
/// # Panics
/// Panics if the test fails in its own process.
#[must_use]
pub fn enter_own_process() -> bool {
    enter_own_process_under(|| Command::new("env"))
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
