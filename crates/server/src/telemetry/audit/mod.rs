//! The audit log (`--audit-log FILE`): admin actions, denied requests and node lifecycle events, as
//! one JSON object per line.
//!
//! Recording an event never blocks. If the disk cannot keep up, events are dropped and a later line
//! reports how many.
//!
//! `grants` is the grant log. Both logs use `queue` and `file`.

mod event;
mod file;
mod grant_line;
mod grant_tail;
mod grants;
mod queue;
mod syncer;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use highwater_common::sync::IgnorePoison as _;

pub use self::event::Event;
pub(crate) use self::event::RequestRecord;
use self::event::write_line;
use self::file::RotatingFile;
pub use self::grant_line::GrantLine;
pub(crate) use self::grant_tail::LoggedGrant;
pub(crate) use self::grants::{GrantLog, GrantRecord, GrantedRange, Requester};
use self::queue::{LogRecord, Queue};

/// Maximum events queued for the writer. Further ones are dropped, and the file records their
/// number.
/// Test: `full_queue_drops_and_counts_records_without_blocking`.
const QUEUE_MAX: usize = 1_024;
/// Maximum refusals logged per minute. Untrusted clients control their number and must not be able
/// to push other events out of the log. Further ones are dropped, and the file records their
/// number.
/// Test: `excess_refusals_are_counted_and_other_events_still_logged`.
const REFUSALS_PER_MINUTE_MAX: u32 = 120;
const MINUTE: Duration = Duration::from_secs(60);

/// A handle to the audit log. Clones share the log. The default handle discards events.
#[derive(Debug, Clone, Default)]
pub(crate) struct Audit {
    log: Option<Arc<Log>>,
}

#[derive(Debug)]
struct Log {
    queue: Queue<Event>,
    refusals: Mutex<RefusalLimiter>,
}

/// A fixed-window rate limiter for logged refusals.
#[derive(Debug, Default)]
struct RefusalLimiter {
    since: Option<Instant>,
    written: u32,
}

impl RefusalLimiter {
    fn try_acquire(&mut self, now: Instant) -> bool {
        if self.since.is_none_or(|since| since + MINUTE <= now) {
            *self = Self {
                since: Some(now),
                written: 0,
            };
        }
        self.written += 1;
        self.written <= REFUSALS_PER_MINUTE_MAX
    }
}

impl Audit {
    /// Opens the log at `path`, creating the file if necessary, and starts its writer thread.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let (queue, writer) = Queue::new(QUEUE_MAX, RotatingFile::open(path)?);
        writer.start()?;
        let refusals = Mutex::default();
        Ok(Self {
            log: Some(Arc::new(Log { queue, refusals })),
        })
    }

    /// Returns true if an audit log is configured.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.log.is_some()
    }

    /// Queues an event without blocking. Calls `event` only if the log is enabled.
    pub(crate) fn record(&self, event: impl FnOnce() -> Event) {
        let Some(log) = &self.log else { return };
        let event = event();
        if event.is_refusal() && !log.admit_refusal() {
            log.queue.omit_refusal();
        } else {
            log.queue.push(event);
            log.queue.wake_writer();
        }
    }

    /// Returns a check for `Warnings::watch`, if the log is enabled.
    pub(crate) fn problem_check(&self) -> Option<impl FnMut() -> Option<String> + use<>> {
        Some(self.log.as_ref()?.queue.problem_check())
    }

    /// Makes the writer reopen the file, which another program may have renamed.
    pub(crate) fn reopen(&self) {
        if let Some(log) = &self.log {
            log.queue.reopen();
        }
    }

    /// Waits until all queued events are written, but gives up if the disk hangs.
    pub(crate) async fn flush(&self) {
        if let Some(log) = &self.log {
            log.queue.flush().await;
        }
    }
}

impl Log {
    fn admit_refusal(&self) -> bool {
        // Nothing panics while the lock is held.
        let mut refusals = self.refusals.lock().ignore_poison();
        refusals.try_acquire(Instant::now())
    }
}

