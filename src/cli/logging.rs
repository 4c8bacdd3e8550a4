//! Logging setup. Logs go to standard error, with constant messages and variable data in fields.

use tracing_subscriber::EnvFilter;

/// The log filter if `HIGHWATER_LOG` is not set. openraft's `info` output is useful only to its
/// developers.
const FILTER_DEFAULT: &str = "info,openraft=error,sled=error";

/// The log targets of release 0.1.0 and their current names. The first matching prefix applies.
const OLD_TARGETS: [(&str, &[&str]); 4] = [
    (
        "highwater::server::api",
        &["highwater_server::frontend", "highwater_server::service"],
    ),
    (
        "highwater::server::audit",
        &["highwater_server::telemetry::audit"],
    ),
    (
        "highwater::server::protection",
        &["highwater_server::security"],
    ),
    ("highwater::server", &["highwater_server"]),
];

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
    let filter = std::env::var("HIGHWATER_LOG")
        .ok()
        .and_then(|filter| EnvFilter::try_new(translate_old_targets(&filter)).ok())
        .unwrap_or_else(|| EnvFilter::new(FILTER_DEFAULT));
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

/// Rewrites the directives of a filter that name a log target of release 0.1.0.
fn translate_old_targets(filter: &str) -> String {
    let translate = |directive: &str| {
        let translated = OLD_TARGETS.iter().find_map(|(old, targets)| {
            let rest = directive.strip_prefix(old)?;
            let directives: Vec<_> = targets.iter().map(|new| format!("{new}{rest}")).collect();
            Some(directives.join(","))
        });
        translated.unwrap_or_else(|| directive.to_owned())
    };
    let directives: Vec<_> = filter.split(',').map(translate).collect();
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_log_targets_are_translated_and_others_are_kept() {
        assert_eq!(
            translate_old_targets(
                "info,highwater::server::api=debug,highwater::server::store=off,sled"
            ),
            "info,highwater_server::frontend=debug,highwater_server::service=debug,\
             highwater_server::store=off,sled"
        );
    }
}
