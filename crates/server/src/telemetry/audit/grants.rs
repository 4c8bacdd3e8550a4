//! The grant log (`--grant-log FILE`): each range that this node returned and the client that
//! received it, as one JSON object per line. It lets an operator find out which client received a
//! given id. At startup it also shows whether the cluster was rolled back.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use highwater_common::sequence::SequenceName;
use serde::Serialize;

use super::event::write_line;
use super::file::RotatingFile;
use super::grant_line::checksum;
use super::grant_tail::{self, LoggedGrant};
use super::queue::{LogRecord, Queue};
use crate::host;
use crate::types::ClusterId;

/// Maximum records queued for the writer: a few seconds of traffic on a busy node. Further ones are
/// dropped, and the file records their number.
/// Test: `full_queue_drops_and_counts_records_without_blocking`.
const RECORDS_MAX: usize = 65_536;
/// Maximum size of one file: over 1 million grants. Eight rotated files are kept as well.
/// Test: `full_file_is_rotated_and_old_files_are_limited`.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// A handle to the grant log. Clones share the log. The default handle discards records.
#[derive(Debug, Clone, Default)]
pub(crate) struct GrantLog(Option<Arc<OpenLog>>);

#[derive(Debug)]
struct OpenLog {
    path: PathBuf,
    queue: Queue<GrantRecord>,
    /// Whether a record has been queued since the writer was last woken.
    needs_wakeup: AtomicBool,
}

impl OpenLog {
    fn new(path: &Path, queue: Queue<GrantRecord>) -> Arc<Self> {
        Arc::new(Self {
            path: path.to_owned(),
            queue,
            needs_wakeup: AtomicBool::new(false),
        })
    }
}

/// The grants of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GrantRecord {
    /// The cluster that granted them.
    pub(crate) cluster: ClusterId,
    /// The term of the Raft entry that granted them or reserved their window.
    pub(crate) term: u64,
    /// The ranges, in request order.
    pub(crate) grants: Vec<GrantedRange>,
    /// The client that received them.
    pub(crate) requester: Requester,
}

/// The fields of a log line that describe the range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct GrantedRange {
    pub(crate) sequence: SequenceName,
    /// The lowest value.
    pub(crate) first: u64,
    /// The highest value.
    pub(crate) last: u64,
    /// The step between consecutive values.
    pub(crate) increment: u64,
    /// The index of the Raft entry that granted the range or reserved its window.
    pub(crate) index: u64,
}

/// The fields of a log line that describe the client and its request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Requester {
    /// The client's address.
    pub(crate) from: Option<SocketAddr>,
    /// The name of the client's token, if the node requires tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The client's `X-Request-Id`, if it sent one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_id: Option<String>,
    /// Whether the response replayed an earlier one with the same idempotency key.
    pub(crate) replayed: bool,
    /// The client's protocol, unless it is the HTTP API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) protocol: Option<&'static str>,
}

impl GrantLog {
    /// Opens the log at `path`, creating the file if necessary, and starts its writer thread.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = RotatingFile::open_with_limit(path, FILE_BYTES_MAX)?;
        let (queue, writer) = Queue::new(RECORDS_MAX, file);
        writer.start()?;
        Ok(Self(Some(OpenLog::new(path, queue))))
    }

    /// Returns the grants of `cluster` at the end of the log.
    pub(crate) async fn recent_grants(&self, cluster: ClusterId) -> Vec<LoggedGrant> {
        let Some(log) = self.0.clone() else {
            return Vec::new();
        };
        let read = host::blocking(move || grant_tail::recent_grants(&log.path, cluster));
        // After a panic the process exits.
        read.await.unwrap_or_default()
    }

    /// Returns true if a grant log is configured.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Queues a record and wakes the writer, without waiting for the disk. The caller responds only
    /// afterwards, because a kill loses whatever is still queued.
    ///
    /// If the future is dropped, no client receives the grant, and the next request's wakeup covers
    /// its record.
    pub(crate) async fn record(&self, record: GrantRecord) {
        let Some(log) = &self.0 else { return };
        log.queue.push(record);
        // Swaps, unlike stores, make every queued record visible to the request that wakes the
        // writer.
        log.needs_wakeup.swap(true, Ordering::AcqRel);
        // A commit makes all the requests of its batch ready at once. Let the others queue their
        // records too, so that the batch shares one wakeup and one write.
        tokio::task::yield_now().await;
        if log.needs_wakeup.swap(false, Ordering::AcqRel) {
            log.queue.wake_writer();
        }
    }

    /// Returns a check for `Warnings::watch`, if the log is enabled.
    pub(crate) fn problem_check(&self) -> Option<impl FnMut() -> Option<String> + use<>> {
        Some(self.0.as_ref()?.queue.problem_check())
    }

    /// Makes the writer reopen the file, which another program may have renamed.
    pub(crate) fn reopen(&self) {
        if let Some(log) = &self.0 {
            log.queue.reopen();
        }
    }

    /// Waits until all queued records are written, but gives up if the disk hangs.
    pub(crate) async fn flush(&self) {
        if let Some(log) = &self.0 {
            log.queue.flush().await;
        }
    }
}

