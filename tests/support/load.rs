//! Runs a [`RecordedLoad`] against a whole cluster.

use std::path::Path;

use highwater::SequenceName;
use highwater::chaos::LocalCluster;
use highwater::history::Report;

use super::recorded_load::RecordedLoad;

impl RecordedLoad {
    /// Starts `workers` workers across all nodes, and records their history in `directory`.
    pub(crate) fn start(
        cluster: &LocalCluster,
        sequence: &SequenceName,
        workers: usize,
        directory: &Path,
    ) -> Self {
        let load = Self::new(directory, sequence);
        for number in 0..workers {
            load.add(format!("w{number}"), 1, &cluster.urls());
        }
        load
    }

    /// Stops the workers, and asserts that no acknowledged grant is lost, duplicated or out of
    /// order.
    pub(crate) async fn verify(self, cluster: &LocalCluster) -> Report {
        self.stop_workers().await;
        let last = self.worker("last".to_owned(), 1, &cluster.urls());
        last.read_finally().await.unwrap();
        drop(last);
        let report = self.finish(None).await;
        assert!(report.grants > 0);
        report
    }
}
