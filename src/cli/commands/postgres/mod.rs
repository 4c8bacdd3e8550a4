//! `highwater postgres`: converts, checks and uninstalls PostgreSQL shards, and detaches their copies.

mod check;
mod convert;
mod detach;
mod discard;
mod findings;
mod uninstall;

use std::fmt::Display;

use clap::Subcommand;
use tokio_postgres::error::SqlState;

use crate::cli::confirmation;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use highwater_shards::connection::Address;
use highwater_shards::decide::selection::Selection;
use highwater_shards::error::{Error, Finding};
use highwater_shards::shard::Shard;

const EXAMPLES: &str = "\
Examples:
  highwater postgres convert shard1 shard2 --native
  highwater postgres convert shard1 shard2 --listener ids1,ids2,ids3
  highwater postgres check shard1 shard2
  highwater postgres detach staging

docs/guide/shards.md has the steps.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    verb: PostgresCommand,
}

#[derive(Debug, Subcommand)]
enum PostgresCommand {
    /// Make the keys of running shards take their ids from Highwater
    Convert(Box<convert::Args>),
    /// Check that no key counts locally and that every role can lease
    Check(check::Args),
    /// Make a copy of a shard count locally, for tests or staging
    Detach(detach::Args),
    /// Drop the unused ids that shards hold, such as after an advance
    Discard(discard::Args),
    /// Remove the routines, the guard, the link and the token from shards
    Uninstall(uninstall::Args),
}

// The shards to connect to. They are parsed later, because clap's errors would echo a password.
#[derive(Debug, clap::Args)]
struct Shards {
    /// URL, connection string or database name of each primary, as for psql; the PG* variables and
    /// the password file apply
    #[arg(value_name = "SHARD", required = true)]
    shards: Vec<String>,
}

impl Shards {
    fn addresses(&self) -> Result<Vec<Address>, CliError> {
        let parse =
            |(text, number): (&String, usize)| address(text, format_args!("shard {number}"));
        self.shards.iter().zip(1..).map(parse).collect()
    }

    async fn connect(&self) -> Result<Vec<Shard>, CliError> {
        Ok(Shard::connect_all(&self.addresses()?).await?)
    }
}

// The tables to cover.
#[derive(Debug, clap::Args)]
struct Tables {
    /// Cover only this table or sequence, as TABLE, SCHEMA.TABLE or SCHEMA.*; can be repeated
    #[arg(long, value_name = "NAME")]
    table: Vec<String>,
    /// Leave out this table or sequence, in the same form; can be repeated
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
}

impl Tables {
    fn selection(&self) -> Selection {
        Selection {
            tables: self.table.clone(),
            skipped: self.skip.clone(),
        }
    }
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    crate::cli::args::block_on(async {
        match &args.verb {
            PostgresCommand::Convert(args) => Box::pin(convert::run(args, output)).await,
            PostgresCommand::Check(args) => Box::pin(check::run(args, output)).await,
            PostgresCommand::Detach(args) => Box::pin(detach::run(args, output)).await,
            PostgresCommand::Uninstall(args) => Box::pin(uninstall::run(args, output)).await,
            PostgresCommand::Discard(args) => Box::pin(discard::run(args, output)).await,
        }
    })?
}

fn address(text: &str, name: impl Display) -> Result<Address, CliError> {
    // psql would use its default database, but an unset variable is the likelier cause.
    if text.trim().is_empty() {
        return Err(CliError::usage(&format!("the address of {name} is empty")));
    }
    let invalid = |error| CliError::usage(&format!("the address of {name} is invalid: {error}"));
    Address::parse(text).map_err(invalid)
}

/// Fails unless a user at a terminal confirms the change.
fn confirm(effect: impl Display, output: &Output) -> Result<(), CliError> {
    let declined = Diagnostic::new("nothing was changed").hint("add --yes to confirm the change");
    if confirmation::has_terminal() {
        return confirmation::ask(effect, declined, output);
    }
    Err(CliError::Input {
        code: "undecided",
        diagnostic: declined,
    })
}

/// Escapes the control characters that a name in a database can have, because they could rewrite
/// the terminal's text. A quoted name gets the escapes of SQL, so that a hint still runs.
fn printable(text: impl Display) -> String {
    let text = text.to_string();
    let mut escaped = String::new();
    for (position, part) in text.split('"').enumerate() {
        let is_name = position % 2 == 1 && part.contains(char::is_control);
        if is_name {
            escaped.push_str("U&");
        }
        if position > 0 {
            escaped.push('"');
        }
        for character in part.chars() {
            if is_name && (character.is_control() || character == '\\') {
                escaped.extend(format!("\\{:04X}", u32::from(character)).chars());
            } else if character.is_control() {
                escaped.extend(character.escape_default());
            } else {
                escaped.push(character);
            }
        }
    }
    escaped
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let what = Diagnostic::new(printable(&error));
        let mut findings = Vec::new();
        let (code, exit, diagnostic) = match error {
            Error::Cluster(error) => return Self::Client(*error),
            Error::Connect { cause, .. } if cause.is_denied() => {
                ("shard_denied", Exit::Denied, what)
            }
            Error::Connect { .. } => ("shard_unreachable", Exit::Unavailable, what),
            Error::Sql { state, hint, .. } if state == Some(SqlState::INSUFFICIENT_PRIVILEGE) => {
                let usual = "connect as a superuser or as your provider's admin role";
                (
                    "shard_denied",
                    Exit::Denied,
                    what.hint(hint.as_deref().unwrap_or(usual)),
                )
            }
            Error::Sql { state, hint, .. } if state == Some(SqlState::CHECK_VIOLATION) => (
                "shard_conflict",
                Exit::Conflict,
                Diagnostic { hint, ..what },
            ),
            Error::Sql { hint, .. } => {
                let usual = "fix the cause, and run the command again";
                (
                    "shard_failure",
                    Exit::Internal,
                    what.hint(hint.as_deref().unwrap_or(usual)),
                )
            }
            Error::Problems(problems) => {
                findings = problems;
                ("shard_conflict", Exit::Conflict, describe(&findings))
            }
        };
        Self::Shard {
            code,
            exit,
            diagnostic,
            problems: findings.into(),
        }
    }
}

fn describe(problems: &[Finding]) -> Diagnostic {
    if let [problem] = problems {
        return Diagnostic::new(printable(problem)).hint(printable(&problem.hint));
    }
    let lines = problems
        .iter()
        .map(|it| format!("  {}\n    hint: {}", printable(it), printable(&it.hint)));
    let lines = lines.collect::<Vec<_>>().join("\n");
    Diagnostic::new(format_args!("found {} problems:\n{lines}", problems.len()))
}
