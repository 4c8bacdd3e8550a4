//! Formats errors for users, in three parts: the problem, its cause and the fix.

pub(super) mod hints;

use std::error::Error;
use std::fmt::{self, Display};
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use highwater_client::{BuildError, ClientError, TrustError};
use highwater_common::secrets::SecretError;
use highwater_common::sequence::SequenceName;
use highwater_history::CheckError;

use super::error::CliError;
use super::health::with_runbook;
use highwater_import::marks::Location;

/// An error message with an optional cause and fix. If both are absent, `what` holds the whole
/// message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Diagnostic {
    pub(super) what: String,
    pub(super) why: Option<String>,
    pub(super) hint: Option<String>,
}

/// Formats all parts on one line.
impl Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        if let Some(why) = &self.why {
            write!(f, ": {why}")?;
        }
        match &self.hint {
            Some(hint) => write!(f, "; {hint}"),
            None => Ok(()),
        }
    }
}

impl Diagnostic {
    pub(super) fn new(what: impl Display) -> Self {
        Self {
            what: what.to_string(),
            why: None,
            hint: None,
        }
    }

    pub(super) fn because(mut self, why: impl Display) -> Self {
        self.why = Some(why.to_string());
        self
    }

    pub(super) fn hint(mut self, hint: impl Display) -> Self {
        self.hint = Some(hint.to_string());
        self
    }

    /// Builds the diagnostic for a failed request to the cluster.
    fn from_client_error(error: &ClientError) -> Self {
        let mut why = error.why();
        if let Some(problem) = error.problem().filter(|problem| problem.status >= 500) {
            why = format!("{why} (request id {})", problem.request_id);
        }
        Self {
            what: error.what(),
            why: Some(why),
            // An error response from an intermediary, such as a proxy, has no hint.
            hint: Some(hints::for_error(error)).filter(|hint| !hint.is_empty()),
        }
    }

    /// Builds the diagnostic for a failed request about one sequence.
    fn for_sequence(sequence: &SequenceName, error: &ClientError) -> Self {
        let Self { what, why, hint } = Self::from_client_error(error);
        Self {
            what: format!("{sequence}: {what}"),
            why,
            hint: hint.map(|hint| hints::with_name(&hint, sequence)),
        }
    }
}

/// The hint of every usage error.
pub(super) const SEE_HELP: &str = "see --help";

/// Suggests a name in place of an unknown one. A user who has tried `HIGHWATER_TOKEN` must not move
/// the token itself to `HIGHWATER_TOKEN_FILE`.
pub(super) fn did_you_mean(name: &str) -> String {
    let flag = name.to_lowercase().replace('_', "-");
    if flag.ends_with("token-file") || flag.ends_with("secret-file") {
        return format!("did you mean {name}, which takes a file's path and not the secret?");
    }
    format!("did you mean {name}?")
}

impl CliError {
    /// Converts a clap error to a usage error, without clap's multi-line layout.
    pub(super) fn from_clap(mut error: clap::Error) -> Self {
        let suggested = [
            ContextKind::SuggestedSubcommand,
            ContextKind::SuggestedArg,
            ContextKind::SuggestedValue,
        ];
        let suggested = suggested.map(|kind| error.remove(kind));
        let suggested = suggested.into_iter().flatten().next();
        let usage = error.remove(ContextKind::Usage);
        error.remove(ContextKind::Suggested);
        let question = suggested.map(|similar| match similar {
            ContextValue::Strings(similar) => did_you_mean(&similar.join(" or ")),
            similar => did_you_mean(&similar.to_string()),
        });
        let what = clap_message(&error);
        let (text, instead) = match (error.get(ContextKind::Custom), question, usage) {
            (Some(advice), ..) => (format!("{what}; {advice}"), format!("{advice}; ")),
            (None, Some(question), _) => (format!("{what}; {question}"), question + " Otherwise "),
            (None, None, Some(usage)) => {
                let usage = collapse_whitespace(&usage.to_string());
                let usage = usage.trim_start_matches("Usage: ");
                (what.clone(), format!("usage: {usage}; "))
            }
            (None, None, None) => (what.clone(), String::new()),
        };
        Self::Usage {
            text,
            diagnostic: Diagnostic::new(what).hint(format_args!("{instead}{SEE_HELP}")),
        }
    }

