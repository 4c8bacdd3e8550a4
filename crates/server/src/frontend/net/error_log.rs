//! Limits and redacts what a listener logs about rejected requests.
//!
//! Each error code has its own rate limit, so a flood of errors neither fills the disk nor hides
//! errors with another code.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::mem;
use std::sync::Mutex;
use std::time::Duration;

use highwater_common::secrets::TOKEN_PREFIX;
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::ProblemCode;
use tracing::{info, warn};

/// Maximum characters logged of a path or of a string in a body. The rest is truncated.
/// Tests: `logged_path_is_redacted_and_truncated`, `logged_body_is_redacted_and_truncated`.
pub(crate) const TEXT_CHARS_MAX: usize = 200;
/// The interval of the rate limit.
const INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of lines per error code and interval. Further ones are only counted.
/// Test: `limit_applies_per_code_and_interval`.
const LINES_PER_CODE_MAX: u64 = 20;

/// The error log of one listener.
#[derive(Debug, Default)]
pub(crate) struct ErrorLog {
    /// The number of errors in the current interval, by code.
    counts: Mutex<BTreeMap<&'static str, (ProblemCode, u64)>>,
}

impl ErrorLog {
    /// Counts an error, and returns whether it is within the limit.
    pub(crate) fn admit(&self, code: ProblemCode) -> bool {
        let mut counts = self.counts.lock().ignore_poison();
        let (_, count) = counts.entry(code.name()).or_insert((code, 0));
        *count += 1;
        *count <= LINES_PER_CODE_MAX
    }

    /// Logs the number of suppressed lines of each code, at their level, and starts a new interval.
    pub(crate) fn end_interval(&self) {
        let counts = mem::take(&mut *self.counts.lock().ignore_poison());
        for (name, (code, count)) in counts {
            let suppressed = count.saturating_sub(LINES_PER_CODE_MAX);
            if suppressed > 0 && is_warning(code) {
                warn!(code = name, suppressed, "error log lines suppressed");
            } else if suppressed > 0 {
                info!(code = name, suppressed, "error log lines suppressed");
            }
        }
    }

    /// Starts a new interval every `INTERVAL`.
    pub(crate) async fn run(&self) -> Infallible {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.end_interval();
        }
    }
}

/// Returns whether an error is logged as a warning. `starting` is not, because clients poll a node
/// until it is ready.
pub(crate) fn is_warning(code: ProblemCode) -> bool {
    code.status().is_server_error() && code != ProblemCode::Starting
}

/// Truncates `text` at `TEXT_CHARS_MAX` characters, or at a token secret that a user pasted by
/// mistake.
pub(crate) fn redacted_text(text: &str) -> String {
    let (text, is_truncated) = match text.split_once(TOKEN_PREFIX) {
        Some((before, _)) => (before, true),
        None => (text, text.chars().count() > TEXT_CHARS_MAX),
    };
    let mut redacted_text: String = text.chars().take(TEXT_CHARS_MAX).collect();
    if is_truncated {
        redacted_text.push('…');
    }
    redacted_text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limit_applies_per_code_and_interval() {
        let log = ErrorLog::default();
        for _ in 0..LINES_PER_CODE_MAX {
            assert!(log.admit(ProblemCode::Quota));
        }

        assert!(!log.admit(ProblemCode::Quota));
        assert!(log.admit(ProblemCode::NoLeader));
        let Err(_elapsed) = tokio::time::timeout(INTERVAL * 3 / 2, log.run()).await;
        assert!(log.admit(ProblemCode::Quota));
    }
}
