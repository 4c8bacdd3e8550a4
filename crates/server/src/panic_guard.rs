//! The process-wide panic policy: any panic exits the process, so a node never runs with a dead
//! thread (liveness or exit, I10).
//!
//! There is one exception. sled panics on some kinds of corruption while the store is being opened,
//! and that must become an error with recovery advice. `catch_panics` covers the calling thread
//! and sled's own threads. A panic on any other thread in that time, such as one that serves health
//! checks, is a bug in Highwater and still exits the process.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use highwater_common::sync::IgnorePoison as _;

use crate::telemetry::stderr;

/// The prefix of sled's thread names.
const SLED_THREADS: &str = "sled-";

/// The number of active [`catch_panics`] calls in the process.
static GUARDS: AtomicU32 = AtomicU32::new(0);
/// The message of the last panic caught under a guard, on any thread.
static CAUGHT: Mutex<Option<String>> = Mutex::new(None);
/// Held by the thread whose panic exits the process.
static EXITING: Mutex<()> = Mutex::new(());

thread_local! {
    /// The number of active `catch_panics` calls on this thread.
    static THREAD_GUARDS: Cell<u32> = const { Cell::new(0) };
}

/// Installs the panic hook. A panic on any thread outside `catch_panics` then prints one line and
/// exits with code 1.
pub fn install() {
    std::panic::set_hook(Box::new(|info| {
        let text = describe(info);
        if is_guarded() {
            *CAUGHT.lock().ignore_poison() = Some(text);
            return;
        }
        exit_process(&text);
    }));
}

/// Returns whether a guard covers the current thread.
fn is_guarded() -> bool {
    let current = std::thread::current();
    let is_sled_thread = || {
        current
            .name()
            .is_some_and(|name| name.starts_with(SLED_THREADS))
    };
    THREAD_GUARDS.get() > 0 || (GUARDS.load(Ordering::SeqCst) > 0 && is_sled_thread())
}

/// Runs `work` and turns a panic into an error. Covers the calling thread and, if the hook is
/// installed, sled's threads.
///
/// If one of sled's threads panicked, the result of `work` is dropped even if it succeeded.
pub(crate) fn catch_panics<T>(work: impl FnOnce() -> T) -> Result<T, PanicError> {
    let guard = Guard::acquire();
    // Unwind safety: any state that `work` leaves inconsistent is dropped with it and never read.
    let result = catch_unwind(AssertUnwindSafe(work));
    drop(guard);
    let caught = CAUGHT.lock().ignore_poison().take();
    match (result, caught) {
        (Ok(value), None) => Ok(value),
        (Ok(_), Some(text)) => Err(PanicError { text }),
        (Err(payload), caught) => Err(PanicError {
            text: caught.unwrap_or_else(|| message(payload.as_ref())),
        }),
    }
}

/// A panic caught by [`catch_panics`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(crate) struct PanicError {
    text: String,
}

struct Guard;

impl Guard {
    fn acquire() -> Self {
        GUARDS.fetch_add(1, Ordering::SeqCst);
        THREAD_GUARDS.set(THREAD_GUARDS.get() + 1);
        Self
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        THREAD_GUARDS.set(THREAD_GUARDS.get() - 1);
        GUARDS.fetch_sub(1, Ordering::SeqCst);
    }
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let text = message(info.payload());
    match info.location() {
        Some(location) => format!("{text} (at {}:{})", location.file(), location.line()),
        None => text,
    }
}

/// Returns the panic's message on one line.
fn message(payload: &(dyn Any + Send)) -> String {
    let text = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("panic without a message");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[expect(
    clippy::exit,
    reason = "unwinding stops only one thread, and a node must not keep running without it"
)]
fn exit_process(text: &str) {
    let line = format!("highwater: internal error, exiting: {text}; please report this\n");
    // The lock is never released, so a panic on another thread prints no second line.
    let _first = EXITING.lock();
    stderr::stop_logging();
    stderr::print(&line);
    stderr::flush();
    std::process::exit(1);
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Output};
    use std::thread;

    use super::*;

    #[test]
    fn guarded_panic_becomes_error() {
        // Tests do not install the hook, because it would exit the test process. The message
        // therefore comes from the payload.
        let panicked = catch_panics(|| panic!("page 7\n is damaged")).unwrap_err();

        assert_eq!(panicked.to_string(), "page 7 is damaged");
        assert_eq!(catch_panics(|| 7), Ok(7));
    }

    const CHILD: &str = "HIGHWATER_TEST_PANIC";

    /// Runs the named test in a child process, which the hook is free to exit.
    fn child(test: &str) -> Output {
        let output = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                &format!("panic_guard::tests::{test}"),
                "--nocapture",
            ])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(
            stdout.contains("running 1 test\n"),
            "no test is named {test}"
        );
        output
    }

    fn is_child() -> bool {
        std::env::var_os(CHILD).is_some()
    }

    #[test]
    fn unguarded_panic_prints_one_line_and_exits_with_1() {
        if is_child() {
            install();
            stderr::start_queue().unwrap();
            drop(thread::spawn(|| panic!("the\nqueue is gone")).join());
            return;
        }

        let output = child("unguarded_panic_prints_one_line_and_exits_with_1");

        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        assert!(stderr.starts_with(
            "highwater: internal error, exiting: the queue is gone (at \
             crates/server/src/panic_guard.rs:"
        ));
    }

    /// Panics on a thread with this name while a guard is held, and returns the guard's result.
    fn panic_on_thread(name: &str) -> Result<u32, PanicError> {
        catch_panics(|| {
            let other = thread::Builder::new().name(name.to_owned());
            let other = other.spawn(|| panic!("page 7 is damaged")).unwrap();
            drop(other.join());
            7
        })
    }

    #[test]
    fn guarded_panic_on_sled_thread_becomes_error() {
        if is_child() {
            install();
            let panicked = panic_on_thread("sled-io-3").unwrap_err().to_string();
            assert!(
                panicked.starts_with("page 7 is damaged (at crates/server/src/panic_guard.rs:")
            );
            assert_eq!(catch_panics(|| 7), Ok(7));
            drop(std::io::stdout().write_all(b"continued\n"));
            return;
        }

        let output = child("guarded_panic_on_sled_thread_becomes_error");

        assert_eq!(output.status.code(), Some(0));
        assert!(
            String::from_utf8(output.stdout)
                .unwrap()
                .contains("continued")
        );
        assert_eq!(output.stderr, b"");
    }

    #[test]
    fn panic_on_unrelated_thread_exits_despite_guard() {
        if is_child() {
            install();
            drop(panic_on_thread("tokio-rt-worker"));
            drop(std::io::stdout().write_all(b"continued\n"));
            return;
        }

        let output = child("panic_on_unrelated_thread_exits_despite_guard");

        assert_eq!(output.status.code(), Some(1));
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(
            stderr.starts_with("highwater: internal error, exiting: page 7 is damaged"),
            "{stderr}"
        );
        assert!(
            !String::from_utf8(output.stdout)
                .unwrap()
                .contains("continued")
        );
    }
}