    /// Returns the user-facing form of this error.
    pub(super) fn diagnostic(&self) -> Diagnostic {
        match self {
            Self::Usage { diagnostic, .. }
            | Self::TokenConflict { diagnostic }
            | Self::AfterChange { diagnostic, .. }
            | Self::Input { diagnostic, .. }
            | Self::BackupKept { diagnostic }
            | Self::Shard { diagnostic, .. } => diagnostic.clone(),
            Self::Client(error) => Diagnostic::from_client_error(error),
            Self::UnfinishedChange { error, retry } => Diagnostic::from_client_error(error)
                .hint(format_args!("{}; {retry}", hints::for_error(error))),
            Self::UnconfirmedSecret { error, kept } => {
                Diagnostic::from_client_error(error).hint(kept)
            }
            Self::Sequence { sequence, source } => Diagnostic::for_sequence(sequence, source),
            Self::NotImported {
                location,
                sequence,
                done,
                source,
            } => import_diagnostic(location, *done, sequence, source),
            Self::NotReady {
                within,
                missing,
                runbook,
            } => not_ready_diagnostic(*within, missing, *runbook),
            Self::NoAnswer { within, last } => {
                Diagnostic::new(format_args!("no node responded within {within:?}"))
                    .because(last)
                    .hint(hints::for_attempt(last))
            }
            Self::NoMember { node } => {
                Diagnostic::new(format_args!("node {node} is not a member of this cluster"))
                    .hint("`highwater member list` lists the members")
            }
            Self::UnknownAddress { address } => {
                Diagnostic::new(format_args!("no member has the address {address}"))
                    .hint("`highwater member list` shows the members' addresses")
            }
            Self::NoCode { code } => Diagnostic::new(format_args!("unknown error code {code:?}"))
                .hint("`highwater errors` lists all codes"),
            Self::NoLearner => {
                Diagnostic::new("the cluster has no learner to promote").hint(hints::NO_LEARNER)
            }
            Self::Exists { path } => {
                Diagnostic::new(format_args!("{} already exists", path.display()))
                    .hint("choose another name, or overwrite it with --force")
            }
            Self::Read { .. }
            | Self::Open { .. }
            | Self::Write { .. }
            | Self::Output { .. }
            | Self::Runtime { .. }
            | Self::Check(CheckError::Open { .. } | CheckError::Aside { .. }) => with_source(self),
            Self::Check(CheckError::Read { name, source }) => {
                Diagnostic::new(format_args!("{name} is not a valid history"))
                    .because(one_line(source))
            }
            Self::Nodes(BuildError::Token(SecretError::Unreadable { .. })) => with_source(self)
                .hint("set --token-file or HIGHWATER_TOKEN_FILE to the path of the token's file"),
            Self::Nodes(BuildError::Authorities(error)) => {
                let diagnostic = match error {
                    TrustError::Unreadable { .. } => with_source(self),
                    TrustError::NoCertificate { .. } => Diagnostic::new(error),
                };
                diagnostic.hint("set --ca-cert to the PEM certificate of the cluster's CA (ca.crt)")
            }
            Self::SeveralLearners { .. }
            | Self::SharedAddress { .. }
            | Self::ResetWithoutBackup { .. }
            | Self::NoLeader
            | Self::OutdatedNode(_)
            | Self::NotPruned { .. }
            | Self::Undecided { .. }
            | Self::Nodes(_)
            | Self::Agent(_)
            | Self::Backup(_)
            | Self::Restore(_)
            | Self::Harness(_)
            | Self::Config(_)
            | Self::Init(_)
            | Self::Inspect(_)
            | Self::Server(_) => Diagnostic::new(one_line(self)),
        }
    }
}

/// Builds the diagnostic for a cluster that did not meet a condition in time.
fn not_ready_diagnostic(within: Duration, missing: &str, runbook: Option<&str>) -> Diagnostic {
    let fix = "check the nodes with `highwater cluster status`, or raise --timeout";
    Diagnostic::new(format_args!("the cluster is not ready after {within:?}"))
        .because(missing)
        .hint(with_runbook(fix, runbook))
}

/// Builds the diagnostic for an import that stopped at `location` after `done` lines.
fn import_diagnostic(
    location: &Location,
    done: usize,
    sequence: &SequenceName,
    error: &ClientError,
) -> Diagnostic {
    let diagnostic = Diagnostic::for_sequence(sequence, error);
    let what = format!("{location}: {}", diagnostic.what);
    let diagnostic = Diagnostic { what, ..diagnostic };
    let finish = match (done, error) {
        (0, _) => return diagnostic,
        (_, ClientError::Refused { .. }) => "correct this line and rerun the import",
        _ => "rerun the import",
    };
    let fix = diagnostic.hint.as_ref().map(|hint| format!("{hint}; "));
    let fix = fix.unwrap_or_default();
    diagnostic.hint(format_args!("{fix}{finish} ({done} already imported)"))
}

/// Builds a diagnostic that gives the error's source as the cause.
fn with_source(error: &CliError) -> Diagnostic {
    let diagnostic = Diagnostic::new(error);
    match error.source() {
        Some(source) => diagnostic.because(one_line(source)),
        None => diagnostic,
    }
}

/// Returns clap's message on one line, without its pointer to `--help`.
fn clap_message(error: &clap::Error) -> String {
    let rendered = error.to_string();
    let lines = rendered
        .trim_start_matches("error: ")
        .lines()
        .take_while(|line| {
            !line.starts_with("For more information") && !line.starts_with("Usage:")
        });
    collapse_whitespace(&lines.collect::<Vec<_>>().join(" "))
        .replace(
            "invalid digit found in string",
            "expected a whole number in digits",
        )
        .replace(
            "cannot parse integer from empty string",
            "expected a whole number",
        )
        .replace(
            "number too large to fit in target type",
            "the number is too large",
        )
}

fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Formats an error and its chain of causes on one line.
pub(super) fn one_line(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(source) = cause {
        text.push_str(": ");
        text.push_str(&source.to_string());
        cause = source.source();
    }
    text.replace(['\n', '\r'], " ")
}
