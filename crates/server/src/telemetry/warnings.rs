//! The current problems of a node's host, such as a log volume that hangs.
//!
//! Each source checks for faults once per `CHECK_INTERVAL`, and has at most one warning. A warning
//! needs a fault that persists, and ends at the first check without it. It appears in the node's
//! log, in its metrics and in the status of every member.
//!
//! Invariant: a warning only informs the operator. Readiness, elections and `--can-stop` ignore it.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex};

use highwater_common::sync::IgnorePoison as _;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::stall::CHECK_INTERVAL;

/// Maximum characters in a message. The rest is cut off.
/// Test: `message_is_one_line_of_limited_length`.
const MESSAGE_CHARS_MAX: usize = 300;

/// The number of consecutive checks that must find a fault before it is reported. No fact shows
/// whether a fault will pass, so this outlasts the longest harmless one: a DNS lookup whose query and
/// retry are both lost takes 10 s. Counting checks instead of time keeps a paused process from
/// blaming its host.
/// Test: `fault_is_reported_only_while_it_persists`.
const PERSISTENT_CHECKS: u32 = 15;

/// The part of the host that a warning is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Credentials,
    Stderr,
    ServiceManager,
    AuditLog,
    GrantLog,
    Threads,
    Inodes,
    Dns,
    Mtu,
}

impl Source {
    const ALL: &[Self] = &[
        Self::Credentials,
        Self::Stderr,
        Self::ServiceManager,
        Self::AuditLog,
        Self::GrantLog,
        Self::Threads,
        Self::Inodes,
        Self::Dns,
        Self::Mtu,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Credentials => "credentials",
            Self::Stderr => "stderr",
            Self::ServiceManager => "service_manager",
            Self::AuditLog => "audit_log",
            Self::GrantLog => "grant_log",
            Self::Threads => "threads",
            Self::Inodes => "inodes",
            Self::Dns => "dns",
            Self::Mtu => "mtu",
        }
    }
}

/// A warning as a node reports it to its peers. Changing the fields needs a new protocol version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Warning {
    /// The name of the [`Source`]. It is text, so that a later release can add sources.
    pub(crate) source: String,
    pub(crate) message: String,
}

/// The current warnings of one node. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Warnings {
    messages: Arc<Mutex<BTreeMap<Source, String>>>,
    gauges: Family<[(&'static str, &'static str); 1], Gauge>,
}

impl Warnings {
    /// Sets the warning of `source`, and logs it unless the source already has one.
    fn set(&self, source: Source, message: &str) {
        let printable = message.replace(char::is_control, " ");
        let message: String = printable.chars().take(MESSAGE_CHARS_MAX).collect();
        let mut messages = self.messages.lock().ignore_poison();
        if !messages.contains_key(&source) {
            tracing::warn!(source = source.name(), error = message, "host problem");
        }
        messages.insert(source, message);
        self.set_gauge(source, 1);
    }

    /// Removes the warning of `source`, if it has one.
    fn clear(&self, source: Source) {
        let mut messages = self.messages.lock().ignore_poison();
        if messages.remove(&source).is_some() {
            tracing::info!(source = source.name(), "host problem has ended");
            self.set_gauge(source, 0);
        }
    }

    /// Returns the reporter to which `source` passes the result of each check.
    pub(crate) fn reporter<S>(&self, source: Source) -> Reporter<S> {
        Reporter {
            warnings: self.clone(),
            source,
            checks: BTreeMap::new(),
        }
    }

    /// Runs `find_problem`, which must not block, as the check of `source`. Never returns.
    pub(crate) async fn watch(
        self,
        source: Source,
        mut find_problem: impl FnMut() -> Option<String>,
    ) {
        let mut reporter = self.reporter(source);
        loop {
            sleep(CHECK_INTERVAL).await;
            reporter.record(find_problem());
        }
    }

    /// Returns the current warnings.
    pub(crate) fn current(&self) -> Vec<Warning> {
        let messages = self.messages.lock().ignore_poison();
        let warnings = messages.iter().map(|(source, message)| Warning {
            source: source.name().to_owned(),
            message: message.clone(),
        });
        warnings.collect()
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        for source in Source::ALL {
            self.set_gauge(*source, 0);
        }
        registry.register(
            "host_warning",
            "1 while this node reports a problem of its host from this source, otherwise 0",
            self.gauges.clone(),
        );
    }

    fn set_gauge(&self, source: Source, value: i64) {
        let labels = [("source", source.name())];
        self.gauges.get_or_create(&labels).set(value);
    }
}

