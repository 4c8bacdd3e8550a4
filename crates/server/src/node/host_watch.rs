//! Starts the periodic checks that set and clear the node's warnings about its host.

use super::{Node, supervisor, threads};
use crate::telemetry::stderr;
use crate::telemetry::warnings::Source;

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
    }

    fn watch(&self, source: Source, check: impl FnMut() -> Option<String> + Send + 'static) {
        let warnings = self.metrics.warnings.clone();
        self.tasks.spawn(warnings.watch(source, check));
    }
}
