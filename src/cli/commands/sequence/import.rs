//! `highwater sequence import`: creates or advances sequences to the values that other counters
//! have reached.
//!
//! The rules are those of "Import files" in docs/reference/import.md.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Instant;

use highwater_client::{ChangeStatus, Client, ClientError, Run};
use highwater_common::clock;
use highwater_common::sequence::{IMPORT_PARTS_MAX, SequenceName};
use highwater_common::wire::{ImportResult, ImportedBody, SequenceBody};
use serde::Serialize;

use super::tables::describe_margins;
use super::{DRY_RUN_NOTE, list_names};
use crate::cli::args::{Connect, block_on};
use crate::cli::diagnostic::hints;
use crate::cli::error::{CliError, Exit, problem_exit};
use crate::cli::humanize::short_duration;
use crate::cli::mark_files::{Dumps, FORMATS, PROGRESS_INTERVAL, read};
use crate::cli::output::{Format, Output};
use highwater_import::early_grants::{self, EarlyGrant};
use highwater_import::entries::{Destination, Sent, combine};
use highwater_import::existing::{self, Existing, is_covered, value};
use highwater_import::margin::{self, Margin, NamedSize, Sizes};
use highwater_import::marks::{Mark, Origin};
use highwater_import::shards::Interleaved;
use highwater_import::shell::ShellCommands;
use highwater_import::targets::resolve;
use highwater_import::{new_names, same_sequences};

const EXAMPLES: &str = "\
Examples:
  highwater sequence import marks.csv
  highwater sequence import odd.csv even.csv --dry-run
  pg_dump shop | highwater sequence import -
  highwater sequence import marks.csv --margin 1000000
  highwater sequence import shard1.sql shard2.sql --merge-shards

Stop the old counter before you export its marks, or leave it a --margin.
MAX(id) can be below an id that was already handed out; docs/guide/migrate.md
has a safe export for each kind of counter.

The import creates missing sequences and raises each mark to at least the listed
value. Marks never decrease, so you can safely repeat an interrupted import.

If a file has an invalid line, nothing is imported (exit code 2). If a sequence
is retired or exists with other settings, its line is rejected and the other
lines are still imported (exit code 4). A sequence with other settings keeps
them, but its mark is raised.

If the import advances a counter that has already granted ids, those ids may be
in use. The mark is raised, but the exit code is 4: restart the counter's
workers. This does not apply to a `sequence export` without --move.";

const STOP_WARNING: &str =
    "warning: ids will repeat unless the source was stopped before this export";
const MARGIN_WARNING: &str = "warning: ids will repeat if an old counter passes its limit, as \
    AUTO_INCREMENT does when its table stores a new id";
const EARLY_GRANTS_HINT: &str = "  hint: once the mark is raised, restart the workers, which may \
    still hold such ids, and search for duplicates; see \
    docs/reference/import.md#ids-granted-before-the-import";

/// The lead over this machine's clock that a fast clock is unlikely to explain.
const SUSPICIOUS_LEAD_MS: u64 = 60_000;

#[derive(Debug, clap::Args)]
#[command(after_help = format!("{EXAMPLES}\n\n{FORMATS}"))]
pub(super) struct Args {
    /// Lists of marks, exports or dumps; - reads standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Leave out this counter or counter table; can be repeated
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    /// Start each sequence more than N above its mark, so that the old counter can keep running
    #[arg(long, value_name = "N")]
    margin: Option<NonZeroU64>,
    /// Give this sequence its own margin, for example if its column is too narrow for --margin; can
    /// be repeated
    #[arg(
        long,
        value_name = "NAME=N",
        value_delimiter = ',',
        requires = "margin"
    )]
    margin_for: Vec<NamedSize>,
    /// Import nothing unless every file lists the same sequences with the same increment, remainder
    /// and maximum, as shards must
    #[arg(long)]
    same_sequences: bool,
    /// Continue with increment 1 if counters with one name have different remainders
    #[arg(long)]
    merge_shards: bool,
    /// Show the result and the marks that would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let dumps = match args.margin {
        Some(_) => Dumps::Rejected,
        None => Dumps::Accepted,
    };
    let mut marks = read(&args.files, &args.skip, dumps, output)?;
    if args.merge_shards {
        Interleaved::find(&marks).merge(&mut marks)?;
    }
    if args.same_sequences {
        same_sequences::check(&marks)?;
    }
    omit_empty_tables(&mut marks, output);
    let sizes = match args.margin {
        Some(default) => Some(Sizes::new(default, &args.margin_for, &marks)?),
        None => None,
    };
    if args.margin.is_some() {
        output.note(MARGIN_WARNING);
    } else if marks
        .iter()
        .any(|mark| mark.origin == Origin::Counter || mark.lacks_definition())
    {
        output.note(STOP_WARNING);
    }
    let client = args.connect.client()?;
    let run = if args.dry_run { Run::Dry } else { Run::Real };
    let Outcome {
        marks,
        results,
        status,
        margins,
        granted_early,
    } = block_on(apply(
        &client,
        &args.connect,
        marks,
        sizes.as_ref(),
        run,
        output,
    ))??;
    if run == Run::Dry {
        output.note(DRY_RUN_NOTE);
        list_changes(&results, output);
    }
    if status == ChangeStatus::Uncertain {
        output.note(
            "a response was lost, so \"unchanged\" includes sequences that this command may have \
             created or advanced",
        );
    }
    let mut report = Report::of(&marks, results, granted_early);
    // A rejected line has not recorded its limit.
    if report.refused == 0 {
        report.margins = margins;
    }
    let text = describe_margins(&report.margins, report.text());
    output.change(text, &report, status)?;
    Ok(report.exit())
}

