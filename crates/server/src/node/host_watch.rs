//! Starts the periodic checks behind the node's warnings about its host.

use std::path::PathBuf;

use tokio::time::sleep;

use super::{Node, supervisor, threads};
use crate::store::inodes;
use crate::telemetry::stall::CHECK_INTERVAL;
use crate::telemetry::stderr;
use crate::telemetry::warnings::{Source, Warnings};

impl Node {
    pub(super) fn watch_host(&self) {
        self.watch(Source::Stderr, stderr::stall_check());
        self.watch(Source::ServiceManager, supervisor::stall_check());
        self.watch(Source::Threads, threads::limit_check());
        if let Some(check) = self.audit.problem_check() {
            self.watch(Source::AuditLog, check);
        }
        if let Some(check) = self.grant_log.problem_check() {
            self.watch(Source::GrantLog, check);
        }
        let warnings = self.metrics.warnings.clone();
        self.tasks
            .spawn(watch_inodes(self.dir.path().to_owned(), warnings));
    }

    fn watch(&self, source: Source, check: impl FnMut() -> Option<String> + Send + 'static) {
        let warnings = self.metrics.warnings.clone();
        self.tasks.spawn(warnings.watch(source, check));
    }
}

async fn watch_inodes(data_dir: PathBuf, warnings: Warnings) {
    let message = format!(
        "{}, so it postpones snapshots; delete unrelated files there",
        inodes::EXHAUSTED
    );
    let mut reporter = warnings.reporter(Source::Inodes);
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_exhausted = inodes::check_exhausted(&data_dir).await;
        reporter.record(is_exhausted.then(|| message.clone()));
    }
}
