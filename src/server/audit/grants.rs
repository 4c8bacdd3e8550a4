//! The grant log (`--grant-log FILE`): which values this node answered to whom, one JSON object a line. It is there for one question: who
//! got 123456?

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use serde::Serialize;

use super::event::json_line;
use super::file::RotatingFile;
use super::queue::{LogRecord, Queue};
use crate::sequence::SequenceName;

/// The most answers that wait for the disk: some seconds of a busy node.
const RECORDS_MAX: usize = 65_536;
/// The most bytes of one file: some two million grants, and eight files are kept beside it.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Where grants go in. Clones are of the same log; the default is none, and keeps nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct GrantLog(Option<Arc<Queue<GrantRecord>>>);

/// A request that was granted something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GrantRecord {
    /// The ranges, in their order.
    pub(crate) grants: Vec<GrantedRange>,
    /// Whose it was.
    pub(crate) requester: Requester,
}

/// A range that was given, as a line tells it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct GrantedRange {
    /// Of which sequence.
    pub(crate) sequence: SequenceName,
    /// The lowest value.
    pub(crate) first: u64,
    /// The highest.
    pub(crate) last: u64,
    /// The distance between neighbours.
    pub(crate) increment: u64,
    /// The log entry that gave it.
    pub(crate) index: u64,
}

/// Who asked, as a line tells it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Requester {
    /// From where.
    pub(crate) from: Option<SocketAddr>,
    /// The name of the token that was shown, where tokens are asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// What the client calls the request, where it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_id: Option<String>,
    /// Whether the same was answered before, under the same key.
    pub(crate) replayed: bool,
}

impl GrantLog {
    /// The log in this file, which is made where it is not there.
    ///
    /// # Errors
    /// Where it cannot be written.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = RotatingFile::open_with_limit(path, FILE_BYTES_MAX)?;
        let (queue, writer) = Queue::new(RECORDS_MAX, file);
        writer.start()?;
        Ok(Self(Some(Arc::new(queue))))
    }

    /// Whether there is a log.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Tells the log of an answer, without waiting for anything.
    pub(crate) fn record(&self, record: GrantRecord) {
        if let Some(queue) = &self.0 {
            queue.push(record);
        }
    }

    /// Waits until everything told so far is written, but not for a disk that hangs.
    pub(crate) async fn flush(&self) {
        if let Some(queue) = &self.0 {
            queue.flush().await;
        }
    }
}

/// What is not in the log, in its place.
#[derive(Serialize)]
struct Missing {
    /// Answers.
    missing: u64,
}

impl LogRecord for GrantRecord {
    const NAME: &'static str = "grant-log";

    /// One for each range.
    fn lines(&self, at: SystemTime) -> io::Result<String> {
        #[derive(Serialize)]
        struct Line<'a> {
            #[serde(flatten)]
            given: &'a GrantedRange,
            #[serde(flatten)]
            asked: &'a Requester,
        }

        let asked = &self.requester;
        let lines = self.grants.iter();
        lines
            .map(|given| json_line(at, &Line { given, asked }))
            .collect()
    }

    fn gap_line(at: SystemTime, missing: u64, _refusals: u64) -> io::Result<String> {
        json_line(at, &Missing { missing })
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

        log.record(record(1));
        log.record(record(11));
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
    fn full_queue_drops_and_counts_records_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("grants");
        let file = RotatingFile::open_with_limit(&path, u64::MAX).unwrap();
        let (queue, writer) = Queue::new(RECORDS_MAX, file);
        let log = GrantLog(Some(Arc::new(queue)));
        for first in 0..RECORDS_MAX as u64 + 3 {
            log.record(record(first));
        }

        drop(log);
        writer.run();

        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.lines().next().unwrap().ends_with("\"missing\":3}"));
        assert_eq!(text.lines().count(), 1 + 2 * RECORDS_MAX);
    }
}
