//! Formats errors for users, in three parts: the problem, its cause and the fix.

use std::error::Error;
use std::fmt::{self, Display};

use clap::error::{ContextKind, ContextValue};
use highwater_client::ClientError;
use highwater_common::sequence::SequenceName;
use highwater_history::CheckError;

use super::error::CliError;
use super::input::Location;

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
        let diagnostic = Self::new(error.what()).because(error.why());
        match (code(error), error.way_out()) {
            ("unknown_member" | "other_incarnation", _) => {
                diagnostic.hint("see who is: highwater member list")
            }
            ("unauthenticated", _) => diagnostic
                .hint("name the file of one that is: --token-file or HIGHWATER_TOKEN_FILE"),
            ("unknown_token" | "token_exists", _) => {
                diagnostic.hint("see all: highwater token list")
            }
            // An error response from an intermediary, such as a proxy, has no hint.
            (_, "") => diagnostic,
            (_, fix) => diagnostic.hint(fix),
        }
    }

    /// Builds the diagnostic for a failed request about one sequence.
    fn for_sequence(sequence: &SequenceName, error: &ClientError) -> Self {
        let diagnostic = Self::from_client_error(error);
        let diagnostic = Self {
            what: format!("{sequence}: {}", diagnostic.what),
            ..diagnostic
        };
        match code(error) {
            "unknown_sequence" => diagnostic.hint(format_args!(
                "check the name, or create it: highwater sequence create {sequence}"
            )),
            "retired" => diagnostic.hint(format_args!(
                "use another sequence, or create this one again: highwater sequence create {sequence}"
            )),
            "sequence_exists" | "below_granted" => diagnostic.hint(format_args!(
                "see how it is: highwater sequence show {sequence}"
            )),
            _ => diagnostic,
        }
    }
}

/// Returns the error code of a rejected request, or an empty string. For some codes the CLI
/// suggests a subcommand in place of the node's hint, which names an HTTP request.
fn code(error: &ClientError) -> &str {
    match error {
        ClientError::Refused { problem } => &problem.code,
        _ => "",
    }
}

impl CliError {
    /// Converts a clap error to a usage error, without clap's multi-line layout.
    pub(super) fn from_clap(mut error: clap::Error) -> Self {
        let text = clap_message(&error);
        let suggested = [
            ContextKind::SuggestedSubcommand,
            ContextKind::SuggestedArg,
            ContextKind::SuggestedValue,
        ];
        let suggested = suggested.map(|kind| error.remove(kind));
        let suggested = suggested.into_iter().flatten().next();
        let usage = error.remove(ContextKind::Usage);
        error.remove(ContextKind::Suggested);
        let instead = match (suggested, usage) {
            (Some(ContextValue::Strings(similar)), _) => {
                format!("write {}; ", similar.join(" or "))
            }
            (Some(similar), _) => format!("write {similar}; "),
            (None, Some(usage)) => {
                let usage = collapse_whitespace(&usage.to_string());
                format!("write {}; ", usage.trim_start_matches("Usage: "))
            }
            (None, None) => String::new(),
        };
        Self::Usage {
            text,
            diagnostic: Diagnostic::new(clap_message(&error))
                .hint(format_args!("{instead}--help tells more")),
        }
    }

    /// Returns the user-facing form of this error.
    pub(super) fn diagnostic(&self) -> Diagnostic {
        match self {
            Self::Usage { diagnostic, .. } | Self::Input { diagnostic, .. } => diagnostic.clone(),
            Self::Client(error) => Diagnostic::from_client_error(error),
            Self::Sequence { sequence, source } => Diagnostic::for_sequence(sequence, source),
            Self::NotImported {
                location,
                sequence,
                done,
                source,
            } => import_diagnostic(
                location,
                *done,
                Diagnostic::for_sequence(sequence, source),
                source,
            ),
            Self::NotReady { within, missing } => {
                Diagnostic::new(format_args!("the cluster is not ready after {within:?}"))
                    .because(missing)
                    .hint("start what is missing, or give it longer: --timeout")
            }
            Self::NoAnswer { within, last } => {
                Diagnostic::new(format_args!("no node answered within {within:?}"))
                    .because(last)
                    .hint("start the nodes, or correct their addresses: --url or HIGHWATER_URL")
            }
            Self::NoMember { node } => {
                Diagnostic::new(format_args!("node {node} is no member of this cluster"))
                    .hint("highwater cluster status shows who is")
            }
            Self::NoCode { code } => {
                Diagnostic::new(format_args!("no error has the code {code:?}"))
                    .hint("see all: highwater errors")
            }
            Self::NoLearner => Diagnostic::new("no new node has joined")
                .hint("start one with highwater serve --join, then repeat this"),
            Self::Exists { path } => {
                Diagnostic::new(format_args!("{} is there already", path.display()))
                    .hint("choose another name, or replace it with --force")
            }
            Self::Read { .. }
            | Self::Open { .. }
            | Self::Write { .. }
            | Self::Output { .. }
            | Self::Runtime { .. }
            | Self::Check(CheckError::Open { .. } | CheckError::Aside { .. }) => with_source(self),
            Self::Check(CheckError::Read { name, source }) => {
                Diagnostic::new(format_args!("{name} is no history")).because(one_line(source))
            }
            Self::SeveralLearners { .. }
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

/// Builds the diagnostic for an import that stopped at `location` after `done` lines.
fn import_diagnostic(
    location: &Location,
    done: usize,
    diagnostic: Diagnostic,
    error: &ClientError,
) -> Diagnostic {
    let what = format!("{location}: {}", diagnostic.what);
    let diagnostic = Diagnostic { what, ..diagnostic };
    let finish = match (done, error) {
        (0, _) => return diagnostic,
        (_, ClientError::Refused { .. }) => "correct it, and run it again to finish",
        _ => "run it again to finish",
    };
    diagnostic.hint(format_args!(
        "{finish}: the {done} lines before are done and stay"
    ))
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
        .take_while(|line| !line.starts_with("For more information"));
    collapse_whitespace(&lines.collect::<Vec<_>>().join(" "))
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