/// The entries that an import has sent, and their results.
struct Outcome {
    marks: Vec<Mark>,
    /// One result for each of `marks`.
    results: Vec<ImportedBody>,
    status: ChangeStatus,
    /// One margin for each of `marks`, or none without `--margin`.
    margins: Vec<Margin>,
    /// The counters that granted ids before the import raised their marks.
    granted_early: Vec<SequenceName>,
}

/// Fits the entries to the sequences that exist, imports them, and prints the warnings.
async fn apply(
    client: &Client,
    connect: &Connect,
    mut marks: Vec<Mark>,
    margin_sizes: Option<&Sizes>,
    run: Run,
    output: &Output,
) -> Result<Outcome, CliError> {
    let first = marks.first().cloned();
    let read_error = |error| import_error(first.as_slice(), run, 0, Box::new(error));

    // Fitting an entry to a sequence drops its remainder, so this comes first.
    let interleaved = Interleaved::find(&marks);

    // The first entry of a name has the settings of a new sequence.
    marks.sort_by_key(Mark::lacks_definition);

    // `x` and `public.x` are one counter.
    let (mut marks, notes) = resolve(client, marks).await.map_err(read_error)?;
    for note in notes {
        output.note(note);
    }
    let names = marks.iter().map(|mark| &mark.sequence);
    let existing = existing::read(client, names).await.map_err(read_error)?;
    existing::trust_granted_ids(&mut marks, &existing);

    // A name keeps its highest mark.
    warn_of_repeated_names(&marks, output);
    new_names::merge(&mut marks, &existing);
    new_names::accept_decided_rows(&mut marks, &existing);

    // All margins are checked first, so that an invalid one changes nothing.
    let margins = match margin_sizes {
        Some(sizes) => margin::reserve(sizes, &mut marks, &existing)?,
        None => Vec::new(),
    };

    let commands = ShellCommands {
        connection: connect.arguments(),
    };
    let destination = Destination {
        client,
        commands: &commands,
        run,
        existing: &existing,
        margins: &margins,
    };
    let mut results = Vec::with_capacity(marks.len());
    let status = import(destination, &marks, &mut results, output).await;

    // A failed import may have raised marks too, and its next run could not detect the grants.
    let granted_early = report_early_grants(&marks, &existing, &results, output);
    let status = status?;

    for (mark, imported) in marks.iter().zip(&results) {
        let before = existing.get(&mark.sequence);
        if let Some(warning) = warning(mark, imported, before) {
            output.note(format_args!("{}: warning: {warning}", mark.location));
        }
    }
    warn_of_lower_bounds(&marks, &existing, output);
    for line in interleaved.warnings(&marks, client, &commands, run).await {
        output.note(line);
    }
    Ok(Outcome {
        marks,
        results,
        status,
        margins,
        granted_early,
    })
}

/// Prints the counters that granted ids before the import, and returns their names.
fn report_early_grants(
    marks: &[Mark],
    existing: &Existing,
    results: &[ImportedBody],
    output: &Output,
) -> Vec<SequenceName> {
    let mut names = Vec::new();
    for EarlyGrant { mark, previous } in early_grants::find(marks, existing, results) {
        output.note(format_args!(
            "{}: {}: the sequence has already granted ids up to {previous}, but the source has \
             reached {}, so those ids can repeat",
            mark.location,
            mark.sequence,
            mark.number()
        ));
        names.push(mark.sequence.clone());
    }
    if !names.is_empty() {
        output.note(EARLY_GRANTS_HINT);
    }
    names
}