/// The line that stands in for dropped records.
#[derive(Serialize)]
struct Missing {
    /// The number of dropped records, one per request.
    missing: u64,
}

impl LogRecord for GrantRecord {
    const NAME: &'static str = "grant-log";

    /// Writes one line per range.
    fn write_lines(&self, text: &mut Vec<u8>, at: SystemTime) -> io::Result<()> {
        #[derive(Serialize)]
        struct Line<'a> {
            #[serde(flatten)]
            given: &'a GrantedRange,
            #[serde(flatten)]
            asked: &'a Requester,
            cluster: &'a str,
            term: u64,
            checksum: u32,
        }

        let asked = &self.requester;
        let cluster = &self.cluster.to_string();
        let term = self.term;
        for given in &self.grants {
            let line = Line {
                given,
                asked,
                cluster,
                term,
                checksum: checksum(cluster, &given.sequence, given.last, term, given.index),
            };
            write_line(text, at, &line)?;
        }
        Ok(())
    }

    fn write_gap(
        text: &mut Vec<u8>,
        at: SystemTime,
        missing: u64,
        _refusals: u64,
    ) -> io::Result<()> {
        write_line(text, at, &Missing { missing })
    }

    fn after_append(file: &mut RotatingFile) -> io::Result<()> {
        file.sync_in_background()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn record(first: u64) -> GrantRecord {
        let given = |sequence: &str, first| GrantedRange {
            sequence: sequence.parse().unwrap(),
            first,
            last: first + 9,
            increment: 1,
            index: 7,
        };
        GrantRecord {
            cluster: ClusterId::generate(),
            term: 1,
            grants: vec![given("a", first), given("b", 1)],
            requester: Requester {
                request_id: Some("r".to_owned()),
                ..Requester::default()
            },
        }
    }

    #[tokio::test]
    async fn each_range_is_logged_with_its_requester() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("grants");
        let log = GrantLog::open(&path).unwrap();

        log.record(record(1)).await;
        log.record(record(11)).await;
        log.flush().await;

        let text = std::fs::read_to_string(&path).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        let lines: Vec<Value> = lines.collect();
        assert_eq!(lines.len(), 4);
        assert_eq!(
            (&lines[2]["sequence"], &lines[2]["first"]),
            (&"a".into(), &11.into())
        );
        assert_eq!(
            (&lines[2]["last"], &lines[2]["request_id"]),
            (&20.into(), &"r".into())
        );
        assert!(lines[0]["at"].as_str().unwrap().ends_with('Z'));
    }

    #[test]
    fn no_flipped_bit_is_read_back_as_another_grant() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("grants");
        let record = record(1);
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            grant_tail::recent_grants(&path, record.cluster)
        };
        let mut intact = Vec::new();
        record.write_lines(&mut intact, SystemTime::now()).unwrap();
        let written = read(&intact);
        assert_eq!(written.len(), 2);

        for at in 0..intact.len() {
            let versions = (0..8).flat_map(|bit| {
                let mut bytes = intact.clone();
                bytes[at] ^= 1 << bit;
                bytes.push(b'\n');
                bytes
            });
            for mut grant in read(&versions.collect::<Vec<_>>()) {
                // A flip in the name of the checksum field leaves a true grant without a checksum.
                grant.is_verified = true;
                assert!(written.contains(&grant), "byte {at}: {grant:?}");
            }
        }
    }

    #[tokio::test]
    async fn batch_wakes_the_writer_once_before_its_first_response() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("grants");
        let file = RotatingFile::open_with_limit(&path, u64::MAX).unwrap();
        let (queue, writer) = Queue::new(RECORDS_MAX, file);
        let log = GrantLog(Some(OpenLog::new(&path, queue)));
        let request = async |first| {
            log.record(record(first)).await;
            writer.take_wakeup()
        };

        for _batch in 0..2 {
            let wakeups = futures::future::join_all([1, 11, 21].map(request)).await;

            assert_eq!(wakeups, [true, false, false]);
        }
    }

    #[tokio::test]
    async fn full_queue_drops_and_counts_records_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("grants");
        let file = RotatingFile::open_with_limit(&path, u64::MAX).unwrap();
        let (queue, writer) = Queue::new(RECORDS_MAX, file);
        let log = GrantLog(Some(OpenLog::new(&path, queue)));
        for first in 0..RECORDS_MAX as u64 + 3 {
            log.record(record(first)).await;
        }

        drop(log);
        writer.run();

        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.lines().next().unwrap().ends_with("\"missing\":3}"));
        assert_eq!(text.lines().count(), 1 + 2 * RECORDS_MAX);
    }
}
