//! The bounded queue and writer thread behind the audit log and the grant log.
//!
//! Producers never block, so no request or election waits for the log's disk. A dedicated thread
//! writes the queued records in batches. A record is dropped if the queue is full or the write
//! fails. The next successful write starts with a line that reports how many were dropped.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;

use super::file::RotatingFile;

/// How long shutdown waits for the last records to be written. The node then exits without them.
/// Not reached: the disk would have to hang at that moment.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Approximate maximum bytes per write.
const CHUNK_BYTES: usize = 256 * 1024;

/// A record that is written to a log file.
pub(super) trait LogRecord: Send + 'static {
    /// The log's name, used for its thread and in the node's own log messages.
    const NAME: &'static str;

    /// Encodes the record as complete lines with the timestamp `at`.
    fn lines(&self, at: SystemTime) -> io::Result<String>;

    /// Encodes the line that reports dropped records and omitted refusals.
    fn gap_line(at: SystemTime, lines: u64, refusals: u64) -> io::Result<String>;

    /// Makes the appended lines durable, immediately or soon.
    fn after_append(file: &mut RotatingFile) -> io::Result<()>;
}

/// The producer side of a log.
#[derive(Debug)]
pub(super) struct Queue<T> {
    entries: SyncSender<Entry<T>>,
    missing: Arc<Missing>,
    /// A request to reopen the file. It is not an entry, because a full queue would drop it.
    must_reopen: Arc<AtomicBool>,
}

#[derive(Debug)]
enum Entry<T> {
    /// A record and its timestamp.
    Record(SystemTime, T),
    /// A request to be notified once all earlier entries are durable.
    Flush(oneshot::Sender<()>),
    /// An entry that only wakes the writer.
    Wake,
}

/// Counts of dropped records that the file does not report yet.
#[derive(Debug, Default)]
struct Missing {
    lines: AtomicU64,
    refusals: AtomicU64,
}

impl<T: LogRecord> Queue<T> {
    /// Creates a queue of `capacity` entries and the writer that drains it into `file`.
    pub(super) fn new(capacity: usize, file: RotatingFile) -> (Self, Writer<T>) {
        let (sender, entries) = sync_channel(capacity);
        let missing = Arc::new(Missing::default());
        let must_reopen = Arc::new(AtomicBool::new(false));
        let writer = Writer {
            entries,
            file,
            missing: Arc::clone(&missing),
            must_reopen: Arc::clone(&must_reopen),
            has_logged_error: false,
        };
        let queue = Self {
            entries: sender,
            missing,
            must_reopen,
        };
        (queue, writer)
    }

    /// Makes the writer reopen the file before its next write. Does not block.
    pub(super) fn reopen(&self) {
        self.must_reopen.store(true, Ordering::Release);
        // If the queue is full, the writer is awake.
        drop(self.entries.try_send(Entry::Wake));
    }

    /// Queues a record without blocking. Drops and counts it if the queue is full.
    pub(super) fn push(&self, record: T) {
        let entry = Entry::Record(SystemTime::now(), record);
        if self.entries.try_send(entry).is_err() {
            self.missing.lines.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a refusal that is not logged.
    pub(super) fn omit_refusal(&self) {
        self.missing.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits up to `FLUSH_TIMEOUT` until all queued records are written. Returns immediately if the
    /// queue is full.
    pub(super) async fn flush(&self) {
        let (waiter, written) = oneshot::channel();
        if self.entries.try_send(Entry::Flush(waiter)).is_ok() {
            // On timeout the records are lost, as they would be if the node were killed.
            drop(tokio::time::timeout(FLUSH_TIMEOUT, written).await);
        }
    }
}

/// The consumer side of a log, which writes queued records to the file.
pub(super) struct Writer<T> {
    entries: Receiver<Entry<T>>,
    file: RotatingFile,
    missing: Arc<Missing>,
    must_reopen: Arc<AtomicBool>,
    /// Whether the current run of write failures has been reported in the node's own log.
    has_logged_error: bool,
}

impl<T: LogRecord> Writer<T> {
    /// Runs the writer on its own thread.
    pub(super) fn start(self) -> io::Result<()> {
        let thread = thread::Builder::new().name(T::NAME.to_owned());
        thread.spawn(move || self.run()).map(drop)
    }

    /// Writes records until the queue is dropped.
    pub(super) fn run(mut self) {
        while let Ok(first) = self.entries.recv() {
            let mut text = Ok(String::new());
            let mut count = 0;
            let mut waiters = Vec::new();
            let mut next = Some(first);
            while let Some(entry) = next {
                match entry {
                    Entry::Record(at, record) => {
                        count += 1;
                        text = text.and_then(|text: String| Ok(text + &record.lines(at)?));
                    }
                    Entry::Flush(waiter) => waiters.push(waiter),
                    Entry::Wake => {}
                }
                let has_room = text.as_ref().is_ok_and(|text| text.len() < CHUNK_BYTES);
                next = has_room.then(|| self.entries.try_recv().ok()).flatten();
            }
            if self.must_reopen.swap(false, Ordering::Acquire)
                && let Err(error) = self.file.reopen()
            {
                tracing::error!(%error, log = T::NAME, "cannot reopen log; keeping the open file");
            }
            if 0 < count {
                self.write(text, count);
            }
            for waiter in waiters {
                if let Err(error) = self.file.sync() {
                    tracing::error!(%error, log = T::NAME, "cannot fsync log");
                }
                // The waiter may have timed out.
                waiter.send(()).ok();
            }
        }
    }

    fn write(&mut self, text: io::Result<String>, count: u64) {
        let lines = self.missing.lines.swap(0, Ordering::Relaxed);
        let refusals = self.missing.refusals.swap(0, Ordering::Relaxed);
        let text = match lines + refusals {
            0 => text,
            _ => text.and_then(|text| Ok(T::gap_line(SystemTime::now(), lines, refusals)? + &text)),
        };
        let appended = text.and_then(|text| self.file.append(&text));
        match appended.and_then(|()| T::after_append(&mut self.file)) {
            Ok(()) => self.has_logged_error = false,
            Err(error) => {
                self.missing
                    .lines
                    .fetch_add(lines + count, Ordering::Relaxed);
                self.missing.refusals.fetch_add(refusals, Ordering::Relaxed);
                if !self.has_logged_error {
                    tracing::error!(%error, log = T::NAME, "cannot write log record");
                    self.has_logged_error = true;
                }
            }
        }
    }
}