/// Removes the entries of converted tables without ids. They would start a missing sequence at 1,
/// although other shards may store its ids.
fn omit_empty_tables(marks: &mut Vec<Mark>, output: &Output) {
    let is_empty = |mark: &mut Mark| mark.origin == Origin::StoredIds && mark.value.is_none();
    let omitted = Vec::from_iter(marks.extract_if(.., is_empty));
    let mut names = BTreeSet::from_iter(omitted.iter().map(|mark| &mark.sequence));
    for mark in marks.iter() {
        names.remove(&mark.sequence);
    }
    if !names.is_empty() {
        output.note(format_args!(
            "note: the tables store no ids of {}, so the import omits these sequences",
            list_names(&names)
        ));
    }
}

/// Warns about the sequences that were missing, or below the ids of their converted tables.
fn warn_of_lower_bounds(marks: &[Mark], existing: &Existing, output: &Output) {
    let mut names = BTreeSet::new();
    for mark in marks.iter().filter(|mark| mark.origin == Origin::StoredIds) {
        let before = existing.get(&mark.sequence);
        if before.is_none_or(|before| !is_covered(mark, before)) {
            names.insert(&mark.sequence);
        }
    }
    if !names.is_empty() {
        output.note(format_args!(
            "warning: a dump has only the stored ids of {}, so higher ids that were already leased \
             can repeat; see docs/reference/file-formats.md#converted-tables",
            list_names(&names)
        ));
    }
}

/// Lists the changes of a dry run, so that a wrong mark or a row such as `Total` stands out. They go
/// to standard error, because scripts parse the summary. JSON output already has them.
fn list_changes(results: &[ImportedBody], output: &Output) {
    if output.format() == Format::Json {
        return;
    }
    // A dry run applies no chunk, so a later entry of a name can report a lower mark.
    let changes = Vec::from_iter(results.iter().filter(|imported| imported.changed));
    let mut marks = BTreeMap::new();
    for imported in &changes {
        let mark = marks.entry(&imported.sequence).or_default();
        *mark = imported.high.map(value).max(*mark);
    }
    for first in changes {
        if let Some(mark) = marks.remove(&first.sequence) {
            output.note(describe_change(first, mark));
        }
    }
}

/// Describes the change of a sequence, given the result of its first entry and its final mark.
fn describe_change(first: &ImportedBody, mark: Option<u64>) -> String {
    let name = &first.sequence;
    match (mark, first.previous) {
        (None, _) => format!("would create {name}"),
        (Some(mark), _) if first.result == ImportResult::Created => {
            format!("would create {name} with mark {mark}")
        }
        (Some(mark), None) => format!("would advance {name} to {mark}"),
        (Some(mark), Some(previous)) => format!("would advance {name} from {previous} to {mark}"),
    }
}

/// Warns if one file lists a name twice, which may merge two unrelated counters. The same name in
/// several files is normal: each server of a pair has its own file.
fn warn_of_repeated_names(marks: &[Mark], output: &Output) {
    let mut highest: BTreeMap<_, &Mark> = BTreeMap::new();
    // A converted column can leave its old sequence in the database, under the same name.
    for mark in marks.iter().filter(|mark| mark.origin != Origin::StoredIds) {
        let Mark {
            location, sequence, ..
        } = mark;
        let Some(other) = highest.insert((&location.file, sequence), mark) else {
            continue;
        };
        let kept = if other.at_least() < mark.at_least() {
            mark
        } else {
            other
        };
        highest.insert((&location.file, sequence), kept);
        output.note(format_args!(
            "{location}: warning: {sequence} also appears on line {}; both lines set the same \
             sequence, and the higher mark ({}) is kept",
            other.location.line,
            kept.number()
        ));
    }
}

/// Returns a warning if a name stays below the mark, or its sequence moves far ahead of the clock.
/// `before` is the sequence before the import, if it existed.
fn warning(mark: &Mark, imported: &ImportedBody, before: Option<&SequenceBody>) -> Option<String> {
    let name = &mark.sequence;
    let at_least = mark.number();
    // The sequence did not need this line.
    if mark.value.is_none() || before.is_some_and(|before| is_covered(mark, before)) {
        return None;
    }
    // The line was rejected, and its mark was not raised either. Even a missing or retired
    // sequence needs the warning, because a prefix rule can create it or an operator can revive it.
    if imported.problem.is_some() && imported.high.is_none() {
        return Some(format!(
            "{name} is still below {at_least}; stop its clients until this line is imported"
        ));
    }
    // Only a time-based sequence can be ahead of the clock.
    let layout = before?.time?;
    let lead_ms = layout.lead_ms(at_least.get(), clock::unix_ms());
    if lead_ms <= SUSPICIOUS_LEAD_MS {
        return None;
    }
    let lead = short_duration(lead_ms / 1_000);
    Some(format!(
        "the mark of {name} is {lead} ahead of the clock; check that the generator's layout is \
         {layout} (see docs/guide/migrate.md#snowflake-generators)"
    ))
}

