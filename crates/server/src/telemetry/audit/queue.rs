//! The bounded queue and writer thread behind the audit log and the grant log.
//!
//! Producers never block, so no request or election waits for the log's disk. A dedicated thread
//! writes the queued records in batches. A record is dropped if the queue is full or the write
//! fails. The next successful write starts with a line that reports how many were dropped.
//! [`Queue::problem_check`] reports a log that hangs or fails.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::oneshot;

use super::file::RotatingFile;
use crate::host::advice_for;
use crate::telemetry::stall::{Activity, Detector};

/// How long shutdown waits for the last records to be written. The node then exits without them.
/// Test: `hung_logs_are_reported_in_the_status_and_at_shutdown`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a failed log is written again, so that its warning ends without a new record.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Approximate maximum bytes per write.
const CHUNK_BYTES: usize = 256 * 1024;

/// A record that is written to a log file.
pub(super) trait LogRecord: Send + 'static {
    /// The log's name, which is also its flag. Its thread and the node's own messages use it.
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
    health: Arc<Health>,
}

/// The state of the writer, as far as an operator must know it.
#[derive(Debug, Default)]
struct Health {
    writes: Activity,
    background_syncs: Arc<Activity>,
    /// The error of the latest write with its fix, or `None` if that write succeeded.
    failure: Mutex<Option<String>>,
    /// The latest error since the previous check. A nearly full volume accepts some of the writes.
    unchecked_failure: Mutex<Option<String>>,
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
        let health = Arc::new(Health {
            background_syncs: Arc::clone(&file.background_syncs),
            ..Health::default()
        });
        let writer = Writer {
            entries,
            wakeups,
            file,
            text: Vec::new(),
            missing: Arc::clone(&missing),
            must_reopen: Arc::clone(&must_reopen),
            health: Arc::clone(&health),
        };
        let queue = Self {
            entries: sender,
            wakeups: wakeup_sender,
            missing,
            must_reopen,
            health,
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

    /// Returns a check for `Warnings::watch`, which finds a log that is not being written.
    pub(super) fn problem_check(&self) -> impl FnMut() -> Option<String> + use<T> {
        let health = Arc::clone(&self.health);
        let mut writes = Detector::default();
        let mut syncs = Detector::default();
        move || {
            let is_write_stalled = writes.check(&health.writes);
            let is_sync_stalled = syncs.check(&health.background_syncs);
            let cause = if is_write_stalled || is_sync_stalled {
                format!(
                    "its file does not respond; check the volume of --{}",
                    T::NAME
                )
            } else {
                let unchecked = health.unchecked_failure.lock().ignore_poison().take();
                unchecked.or_else(|| health.failure.lock().ignore_poison().clone())?
            };
            let name = T::NAME.replace('-', " ");
            Some(format!("the {name} is not being written: {cause}"))
        }
    }

    /// Waits up to `FLUSH_TIMEOUT` until all queued records are written, and logs an error if they
    /// are not. The records are then lost, as they would be if the node were killed.
    pub(super) async fn flush(&self) {
        let (waiter, written) = oneshot::channel();
        // A full queue drops the waiter, which ends the wait immediately.
        self.entries.try_send(Entry::Flush(waiter)).ok();
        self.wake_writer();
        let has_ended = matches!(
            tokio::time::timeout(FLUSH_TIMEOUT, written).await,
            Ok(Ok(()))
        );
        if !has_ended || self.health.has_failed() {
            tracing::error!(
                log = T::NAME,
                "exiting before the last log records are written"
            );
        }
    }
}

impl Health {
    fn has_failed(&self) -> bool {
        self.failure.lock().ignore_poison().is_some()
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
    health: Arc<Health>,
}

impl<T: LogRecord> Writer<T> {
    /// Runs the writer on its own thread.
    pub(super) fn start(self) -> io::Result<()> {
        let thread = thread::Builder::new().name(T::NAME.to_owned());
        thread.spawn(move || self.run()).map(drop)
    }

    /// Writes records until the queue is dropped.
    pub(super) fn run(mut self) {
        while self.wait_for_work() {
            self.write_queued();
        }
        self.write_queued();
    }

    /// Waits for a wakeup, or until a failed write is due again. Returns false once the queue has
    /// been dropped.
    fn wait_for_work(&self) -> bool {
        if self.health.has_failed() {
            return self.wakeups.recv_timeout(RETRY_INTERVAL)
                != Err(RecvTimeoutError::Disconnected);
        }
        self.wakeups.recv().is_ok()
    }

    /// Returns whether a wakeup is pending, and discards it.
    #[cfg(test)]
    pub(super) fn take_wakeup(&self) -> bool {
        self.wakeups.try_recv().is_ok()
    }

    /// Writes the queued entries, in chunks.
    fn write_queued(&mut self) {
        let health = Arc::clone(&self.health);
        loop {
            let chunk = self.encode_chunk();
            let is_full = chunk.is_full;
            health.writes.track(|| self.write_chunk(chunk));
            // Records that arrived during the write come with a wakeup of their own.
            if !is_full {
                return;
            }
        }
    }

    fn write_chunk(&mut self, chunk: Chunk) {
        if self.must_reopen.swap(false, Ordering::Acquire)
            && let Err(error) = self.file.reopen()
        {
            tracing::error!(%error, log = T::NAME, "cannot reopen log; keeping the open file");
        }
        // After a failure, the line that reports the gap is due even without a record.
        if chunk.records > 0 || self.health.has_failed() {
            self.write(chunk.records);
        }
        for waiter in chunk.waiters {
            if let Err(error) = self.file.sync() {
                tracing::error!(%error, log = T::NAME, "cannot fsync log");
            }
            // The waiter may have timed out.
            waiter.send(()).ok();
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
            Ok(()) => *self.health.failure.lock().ignore_poison() = None,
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
    fn count_dropped(&self, lines: u64, refusals: u64, error: &io::Error) {
        self.missing.lines.fetch_add(lines, Ordering::Relaxed);
        self.missing.refusals.fetch_add(refusals, Ordering::Relaxed);
        if !self.health.has_failed() {
            tracing::error!(%error, log = T::NAME, "cannot write log record");
        }
        let failure = format!("{error}; {}", advice_for(error));
        *self.health.unchecked_failure.lock().ignore_poison() = Some(failure.clone());
        *self.health.failure.lock().ignore_poison() = Some(failure);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A record whose write has this result.
    struct Line(Result<(), io::ErrorKind>);

    impl LogRecord for Line {
        const NAME: &'static str = "test-log";

        fn write_lines(&self, text: &mut Vec<u8>, _at: SystemTime) -> io::Result<()> {
            text.push(b'\n');
            Ok(self.0?)
        }

        fn write_gap(_: &mut Vec<u8>, _: SystemTime, _: u64, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn after_append(_file: &mut RotatingFile) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn next_check_finds_a_failure_although_a_write_has_succeeded_since() {
        let directory = tempfile::tempdir().unwrap();
        let file = RotatingFile::open(&directory.path().join("log")).unwrap();
        let (queue, mut writer) = Queue::new(1, file);
        let mut check = queue.problem_check();

        for result in [Err(io::ErrorKind::StorageFull), Ok(())] {
            queue.push(Line(result));
            writer.write_queued();
        }

        assert!(check().is_some());
        assert_eq!(check(), None);
    }
}
