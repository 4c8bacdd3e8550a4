//! `highwater sequence check`: verifies that each sequence's high-water mark covers the ids that a
//! database already holds.

use std::collections::BTreeMap;
use std::path::PathBuf;

use highwater_client::{Client, ClientError, Run};
use highwater_common::sequence::{IMPORT_PARTS_MAX, SequenceName};
use highwater_common::wire::{ImportBody, ImportResult, Number, SequenceBody};
use serde::Serialize;

use super::super::args::{Connect, block_on};
use super::super::error::{CliError, Exit};
use super::super::mark_files::{FORMATS, read};
use super::super::output::{Output, Table, or_dash};
use super::targets::{resolve, without_settings};
use crate::marks::Mark;

const EXAMPLES: &str = "\
Examples:
  highwater sequence check marks.csv
  psql --csv -c \"SELECT 'photos' AS sequence, max(id) AS at_least FROM photos\" |
    highwater sequence check -

An id above its sequence's high-water mark could be granted again. The command
lists such ids and any sequences that do not exist, then exits with code 10. It
changes nothing and does not compare the settings in the list.";

#[derive(Debug, clap::Args)]
#[command(after_help = format!("{EXAMPLES}\n\n{FORMATS}"))]
pub(super) struct Args {
    /// Lists of sequences and their highest stored ids; - reads standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Leave out this counter or counter table; can be repeated
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let marks = read(&args.files, &args.skip, output)?;
    let client = args.connect.client()?;
    let checked = marks.len();
    let (marks, found) = block_on(async {
        let marks = resolve(&client, marks, output).await?;
        let found = possibly_uncovered(&client, &marks).await?;
        Ok::<_, CliError>((marks, found))
    })??;
    let report = Report {
        checked,
        findings: marks
            .iter()
            .filter_map(|mark| finding(mark, found.get(&mark.sequence)?.as_ref()))
            .collect(),
    };
    output.data(report.text(), &report)?;
    Ok(if report.findings.is_empty() {
        Exit::Ok
    } else {
        Exit::VerificationFailed
    })
}

/// Returns the sequences that may not cover their listed value, each with its current state or
/// `None` if it does not exist.
///
/// A dry-run import checks the values in bulk: a value that would change nothing is covered. Only
/// the other sequences are read individually.
async fn possibly_uncovered(
    client: &Client,
    marks: &[Mark],
) -> Result<BTreeMap<SequenceName, Option<SequenceBody>>, CliError> {
    let mut found = BTreeMap::new();
    for part in marks.chunks(IMPORT_PARTS_MAX) {
        let body = |mark: &Mark| without_settings(&mark.sequence, mark.body.at_least);
        let bodies: Vec<ImportBody> = part.iter().map(body).collect();
        let results = client.changes(Run::Dry).import(&bodies).await?;
        for (Mark { sequence, .. }, imported) in part.iter().zip(results) {
            if imported.result != ImportResult::Unchanged && !found.contains_key(sequence) {
                let current = match client.show_sequence(sequence).await {
                    Ok(current) => Some(current),
                    Err(ClientError::Refused { problem }) if problem.code == "unknown_sequence" => {
                        None
                    }
                    // The name is purged, so it can grant nothing.
                    Err(ClientError::Refused { problem }) if problem.code == "retired" => continue,
                    Err(error) => return Err(CliError::for_sequence(sequence)(error)),
                };
                found.insert(sequence.clone(), current);
            }
        }
    }
    Ok(found)
}

/// Returns a finding unless the sequence exists and covers the listed value.
fn finding<'a>(mark: &'a Mark, found: Option<&SequenceBody>) -> Option<Finding<'a>> {
    let Mark {
        location,
        sequence,
        body,
        ..
    } = mark;
    let finding = match found {
        Some(found) if is_covered(body.at_least, found) => return None,
        Some(_) => FindingKind::AboveHigh,
        None => FindingKind::UnknownSequence,
    };
    Some(Finding {
        file: &location.file,
        line: location.line,
        sequence,
        at_least: body.at_least,
        high: found.and_then(|found| found.high),
        finding,
    })
}

/// Returns whether `value` is at or below the high-water mark. Before the first grant, the values
/// below the next value are covered.
fn is_covered(value: Number, found: &SequenceBody) -> bool {
    let value = value.get();
    match (found.high, found.next) {
        (Some(high), _) => value <= high.get(),
        (None, Some(next)) => value < next.get(),
        (None, None) => false,
    }
}

#[derive(Debug, Serialize)]
struct Report<'a> {
    checked: usize,
    findings: Vec<Finding<'a>>,
}

/// A value that its sequence does not cover.
#[derive(Debug, Serialize)]
struct Finding<'a> {
    file: &'a str,
    line: usize,
    sequence: &'a SequenceName,
    at_least: Number,
    high: Option<Number>,
    finding: FindingKind,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum FindingKind {
    AboveHigh,
    UnknownSequence,
}

impl Report<'_> {
    fn text(&self) -> String {
        let Self { checked, findings } = self;
        if findings.is_empty() {
            return format!("{checked} checked: no value is above its sequence's mark");
        }
        let heading = Table::new().row(["LINE", "SEQUENCE", "VALUE", "HIGH", "FINDING"]);
        let table = findings.iter().fold(heading, |table, finding| {
            table.row([
                format!("{}:{}", finding.file, finding.line),
                finding.sequence.to_string(),
                finding.at_least.to_string(),
                or_dash(finding.high),
                match finding.finding {
                    FindingKind::AboveHigh => "above the mark".to_owned(),
                    FindingKind::UnknownSequence => "no such sequence".to_owned(),
                },
            ])
        });
        table.to_string()
    }
}
