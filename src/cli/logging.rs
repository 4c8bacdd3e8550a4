//! Logging setup. Logs go to standard error, with constant messages and variable data in fields.

use highwater_server::telemetry::stderr::{self, LogWriter};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

use super::error::CliError;
use super::settings::{Settings, Source, clean};

/// The directives that keep dependencies quiet. openraft's `info` output is useful only to its
/// developers.
const QUIET_DEPENDENCIES: &str = "openraft=error,sled=error";

/// The prefixes of the targets that a filter can name without a level. Any other single word is
/// more likely a misspelled level, and as a target it would turn off all logging.
const TARGETS: [&str; 8] = [
    "highwater",
    "traces",
    "openraft",
    "sled",
    "hyper",
    "axum",
    "rustls",
    "tokio",
];

// The variants of these enums have no doc comments, which clap would add to the help.

/// The format of log lines: plain text, or one JSON object per line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

/// The lowest severity that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum LogLevel {
    Error,
    #[value(alias = "warning")]
    Warn,
    Info,
    Debug,
    Trace,
}

// The option that `serve` and `agent` share.
#[derive(Debug, clap::Args)]
pub(super) struct LogLevelArg {
    #[arg(
        long,
        value_name = "LEVEL",
        env = "HIGHWATER_LOG_LEVEL",
        help = "Lowest severity to log; HIGHWATER_LOG sets levels per module [default: info]"
    )]
    pub(super) log_level: Option<LogLevel>,
}

/// The effective log filter.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) directives: String,
    /// The reason why `HIGHWATER_LOG` is ignored, if it is invalid.
    pub(super) warning: Option<String>,
}

impl Filter {
    /// Combines the log level with `HIGHWATER_LOG`. A default level in that variable overrides the
    /// config file, but not `--log-level` or `HIGHWATER_LOG_LEVEL`.
    pub(super) fn new(level: Option<LogLevel>, settings: &Settings) -> Self {
        let variable = std::env::var_os("HIGHWATER_LOG").unwrap_or_default();
        let variable = variable.to_string_lossy();
        let custom = clean(&variable).split(',').map(str::trim);
        let mut custom: Vec<_> = custom.filter(|directive| !directive.is_empty()).collect();
        let invalid = custom.iter().find(|directive| !is_valid(directive));
        let warning = invalid.map(|directive| {
            format!(
                "HIGHWATER_LOG is ignored because {directive:?} is not a level or TARGET=LEVEL; \
                 the levels are off, error, warn, info, debug and trace"
            )
        });
        if warning.is_some() {
            custom.clear();
        }
        let name = format!("{:?}", level.unwrap_or(LogLevel::Info)).to_lowercase();
        let mut directives = Vec::new();
        if level.is_some() || custom.is_empty() {
            directives = vec![name.as_str(), QUIET_DEPENDENCIES];
        }
        if let Some(Source::Flag | Source::Variable(_)) = settings.source("log-level") {
            custom.retain(|directive| directive.parse::<LevelFilter>().is_err());
        }
        // Of two directives for the same target, the later one applies.
        directives.extend(custom);
        Self {
            directives: directives.join(","),
            warning,
        }
    }
}

fn is_valid(directive: &str) -> bool {
    let is_known = directive.contains(['=', ':', '['])
        || directive.parse::<LevelFilter>().is_ok()
        || TARGETS.iter().any(|target| directive.starts_with(target));
    is_known && EnvFilter::try_new(directive).is_ok()
}

/// Initializes logging for the process. Later calls have no effect.
pub(super) fn start(format: LogFormat, filter: &Filter) {
    let lines = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(&filter.directives))
        // The subscriber would print its own errors directly, which can block or panic.
        .log_internal_errors(false)
        .with_writer(|| LogWriter);
    let started = match format {
        LogFormat::Text => lines.with_ansi(false).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    // This fails only if logging is already initialized, which happens only in tests.
    drop(started);
    if let Some(error) = &filter.warning {
        tracing::warn!(%error, "environment variable ignored");
    }
}

/// Initializes logging for a process that serves requests, which must not wait for the reader of
/// standard error.
pub(super) fn start_queued(format: LogFormat, filter: &Filter) -> Result<(), CliError> {
    stderr::start_queue().map_err(|source| CliError::Runtime { source })?;
    start(format, filter);
    Ok(())
}
