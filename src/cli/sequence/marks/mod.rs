//! Reads lists of marks, exports and dumps for `sequence import`, `sequence check` and
//! `restore --floors`. docs/reference/file-formats.md describes the formats.
//!
//! A mark that is read too low, or a row that is dropped, makes a sequence repeat ids. The reader
//! therefore takes the larger of two possible values, skips only lines that cannot be data, and
//! rejects everything else. It validates all files before the caller uses any entry.

mod columns;
mod counter;
mod dump;
mod entry;
#[cfg(any(fuzzing, test))]
pub(in crate::cli) mod fuzzing;
mod json;
mod layout;
mod lines;
mod number;
mod report;
mod systems;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use highwater_common::sequence::{SequenceName, source};
use highwater_common::wire::ImportBody;
use highwater_server::table::Table;

use self::counter::{Counter, Unusable};
use self::entry::{Cell, Entry};
use self::report::{Problem, Report, Warning};
use self::systems::System;
use crate::cli::error::CliError;
use crate::cli::input::{Input, Location};
use crate::cli::output::Output;

/// Help text that describes the formats and their limits.
pub(super) const FORMATS: &str = "\
Formats (detected from the content):
  Table with a header row    sequence,at_least
                             photos,5000
  JSON array                 [{\"sequence\":\"photos\",\"at_least\":5000}]
  JSON Lines                 {\"sequence\":\"photos\",\"at_least\":5000}
  Plain SQL dump             pg_dump, pg_dumpall, mysqldump or mariadb-dump
  SELECT * of a table        Leaf, TinyId, Hibernate, Vitess, pg_sequences or
                             information_schema.tables

A table can be CSV or TSV from a spreadsheet, or the output of psql, mysql,
sqlite3 or sqlcmd. The optional columns are start, increment, max_value, column,
cache and max_lease, as in `sequence create`. Numbers are exact up to 2^64 - 1.

Limits: 1,000,000 entries per command. A dump can have any size. Other files can
have 256 MiB, 4,000,000 lines, and 64 KiB per line or JSON object. See
docs/reference/file-formats.md.";

/// Interval between progress lines on a terminal.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum size of one file that is not a dump.
const LIST_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of entries in all files of one command. A cluster holds no more sequences.
const ENTRIES_MAX: usize = 1_000_000;
/// Maximum number of lines in a table, including blank lines, borders and comments.
const LINES_MAX: usize = 4_000_000;
/// Maximum size of a table row or a JSON object.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// One entry of a list.
#[derive(Debug, Clone)]
pub(super) struct Mark {
    pub(super) location: Location,
    pub(super) sequence: SequenceName,
    pub(super) body: ImportBody,
    pub(super) origin: Origin,
}

/// Where an entry's mark and settings come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The user wrote them, so an existing sequence must have every setting.
    List,
    /// They are derived from another system's counter.
    Counter,
    /// The mark is the last value of a sequence whose increment is unknown.
    LastValue,
}

/// What a list is read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Marks with optional settings. A table needs a header row.
    Marks,
    /// Floors of a restore. Settings are ignored, and the header row is optional.
    Floors,
}

/// Reads and validates the files, prints any warnings, and returns the entries in order. It omits
/// the counters named in `skip`.
pub(super) fn read(
    files: &[PathBuf],
    skip: &[String],
    output: &Output,
) -> Result<Vec<Mark>, CliError> {
    let mut marks = Vec::new();
    for file in files {
        let input = Input::open(file)?;
        let mut list = List::new(&input.name, Purpose::Marks, marks);
        list.skip = skip;
        marks = read_file(input, list, output)?;
    }
    Ok(marks)
}

/// Returns whether `head`, the start of a file, is a database dump.
pub(in crate::cli) fn is_dump(head: &str) -> bool {
    dump::detect(head).is_some()
}

/// Reads the floors in a list or a dump, and prints any warnings. Fails if there are none. `backup`
/// supplies the increments that a dump lacks.
pub(in crate::cli) fn read_floors(
    input: Input,
    backup: &Table,
    output: &Output,
) -> Result<Vec<(SequenceName, u64)>, CliError> {
    let list = List::new(&input.name, Purpose::Floors, Vec::new());
    let floor = |mark: Mark| {
        // Validation guarantees that every mark fits in 64 bits.
        let mut value = mark.body.at_least.get().unwrap_or(u64::MAX);
        let alias = || backup.get(&source::alias(&mark.sequence)?);
        if mark.origin == Origin::LastValue
            && let Some(found) = backup.get(&mark.sequence).or_else(alias)
        {
            value = value.saturating_add(found.settings.increment().get() - 1);
        }
        (mark.sequence, value)
    };
    Ok(read_file(input, list, output)?
        .into_iter()
        .map(floor)
        .collect())
}

/// Appends the entries of one file to those of `list`.
fn read_file(input: Input, mut list: List<'_>, output: &Output) -> Result<Vec<Mark>, CliError> {
    let dialect = dump::detect(&input.head());
    let (marks, warnings) = if let Some(dialect) = dialect {
        let name = input.name.clone();
        let mut source = Progress {
            name: &name,
            size: input.size,
            source: input.stream(),
            bytes: 0,
            shown: Instant::now(),
            output,
        };
        let read = dump::read(&mut source, dialect, &mut list);
        output.progress("");
        read.map_err(|source| CliError::Read { name, source })?;
        list.finish()?
    } else {
        list.parse(&input.text(LIST_BYTES_MAX)?)?
    };
    for warning in warnings {
        output.note(warning);
    }
    Ok(marks)
}

/// Shows how much of a dump has been read.
struct Progress<'a, R> {
    name: &'a str,
    /// The size of the file, or 0 for a stream.
    size: u64,
    source: R,
    bytes: usize,
    shown: Instant,
    output: &'a Output,
}

