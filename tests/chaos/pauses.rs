//! Reports measured pauses to the calling script, and enforces the limits that the script sets.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use crate::support::settings::setting;

/// The pauses of several rounds.
#[derive(Debug, Default)]
pub(crate) struct Pauses(pub(crate) Vec<Duration>);

impl Pauses {
    /// Returns the pause at the given percentile, in seconds.
    fn percentile(&self, of: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let at = (sorted.len() * of).div_ceil(100).max(1) - 1;
        sorted[at].as_secs_f64()
    }

    /// Reports the median, p95 and maximum. If the setting `variable` exists, asserts its three
    /// comma-separated limits, in seconds.
    pub(crate) fn report(&self, what: &str, variable: &str) {
        if self.0.is_empty() {
            return;
        }
        let found = [50, 95, 100].map(|of| self.percentile(of));
        let mut text = format!("{what}, {} times:", self.0.len());
        for (name, seconds) in ["median", "p95", "worst"].iter().zip(found) {
            write!(text, " {name} {seconds:.3} s").unwrap();
        }
        report(&text);
        if let Some(limits) = setting::<String>(variable) {
            let limits = limits.split(',').map(|limit| limit.parse().unwrap());
            for (seconds, limit) in found.into_iter().zip(limits) {
                let limit: f64 = limit;
                assert!(seconds <= limit, "{text}: the limit is {limit} s");
            }
        }
    }
}

/// Appends a line to the script's summary file, if one is configured.
pub(crate) fn report(text: &str) {
    if let Some(path) = setting::<PathBuf>("FAILOVER_SUMMARY") {
        let mut output = std::fs::read_to_string(&path).unwrap_or_default();
        writeln!(output, "{text}").unwrap();
        std::fs::write(path, output).unwrap();
    }
}
