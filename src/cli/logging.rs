//! Logging setup. Logs go to standard error, with constant messages and variable data in fields.

use tracing_subscriber::EnvFilter;

/// The log filter if `HIGHWATER_LOG` is not set. openraft's `info` output is useful only to its
/// developers.
const FILTER_DEFAULT: &str = "info,openraft=error,sled=error";

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// Initializes logging for the process. Later calls have no effect.
pub(crate) fn start(format: LogFormat) {
    let filter = EnvFilter::try_from_env("HIGHWATER_LOG")
        .unwrap_or_else(|_unset| EnvFilter::new(FILTER_DEFAULT));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Drop a line that cannot be written. Reporting the failure on standard error would panic,
        // so a full log disk would stop the node.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    let started = match format {
        LogFormat::Text => lines.with_ansi(false).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    // This fails only if logging is already initialized, which happens only in tests.
    drop(started);
}
