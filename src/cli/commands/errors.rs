//! `highwater errors`: explains error codes. The text comes from the error reference in the manual,
//! which is compiled into the binary.

use std::fmt;

use serde::Serialize;
use serde_json::json;

use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, Table, or_dash};

const PAGE: &str = include_str!("../../../docs/reference/errors.md");

const EXAMPLES: &str = "\
Examples:
  highwater errors             List all codes with their status and outcome
  highwater errors no_leader   Show the cause and fix of one code";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Error code to explain [default: list all codes]
    #[arg(value_name = "CODE")]
    code: Option<String>,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    match &args.code {
        None => {
            let all: Vec<ErrorDoc> = error_docs().collect();
            let heading = Table::new().row(["CODE", "STATUS", "OUTCOME"]);
            let table = all.iter().fold(heading, |table, doc| {
                let status = or_dash(doc.status);
                table.row([doc.code, &status, doc.outcome])
            });
            // These have their own JSON list, because each entry of `errors` has an outcome.
            let own: Vec<CliErrorDoc> = cli_error_docs().collect();
            let table = own
                .iter()
                .fold(table, |table, doc| table.row([doc.code, "-", "-"]));
            output.data(table, &json!({"errors": all, "cli_errors": own}))?;
        }
        Some(code) => {
            if let Some(found) = error_docs().find(|doc| doc.is_named(code)) {
                output.data(&found, &found)?;
            } else if let Some(found) = cli_error_docs().find(|doc| doc.code == code.as_str()) {
                output.data(&found, &found)?;
            } else {
                return Err(CliError::NoCode { code: code.clone() });
            }
        }
    }
    Ok(Exit::Ok)
}

/// The documentation of one error code.
#[derive(Debug, Serialize)]
struct ErrorDoc {
    code: &'static str,
    /// The HTTP status, or `None` if the error means that no response arrived.
    status: Option<u16>,
    outcome: &'static str,
    what: String,
    hint: String,
    #[serde(skip)]
    section: &'static str,
}

fn error_docs() -> impl Iterator<Item = ErrorDoc> {
    PAGE.split("\n### ").skip(1).filter_map(ErrorDoc::parse)
}

impl ErrorDoc {
    /// Returns whether `name` is this code, or a client library's name for it, such as
    /// `UnknownOutcome` or Go's `ErrFenced`.
    fn is_named(&self, name: &str) -> bool {
        let name = name.strip_prefix("Err").unwrap_or(name).replace('_', "");
        self.code.replace('_', "").eq_ignore_ascii_case(&name)
    }

    /// Parses a section of four paragraphs: the code, its status and outcome, its meaning, and the
    /// fix. A test checks that every section has this form.
    fn parse(section: &'static str) -> Option<Self> {
        let section = section.split("\n## ").next()?.trim_end();
        let paragraphs: Vec<&str> = section.split("\n\n").collect();
        let [code, facts, what, hint] = paragraphs.try_into().ok()?;
        let (status, outcome) = facts.split_once(" · ")?;
        Some(Self {
            code,
            status: status.parse().ok(),
            outcome,
            what: what.replace('\n', " "),
            hint: hint.strip_prefix("Fix: ")?.replace('\n', " "),
            section,
        })
    }
}

impl fmt::Display for ErrorDoc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.section)
    }
}

/// The documentation of a code that only the command line reports.
#[derive(Debug, Serialize)]
struct CliErrorDoc {
    code: &'static str,
    exits: Vec<u8>,
    what: &'static str,
}

/// Returns the table rows that document the command line's own codes.
fn cli_error_rows() -> impl Iterator<Item = &'static str> {
    let section = PAGE.lines().skip_while(|line| *line != "## Command line");
    section.filter(|line| line.starts_with("| `"))
}

fn cli_error_docs() -> impl Iterator<Item = CliErrorDoc> {
    cli_error_rows().filter_map(CliErrorDoc::parse)
}

impl CliErrorDoc {
    /// Parses a row of three cells: the code, its exit codes and its meaning.
    fn parse(row: &'static str) -> Option<Self> {
        let (code, rest) = row.strip_prefix("| `")?.split_once("` | ")?;
        let (exits, what) = rest.strip_suffix(" |")?.split_once(" | ")?;
        let exits = exits.split(", ").map(|exit| exit.parse::<u8>().ok());
        let exits = exits.collect::<Option<Vec<u8>>>()?;
        Some(Self { code, exits, what })
    }
}

impl fmt::Display for CliErrorDoc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, exits, what } = self;
        let exits: Vec<String> = exits.iter().map(ToString::to_string).collect();
        write!(f, "{code}\n\nexit code {}\n\n{what}", exits.join(" or "))
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::wire::ProblemCode;

    use super::*;

    #[test]
    fn every_code_is_documented_with_status_and_outcome() {
        let documented = error_docs().map(|doc| (doc.code, doc.status, doc.outcome.into()));
        let mut documented: Vec<(&str, Option<u16>, serde_json::Value)> = documented.collect();
        let mut expected: Vec<_> = ProblemCode::ALL
            .iter()
            .map(|code| {
                let outcome = serde_json::to_value(code.outcome()).unwrap();
                (code.name(), Some(code.status().as_u16()), outcome)
            })
            .collect();
        // This code means that no node responded, so it has no status.
        expected.push(("unknown_outcome", None, "unknown".into()));
        expected.sort_by_key(|(code, ..)| *code);
        documented.sort_by_key(|(code, ..)| *code);

        assert_eq!(documented, expected);
        let sections = PAGE.matches("\n### ").count();
        assert_eq!(
            documented.len(),
            sections,
            "each section must have four paragraphs"
        );
    }

    #[test]
    fn every_row_of_the_command_line_is_parsed() {
        assert_eq!(cli_error_docs().count(), cli_error_rows().count());
    }

    #[test]
    fn command_line_code_is_printed_with_its_exit_codes() {
        let found = cli_error_docs().find(|doc| doc.code == "cannot_listen");

        let text = found.unwrap().to_string();

        assert!(text.starts_with("cannot_listen\n\nexit code 1 or 2\n\nThe"));
    }

    #[test]
    fn error_docs_fit_in_80_columns() {
        let lines = error_docs().flat_map(|doc| doc.section.lines());
        let lines = lines.chain(cli_error_docs().map(|doc| doc.what));

        let wide: Vec<&str> = lines.filter(|line| line.chars().count() > 80).collect();

        assert_eq!(wide, [""; 0]);
    }
}
