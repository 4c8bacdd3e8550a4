//! `highwater sequence check`: verifies that each sequence's high-water mark covers the ids that a
//! database already holds, or that a running counter is within its margin.

use std::collections::BTreeSet;
use std::path::PathBuf;

use highwater_client::{Client, ClientError};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::Number;
use serde::Serialize;

use super::super::args::{Connect, block_on};
use super::super::error::{CliError, Exit};
use super::super::mark_files::{Dumps, FORMATS, read};
use super::super::output::{Output, Table, or_dash};
use super::blocks::{self, Values};
use super::existing::{self, Existing, is_covered};
use super::list_names;
use super::margin::{self, Margin};
use super::targets::resolve;
use crate::marks::Mark;

const EXAMPLES: &str = "\
Examples:
  highwater sequence check marks.csv
  psql --csv -c \"SELECT 'photos' AS sequence, max(id) AS at_least FROM photos\" |
    highwater sequence check -
  highwater sequence check --margin counters.csv

An id above its sequence's high-water mark could be granted again. The command
lists such ids and any sequences that do not exist, then exits with code 10. It
changes nothing and does not compare the settings in the list.

After `sequence import --margin`, pass --margin and list the old counters' own
values, not stored ids. The exit code is 10 if one has reached its sequence's
start, where Highwater's ids begin.";

const MARGIN_NOTE: &str = "note: to check an old counter that has a margin, pass --margin";

#[derive(Debug, clap::Args)]
#[command(after_help = format!("{EXAMPLES}\n\n{FORMATS}"))]
pub(super) struct Args {
    /// Lists of sequences and their highest stored ids; - reads standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Leave out this counter or counter table; can be repeated
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    /// Show how much of its margin each old counter has left
    #[arg(long)]
    margin: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let dumps = if args.margin {
        Dumps::Rejected
    } else {
        Dumps::Accepted
    };
    let marks = read(&args.files, &args.skip, dumps, output)?;
    let client = args.connect.client()?;
    let report = block_on(check(&client, marks, args, output))??;
    output.data(margin::describe(&report.margins, report.text()), &report)?;
    Ok(if report.findings.is_empty() {
        Exit::Ok
    } else {
        Exit::VerificationFailed
    })
}

async fn check(
    client: &Client,
    marks: Vec<Mark>,
    args: &Args,
    output: &Output,
) -> Result<Report, CliError> {
    let (checked, mut findings, mut margins) = (marks.len(), Vec::new(), Vec::new());
    let marks = resolve(client, marks, output).await?;
    let existing = existing::read(client, &marks).await?;
    // Only a sequence that skips its first values can have a margin.
    if !args.margin
        && existing
            .values()
            .any(|it| it.increment.get() < it.start.get())
    {
        output.note(MARGIN_NOTE);
    }
    if !args.margin {
        warn_of_covered_ids(&marks, &existing, output);
    }
    for mark in marks {
        let found = existing.get(&mark.sequence);
        let finding = match found {
            Some(found) if args.margin => {
                margins.push(Margin::below(found.start, &mark));
                if mark.body.at_least.get() < found.start.get() {
                    continue;
                }
                FindingKind::AboveLimit
            }
            Some(found) if is_covered(mark.body.at_least, found) => continue,
            Some(_) => FindingKind::AboveHigh,
            // A purged name can grant nothing, but its margin is unknown.
            None if is_purged(client, &mark.sequence).await? && !args.margin => continue,
            None => FindingKind::UnknownSequence,
        };
        findings.push(Finding {
            file: mark.location.file.to_string(),
            line: mark.location.line,
            sequence: mark.sequence,
            at_least: mark.body.at_least,
            high: found.and_then(|found| found.high),
            finding,
        });
    }
    Ok(Report {
        checked,
        findings,
        margins,
    })
}

/// Names the sequences whose clients can receive a listed id again, although the mark covers it.
fn warn_of_covered_ids(marks: &[Mark], existing: &Existing, output: &Output) {
    let mut cached = BTreeSet::new();
    let mut overlapping = BTreeSet::new();
    for mark in marks {
        let Some(found) = existing.get(&mark.sequence) else {
            continue;
        };
        if found.retired || !is_covered(mark.body.at_least, found) {
            continue;
        }
        let value = mark.body.at_least.get().unwrap_or(u64::MAX);
        if 0 < found.cache && found.start.get() <= Some(value) {
            cached.insert(&mark.sequence);
        }
        if !mark.follows_source() && Values::of(found, found.high).overlap(value) {
            overlapping.insert(&mark.sequence);
        }
    }
    if !cached.is_empty() {
        output.note(format_args!(
            "warning: a cache can still grant ids below the mark of {}; if the listed ids did not \
             come from Highwater, import this list",
            list_names(&cached)
        ));
    }
    blocks::note(overlapping, output);
}

async fn is_purged(client: &Client, name: &SequenceName) -> Result<bool, CliError> {
    match client.show_sequence(name).await {
        Err(ClientError::Refused { problem }) if problem.code == "retired" => Ok(true),
        Err(ClientError::Refused { problem }) if problem.code == "unknown_sequence" => Ok(false),
        shown => shown.map(|_| false).map_err(CliError::for_sequence(name)),
    }
}

#[derive(Debug, Serialize)]
struct Report {
    checked: usize,
    findings: Vec<Finding>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    margins: Vec<Margin>,
}

/// A value that fails the check.
#[derive(Debug, Serialize)]
struct Finding {
    file: String,
    line: usize,
    sequence: SequenceName,
    at_least: Number,
    high: Option<Number>,
    finding: FindingKind,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum FindingKind {
    AboveHigh,
    AboveLimit,
    UnknownSequence,
}

impl Report {
    fn text(&self) -> String {
        let (checked, findings) = (self.checked, &self.findings);
        if findings.is_empty() {
            let bound = if self.margins.is_empty() {
                "sequence's mark"
            } else {
                "limit"
            };
            return format!("{checked} checked: no value is above its {bound}");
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
                    FindingKind::AboveLimit => "above the limit: stop the old counter".to_owned(),
                    FindingKind::UnknownSequence => "no such sequence".to_owned(),
                },
            ])
        });
        table.to_string()
    }
}
