//! The way of lines into a log's file. Whoever has something to tell puts it into a bounded queue and goes on; a thread of its own
//! writes all that waits at once, so that no request and no election waits for this file's disk. What finds no place, or what the
//! disk does not take, is lost, and the next that is written stands below a line that says how much was.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;

use super::file::RotatingFile;

/// How long the end of a node waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// About how many bytes are written and synced at once.
const CHUNK_BYTES: usize = 256 * 1024;

/// What a log is told.
pub(super) trait LogRecord: Send + 'static {
    /// The log's, in the node's own.
    const NAME: &'static str;

    /// What happened at that time, as whole lines.
    fn lines(&self, at: SystemTime) -> io::Result<String>;

    /// The line in the place of so many that are missing, beside so many refusals.
    fn gap_line(at: SystemTime, lines: u64, refusals: u64) -> io::Result<String>;
}

/// Where it goes in.
#[derive(Debug)]
pub(super) struct Queue<T> {
    entries: SyncSender<Entry<T>>,
    missing: Arc<Missing>,
}

#[derive(Debug)]
enum Entry<T> {
    /// Something happened at that time.
    Record(SystemTime, T),
    /// Somebody waits until all before it is written.
    Flush(oneshot::Sender<()>),
}

/// What is not in the file, and not told there yet.
#[derive(Debug, Default)]
struct Missing {
    lines: AtomicU64,
    refusals: AtomicU64,
}

impl<T: LogRecord> Queue<T> {
    /// A queue with so many places, and what writes it into the file.
    pub(super) fn new(capacity: usize, file: RotatingFile) -> (Self, Writer<T>) {
        let (sender, entries) = sync_channel(capacity);
        let missing = Arc::new(Missing::default());
        let writer = Writer {
            entries,
            file,
            missing: Arc::clone(&missing),
            has_logged_error: false,
        };
        let entries = sender;
        (Self { entries, missing }, writer)
    }

    /// Tells the log, without waiting for anything.
    pub(super) fn push(&self, record: T) {
        let entry = Entry::Record(SystemTime::now(), record);
        if self.entries.try_send(entry).is_err() {
            self.missing.lines.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Only counts a refusal.
    pub(super) fn omit_refusal(&self) {
        self.missing.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until everything told so far is written, but not for a disk that hangs.
    pub(super) async fn flush(&self) {
        let (waiter, written) = oneshot::channel();
        if self.entries.try_send(Entry::Flush(waiter)).is_ok() {
            // Elapsed: the lines are lost, as those of a node that is killed.
            drop(tokio::time::timeout(FLUSH_TIMEOUT, written).await);
        }
    }
}

/// Writes what is in a queue.
pub(super) struct Writer<T> {
    entries: Receiver<Entry<T>>,
    file: RotatingFile,
    missing: Arc<Missing>,
    /// Whether the node's own log says that this one cannot be written.
    has_logged_error: bool,
}

impl<T: LogRecord> Writer<T> {
    /// Writes on a thread of its own.
    pub(super) fn start(self) -> io::Result<()> {
        let thread = thread::Builder::new().name(T::NAME.to_owned());
        thread.spawn(move || self.run()).map(drop)
    }

    /// Ends when nobody can tell it anything any more.
    pub(super) fn run(mut self) {
        while let Ok(first) = self.entries.recv() {
            let (mut text, mut count, mut waiters) = (Ok(String::new()), 0, Vec::new());
            let mut next = Some(first);
            while let Some(entry) = next {
                match entry {
                    Entry::Record(at, record) => {
                        count += 1;
                        text = text.and_then(|text: String| Ok(text + &record.lines(at)?));
                    }
                    Entry::Flush(waiter) => waiters.push(waiter),
                }
                let has_room = text.as_ref().is_ok_and(|text| text.len() < CHUNK_BYTES);
                next = has_room.then(|| self.entries.try_recv().ok()).flatten();
            }
            if 0 < count {
                self.write(text, count);
            }
            for waiter in waiters {
                // Who waited may be gone.
                waiter.send(()).ok();
            }
        }
    }

    fn write(&mut self, text: io::Result<String>, count: u64) {
        let [lines, refusals] = [&self.missing.lines, &self.missing.refusals]
            .map(|count| count.swap(0, Ordering::Relaxed));
        let text = match lines + refusals {
            0 => text,
            _ => text.and_then(|text| Ok(T::gap_line(SystemTime::now(), lines, refusals)? + &text)),
        };
        match text.and_then(|text| self.file.append(&text)) {
            Ok(()) => self.has_logged_error = false,
            Err(error) => {
                self.missing
                    .lines
                    .fetch_add(lines + count, Ordering::Relaxed);
                self.missing.refusals.fetch_add(refusals, Ordering::Relaxed);
                if !self.has_logged_error {
                    tracing::error!(%error, log = T::NAME, "log not written");
                    self.has_logged_error = true;
                }
            }
        }
    }
}
