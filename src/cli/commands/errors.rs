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
            output.data(table, &json!({"errors": all}))?;
        }
        Some(code) => {
            let found = error_docs().find(|doc| doc.is_named(code));
            let found = found.ok_or_else(|| CliError::NoCode { code: code.clone() })?;
            output.data(&found, &found)?;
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
    fn error_docs_fit_in_80_columns() {
        let lines = error_docs().flat_map(|doc| doc.section.lines());

        let wide: Vec<&str> = lines.filter(|line| line.chars().count() > 80).collect();

        assert_eq!(wide, [""; 0]);
    }
}
