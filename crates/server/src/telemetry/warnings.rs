//! The current problems of a node's host, such as a log volume that hangs.
//!
//! Each source has at most one warning, which it sets and clears. A warning appears in the node's
//! log, in its metrics and in the status of every member.
//!
//! Invariant: a warning only informs the operator. Readiness, elections and `--can-stop` ignore it.

use std::collections::BTreeMap;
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
    ///
    /// `status` prints the message after "node 1: ". It gives the problem and the fix. Every token
    /// can read it, so it names a flag instead of a path.
    pub(crate) fn set(&self, source: Source, message: &str) {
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
    pub(crate) fn clear(&self, source: Source) {
        let mut messages = self.messages.lock().ignore_poison();
        if messages.remove(&source).is_some() {
            tracing::info!(source = source.name(), "host problem has ended");
            self.set_gauge(source, 0);
        }
    }

    /// Keeps the warning of `source` equal to the result of `find_problem`, which runs once per
    /// check interval and must not block. Never returns.
    pub(crate) async fn watch(
        self,
        source: Source,
        mut find_problem: impl FnMut() -> Option<String>,
    ) {
        loop {
            sleep(CHECK_INTERVAL).await;
            match find_problem() {
                Some(message) => self.set(source, &message),
                None => self.clear(source),
            }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::{GaugeSet, Metrics};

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
