//! Reads lists of marks, exports and dumps for `sequence import`, `sequence check` and
//! `restore --floors`. docs/reference/file-formats.md describes the formats.
//!
//! A mark that is read too low, or a row that is dropped, makes a sequence repeat ids (I1,
//! uniqueness). The reader therefore takes the larger of two possible values, skips only lines that
//! cannot be data, and rejects everything else. It returns no entry of a file that has an error.
//!
//! The caller opens the files and prints the warnings.

mod columns;
mod counter;
pub mod dump;
mod entry;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod json;
mod layout;
mod lines;
mod number;
mod report;
mod systems;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use highwater_common::sequence::{SequenceName, Settings, source};
use highwater_common::wire::{CreateBody, ImportBody, Number, SequenceBody};

use self::counter::{Counter, Unusable};
use self::entry::{Cell, Entry};
pub use self::report::ListError;
use self::report::{Problem, Report, Warning};
use self::systems::{MissingValue, System};

/// Maximum number of entries in all files of one command. A cluster holds no more sequences.
const ENTRIES_MAX: usize = 1_000_000;
/// Maximum number of lines in a table, including blank lines, borders and comments.
const LINES_MAX: usize = 4_000_000;
/// Maximum size of a table row or a JSON object.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// The character that stands for invalid text. It is harmless outside names and numbers.
const INVALID_TEXT: char = char::REPLACEMENT_CHARACTER;

/// The value of `at_least` for a sequence without a mark. A missing value is an error instead,
/// because a failed export can cause it.
pub const UNUSED: &str = "unused";

/// A file name and line number, such as `marks.csv:7`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    pub file: Arc<str>,
    pub line: usize,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// One entry of a list.
#[derive(Debug, Clone)]
pub struct Mark {
    pub location: Location,
    pub sequence: SequenceName,
    /// The mark, or `None` if the entry has only settings.
    pub value: Option<Number>,
    /// The part of the mark that only covers the digits that a spreadsheet may have dropped.
    pub(crate) rounding_allowance: u64,
    /// The settings that the entry specifies. A column type has become `max_value`.
    pub(crate) settings: CreateBody,
    pub origin: Origin,
    /// Present in an export of Highwater, except for a counter that moves to another cluster.
    pub(crate) state: Option<SequenceState>,
}

/// Whether a sequence grants ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceState {
    Active,
    Retired,
}

impl SequenceState {
    pub fn of(sequence: &SequenceBody) -> Self {
        if sequence.retired {
            Self::Retired
        } else {
            Self::Active
        }
    }

    /// Returns the value of the column `highwater_state`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Retired => "retired",
        }
    }
}

impl Mark {
    pub(crate) fn is_retired(&self) -> bool {
        self.state == Some(SequenceState::Retired)
    }

    /// Returns whether the entry is from `sequence export`.
    pub(crate) fn is_export(&self) -> bool {
        self.state.is_some()
    }

    /// Returns whether the entry can advance a sequence, but is not enough to create one.
    pub fn lacks_definition(&self) -> bool {
        matches!(
            self.origin,
            Origin::LastValue | Origin::NextValue | Origin::TableWithRow { .. }
        )
    }

    /// Raises a last value to the end of the block with `increment` ids that it may have started.
    pub(crate) fn cover_block(&mut self, increment: u64) {
        if self.origin == Origin::LastValue {
            let rest = increment.saturating_sub(1);
            self.value = Some(self.at_least().saturating_add(rest).into());
        }
    }

    /// Returns the mark in the form that the list used, or 0 if there is none.
    pub fn number(&self) -> Number {
        self.value.unwrap_or_else(|| 0_u64.into())
    }

    /// Returns the mark, or 0 if there is none. Validation guarantees that it fits in 64 bits.
    pub fn at_least(&self) -> u64 {
        self.number().get().unwrap_or(u64::MAX)
    }

    /// Returns the increment of the sequence that the entry would create.
    pub(crate) fn increment(&self) -> u64 {
        self.settings.increment.and_then(Number::get).unwrap_or(1)
    }

    /// Returns the remainder of each id when it is divided by the increment.
    pub(crate) fn remainder(&self) -> u64 {
        let start = self.settings.start.and_then(Number::get).unwrap_or(1);
        start % self.increment().max(1)
    }

    /// Returns the request that imports the entry.
    pub(crate) fn body(&self) -> ImportBody {
        ImportBody {
            sequence: self.sequence.to_string(),
            at_least: self.number(),
            start: self.settings.start,
            increment: self.settings.increment,
            max_value: self.settings.max_value,
            cache: self.settings.cache,
            max_lease: self.settings.max_lease,
        }
    }

    /// Returns whether the sequence continues with the value that its source would return next.
    pub fn follows_source(&self) -> bool {
        match self.origin {
            Origin::List => self.is_export(),
            Origin::Counter => self.settings.increment.is_some(),
            Origin::LastValue => true,
            Origin::NextValue | Origin::TableWithRow { .. } | Origin::StoredIds => false,
        }
    }

    /// Returns the name and the floor for a restore. `settings` looks up a sequence in the backup,
    /// which supplies the increment that a last value lacks.
    pub fn into_floor(
        mut self,
        settings: impl Fn(&SequenceName) -> Option<Settings>,
    ) -> (SequenceName, u64) {
        let alias = || settings(&source::alias(&self.sequence)?);
        if let Some(found) = settings(&self.sequence).or_else(alias) {
            self.cover_block(found.increment().get());
        }
        let value = self.at_least();
        (self.sequence, value)
    }
}