/// The only way to a source's warning. `S` identifies the subject of a fault, such as a peer, so
/// that short faults of different subjects do not add up to a persistent one.
///
/// `status` prints a message after "node 1: ". It gives the problem and the fix. Every token can
/// read it, so it names a flag instead of a path.
#[derive(Debug)]
pub(crate) struct Reporter<S> {
    warnings: Warnings,
    source: Source,
    /// The subjects that failed the latest check, each with its consecutive failed checks.
    checks: BTreeMap<S, u32>,
}

impl<S: Ord> Reporter<S> {
    /// Records the faults that a check has found. `describe` receives those that persist, and
    /// returns the message, or `None` if it receives none.
    pub(crate) fn record_each<F>(
        &mut self,
        faults: impl IntoIterator<Item = (S, F)>,
        describe: impl FnOnce(Vec<F>) -> Option<String>,
    ) {
        let before = mem::take(&mut self.checks);
        let mut persistent = Vec::new();
        for (subject, fault) in faults {
            let checks = before.get(&subject).map_or(1, |it| it.saturating_add(1));
            if checks >= PERSISTENT_CHECKS {
                persistent.push(fault);
            }
            self.checks.insert(subject, checks);
        }
        match describe(persistent) {
            Some(message) => self.warnings.set(self.source, &message),
            None => self.warnings.clear(self.source),
        }
    }
}

impl Reporter<()> {
    /// Records the message of the fault that a check has found, for a source with one subject.
    pub(crate) fn record(&mut self, message: Option<String>) {
        let fault = message.map(|message| ((), message));
        self.record_each(fault, |mut messages| messages.pop());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::{GaugeSet, Metrics};

    /// Runs each group's number of checks, which find faults of its subjects. Returns the warning
    /// after each group.
    fn warnings_after(groups: &[(u32, &[&'static str])]) -> Vec<String> {
        let warnings = Warnings::default();
        let mut reporter = warnings.reporter(Source::Dns);
        let describe = |names: Vec<&str>| (!names.is_empty()).then(|| names.join(" "));
        let after_group = |(checks, subjects): &(u32, &[&'static str])| {
            for _ in 0..*checks {
                reporter.record_each(subjects.iter().map(|name| (*name, *name)), describe);
            }
            let current = warnings.current().into_iter();
            current.map(|warning| warning.message).collect()
        };
        groups.iter().map(after_group).collect()
    }

    #[test]
    fn fault_is_reported_only_while_it_persists() {
        let short = PERSISTENT_CHECKS - 1;

        let interrupted = warnings_after(&[(short, &["a"]), (1, &[]), (short, &["a"])]);
        let of_each = warnings_after(&[(short - 1, &["a"]), (1, &["a", "b"]), (2, &["b"])]);
        let lasting = warnings_after(&[(short, &["a"]), (1, &["a", "b"]), (1, &["b"])]);

        assert_eq!(interrupted, ["", "", ""]);
        assert_eq!(of_each, ["", "", ""]);
        assert_eq!(lasting, ["", "a", ""]);
    }

    #[test]
    fn source_has_its_latest_warning_until_it_is_cleared() {
        let metrics = Metrics::default();
        let is_exported = |value| {
            let line = format!("highwater_host_warning{{source=\"credentials\"}} {value}\n");
            metrics.text(&GaugeSet::new()).contains(&line)
        };
        assert!(is_exported(0));

        metrics.warnings.set(Source::Credentials, "first");
        metrics.warnings.set(Source::Credentials, "second");

        let latest = Warning {
            source: "credentials".to_owned(),
            message: "second".to_owned(),
        };
        assert_eq!(metrics.warnings.current(), [latest]);
        assert!(is_exported(1));
        metrics.warnings.clear(Source::Credentials);
        assert_eq!(metrics.warnings.current(), []);
        assert!(is_exported(0));
    }

    #[test]
    fn message_is_one_line_of_limited_length() {
        let warnings = Warnings::default();

        warnings.set(Source::Credentials, &"é\n".repeat(MESSAGE_CHARS_MAX));

        let message = &warnings.current()[0].message;
        assert_eq!(*message, "é ".repeat(MESSAGE_CHARS_MAX / 2));
    }

    #[test]
    fn every_source_is_documented() {
        let page = include_str!("../../../../docs/operate/troubleshoot.md");

        for name in Source::ALL.iter().map(|source| source.name()) {
            assert!(page.contains(&format!(" | `{name}` | ")), "{name}");
        }
    }
}