/// Imports the list in chunks, and appends to `results`. Prints rejected lines immediately, because
/// a later chunk may fail.
async fn import(
    destination: Destination<'_>,
    marks: &[Mark],
    results: &mut Vec<ImportedBody>,
    output: &Output,
) -> Result<ChangeStatus, CliError> {
    let mut status = ChangeStatus::NotNeeded;
    let mut last_progress = Instant::now();
    for part in marks.chunks(IMPORT_PARTS_MAX) {
        let response = destination.send(part).await;
        let failed = |error| import_error(part, destination.run, results.len(), Box::new(error));
        for (mark, sent) in part.iter().zip(response.map_err(failed)?) {
            status = combine(status, sent.status);
            if let Some(problem) = &sent.imported.problem {
                let Mark {
                    location, sequence, ..
                } = mark;
                let detail = &problem.detail;
                let code = &problem.code;
                output.note(format_args!("{location}: {sequence}: {detail} ({code})"));
            }
            if let Some(hint) = hint(&sent, mark) {
                output.note(format_args!("  hint: {hint}"));
            }
            results.push(sent.imported);
        }
        if output.is_interactive() && last_progress.elapsed() > PROGRESS_INTERVAL {
            output.note(format_args!("{} of {}", results.len(), marks.len()));
            last_progress = Instant::now();
        }
    }
    Ok(status)
}

/// Returns the fix if the entry was rejected and one is known.
fn hint(sent: &Sent, mark: &Mark) -> Option<String> {
    let usual = hints::for_import(sent.imported.problem.as_ref()?);
    let usual = || hints::with_name(usual, &mark.sequence);
    Some(sent.fix.clone().unwrap_or_else(usual)).filter(|hint| !hint.is_empty())
}

/// Builds the error for a failed chunk. It names the line that the cluster rejected, or else the
/// chunk's first line.
fn import_error(part: &[Mark], run: Run, done: usize, source: Box<ClientError>) -> CliError {
    let wrong = source.position().and_then(|position| part.get(position));
    match wrong.or(part.first()) {
        Some(mark) => CliError::NotImported {
            location: mark.location.clone(),
            sequence: mark.sequence.clone(),
            done: if run == Run::Real { done } else { 0 },
            source,
        },
        None => (*source).into(),
    }
}

/// The result of an import.
#[derive(Debug, Serialize)]
struct Report<'a> {
    created: usize,
    advanced: usize,
    unchanged: usize,
    refused: usize,
    changed: bool,
    sequences: Vec<Line<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    margins: Vec<Margin>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    granted_early: Vec<SequenceName>,
}

/// The result for one line.
#[derive(Debug, Serialize)]
struct Line<'a> {
    file: &'a str,
    line: usize,
    #[serde(flatten)]
    answer: ImportedBody,
}

impl<'a> Report<'a> {
    fn of(marks: &'a [Mark], results: Vec<ImportedBody>, granted_early: Vec<SequenceName>) -> Self {
        let count = |result| {
            results
                .iter()
                .filter(|answer| answer.result == result)
                .count()
        };
        Self {
            created: count(ImportResult::Created),
            advanced: count(ImportResult::Advanced),
            unchanged: count(ImportResult::Unchanged),
            refused: count(ImportResult::Refused),
            changed: results.iter().any(|answer| answer.changed),
            sequences: marks
                .iter()
                .zip(results)
                .map(|(mark, answer)| Line {
                    file: &mark.location.file,
                    line: mark.location.line,
                    answer,
                })
                .collect(),
            margins: Vec::new(),
            granted_early,
        }
    }

    fn text(&self) -> String {
        let Self {
            created,
            advanced,
            unchanged,
            refused,
            ..
        } = self;
        let refused = match refused {
            0 => String::new(),
            some => format!(", {some} refused: correct the rejected lines and repeat the import"),
        };
        let restart = match self.granted_early.as_slice() {
            [] => String::new(),
            names => format!(
                "; restart the workers of {}",
                list_names(&BTreeSet::from_iter(names))
            ),
        };
        format!("{created} created, {advanced} advanced, {unchanged} unchanged{refused}{restart}")
    }

    /// Returns the exit code for the first rejected line, or else that for the early grants.
    fn exit(&self) -> Exit {
        let mut problems = (self.sequences.iter()).filter_map(|line| line.answer.problem.as_ref());
        match problems.next() {
            Some(problem) => problem_exit(problem),
            None if self.granted_early.is_empty() => Exit::Ok,
            None => Exit::Conflict,
        }
    }
}
