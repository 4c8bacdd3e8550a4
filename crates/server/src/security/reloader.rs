//! Polls the certificate and secret files, reloads them when they change, and warns before a
//! certificate expires.
//!
//! Polling needs no library and catches every way of replacing a file. An invalid file changes
//! nothing. Open connections stay open, because they were valid when they were accepted.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use super::SecurityError;
use super::reloadable::{Reload, ReloadOutcome, Reloadable, Source};
use crate::host;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::stall::CHECK_INTERVAL;
use crate::telemetry::warnings;

/// The pause between polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Warnings start this many days before a certificate expires, and repeat daily.
const WARNING_DAYS: i64 = 30;
const DAY: i64 = 24 * 60 * 60;
/// The warning while a poll hangs.
const STALLED: &str = "a certificate, key or secret file does not respond, so the node keeps the \
     loaded ones; check the volume of those files";
/// The fix for a certificate that expires.
const RENEWAL: &str = "replace the certificate file, which the node reloads automatically; under \
     the packaged systemd unit, the node reads a copy, so also restart it";

/// The task that keeps TLS configurations up to date with their files.
pub(crate) struct Reloader {
    watched: Vec<WatchedFiles>,
    metrics: Metrics,
}

impl fmt::Debug for Reloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the fields, which contain private keys.
        f.debug_struct("Reloader").finish_non_exhaustive()
    }
}

struct WatchedFiles {
    files: Box<dyn Reload>,
    /// The error of the last reload, and how many times in a row it has occurred.
    last_error: Option<(String, u32)>,
    /// The number of days that were left at the last expiry warning.
    last_warning_days: Option<i64>,
}

impl Reloader {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self {
            watched: Vec::new(),
            metrics,
        }
    }

    /// Loads the files and registers them for polling. Returns a receiver of the latest
    /// configuration.
    pub(super) fn watch<S: Source>(
        &mut self,
        source: S,
    ) -> Result<watch::Receiver<Arc<S::Material>>, SecurityError> {
        let kept = Reloadable::load(source)?;
        let latest = kept.latest();
        self.watched.push(WatchedFiles {
            files: Box::new(kept),
            last_error: None,
            last_warning_days: None,
        });
        Ok(latest)
    }

    /// Polls the files until the future is dropped. A notification on `reloads` starts a poll
    /// immediately.
    pub(crate) async fn run(mut self, mut reloads: watch::Receiver<()>) {
        let source = warnings::Source::Credentials;
        let mut reporter = self.metrics.warnings.reporter(source);
        while !self.watched.is_empty() {
            let mut polled = pin!(host::blocking(move || {
                self.poll(now());
                self
            }));
            let polled = loop {
                match timeout(CHECK_INTERVAL, &mut polled).await {
                    Ok(polled) => break polled,
                    Err(_elapsed) => reporter.record(Some(STALLED.to_owned())),
                }
            };
            reporter.record(None);
            match polled {
                Ok(polled) => self = polled,
                // The poll panicked, so the process is exiting.
                Err(_) => return,
            }
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                Ok(()) = reloads.changed() => {
                    // The operator expects a result, so log a lasting error again.
                    for watched in &mut self.watched {
                        watched.last_error = None;
                    }
                }
            }
        }
    }

    fn poll(&mut self, now: i64) {
        for watched in &mut self.watched {
            watched.poll();
            if let Some(expires) = watched.files.expires() {
                let port = watched.files.port();
                self.metrics.set_certificate_expiry(port, expires);
                self.metrics.set_ca_expiry(port, watched.files.ca_expires());
                watched.warn_of_expiry(expires, now);
            }
        }
    }
}

impl WatchedFiles {
    fn poll(&mut self) {
        let port = self.files.port();
        match self.files.reload() {
            ReloadOutcome::Unchanged => self.last_error = None,
            ReloadOutcome::Reloaded => {
                self.last_error = None;
                self.last_warning_days = None;
                info!(port, "certificate or secret reloaded");
            }
            ReloadOutcome::Failed(error) => {
                let text = error.to_string();
                let times = match self.last_error.take() {
                    Some((before, times)) if before == text => times.saturating_add(1),
                    _ => 1,
                };
                // Log only the second consecutive failure. A certificate and its key are written
                // one after the other, so a brief mismatch is normal.
                if times == 2 {
                    warn!(
                        port,
                        error = text,
                        "certificate or secret reload failed; keeping the previous one"
                    );
                }
                self.last_error = Some((text, times));
            }
        }
    }

