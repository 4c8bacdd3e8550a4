//! A [`RecordedRun`] on one sequence, with the assertions that tests make about it.

use std::path::Path;
use std::time::Instant;

use highwater::SequenceName;
use highwater::chaos::{Worker, monotonic_ns};
use highwater::history::{GapRule, Line, Mark, Operation, Report, Verdict};
use highwater_harness::RecordedRun;
use tokio::time::sleep;

use super::timeouts::{CALL_DEADLINE, POLL_INTERVAL, WAIT_TIMEOUT};

/// Workers that lease from one sequence and record their history.
pub(crate) struct RecordedLoad {
    pub(crate) run: RecordedRun,
    sequence: SequenceName,
}

impl RecordedLoad {
    /// Starts a history in `directory`, without workers. The sequence must start at 1 and have no
    /// grants yet.
    pub(crate) fn new(directory: &Path, sequence: &SequenceName) -> Self {
        let load = Self {
            run: RecordedRun::start(&directory.join("history.ndjson"), |_| ()).unwrap(),
            sequence: sequence.clone(),
        };
        let unused = Mark {
            start: Some(1),
            ..Mark::default()
        };
        let line = load.line(Operation::Read(unused));
        load.run.lines.try_send(line).unwrap();
        load
    }

    /// Returns a history line, stamped with the current time, for a mark that the test knows.
    fn line(&self, operation: Operation) -> Line {
        let now = monotonic_ns();
        Line {
            worker: "harness".to_owned(),
            node: None,
            sequence: self.sequence.clone(),
            sent_ns: now,
            received_ns: now,
            operation,
        }
    }

    /// Creates a worker with the tests' deadline that records into this history. The nodes at `urls`
    /// have consecutive ids from `first_node`.
    pub(crate) fn worker(&self, name: String, first_node: u64, urls: &[String]) -> Worker {
        let nodes = (first_node, urls);
        let run = &self.run;
        let worker = run.worker_with_deadline(name, nodes, &self.sequence, CALL_DEADLINE);
        worker.unwrap()
    }

    /// Starts a worker that runs until it is stopped. Its deadline is short, so that it stops soon
    /// even if its nodes are down. The test must therefore tolerate its failed leases.
    pub(crate) fn add(&self, name: String, first_node: u64, urls: &[String]) {
        let worker = self.run.worker(name, first_node, urls, &self.sequence);
        self.run.spawn(worker.unwrap().run(self.run.stop_token()));
    }

    /// Returns the number of grants so far.
    pub(crate) fn granted(&self) -> u64 {
        self.run.progress.grants()
    }

    /// Waits for `more` further grants.
    pub(crate) async fn wait_until_granted(&self, more: u64) {
        let enough = self.granted() + more;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.granted() < enough {
            assert!(Instant::now() < deadline, "grants have stalled");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the current workers. More can be added afterwards.
    pub(crate) async fn stop_workers(&self) {
        self.run.stop_workers().await.unwrap();
    }

    /// Ends the history and asserts that all guarantees hold. All workers must have stopped. `high`
    /// is the final high-water mark, or `None` if a worker has recorded the final read.
    pub(crate) async fn finish(self, high: Option<u64>) -> Report {
        if high.is_some() {
            let mark = Mark {
                high,
                ..Mark::default()
            };
            let line = self.line(Operation::FinalRead(mark));
            self.run.lines.send(line).await.unwrap();
        }
        let report = self.run.finish(GapRule::MustBeExplained).await.unwrap();
        assert_eq!(report.verdict(), Verdict::Holds, "{report:#?}");
        assert!(report.violations.is_empty(), "{report:#?}");
        report
    }
}
