//! Collects the errors and warnings of one list in bounded memory.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::mem::{Discriminant, discriminant};

use highwater_common::sequence::SequenceName;

use super::INVALID_TEXT;
use super::counter::Unusable;

/// Reading stops after this many invalid lines. An error also names this many unusable counters.
const ERRORS_MAX: usize = 100;
/// Maximum number of printed warnings of one kind. Further warnings are only counted.
const WARNINGS_MAX: usize = 20;
/// Maximum number of characters that a message quotes from the input.
const EXCERPT_CHARS_MAX: usize = 60;

/// The rejection of a file: the problem with its location, the cause and the fix.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {why}; {fix}")]
pub struct ListError {
    pub what: String,
    pub why: String,
    pub fix: String,
}

impl ListError {
    /// Creates an error. If `why` quotes invalid text, the fix starts with the encoding.
    fn new(what: String, why: String, mut fix: String) -> Self {
        if why.contains(INVALID_TEXT) {
            fix = format!("save the file as UTF-8; if the error remains, {fix}");
        }
        Self { what, why, fix }
    }
}

/// The reason why a line is invalid, and the fix.
#[derive(Debug)]
pub(super) struct Problem {
    why: String,
    fix: String,
}

impl Problem {
    pub(super) fn new(why: impl Display, fix: impl Display) -> Self {
        Self {
            why: why.to_string(),
            fix: fix.to_string(),
        }
    }
}

/// Formats input for a message: quoted, escaped and truncated.
pub(super) struct Excerpt<'a>(pub(super) &'a str);

impl Display for Excerpt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: String = self.0.chars().take(EXCERPT_CHARS_MAX).collect();
        let omitted = if shown == self.0 { "" } else { "..." };
        write!(f, "{shown:?}{omitted}")
    }
}

/// Input that was accepted, but that the user should check.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Warning {
    #[error("column {} is ignored", Excerpt(.0))]
    IgnoredColumn(String),
    #[error("{} gives no floor; it is among the {}", Excerpt(.0), .1)]
    NoFloor(String, Unusable),
    #[error("skipped {} above the header row", Excerpt(.0))]
    Title(String),
    #[error("skipped the comment {}, which looks like an entry", Excerpt(.0))]
    CommentedEntry(String),
    #[error("the footer counts {stated} rows, but the table has {found}; check for lost rows")]
    RowCount { stated: usize, found: usize },
    #[error("{} could also be a decimal; it is read as the larger number, {}", Excerpt(.0), .1)]
    Ambiguous(String, u64),
    #[error(
        "the value of {0} has only zeros after its 15th digit, so a spreadsheet may have rounded \
         it down; the mark can be as high as {1}"
    )]
    Rounded(SequenceName, u64),
    #[error(
        "{} is read as two columns; if it is one number, remove the digit grouping",
        Excerpt(.0)
    )]
    Split(String),
    #[error("at_least of {0}, {1}, is below start, {2}; check that the columns line up")]
    BelowStart(SequenceName, u64, u64),
    #[error("{0} is read as a sequence name; delete the row if it is a total")]
    Total(SequenceName),
    #[error("{0} is read as a sequence name; check that the export has not lost the name")]
    NullName(SequenceName),
    #[error("{0} has reached 2^53 - 1, so the HTTP API writes its ids as JSON strings")]
    Wide(SequenceName),
    #[error(
        "the rows of {} are not imported; if they are counters, export them as a list",
        Excerpt(.0)
    )]
    UnreadTable(String),
    #[error("the counter {0} is at {1}, but a row has the id {2}; the mark covers that row")]
    Behind(SequenceName, i128, u64),
    #[error("{0}")]
    Caveat(&'static str),
}

/// A warning that can apply to hundreds of tables or counters, so one line names them together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Doubt {
    #[error("stored ids are not checked, because the dump ties no column to these counters")]
    NoColumn,
    #[error("stored ids are not checked, because the dump has no rows for these counters")]
    NoRows,
    #[error("some stored ids are not checked, because they cannot be read for these counters")]
    UnreadIds,
    #[error("these counters have no position, so their floors cover only the stored ids")]
    NoPosition,
    #[error(
        "the dump does not define these sequences, which may belong to an extension, so a new \
         sequence gets increment 1"
    )]
    InExtension,
    #[error("if the rows of these tables are counters, --skip the table and import them as a list")]
    OwnCounters,
}

/// The tables or counters that one message names.
#[derive(Debug)]
struct Group {
    /// The line of the first one.
    line: usize,
    /// The first names, quoted.
    names: Vec<String>,
    /// The number of further names.
    more: usize,
}