/// Where an entry's mark and settings come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The user wrote them, so an existing sequence must have every setting.
    List,
    /// They are derived from another system's counter.
    Counter,
    /// The mark is the last value of a sequence whose increment is unknown.
    LastValue,
    /// The mark is 1 below the next value of a sequence whose increment is unknown.
    NextValue,
    /// The mark is from a table's `AUTO_INCREMENT`, but the table's name may stand for the higher
    /// counter in its only row. `max_value` is the limit of that counter's column.
    TableWithRow { counter: u64, max_value: u64 },
    /// The mark is the highest stored id of a Highwater sequence, so it is only a lower bound.
    StoredIds,
}

/// What a list is read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Marks with optional settings. A table needs a header row.
    Marks,
    /// Floors of a restore. Settings are ignored, and the header row is optional.
    Floors,
}

/// The format of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Table,
    Json,
    Dump,
}

/// Collects the entries, errors and warnings of one file.
#[derive(Debug)]
pub struct List<'a> {
    file: Arc<str>,
    purpose: Purpose,
    format: Format,
    /// The entries of earlier files, followed by those of this file.
    marks: Vec<Mark>,
    /// The number of entries of earlier files.
    earlier: usize,
    /// The names of the counters to leave out.
    pub skip: &'a [String],
    /// The number of entries that `marks` may hold.
    entries_max: usize,
    report: Report,
}

impl List<'_> {
    /// Creates the list of one file. `marks` holds the entries of earlier files.
    pub fn new(file: &str, purpose: Purpose, marks: Vec<Mark>) -> Self {
        Self {
            file: file.into(),
            purpose,
            format: Format::Table,
            earlier: marks.len(),
            marks,
            skip: &[],
            entries_max: ENTRIES_MAX,
            report: Report::default(),
        }
    }

    /// Reads a table or JSON, and finishes the list.
    pub fn parse(mut self, text: &str) -> Result<(Vec<Mark>, Vec<String>), ListError> {
        let text = text.trim_start_matches('\u{feff}');
        match text.trim_start().chars().next() {
            Some('[') => json::read_array(text, &mut self),
            Some('{') => json::read_objects(text, &mut self),
            _ => table::read(text, &mut self),
        }
        self.finish()
    }

    /// Returns the entries and the warnings, or the first error.
    pub fn finish(mut self) -> Result<(Vec<Mark>, Vec<String>), ListError> {
        let subject = match self.purpose {
            Purpose::Marks => "marks",
            Purpose::Floors => "floors",
        };
        if self.is_empty() && !self.report.has_errors() {
            let why = format!("the file has no {subject}");
            let problem = Problem::new(
                why,
                "check that the export succeeded and includes the counters",
            );
            self.report.reject(1, problem);
        }
        let warnings = self.report.finish(&self.file, subject)?;
        Ok((self.marks, warnings))
    }

    /// Returns whether this file has no entry so far.
    fn is_empty(&self) -> bool {
        self.marks.len() == self.earlier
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
        // A table without `auto_increment` is not a counter.
        if counter.position.is_none() && system.missing_value == MissingValue::NoCounter {
            return Ok(());
        }
        // Only pg_sequences has other rows without a position, and they need their own advice.
        if matches!(counter.entry(Origin::Counter), Err(Unusable::NoPosition)) {
            self.omit(line, &counter.name, Unusable::NoLastValue);
            return Ok(());
        }
        self.add_counter(line, &counter, Origin::Counter);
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

    fn add(&mut self, line: usize, mut entry: Entry) {
        if self.is_skipped(entry.sequence.as_str()) {
            return;
        }
        if self.entries_max <= self.marks.len() {
            return self.report.abort(line, too_many_entries());
        }
        let rounding_allowance = self.cover_rounding(&mut entry);
        for warning in entry.warnings {
            self.report.warn(line, warning);
        }
        self.marks.push(Mark {
            location: Location {
                file: Arc::clone(&self.file),
                line,
            },
            sequence: entry.sequence,
            value: entry.value,
            rounding_allowance,
            settings: entry.settings,
            origin: entry.origin,
            state: entry.state,
        });
    }

    /// Raises a mark to the highest value that a spreadsheet could have rounded down to it. Returns
    /// the difference.
    fn cover_rounding(&self, entry: &mut Entry) -> u64 {
        let is_exact = match self.format {
            Format::Table => false,
            // Any JSON but an export may have been converted from a spreadsheet.
            Format::Json => entry.state.is_some(),
            Format::Dump => true,
        };
        let Some(written) = entry.value.and_then(Number::get).filter(|_| !is_exact) else {
            return 0;
        };
        // The source has no value above its maximum.
        let max_value = entry.settings.max_value.and_then(Number::get);
        let room = max_value.unwrap_or(u64::MAX).saturating_sub(written);
        let allowance = entry.rounding_error.min(room);
        if allowance > 0 {
            let highest = written + allowance;
            entry.value = Some(highest.into());
            let warning = Warning::Rounded(entry.sequence.clone(), highest);
            entry.warnings.push(warning);
        }
        allowance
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
