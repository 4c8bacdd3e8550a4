//! The standard error of the process: log lines, and messages such as the error before an exit.
//!
//! A command writes directly, so it waits for its reader and loses nothing. A process that serves
//! requests calls [`start_queue`], and from then on waits for the reader only in [`flush`].

use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use highwater_common::sync::IgnorePoison as _;

use super::output_queue::{OutputQueue, Priority};

/// Maximum size of the queued lines, which is several thousand. Further ones are dropped and
/// counted.
/// Test: `full_queue_drops_entries_and_reports_one_gap`.
const QUEUE_BYTES_MAX: usize = 1024 * 1024;

static QUEUE: OutputQueue = OutputQueue::new(QUEUE_BYTES_MAX);
static IS_QUEUED: AtomicBool = AtomicBool::new(false);
/// Whether [`stop_logging`] has been called. A log line holds the lock from its check until it is
/// sent, so it cannot follow a message that is printed after that call.
static IS_STOPPED: Mutex<bool> = Mutex::new(false);

/// Sends all later output through a queue. A process calls it once, and must call [`flush`] before
/// it exits. Fails if the queue's thread cannot be started.
pub fn start_queue() -> io::Result<()> {
    QUEUE.start("stderr", write, |lines| {
        tracing::warn!(
            lines,
            "dropped log lines that standard error did not accept"
        );
    })?;
    IS_QUEUED.store(true, Ordering::Release);
    Ok(())
}

/// The writer for log lines. Each call of `write` takes one whole line.
#[derive(Debug)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_stopped = IS_STOPPED.lock().ignore_poison();
        if !*is_stopped {
            send(Priority::Droppable, line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Discards all later log lines. Other threads run until the process exits, and must not log after
/// its exit message.
pub fn stop_logging() {
    *IS_STOPPED.lock().ignore_poison() = true;
}

/// Prints a message after the log lines so far. A full queue does not drop it.
pub fn print(text: &str) {
    send(Priority::Essential, text.as_bytes());
}

/// Waits a limited time until the queued output is written.
pub fn flush() {
    QUEUE.flush();
}

/// Returns the number of lines that the queue has dropped or could not write.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.dropped()
}

/// Returns a check for `Warnings::watch`, which finds a stalled reader.
pub(crate) fn stall_check() -> impl FnMut() -> Option<String> {
    QUEUE.stall_check(
        "its standard error is not being read, so it may drop log lines; check the program that \
         collects its log",
    )
}

fn send(priority: Priority, text: &[u8]) {
    if IS_QUEUED.load(Ordering::Acquire) {
        return QUEUE.push(priority, text.to_vec());
    }
    // If standard error is closed, the error cannot be reported anywhere.
    drop(write(text));
}

fn write(text: &[u8]) -> io::Result<()> {
    io::stderr().write_all(text)
}
