//! Test helper that runs workers that lease continuously, records their history and checks it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater::SequenceName;
use highwater::chaos::{HarnessError, LocalCluster, Progress, Recorder, Worker, monotonic_ns};
use highwater::history::{Checker, GapRule, Line, Mark, Operation, Report, Source};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::cluster::{POLL_INTERVAL, WAIT_TIMEOUT};

/// Running workers and the recorder of their history.
pub(crate) struct Load {
    sequence: SequenceName,
    path: PathBuf,
    lines: mpsc::Sender<Line>,
    progress: Arc<Progress>,
    stop: CancellationToken,
    workers: JoinSet<Result<(), HarnessError>>,
    recording: JoinSet<Result<(), HarnessError>>,
}

impl Load {
    /// Starts `workers` workers across all nodes, and records their history in `directory`. The
    /// sequence must have no grants yet.
    pub(crate) fn start(
        cluster: &LocalCluster,
        sequence: &SequenceName,
        workers: usize,
        directory: &Path,
    ) -> Self {
        let path = directory.join("history.ndjson");
        let (recorder, lines) = Recorder::create(&path).unwrap();
        lines.try_send(initial_read(sequence)).unwrap();
        let progress = recorder.progress();
        let mut recording = JoinSet::new();
        recording.spawn(recorder.run());
        let stop = CancellationToken::new();
        let urls = cluster.urls();
        let mut running = JoinSet::new();
        for number in 0..workers {
            let worker = Worker::new(format!("w{number}"), (1, &urls), sequence, &lines).unwrap();
            running.spawn(worker.run(stop.clone()));
        }
        Self {
            sequence: sequence.clone(),
            path,
            lines,
            progress,
            stop,
            workers: running,
            recording,
        }
    }

    /// Waits until `more` further leases have been granted.
    pub(crate) async fn wait_until_granted(&self, more: u64) {
        let enough = self.progress.grants() + more;
        let grown = async {
            while self.progress.grants() < enough {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        timeout(WAIT_TIMEOUT, grown).await.expect("grants go on");
    }

    /// Stops the workers, and asserts that no acknowledged grant is lost, duplicated or out of
    /// order.
    pub(crate) async fn verify(mut self, cluster: &LocalCluster) {
        self.stop.cancel();
        while let Some(ended) = self.workers.join_next().await {
            ended.unwrap().unwrap();
        }
        let urls = cluster.urls();
        let last = Worker::new("last".to_owned(), (1, &urls), &self.sequence, &self.lines).unwrap();
        last.read_finally().await.unwrap();
        drop((last, self.lines));
        self.recording.join_next().await.unwrap().unwrap().unwrap();
        let report = check_history(&self.path);
        assert!(0 < report.grants);
        assert!(report.violations.is_empty(), "{report:#?}");
    }
}

/// Returns a history line that reads a newly created sequence, which has no grants.
pub(crate) fn initial_read(sequence: &SequenceName) -> Line {
    let now = monotonic_ns();
    Line {
        worker: "harness".to_owned(),
        node: None,
        sequence: sequence.clone(),
        sent_ns: now,
        received_ns: now,
        operation: Operation::Read(Mark {
            high: None,
            start: Some(1),
            cached: false,
        }),
    }
}

/// Runs the history checker on a file.
pub(crate) fn check_history(path: &Path) -> Report {
    let checker = Checker::new(GapRule::MustBeExplained).source(Source::file(path));
    checker.check().unwrap()
}
