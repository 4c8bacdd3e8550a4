//! `highwater sequence check`: verifies that each sequence's high-water mark covers the ids that a
//! database already holds, or that a running counter is within its margin.

use std::collections::BTreeSet;
use std::path::PathBuf;

use highwater_client::{Client, ClientError};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{Number, ProblemCode, SequenceBody};
use serde::Serialize;

use super::list_names;
use super::tables::describe_margins;
use crate::cli::args::{Connect, block_on};
use crate::cli::error::{CliError, Exit};
use crate::cli::mark_files::{Dumps, FORMATS, read};
use crate::cli::output::{Output, Table, or_dash};
use highwater_import::blocks::next_block_holds;
use highwater_import::existing::{self, Existing, is_covered, value};
use highwater_import::margin::Margin;
use highwater_import::marks::Mark;
use highwater_import::targets::resolve;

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
    output.data(describe_margins(&report.margins, report.text()), &report)?;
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
    let checked = marks.len();
    let (mut marks, notes) = resolve(client, marks).await?;
    for note in notes {
        output.note(note);
    }
    let names = marks.iter().map(|mark| &mark.sequence);
    let existing = existing::read(client, names).await?;
    if !args.margin {
        existing::trust_granted_ids(&mut marks, &existing);
        if existing.values().any(may_have_margin) {
            output.note(MARGIN_NOTE);
        }
        warn_of_covered_ids(&marks, &existing, output);
    }
    let mut findings = Vec::new();
    let mut margins = Vec::new();
    for mark in marks {
        let found = existing.get(&mark.sequence);
        let state = match found {
            Some(found) => State::Exists(found),
            None => state_of_missing(client, &mark.sequence).await?,
        };
        let finding = if args.margin {
            margins.extend(found.map(|found| Margin::of(found, &mark)));
            check_old_counter(&mark, state)
        } else {
            check_stored_id(&mark, state)
        };
        let Some(finding) = finding else {
            continue;
        };
        findings.push(Finding {
            file: mark.location.file.to_string(),
            line: mark.location.line,
            at_least: mark.number(),
            sequence: mark.sequence,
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

/// The state of a listed name in the cluster.
#[derive(Debug, Clone, Copy)]
enum State<'a> {
    /// The sequence is active or retired.
    Exists(&'a SequenceBody),
    /// A purge has forbidden the name.
    Purged,
    Unknown,
}

/// Checks that Highwater cannot grant an id that a database already stores.
fn check_stored_id(mark: &Mark, state: State<'_>) -> Option<FindingKind> {
    match state {
        State::Exists(found) if is_covered(mark, found) => None,
        State::Exists(_) => Some(FindingKind::AboveHigh),
        // A purged name can grant nothing.
        State::Purged => None,
        // A sequence that is created later would grant the id.
        State::Unknown => Some(FindingKind::UnknownSequence),
    }
}

/// Checks that an old counter is within its margin, below Highwater's ids.
fn check_old_counter(mark: &Mark, state: State<'_>) -> Option<FindingKind> {
    match state {
        State::Exists(found) if Margin::of(found, mark).left.is_some() => None,
        State::Exists(_) => Some(FindingKind::AboveLimit),
        // The margin of a purged sequence is unknown.
        State::Purged | State::Unknown => Some(FindingKind::UnknownSequence),
    }
}

/// Returns whether the sequence skips its first values, as each one with a margin does.
fn may_have_margin(found: &SequenceBody) -> bool {
    value(found.increment) < value(found.start)
}

/// Names the sequences whose clients can receive a listed id again, although the mark covers it.
fn warn_of_covered_ids(marks: &[Mark], existing: &Existing, output: &Output) {
    let mut cached = BTreeSet::new();
    let mut overlapping = BTreeSet::new();
    for mark in marks {
        let Some(found) = existing.get(&mark.sequence) else {
            continue;
        };
        // A retired sequence grants nothing.
        if found.retired {
            continue;
        }
        // An id above the mark is a finding, and not a warning.
        if !is_covered(mark, found) {
            continue;
        }
        // A cache can grant any id from `start` up to the mark.
        if found.cache > 0 && value(found.start) <= mark.at_least() {
            cached.insert(&mark.sequence);
        }
        // A sequence that follows its source hands out the blocks that the source would have.
        if !mark.follows_source() && next_block_holds(found, mark.at_least()) {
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
    if !overlapping.is_empty() {
        output.note(format_args!(
            "warning: a client that uses the ids below each value as a block, as Hibernate does, \
             can repeat listed ids of {}; to leave room for a block, advance each to its listed id",
            list_names(&overlapping)
        ));
    }
}

/// Finds out why a name was not among the existing sequences.
async fn state_of_missing(
    client: &Client,
    name: &SequenceName,
) -> Result<State<'static>, CliError> {
    match client.show_sequence(name).await {
        Err(ClientError::Refused { problem }) => match ProblemCode::of(&problem) {
            Some(ProblemCode::Retired) => Ok(State::Purged),
            Some(ProblemCode::UnknownSequence) => Ok(State::Unknown),
            _ => Err(CliError::for_sequence(name)(ClientError::Refused {
                problem,
            })),
        },
        Err(error) => Err(CliError::for_sequence(name)(error)),
        // The sequence was created after the others were read, so its mark is not checked.
        Ok(_) => Ok(State::Unknown),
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
        let checked = self.checked;
        let findings = &self.findings;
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