impl Group {
    fn new(line: usize) -> Self {
        Self {
            line,
            names: Vec::new(),
            more: 0,
        }
    }

    /// Adds a name, or only counts it if the group already has `names_max`.
    fn add(&mut self, name: &str, names_max: usize) {
        if self.names.len() < names_max {
            self.names.push(format!("{name:?}"));
        } else {
            self.more += 1;
        }
    }
}

/// The first error, the number of errors, and the first warnings of each kind.
#[derive(Debug, Default)]
pub(super) struct Report {
    first_error: Option<(usize, Problem)>,
    errors: usize,
    is_aborted: bool,
    /// The counters that cannot be imported, by reason.
    unusable: BTreeMap<Unusable, Group>,
    doubts: BTreeMap<Doubt, Group>,
    warnings: Vec<(usize, Warning)>,
    counts: Vec<(Discriminant<Warning>, usize)>,
}

impl Report {
    /// Records an invalid line.
    pub(super) fn reject(&mut self, line: usize, problem: Problem) {
        self.first_error.get_or_insert((line, problem));
        self.errors += 1;
        self.is_aborted |= self.errors >= ERRORS_MAX;
    }

    /// Records an error after which the rest of the file is not read.
    pub(super) fn abort(&mut self, line: usize, problem: Problem) {
        self.reject(line, problem);
        self.is_aborted = true;
    }

    /// Records a counter that cannot be imported. Reading continues, so that one error names them all.
    pub(super) fn omit(&mut self, line: usize, name: &str, reason: Unusable) {
        let group = self.unusable.entry(reason).or_insert(Group::new(line));
        group.add(name, ERRORS_MAX);
    }

    /// Adds a table or a counter to the warning for `doubt`.
    pub(super) fn doubt(&mut self, line: usize, name: &str, doubt: Doubt) {
        let group = self.doubts.entry(doubt).or_insert(Group::new(line));
        group.add(name, WARNINGS_MAX);
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    pub(super) fn has_errors(&self) -> bool {
        self.first_error.is_some() || !self.unusable.is_empty()
    }

    /// Records a warning about the whole file, unless it is already recorded.
    pub(super) fn warn_once(&mut self, line: usize, warning: Warning) {
        if self.warnings.iter().all(|(_, other)| *other != warning) {
            self.warn(line, warning);
        }
    }

    pub(super) fn warn(&mut self, line: usize, warning: Warning) {
        let kind = discriminant(&warning);
        if let Some((_, count)) = self.counts.iter_mut().find(|(other, _)| *other == kind) {
            *count += 1;
            if *count > WARNINGS_MAX {
                return;
            }
        } else {
            self.counts.push((kind, 1));
        }
        self.warnings.push((line, warning));
    }

    /// Returns the first error if there is one, and otherwise the warnings to print.
    pub(super) fn finish(self, file: &str, subject: &str) -> Result<Vec<String>, ListError> {
        if let Some((line, Problem { why, fix })) = self.first_error {
            let more = match self.errors {
                1 => String::new(),
                errors if self.is_aborted => format!(" (at least {errors} invalid lines)"),
                errors => format!(" ({errors} invalid lines)"),
            };
            let what = format!("{file}:{line}: invalid list of {subject}{more}");
            return Err(ListError::new(what, why, fix));
        }
        if let Some(line) = self.unusable.values().map(|group| group.line).min() {
            let mut reasons = Vec::new();
            let mut fixes = Vec::new();
            for (reason, group) in &self.unusable {
                let names = group.names.join(", ");
                let more = if group.more > 0 { ", and more" } else { "" };
                reasons.push(format!("{reason}: {names}{more}"));
                fixes.push(reason.fix());
            }
            fixes.dedup();
            fixes.push("add --skip NAME for each counter that you handle separately");
            let what = format!("{file}:{line}: some counters cannot be imported");
            let why = reasons.join("; ");
            let fix = fixes.join("; ");
            return Err(ListError::new(what, why, fix));
        }
        let mut lines: Vec<String> = (self.warnings.iter())
            .map(|(line, warning)| format!("{file}:{line}: warning: {warning}"))
            .collect();
        for (doubt, group) in self.doubts {
            let mut names = group.names.join(", ");
            if group.more > 0 {
                names.push_str(&format!(", and {} more", group.more));
            }
            lines.push(format!("{file}:{}: warning: {doubt}: {names}", group.line));
        }
        let counts = self.counts.iter();
        let omitted: usize = counts.map(|(_, n)| n.saturating_sub(WARNINGS_MAX)).sum();
        if omitted > 0 {
            lines.push(format!("{file}: similar warnings not shown: {omitted}"));
        }
        Ok(lines)
    }
}
