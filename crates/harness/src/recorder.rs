//! Writes the operations of all workers to a history file, one per line. The checker reads that
//! file, as `highwater verify` does.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use highwater_history::{LeaseOutcome, Line};
use tokio::sync::mpsc;

use crate::HarnessError;
use crate::retries::Retries;

/// Capacity of the queue of unwritten lines. Workers block when it is full.
const QUEUE_LINES_MAX: usize = 1_024;

/// Counters that can be read during a run.
#[derive(Debug, Default)]
pub struct Progress {
    grants: AtomicU64,
    unknown: AtomicU64,
}

impl Progress {
    /// Returns the number of granted leases, excluding replays.
    pub fn grants(&self) -> u64 {
        self.grants.load(Ordering::Relaxed)
    }

    /// Returns the number of leases with an unknown outcome.
    pub fn unknown(&self) -> u64 {
        self.unknown.load(Ordering::Relaxed)
    }
}

/// Receives history lines from workers and writes them to a file.
#[derive(Debug)]
pub struct Recorder {
    path: PathBuf,
    file: BufWriter<File>,
    progress: Arc<Progress>,
    lines: mpsc::Receiver<Line>,
}

impl Recorder {
    /// Creates the history file. Returns the recorder and the sender through which workers submit
    /// lines.
    ///
    /// # Errors
    /// Returns [`HarnessError::File`] if the file cannot be created.
    pub fn create(path: &Path) -> Result<(Self, mpsc::Sender<Line>), HarnessError> {
        let file = File::create(path).map_err(HarnessError::file(path, "write"))?;
        let (sender, lines) = mpsc::channel(QUEUE_LINES_MAX);
        let recorder = Self {
            path: path.to_owned(),
            file: BufWriter::new(file),
            progress: Arc::default(),
            lines,
        };
        Ok((recorder, sender))
    }

    /// Returns the shared progress counters.
    pub fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.progress)
    }

    /// Writes lines until all senders are dropped, then flushes the file.
    ///
    /// # Errors
    /// Returns [`HarnessError::File`] if a write fails.
    pub async fn run(self) -> Result<(), HarnessError> {
        self.run_with_observer(|_| ()).await
    }

    /// Runs like [`Self::run`], and also passes each line to `observe`.
    pub(crate) async fn run_with_observer(
        mut self,
        mut observe: impl FnMut(&Line),
    ) -> Result<(), HarnessError> {
        let mut retries = Retries::default();
        while let Some(line) = self.lines.recv().await {
            observe(&line);
            let written = self.write(&line);
            written.map_err(HarnessError::file(&self.path, "write"))?;
            if retries.observe(&line).is_some() {
                self.progress.grants.fetch_add(1, Ordering::Relaxed);
            }
            if matches!(line.lease(), Some(LeaseOutcome::Unknown)) {
                self.progress.unknown.fetch_add(1, Ordering::Relaxed);
            }
        }
        let flushed = self.file.flush();
        flushed.map_err(HarnessError::file(&self.path, "write"))
    }

    fn write(&mut self, line: &Line) -> io::Result<()> {
        self.file.write_all(line.to_json().as_bytes())?;
        self.file.write_all(b"\n")
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use highwater_common::sequence::RangeCount;
    use highwater_history::{Operation, read_history};

    use super::*;

    fn line(first: u64, outcome: LeaseOutcome) -> Line {
        Line {
            worker: "w".to_owned(),
            node: Some(1),
            sequence: "s".parse().unwrap(),
            sent_ns: first,
            received_ns: first,
            operation: Operation::Lease {
                count: RangeCount::ONE,
                key: None,
                outcome,
            },
        }
    }

    fn granted(value: u64) -> Line {
        line(
            value,
            LeaseOutcome::Granted {
                first: value,
                last: value,
                increment: 1,
            },
        )
    }

    #[tokio::test]
    async fn writes_every_line_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.ndjson");
        let (recorder, lines) = Recorder::create(&path).unwrap();
        let progress = recorder.progress();
        let sent = [
            granted(1),
            line(2, LeaseOutcome::NotApplied),
            line(3, LeaseOutcome::Unknown),
            granted(4),
        ];
        for line in &sent {
            lines.send(line.clone()).await.unwrap();
        }
        drop(lines);

        recorder.run().await.unwrap();

        let file = BufReader::new(File::open(&path).unwrap());
        let read: Vec<Line> = read_history(file)
            .map(Result::unwrap)
            .map(|(_, line)| line)
            .collect();
        assert_eq!(read, sent);
        assert_eq!((progress.grants(), progress.unknown()), (2, 1));
    }

    #[tokio::test]
    async fn progress_counts_each_grant_once_however_often_it_is_replayed() {
        let directory = tempfile::tempdir().unwrap();
        let (recorder, lines) = Recorder::create(&directory.path().join("history")).unwrap();
        let progress = recorder.progress();
        let unknown = || line(0, LeaseOutcome::Unknown);
        for (worker, own_key, mut line) in [
            ("w1", "a", granted(1)),
            ("w2", "b", unknown()),
            ("w1", "a", granted(1)),
            // The first response for this key was lost, so this one is no replay.
            ("w2", "b", granted(2)),
            ("w2", "b", unknown()),
            ("w2", "b", granted(2)),
            ("w1", "c", granted(3)),
        ] {
            line.worker = worker.to_owned();
            if let Operation::Lease { key, .. } = &mut line.operation {
                *key = Some(own_key.to_owned());
            }
            lines.send(line).await.unwrap();
        }
        drop(lines);

        recorder.run().await.unwrap();

        assert_eq!((progress.grants(), progress.unknown()), (3, 2));
    }
}
