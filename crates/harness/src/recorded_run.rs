//! Workers that lease until they are stopped, the recorder of their history, and its check. The
//! demo, the chaos runs and the tests all record through this module.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_client::{Client, ClientBuilder, Grant, Run};
use highwater_common::sequence::{RangeCount, SequenceName, TimeLayout};
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::CreateBody;
use highwater_history::{Checker, GapRule, Line, Operation, Report, Source};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::HarnessError;
use crate::clock::monotonic_ns;
use crate::cluster::READY_TIMEOUT;
use crate::recorder::{Progress, Recorder};
use crate::worker::{Worker, granted};

/// Running workers and the recorder of their history.
#[derive(Debug)]
pub struct RecordedRun {
    /// The history file.
    pub path: PathBuf,
    /// The client options of new workers, without nodes.
    pub client: ClientBuilder,
    /// The queue of the recorder, which runs until every clone is dropped.
    pub lines: mpsc::Sender<Line>,
    /// The counts of the recorded leases.
    pub progress: Arc<Progress>,
    workers: Mutex<Workers>,
    /// The first error of a worker, until it is returned.
    failure: watch::Sender<Option<HarnessError>>,
    recording: JoinSet<Result<(), HarnessError>>,
}

/// The kind of a sequence that a run creates.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SequenceKind {
    /// An uncached counter with this start value.
    Counter(u64),
    /// A counter with this cache size.
    Cached(u64),
    /// A time-based sequence with the `js` layout.
    TimeBased,
}

