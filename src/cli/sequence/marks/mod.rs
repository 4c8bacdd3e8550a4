//! Reads lists of marks for `sequence import`, `sequence check` and `restore --floors`.
//! docs/list-format.md describes the formats.
//!
//! A mark that is read too low, or a row that is dropped, makes a sequence repeat ids. The reader
//! therefore takes the larger of two possible values, skips only lines that cannot be data, and
//! rejects everything else. It validates all files before the caller uses any entry.

mod columns;
mod entry;
mod json;
mod layout;
mod lines;
mod number;
mod report;
mod table;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::ImportBody;

use self::entry::Entry;
use self::report::{Problem, Report};
use crate::cli::error::CliError;
use crate::cli::input::{Location, display_name, read_text};
use crate::cli::output::Output;

/// Help text that describes the formats and their limits.
pub(super) const FORMATS: &str = "\
List formats (detected from the content):
  Table with a header row    sequence,at_least
                             photos,5000
  JSON array                 [{\"sequence\":\"photos\",\"at_least\":5000}]
  JSON Lines                 {\"sequence\":\"photos\",\"at_least\":5000}

A table can be CSV or TSV from a spreadsheet, or the output of psql, mysql,
sqlite3 or sqlcmd. The optional columns are start, increment, max_value, column,
cache and max_lease, as in `sequence create`. Numbers are exact up to 2^64 - 1.

Limits: 256 MiB per file, 1,000,000 entries per command, 4,000,000 lines per
table, and 64 KiB per line or JSON object. See docs/list-format.md.";

/// Maximum size of one file.
const LIST_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of entries in all files of one command. A cluster holds no more sequences.
const ENTRIES_MAX: usize = 1_000_000;
/// Maximum number of lines in a table, including blank lines, borders and comments.
const LINES_MAX: usize = 4_000_000;
/// Maximum size of a table row or a JSON object.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// One entry of a list.
#[derive(Debug)]
pub(super) struct Mark {
    pub(super) location: Location,
    pub(super) sequence: SequenceName,
    pub(super) body: ImportBody,
}

/// What a list is read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Marks with optional settings. A table needs a header row.
    Marks,
    /// Floors of a restore. Settings are ignored, and the header row is optional.
    Floors,
}

/// Reads and validates the files, prints any warnings, and returns the entries in order.
pub(super) fn read(files: &[PathBuf], output: &Output) -> Result<Vec<Mark>, CliError> {
    let mut marks = Vec::new();
    for file in files {
        marks = read_file(file, Purpose::Marks, marks, output)?;
    }
    Ok(marks)
}

/// Reads the floors of a restore and prints any warnings. Fails if the file has no floors.
pub(in crate::cli) fn read_floors(
    file: &Path,
    output: &Output,
) -> Result<Vec<(SequenceName, u64)>, CliError> {
    let marks = read_file(file, Purpose::Floors, Vec::new(), output);
    let marks = marks.map_err(|error| match error {
        // `restore` reports every unreadable floors file with the code `cannot_open`.
        CliError::Read { name, source } => CliError::Open { name, source },
        other => other,
    })?;
    // Validation guarantees that every mark fits in 64 bits.
    let floor = |mark: Mark| (mark.sequence, mark.body.at_least.get().unwrap_or(u64::MAX));
    Ok(marks.into_iter().map(floor).collect())
}

/// Appends the entries of one file to `marks`.
fn read_file(
    file: &Path,
    purpose: Purpose,
    marks: Vec<Mark>,
    output: &Output,
) -> Result<Vec<Mark>, CliError> {
    let text = read_text(file, LIST_BYTES_MAX)?;
    let (marks, warnings) = List::new(&display_name(file), purpose, marks).parse(&text)?;
    for warning in warnings {
        output.note(warning);
    }
    Ok(marks)
}

/// Collects the entries, errors and warnings of one file.
struct List {
    file: Arc<str>,
    purpose: Purpose,
    /// The entries of earlier files, followed by those of this file.
    marks: Vec<Mark>,
    /// The number of entries that `marks` may hold.
    entries_max: usize,
    report: Report,
}

impl List {
    fn new(file: &str, purpose: Purpose, marks: Vec<Mark>) -> Self {
        Self {
            file: file.into(),
            purpose,
            marks,
            entries_max: ENTRIES_MAX,
            report: Report::default(),
        }
    }

    /// Returns the entries and the warnings, or the first error.
    fn parse(mut self, text: &str) -> Result<(Vec<Mark>, Vec<String>), CliError> {
        let before = self.marks.len();
        let text = text.trim_start_matches('\u{feff}');
        match text.trim_start().chars().next() {
            Some('[') => json::read_array(text, &mut self),
            Some('{') => json::read_objects(text, &mut self),
            _ => table::read(text, &mut self),
        }
        let (code, subject) = match self.purpose {
            Purpose::Marks => ("invalid_list", "marks"),
            Purpose::Floors => ("usage", "floors"),
        };
        if self.marks.len() == before && !self.report.has_errors() {
            let why = format!("the file has no {subject}");
            let problem = Problem::new(why, "check that the export succeeded");
            self.report.reject(1, problem);
        }
        match self.report.finish(&self.file, subject) {
            Ok(warnings) => Ok((self.marks, warnings)),
            Err(diagnostic) => Err(CliError::Input { code, diagnostic }),
        }
    }

    fn add(&mut self, line: usize, entry: Entry) {
        if self.entries_max <= self.marks.len() {
            return self.report.abort(line, too_many_entries());
        }
        for warning in entry.warnings {
            self.report.warn(line, warning);
        }
        self.marks.push(Mark {
            location: Location {
                file: Arc::clone(&self.file),
                line,
            },
            sequence: entry.sequence,
            body: entry.body,
        });
    }
}

fn too_many_entries() -> Problem {
    Problem::new(
        format!("one command reads at most {ENTRIES_MAX} entries"),
        "remove duplicates, or split the list between several imports",
    )
}

fn too_long(subject: &str) -> Problem {
    Problem::new(
        format!(
            "the {subject} is longer than the limit of {} KiB",
            LINE_BYTES_MAX >> 10
        ),
        "check that this is the right file, and remove columns that are not needed",
    )
}
