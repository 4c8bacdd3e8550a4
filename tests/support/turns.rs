//! Limits how many tests of this process run nodes at the same time.
//!
//! Nodes have real timers. If `--test-threads` is far above the number of cores, the nodes get so
//! little CPU time that their elections and requests time out.

use std::cell::OnceCell;
use std::sync::{Condvar, Mutex};
use std::thread;

static RUNNING: Mutex<usize> = Mutex::new(0);
static FINISHED: Condvar = Condvar::new();

thread_local! {
    /// Each test has its own thread, so its turn ends when it does.
    static TURN: OnceCell<Turn> = const { OnceCell::new() };
}

struct Turn;

impl Turn {
    fn take(limit: usize) -> Self {
        let running = RUNNING.lock().unwrap();
        let running = FINISHED.wait_while(running, |running| *running >= limit);
        *running.unwrap() += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap() -= 1;
        FINISHED.notify_all();
    }
}

/// Blocks until fewer than `tests_per_core` tests per core are running nodes. Only a test's first
/// call waits.
pub(crate) fn wait_for_turn(tests_per_core: usize) {
    // A thread that a test has spawned must not wait for that test. Only a test's own thread has a
    // module path as its name.
    let thread = thread::current();
    if !thread.name().is_some_and(|name| name.contains("::")) {
        return;
    }
    let cores = thread::available_parallelism().unwrap().get();
    TURN.with(|turn| {
        turn.get_or_init(|| Turn::take(tests_per_core * cores));
    });
}
