//! An error in the three parts that a person needs: what is the matter, why, and what to do about it.

use std::error::Error;
use std::fmt::Display;

use clap::error::{ContextKind, ContextValue};

use super::error::{CliError, and_others};
use super::sequence::marks::Place;
use crate::client::ClientError;
use crate::history::CheckError;
use crate::sequence::SequenceName;

/// The parts. Where an error has only the first, it says all in one sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Told {
    pub(super) what: String,
    pub(super) why: Option<String>,
    pub(super) hint: Option<String>,
}

impl Told {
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

    /// Of a call to the cluster.
    fn by_client(error: &ClientError) -> Self {
        let told = Self::new(error.what()).because(error.why());
        match (code(error), error.way_out()) {
            ("unknown_member" | "other_incarnation", _) => {
                told.hint("see who is: highwater member list")
            }
            ("unauthenticated", _) => {
                told.hint("name the file of one that is: --token-file or HIGHWATER_TOKEN_FILE")
            }
            ("unknown_token" | "token_exists", _) => told.hint("see all: highwater token list"),
            // A refusal by something that stands between has none.
            (_, "") => told,
            (_, way_out) => told.hint(way_out),
        }
    }

    /// The same about one sequence.
    fn about(sequence: &SequenceName, error: &ClientError) -> Self {
        let told = Self::by_client(error);
        let told = Self {
            what: format!("{sequence}: {}", told.what),
            ..told
        };
        match code(error) {
            "unknown_sequence" => told.hint(format_args!(
                "check the name, or create it: highwater sequence create {sequence}"
            )),
            "retired" => told.hint(format_args!(
                "use another sequence, or create this one again: highwater sequence create {sequence}"
            )),
            "sequence_exists" | "below_granted" => told.hint(format_args!(
                "see how it is: highwater sequence show {sequence}"
            )),
            _ => told,
        }
    }
}

/// The cluster's name for a refusal, of which some are helped by a verb where the node names a request.
fn code(error: &ClientError) -> &str {
    match error {
        ClientError::Refused { problem } => &problem.code,
        _ => "",
    }
}

impl CliError {
    /// What the parser of arguments says, without its layout.
    pub(super) fn not_parsed(mut error: clap::Error) -> Self {
        let text = words(&error);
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
                let usage = one_text(&usage.to_string());
                format!("write {}; ", usage.trim_start_matches("Usage: "))
            }
            (None, None) => String::new(),
        };
        Self::Usage {
            text,
            told: Told::new(words(&error)).hint(format_args!("{instead}--help tells more")),
        }
    }

    /// The error as a person reads it.
    pub(super) fn told(&self) -> Told {
        match self {
            Self::Usage { told, .. } => told.clone(),
            Self::Client(error) => Told::by_client(error),
            Self::Sequence { sequence, source } => Told::about(sequence, source),
            Self::NotImported {
                place,
                sequence,
                done,
                source,
            } => not_imported(place, *done, Told::about(sequence, source), source),
            Self::NotReady { within, missing } => {
                Told::new(format_args!("the cluster is not ready after {within:?}"))
                    .because(missing)
                    .hint("start what is missing, or give it longer: --timeout")
            }
            Self::NoAnswer { within, last } => {
                Told::new(format_args!("no node answered within {within:?}"))
                    .because(last)
                    .hint("start the nodes, or correct their addresses: --url or HIGHWATER_URL")
            }
            Self::NoMember { node } => {
                Told::new(format_args!("node {node} is no member of this cluster"))
                    .hint("highwater cluster status shows who is")
            }
            Self::NoCode { code } => Told::new(format_args!("no error has the code {code:?}"))
                .hint("see all: highwater errors"),
            Self::NoLearner => Told::new("no new node has joined")
                .hint("start one with highwater serve --join, then repeat this"),
            Self::List {
                place,
                others,
                source,
            } => Told::new(format_args!(
                "{place} is not understood{}",
                and_others(*others)
            ))
            .because(one_line(source))
            .hint("nothing was sent: correct the list, then repeat this"),
            Self::Exists { path } => Told::new(format_args!("{} is there already", path.display()))
                .hint("choose another name, or replace it with --force"),
            Self::Read { .. }
            | Self::Open { .. }
            | Self::Write { .. }
            | Self::Output { .. }
            | Self::Runtime { .. }
            | Self::Check(CheckError::Open { .. } | CheckError::Aside { .. }) => caused(self),
            Self::Check(CheckError::Read { name, source }) => {
                Told::new(format_args!("{name} is no history")).because(one_line(source))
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
            | Self::Server(_) => Told::new(one_line(self)),
        }
    }
}

/// An import that ended at this place of its list, where so many lines before it are done.
fn not_imported(place: &Place, done: usize, told: Told, error: &ClientError) -> Told {
    let what = format!("{place}: {}", told.what);
    let told = Told { what, ..told };
    let finish = match (done, error) {
        (0, _) => return told,
        (_, ClientError::Refused { .. }) => "correct it, and run it again to finish",
        _ => "run it again to finish",
    };
    told.hint(format_args!(
        "{finish}: the {done} lines before are done and stay"
    ))
}

/// What cannot be done, because of what the system says.
fn caused(error: &CliError) -> Told {
    let told = Told::new(error);
    match error.source() {
        Some(source) => told.because(one_line(source)),
        None => told,
    }
}

/// What the parser says, without its layout and its reference to the help.
fn words(error: &clap::Error) -> String {
    let said = error.to_string();
    let lines = said
        .trim_start_matches("error: ")
        .lines()
        .take_while(|line| !line.starts_with("For more information"));
    one_text(&lines.collect::<Vec<_>>().join(" "))
}

fn one_text(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The error and its causes on one line.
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