    fn warn_of_expiry(&mut self, expires: i64, now: i64) {
        let days = (expires - now).div_euclid(DAY);
        if days >= WARNING_DAYS || self.last_warning_days == Some(days) {
            return;
        }
        self.last_warning_days = Some(days);
        let port = self.files.port();
        if expires <= now {
            let what = format!("clients and peers reject it; {RENEWAL}");
            error!(port, error = what, "certificate has expired");
        } else {
            let what = format!("{days} days remain; {RENEWAL}");
            warn!(port, error = what, "certificate expires soon");
        }
    }
}

/// Returns the current time in Unix seconds.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = since.unwrap_or_default().as_secs();
    i64::try_from(seconds).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{CertificateFiles, PeerAuthConfig, SecurityConfig};
    use crate::security::NodeCredentials;
    use crate::security::testing::TestCa;

    #[test]
    fn expiry_is_exported_and_warned_of_from_30_days_before() {
        let directory = tempfile::tempdir().unwrap();
        let own = TestCa::new("one").node(directory.path(), "node");
        let metrics = Metrics::default();
        let files = SecurityConfig {
            api: Some(own),
            ..SecurityConfig::default()
        };
        let mut reloader = NodeCredentials::load(&files, None, metrics.clone())
            .unwrap()
            .reloader;
        let ends = reloader.watched[0].files.expires().unwrap();
        let mut warned = |days: i64| {
            reloader.poll(ends - days * DAY + 1);
            reloader.watched[0].last_warning_days
        };

        assert_eq!(warned(60), None);
        assert_eq!(warned(31), None);
        assert_eq!(warned(30), Some(29));
        assert_eq!(warned(2), Some(1));
        assert_eq!(warned(0), Some(-1), "the certificate has expired");

        let line =
            format!("highwater_certificate_expiry_timestamp_seconds{{port=\"api\"}} {ends}\n");
        let text = metrics.text(&crate::telemetry::metrics::GaugeSet::new());
        assert!(text.contains(&line), "{text}");
    }

    #[test]
    fn expiry_of_the_issuing_ca_is_exported_while_the_node_has_its_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let authority = TestCa::new("one");
        let own = authority.node(path, "node");
        let ca_file = authority.file(path, "ca.crt");
        let files = SecurityConfig {
            api: Some(own.clone()),
            api_ca_file: Some(path.join("api-ca.crt")),
            peers: PeerAuthConfig::Certificates {
                own: own.clone(),
                ca_file: ca_file.clone(),
            },
        };
        let metrics = Metrics::default();
        let mut reloader = NodeCredentials::load(&files, None, metrics.clone())
            .unwrap()
            .reloader;
        let mut is_exported = |port: &str| {
            reloader.poll(0);
            // A test CA expires at the start of the year 4096.
            let line = format!("authority_expiry_timestamp_seconds{{port=\"{port}\"}} 67090118400");
            metrics
                .text(&crate::telemetry::metrics::GaugeSet::new())
                .contains(&line)
        };

        assert!(is_exported("peer") && !is_exported("api"));
        authority.file(path, "api-ca.crt");
        assert!(is_exported("api"));
        TestCa::new("unrelated").file(path, "api-ca.crt");
        assert!(!is_exported("api"));
        let chain = [&own.certificate, &ca_file].map(|file| std::fs::read(file).unwrap());
        std::fs::write(&own.certificate, chain.concat()).unwrap();
        assert!(is_exported("api"));
    }

    #[test]
    fn valid_files_are_reloaded_and_invalid_ones_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let authority = TestCa::new("one");
        let own = authority.node(directory.path(), "node");
        let files = SecurityConfig {
            api: Some(own.clone()),
            ..SecurityConfig::default()
        };
        let NodeCredentials {
            api, mut reloader, ..
        } = NodeCredentials::load(&files, None, Metrics::default()).unwrap();
        let api = api.unwrap();
        let config = || std::ptr::from_ref(api.acceptor().config().as_ref()) as usize;
        let first = config();

        reloader.poll(0);
        assert_eq!(config(), first, "the files are unchanged");
        let CertificateFiles { certificate, key } = &own;
        let other = authority.node(directory.path(), "other");
        std::fs::copy(&other.certificate, certificate).unwrap();
        for times in 1..=3 {
            reloader.poll(0);
            assert_eq!(config(), first, "the certificate does not match the key");
            assert_eq!(reloader.watched[0].last_error.as_ref().unwrap().1, times);
        }
        std::fs::copy(&other.key, key).unwrap();
        reloader.poll(0);
        assert_ne!(config(), first);
        assert!(reloader.watched[0].last_error.is_none());
    }
}
