//! Keeps a node running while its host allows no more threads, as at a container's limit on
//! processes.
//!
//! At that limit tokio queues blocking work for the threads that its pool has, and panics if the
//! pool has none. The node therefore fills the pool when it starts, and its runtime never ends an
//! idle thread. sled also works with the threads that it starts first.

use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};

use highwater_common::sync::IgnorePoison as _;

/// The number of blocking threads that a node starts in advance. A snapshot, two backups, a scan
/// of all sequences and a hung certificate file still leave one for the probe of the disk.
const RESERVED: usize = 6;

/// Starts the blocking threads that a node needs to keep running.
pub(super) fn reserve() {
    let gate = Arc::new(RwLock::new(()));
    // No task ends before the last one is submitted, so each needs a thread of its own.
    let _closed = gate.write().ignore_poison();
    for _ in 0..RESERVED {
        let gate = Arc::clone(&gate);
        drop(tokio::task::spawn_blocking(move || drop(gate.read())));
    }
}

/// Returns a check for `Warnings::watch`, which tries to start a thread.
pub(super) fn limit_check() -> impl FnMut() -> Option<String> {
    let mut previous: Option<JoinHandle<()>> = None;
    move || {
        // Joining a thread that still runs would block the runtime.
        if previous.as_ref().is_some_and(|probe| !probe.is_finished()) {
            return None;
        }
        drop(previous.take().map(JoinHandle::join));
        match thread::Builder::new()
            .name("thread-probe".to_owned())
            .spawn(|| {})
        {
            Ok(probe) => {
                previous = Some(probe);
                None
            }
            Err(error) => Some(format!(
                "it cannot start a thread: {error}; raise its limit on processes or memory"
            )),
        }
    }
}