/// A synchronous audit log, for subcommands that do one operation and exit.
#[derive(Debug)]
pub struct AuditFile(RotatingFile);

impl AuditFile {
    /// Opens the log at `path`, creating the file if necessary.
    pub fn open(path: &Path) -> io::Result<Self> {
        RotatingFile::open(path).map(Self)
    }

    /// Appends the event and fsyncs the file.
    pub fn append(&mut self, event: &Event) -> io::Result<()> {
        let mut line = Vec::new();
        write_line(&mut line, SystemTime::now(), event)?;
        self.0.append(&line)?;
        self.0.sync()
    }
}

impl LogRecord for Event {
    const NAME: &'static str = "audit-log";

    fn write_lines(&self, text: &mut Vec<u8>, at: SystemTime) -> io::Result<()> {
        write_line(text, at, self)
    }

    fn write_gap(text: &mut Vec<u8>, at: SystemTime, lines: u64, refusals: u64) -> io::Result<()> {
        write_line(text, at, &Self::Missing { lines, refusals })
    }

    fn after_append(file: &mut RotatingFile) -> io::Result<()> {
        file.sync()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn lines(path: &Path) -> Vec<Value> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    fn leader_event(term: u64) -> Event {
        Event::Leader { leader: 1, term }
    }

    fn refused() -> Event {
        Event::PeerRefused {
            peer: "node 9".to_owned(),
            why: "a reason".to_owned(),
        }
    }

    #[tokio::test]
    async fn events_are_written_in_order_with_timestamps() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let audit = Audit::open(&path).unwrap();

        audit.record(|| leader_event(1));
        audit.record(|| leader_event(2));
        audit.flush().await;

        let lines = lines(&path);
        assert_eq!(lines.len(), 2);
        assert_eq!(
            (&lines[0]["event"], &lines[0]["term"]),
            (&"leader".into(), &1.into())
        );
        assert_eq!(lines[1]["term"], 2);
        let at = lines[0]["at"].as_str().unwrap();
        assert!(at.starts_with("20") && at.ends_with('Z'), "{at}");
    }

    #[tokio::test]
    async fn excess_refusals_are_counted_and_other_events_still_logged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let audit = Audit::open(&path).unwrap();

        for _ in 0..REFUSALS_PER_MINUTE_MAX + 7 {
            audit.record(refused);
        }
        audit.record(|| leader_event(1));
        audit.flush().await;

        let lines = lines(&path);
        let written = lines.iter().filter(|line| line["event"] == "peer_refused");
        assert_eq!(written.count(), REFUSALS_PER_MINUTE_MAX as usize);
        assert_eq!(lines.last().unwrap()["event"], "leader");
        // The writer may have reported the omitted refusals across several lines.
        let omitted = lines.iter().filter_map(|line| line["refusals"].as_u64());
        assert_eq!(omitted.sum::<u64>(), 7);
    }

    #[test]
    fn refusal_limit_resets_after_a_minute() {
        let mut refusals = RefusalLimiter::default();
        let now = Instant::now();
        for _ in 0..REFUSALS_PER_MINUTE_MAX {
            assert!(refusals.try_acquire(now));
        }

        assert!(!refusals.try_acquire(now));
        assert!(refusals.try_acquire(now + MINUTE));
    }

    #[tokio::test]
    async fn full_queue_drops_and_counts_events_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let (queue, writer) = Queue::new(QUEUE_MAX, RotatingFile::open(&path).unwrap());
        let refusals = Mutex::default();
        let audit = Audit {
            log: Some(Arc::new(Log { queue, refusals })),
        };
        // The writer is not running yet, which simulates a hung disk.
        for term in 0..QUEUE_MAX as u64 + 3 {
            audit.record(|| leader_event(term));
        }
        audit.flush().await;

        drop(audit);
        writer.run();

        let lines = lines(&path);
        assert_eq!(lines.len(), 1 + QUEUE_MAX);
        assert_eq!(
            (&lines[0]["event"], &lines[0]["lines"]),
            (&"missing".into(), &3.into())
        );
    }
}