impl<R: Read> Read for Progress<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes = self.bytes.saturating_add(count);
        if PROGRESS_INTERVAL < self.shown.elapsed() {
            self.shown = Instant::now();
            let total = (0 < self.size).then(|| format!(" of {}", self.size >> 20));
            let (name, read, total) = (self.name, self.bytes >> 20, total.unwrap_or_default());
            (self.output).progress(format_args!("{name}: read {read}{total} MiB"));
        }
        Ok(count)
    }
}

/// Collects the entries, errors and warnings of one file.
struct List<'a> {
    file: Arc<str>,
    purpose: Purpose,
    /// The entries of earlier files, followed by those of this file.
    marks: Vec<Mark>,
    /// The number of entries of earlier files.
    earlier: usize,
    /// The names of the counters to leave out.
    skip: &'a [String],
    /// The number of entries that `marks` may hold.
    entries_max: usize,
    report: Report,
}

impl List<'_> {
    fn new(file: &str, purpose: Purpose, marks: Vec<Mark>) -> Self {
        Self {
            file: file.into(),
            purpose,
            earlier: marks.len(),
            marks,
            skip: &[],
            entries_max: ENTRIES_MAX,
            report: Report::default(),
        }
    }

    /// Returns the entries and the warnings, or the first error.
    fn parse(mut self, text: &str) -> Result<(Vec<Mark>, Vec<String>), CliError> {
        let text = text.trim_start_matches('\u{feff}');
        match text.trim_start().chars().next() {
            Some('[') => json::read_array(text, &mut self),
            Some('{') => json::read_objects(text, &mut self),
            _ => table::read(text, &mut self),
        }
        self.finish()
    }

    fn finish(mut self) -> Result<(Vec<Mark>, Vec<String>), CliError> {
        let (code, subject) = match self.purpose {
            Purpose::Marks => ("invalid_list", "marks"),
            Purpose::Floors => ("usage", "floors"),
        };
        if self.marks.len() == self.earlier && !self.report.has_errors() {
            let why = format!("the file has no {subject}");
            let problem = Problem::new(
                why,
                "check that the export succeeded and includes the counters",
            );
            self.report.reject(1, problem);
        }
        match self.report.finish(&self.file, subject) {
            Ok(warnings) => Ok((self.marks, warnings)),
            Err(diagnostic) => Err(CliError::Input { code, diagnostic }),
        }
    }

    /// Adds a row of a list of marks, or of a system's table.
    fn add_row(
        &mut self,
        line: usize,
        system: Option<&System>,
        cells: &[Cell<'_>],
    ) -> Result<(), Problem> {
        let Some(system) = system else {
            return entry::parse(cells).map(|entry| self.add(line, entry));
        };
        let mut warnings = Vec::new();
        let counter = system.counter(cells, &mut warnings)?;
        for warning in warnings {
            self.report.warn(line, warning);
        }
        if let Some(caveat) = system.caveat {
            self.report.warn_once(line, Warning::Caveat(caveat));
        }
        match counter.entry(Origin::Counter) {
            _ if counter.position.is_none() && system.has_other_rows => {}
            Err(Unusable::NoPosition) => self.omit(line, &counter.name, Unusable::NoLastValue),
            _ => self.add_counter(line, &counter, Origin::Counter),
        }
        Ok(())
    }

    fn add_counter(&mut self, line: usize, counter: &Counter, origin: Origin) {
        match counter.entry(origin) {
            Ok(_) if self.is_skipped(&counter.name) => {}
            Ok(entry) => self.add(line, entry),
            Err(reason) => self.omit(line, &counter.name, reason),
        }
    }

    /// Reports a counter that cannot be imported, unless the user has left it out. A restore only
    /// warns, because a database can have counters that Highwater never served.
    fn omit(&mut self, line: usize, name: &str, reason: Unusable) {
        if self.purpose == Purpose::Floors {
            self.report
                .warn(line, Warning::NoFloor(name.to_owned(), reason));
        } else if !self.is_skipped(name) {
            self.report.omit(line, name, reason);
        }
    }

    fn is_skipped(&self, name: &str) -> bool {
        (self.skip.iter())
            .any(|skipped| skipped == name || skipped.strip_prefix("public.") == Some(name))
    }

    fn add(&mut self, line: usize, entry: Entry) {
        if self.is_skipped(entry.sequence.as_str()) {
            return;
        }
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
            origin: entry.origin,
        });
    }
}

fn too_many_entries() -> Problem {
    Problem::new(
        format!("one command reads at most {ENTRIES_MAX} entries"),
        "split the input between several imports",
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
