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

    /// Appends the record to `text`, as complete lines with the timestamp `at`.
    fn write_lines(&self, text: &mut Vec<u8>, at: SystemTime) -> io::Result<()>;

    /// Appends the line that reports dropped records and omitted refusals.
    fn write_gap(text: &mut Vec<u8>, at: SystemTime, lines: u64, refusals: u64) -> io::Result<()>;

    /// Makes the appended lines durable, immediately or soon.
    fn after_append(file: &mut RotatingFile) -> io::Result<()>;
}

/// The producer side of a log.
#[derive(Debug)]
pub(super) struct Queue<T> {
    entries: SyncSender<Entry<T>>,
    /// The writer waits on this channel and not on `entries`, so that it can be woken once for
    /// many records.
    wakeups: SyncSender<()>,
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
        let (wakeup_sender, wakeups) = sync_channel(1);
        let missing = Arc::new(Missing::default());
        let must_reopen = Arc::new(AtomicBool::new(false));
        let writer = Writer {
            entries,
            wakeups,
            file,
            text: Vec::new(),
            missing: Arc::clone(&missing),
            must_reopen: Arc::clone(&must_reopen),
            has_logged_error: false,
        };
        let queue = Self {
            entries: sender,
            wakeups: wakeup_sender,
            missing,
            must_reopen,
        };
        (queue, writer)
    }

    /// Makes the writer reopen the file before its next write. Does not block.
    pub(super) fn reopen(&self) {
        self.must_reopen.store(true, Ordering::Release);
        self.wake_writer();
    }

    /// Queues a record without blocking. Drops and counts it if the queue is full.
    ///
    /// The record may stay in the queue until `wake_writer` is called.
    pub(super) fn push(&self, record: T) {
        let entry = Entry::Record(SystemTime::now(), record);
        if self.entries.try_send(entry).is_err() {
            self.missing.lines.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Makes the writer write everything that has been queued. Does not block.
    pub(super) fn wake_writer(&self) {
        // A full channel holds a wakeup that the writer has yet to receive.
        self.wakeups.try_send(()).ok();
    }

    /// Counts a refusal that is not logged.
    pub(super) fn omit_refusal(&self) {
        self.missing.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits up to `FLUSH_TIMEOUT` until all queued records are written. Returns immediately if the
    /// queue is full.
    pub(super) async fn flush(&self) {
        let (waiter, written) = oneshot::channel();
        let is_queued = self.entries.try_send(Entry::Flush(waiter)).is_ok();
        self.wake_writer();
        if is_queued {
            // On timeout the records are lost, as they would be if the node were killed.
            drop(tokio::time::timeout(FLUSH_TIMEOUT, written).await);
        }
    }
}

/// The consumer side of a log, which writes queued records to the file.
pub(super) struct Writer<T> {
    entries: Receiver<Entry<T>>,
    wakeups: Receiver<()>,
    file: RotatingFile,
    /// The lines of the next write. The buffer is kept between writes.
    text: Vec<u8>,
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
        while self.wakeups.recv().is_ok() {
            self.write_queued();
        }
        self.write_queued();
    }

    /// Returns whether a wakeup is pending, and discards it.
    #[cfg(test)]
    pub(super) fn take_wakeup(&self) -> bool {
        self.wakeups.try_recv().is_ok()
    }

    /// Writes the queued entries, in chunks.
    fn write_queued(&mut self) {
        loop {
            let chunk = self.encode_chunk();
            if self.must_reopen.swap(false, Ordering::Acquire)
                && let Err(error) = self.file.reopen()
            {
                tracing::error!(%error, log = T::NAME, "cannot reopen log; keeping the open file");
            }
            if chunk.records > 0 {
                self.write(chunk.records);
            }
            for waiter in chunk.waiters {
                if let Err(error) = self.file.sync() {
                    tracing::error!(%error, log = T::NAME, "cannot fsync log");
                }
                // The waiter may have timed out.
                waiter.send(()).ok();
            }
            // Records that arrived during the write come with a wakeup of their own.
            if !chunk.is_full {
                return;
            }
        }
    }

    /// Fills `text` with queued records, until it reaches `CHUNK_BYTES` or the queue is empty.
    fn encode_chunk(&mut self) -> Chunk {
        let mut chunk = Chunk::default();
        self.text.clear();
        while let Ok(entry) = self.entries.try_recv() {
            match entry {
                Entry::Record(at, record) => {
                    let length = self.text.len();
                    match record.write_lines(&mut self.text, at) {
                        Ok(()) => chunk.records += 1,
                        Err(error) => {
                            self.text.truncate(length);
                            self.count_dropped(1, 0, &error);
                        }
                    }
                }
                Entry::Flush(waiter) => chunk.waiters.push(waiter),
            }
            if self.text.len() >= CHUNK_BYTES {
                chunk.is_full = true;
                break;
            }
        }
        chunk
    }

    /// Appends `text`, which holds this many records, to the file.
    fn write(&mut self, records: u64) {
        let lines = self.missing.lines.swap(0, Ordering::Relaxed);
        let refusals = self.missing.refusals.swap(0, Ordering::Relaxed);
        match self.append(lines, refusals) {
            Ok(()) => self.has_logged_error = false,
            Err(error) => self.count_dropped(lines + records, refusals, &error),
        }
    }

    /// Appends `text` to the file, after a line that reports any missing lines and refusals.
    fn append(&mut self, lines: u64, refusals: u64) -> io::Result<()> {
        if lines + refusals > 0 {
            let mut gap = Vec::new();
            T::write_gap(&mut gap, SystemTime::now(), lines, refusals)?;
            self.text.splice(..0, gap);
        }
        self.file.append(&self.text)?;
        T::after_append(&mut self.file)
    }

    /// Counts what `error` kept out of the file, so that the next write reports it.
    fn count_dropped(&mut self, lines: u64, refusals: u64, error: &io::Error) {
        self.missing.lines.fetch_add(lines, Ordering::Relaxed);
        self.missing.refusals.fetch_add(refusals, Ordering::Relaxed);
        if !self.has_logged_error {
            tracing::error!(%error, log = T::NAME, "cannot write log record");
            self.has_logged_error = true;
        }
    }
}

/// The entries that the writer has taken from the queue for one write.
#[derive(Default)]
struct Chunk {
    /// The number of records.
    records: u64,
    /// The senders to notify once the records are durable.
    waiters: Vec<oneshot::Sender<()>>,
    /// Whether the size limit ended the chunk, so that more entries may be queued.
    is_full: bool,
}