/// The workers that have not been stopped yet.
#[derive(Debug, Default)]
struct Workers {
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl RecordedRun {
    /// Starts a history at `path`, without workers. Passes each recorded line to `observe`.
    ///
    /// # Errors
    /// Returns [`HarnessError::File`] if the file cannot be created.
    pub fn start(
        path: &Path,
        observe: impl FnMut(&Line) + Send + 'static,
    ) -> Result<Self, HarnessError> {
        let (recorder, lines) = Recorder::create(path)?;
        let progress = recorder.progress();
        let mut recording = JoinSet::new();
        recording.spawn(recorder.run_with_observer(observe));
        Ok(Self {
            path: path.to_owned(),
            client: Client::builder(),
            lines,
            progress,
            workers: Mutex::default(),
            failure: watch::Sender::new(None),
            recording,
        })
    }

    /// Creates a worker that records into this history. The nodes at `urls` have consecutive ids
    /// from `first_node`.
    ///
    /// # Errors
    /// Returns [`HarnessError::Client`] if the client cannot be built.
    pub fn worker(
        &self,
        name: String,
        first_node: u64,
        urls: &[impl AsRef<str>],
        sequence: &SequenceName,
    ) -> Result<Worker, HarnessError> {
        let client = self.client.clone().nodes(urls.iter().map(AsRef::as_ref));
        Worker::with_client(name, (first_node, client), sequence, &self.lines)
    }

    /// Creates a [worker](Self::worker) whose calls have this deadline.
    ///
    /// # Errors
    /// Returns [`HarnessError::Client`] if the client cannot be built.
    pub fn worker_with_deadline(
        &self,
        name: String,
        (first_node, urls): (u64, &[String]),
        sequence: &SequenceName,
        deadline: Duration,
    ) -> Result<Worker, HarnessError> {
        let client = self.client.clone().nodes(urls).deadline(deadline);
        Worker::with_own_deadline(name, (first_node, client), sequence, &self.lines)
    }

    /// Creates each sequence and records its initial read. `step` describes a failure to create one.
    pub(crate) async fn create_sequences(
        &self,
        urls: &[String],
        sequences: &[(&str, SequenceKind)],
        step: &'static str,
    ) -> Result<Vec<SequenceName>, HarnessError> {
        let client = self.client.clone().nodes(urls);
        let client = client.deadline(READY_TIMEOUT).build()?;
        let mut names = Vec::new();
        for &(name, kind) in sequences {
            let changes = client.changes(Run::Real);
            let mut settings = CreateBody::default();
            match kind {
                SequenceKind::Counter(start) => settings.start = Some(start.into()),
                SequenceKind::Cached(cache) => settings.cache = Some(cache.into()),
                SequenceKind::TimeBased => settings.time = Some(TimeLayout::JS),
            }
            let name = sequence_name(name);
            let created = changes.create_sequence(&name, &settings).await;
            created.map_err(HarnessError::call(step))?;
            self.record_initial_read(urls, &name).await?;
            names.push(name);
        }
        Ok(names)
    }

    /// Records a read before any lease, so that the checker knows where the sequence starts.
    pub(crate) async fn record_initial_read(
        &self,
        urls: &[String],
        sequence: &SequenceName,
    ) -> Result<(), HarnessError> {
        let name = "first".to_owned();
        let first = self.worker_with_deadline(name, (1, urls), sequence, READY_TIMEOUT)?;
        let step = "cannot read the initial high-water mark";
        first.read().await.map_err(HarnessError::call(step))?;
        Ok(())
    }

    /// Records a grant a second time, under another worker's name.
    pub(crate) async fn record_duplicate(&self, grant: &Grant, sequence: &SequenceName) {
        let now = monotonic_ns();
        let line = Line {
            worker: "injected".to_owned(),
            node: grant.node(),
            sequence: sequence.clone(),
            sent_ns: now,
            received_ns: now,
            operation: Operation::Lease {
                count: RangeCount::ONE,
                key: None,
                outcome: granted(grant),
            },
        };
        // The recorder stops early only if it has failed, which fails the run anyway.
        drop(self.lines.send(line).await);
    }

    /// Returns a new token that [`Self::stop_workers`] cancels. Cancelling it affects no other
    /// token.
    pub fn stop_token(&self) -> CancellationToken {
        self.workers.lock().ignore_poison().stop.child_token()
    }

    /// Runs a worker in the background. It must return once its [`Self::stop_token`] is cancelled.
    pub fn spawn(&self, worker: impl Future<Output = Result<(), HarnessError>> + Send + 'static) {
        let failure = self.failure.clone();
        self.workers.lock().ignore_poison().tasks.spawn(async move {
            if let Err(error) = worker.await {
                failure.send_modify(|first| _ = first.get_or_insert(error));
            }
        });
    }

    /// Waits until a worker fails, and returns its error.
    pub(crate) async fn wait_for_failure(&self) -> HarnessError {
        let mut changes = self.failure.subscribe();
        loop {
            // Cannot fail, because the run owns the sender.
            drop(changes.wait_for(Option::is_some).await);
            if let Some(error) = self.failure.send_replace(None) {
                return error;
            }
        }
    }

    /// Stops the current workers immediately, and returns a future that waits for their in-flight
    /// requests. More workers can be spawned afterwards.
    ///
    /// # Errors
    /// The future returns the first error of a worker.
    pub fn stop_workers(&self) -> impl Future<Output = Result<(), HarnessError>> {
        let workers = std::mem::take(&mut *self.workers.lock().ignore_poison());
        workers.stop.cancel();
        async move {
            workers.tasks.join_all().await;
            self.failure.send_replace(None).map_or(Ok(()), Err)
        }
    }

    /// Aborts the remaining workers, ends the history and checks it. The caller must have dropped
    /// its own workers.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the history cannot be written or checked.
    pub async fn finish(self, gap_rule: GapRule) -> Result<Report, HarnessError> {
        drop((self.workers, self.lines));
        for recorded in self.recording.join_all().await {
            recorded?;
        }
        let history = Source::file(&self.path);
        Ok(Checker::new(gap_rule).source(history).check()?)
    }
}

/// Parses a sequence name that the harness has chosen.
#[expect(clippy::expect_used, reason = "the name is not user input")]
pub(crate) fn sequence_name(name: &str) -> SequenceName {
    name.parse().expect("the sequence name is valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(directory: &Path) -> RecordedRun {
        RecordedRun::start(&directory.join("history.ndjson"), |_| ()).unwrap()
    }

    #[tokio::test]
    async fn worker_failure_is_reported_while_running_and_when_stopping() {
        let directory = tempfile::tempdir().unwrap();
        let run = start(directory.path());
        let stop = run.stop_token();
        run.spawn(async { Err(HarnessError::NoNode { node: 1 }) });
        run.spawn(async move {
            stop.cancelled().await;
            Err(HarnessError::NoNode { node: 2 })
        });

        let running = run.wait_for_failure().await;
        let stopping = run.stop_workers().await;

        assert!(matches!(running, HarnessError::NoNode { node: 1 }));
        assert!(matches!(stopping, Err(HarnessError::NoNode { node: 2 })));
    }

    #[tokio::test]
    async fn stop_tokens_are_cancelled_by_the_next_stop_only() {
        let directory = tempfile::tempdir().unwrap();
        let run = start(directory.path());
        let before = run.stop_token();
        run.stop_token().cancel();
        assert!(!before.is_cancelled());

        let stopped = run.stop_workers();

        assert!(before.is_cancelled());
        stopped.await.unwrap();
        assert!(!run.stop_token().is_cancelled());
    }
}
