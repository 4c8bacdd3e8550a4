//! Reads a list that is a table: finds the header row, then turns each row into an entry.
//!
//! Every record below the header is first read as an entry. It is skipped only if that fails and
//! it is a border, a comment, a footer or another header.

use super::columns::{self, Column, Field};
use super::layout::{Layout, check_complete, check_grouping, check_width};
use super::lines::{self, Footer, Records, SEPARATORS, Splitter};
use super::number::{self, is_digits};
use super::report::{Excerpt, Problem, Warning};
use super::{LINES_MAX, List, Purpose, entry, systems};

/// The header row must be among this many lines, not counting blank lines and leading comments.
const TITLE_LINES_MAX: usize = 100;

pub(super) fn read(text: &str, list: &mut List<'_>) {
    let has_too_many = |end| text.split_terminator(end).nth(LINES_MAX).is_some();
    if has_too_many('\n') || has_too_many('\r') {
        let why = format!("the table is longer than the limit of {LINES_MAX} lines");
        let fix = "check that this is the right file, or split it";
        return list.report.abort(LINES_MAX + 1, Problem::new(why, fix));
    }
    let mut table = Table {
        list,
        splitter: Splitter::default(),
        separators: SEPARATORS.to_vec(),
        layout: Layout::headerless(),
        rows: 0,
        uncounted: None,
    };
    let mut records = Records::new(text);
    if let Err((line, problem)) = table.start(&mut records) {
        return table.list.report.abort(line, problem);
    }
    for (line, record) in records {
        match record {
            Ok(text) => table.record(line, &text),
            Err(problem) => table.list.report.abort(line, problem),
        }
        if table.list.report.is_aborted() {
            return;
        }
    }
}

struct Table<'a, 'b> {
    list: &'a mut List<'b>,
    splitter: Splitter,
    /// The separators to try on a header row.
    separators: Vec<u8>,
    layout: Layout,
    /// The number of entries since the last header or row count.
    rows: usize,
    /// The number of records that the next row count can include, or `None` between two tables.
    /// Some clients repeat the header on each page, and count the rows of all pages.
    uncounted: Option<usize>,
}

impl Table<'_, '_> {
    /// Sets the layout and advances `records` past the header row, if there is one.
    fn start(&mut self, records: &mut Records<'_>) -> Result<(), (usize, Problem)> {
        let mut above: Vec<(usize, String)> = Vec::new();
        let mut ahead = records.clone();
        while above.len() < TITLE_LINES_MAX
            && let Some((line, text)) = ahead.next()
        {
            let text = text.map_err(|problem| (line, problem))?;
            if let Some(separator) = declared_separator(&text) {
                self.separators = [separator].into_iter().chain(SEPARATORS).collect();
            } else if self.header(line, &text).map_err(|error| (line, error))? {
                *records = ahead;
                return (above.iter()).try_for_each(|(line, text)| self.title(*line, text));
            } else if above.is_empty() && lines::comment(&text).is_some() {
                self.comment(line, &text);
            } else if !lines::is_border(&text) {
                above.push((line, text.into_owned()));
                continue;
            }
            if above.is_empty() {
                *records = ahead.clone();
            }
        }
        let Some((line, first)) = above.first() else {
            return Ok(());
        };
        let purpose = self.list.purpose;
        match purpose {
            Purpose::Floors if is_floors_header(first) => drop(records.next()),
            Purpose::Floors if self.pair(first).is_some_and(|cells| cells.len() == 2) => {}
            Purpose::Floors => return self.incomplete_header(&above),
            Purpose::Marks => {
                self.incomplete_header(&above)?;
                let split = |separator| self.splitter.split(first, separator);
                let names = SEPARATORS
                    .map(split)
                    .into_iter()
                    .find(|names| names.len() > 1);
                let names = names.unwrap_or_else(|| vec![first.clone()]);
                return Err((*line, columns::unknown_header(first, &names)));
            }
        }
        Ok(())
    }

    /// Fails if one of the lines is a header row that lacks a required column.
    fn incomplete_header(&mut self, records: &[(usize, String)]) -> Result<(), (usize, Problem)> {
        for (line, text) in records {
            for separator in SEPARATORS {
                let names = self.splitter.split(text, separator);
                if let Some(problem) = columns::incomplete_header(&names) {
                    return Err((*line, problem));
                }
            }
        }
        Ok(())
    }

    /// Adopts the layout of a header row. Returns `false` if the record is not one.
    fn header(&mut self, line: usize, text: &str) -> Result<bool, Problem> {
        let normalized = columns::normalize(text);
        let may_be_export = self.list.purpose == Purpose::Marks
            && !normalized.contains("atleast")
            && systems::is_mentioned(&normalized);
        if !normalized.contains("atleast") && !may_be_export {
            return Ok(false);
        }
        for &separator in &self.separators {
            // A comment can be a header, as NumPy writes it, but prose and echoed SQL are not.
            if separator == b' ' && (lines::comment(text).is_some() || text.contains(',')) {
                continue;
            }
            let names = self.splitter.split(text, separator);
            let (system, columns) = if columns::is_header(&names) {
                (None, columns::identify(&names, self.list.purpose)?)
            } else if may_be_export && let Some((system, columns)) = systems::identify(&names)? {
                (Some(system), columns)
            } else {
                continue;
            };
            if self.splitter.hides_an_entry(&names, separator) {
                return Err(lines::unclosed_quote());
            }
            let is_new = system.is_none() && columns != self.layout.columns;
            for column in &columns {
                if let Column::Ignored(name) = column
                    && is_new
                {
                    (self.list.report).warn(line, Warning::IgnoredColumn(name.clone()));
                }
            }
            self.layout = Layout {
                separator,
                columns,
                system,
                rule: Vec::new(),
            };
            self.rows = 0;
            self.uncounted.get_or_insert(0);
            return Ok(true);
        }
        Ok(false)
    }

    /// Skips a line above the header, unless it could be an entry.
    fn title(&mut self, line: usize, text: &str) -> Result<(), (usize, Problem)> {
        if lines::comment(text).is_some() {
            self.comment(line, text);
            return Ok(());
        }
        if self.could_be_entry(text) {
            let why = format!("{} is above the header row", Excerpt(text));
            let fix = "move the line below the header row, or delete it if it is not an entry";
            return Err((line, Problem::new(why, fix)));
        }
        (self.list.report).warn(line, Warning::Title(text.to_owned()));
        Ok(())
    }

    /// Skips a comment, with a warning if it could be an entry.
    fn comment(&mut self, line: usize, text: &str) {
        let content = lines::comment(text).unwrap_or(text);
        if self.could_be_entry(content) {
            (self.list.report).warn(line, Warning::CommentedEntry(text.to_owned()));
        }
    }

    /// Returns whether a title or a comment has a name and a number, in any form that the list
    /// accepts.
    fn could_be_entry(&mut self, text: &str) -> bool {
        let is_floor = |cells: Vec<String>| {
            cells.len() == 2
                && cells
                    .last()
                    .is_some_and(|value| number::parse(value).is_ok())
        };
        self.splitter.could_be_entry(text, self.layout.separator)
            || (self.list.purpose == Purpose::Floors
                && self.pair(&lines::readable(text)).is_some_and(is_floor))
    }

    /// Returns whether stray quotes, such as ditto marks, have joined several rows into one record.
    fn joins_rows(&mut self, text: &str) -> bool {
        if !text.contains('\n') {
            return false;
        }
        let unquoted = text.replace('"', "");
        let rows = (unquoted.lines()).filter(|row| self.has_name(row) && self.could_be_entry(row));
        rows.count() > 1
    }

    /// Reads one record below the header.
    fn record(&mut self, line: usize, text: &str) {
        if lines::is_border(text) {
            let rule = lines::word_spans(text);
            let is_rule = rule.len() == self.layout.columns.len() && !text.contains('"');
            if self.layout.separator == b' ' && is_rule {
                self.layout.rule = rule;
            }
            return;
        }
        let Err(problem) = self.row(line, text) else {
            return self.count_record();
        };
        // A row can start with `#` or `--` if its first column is not the name.
        if lines::comment(text).is_some() && !self.has_name(text) {
            // The user may have turned a row into a comment.
            if self.could_be_entry(lines::comment(text).unwrap_or(text)) {
                self.count_record();
            }
            return self.comment(line, text);
        }
        match lines::footer(text) {
            Some(Footer::Rows(stated)) => self.check_row_count(line, stated),
            Some(Footer::Other) => {}
            None => match self.header(line, text) {
                Ok(true) => {}
                Ok(false) => self.list.report.reject(line, problem),
                Err(problem) => self.list.report.abort(line, problem),
            },
        }
    }

    fn count_record(&mut self) {
        *self.uncounted.get_or_insert(0) += 1;
    }

    /// Compares the number of rows that a footer states with the rows above it.
    fn check_row_count(&mut self, line: usize, stated: usize) {
        let found = std::mem::take(&mut self.rows);
        if let Some(records) = self.uncounted.take()
            && records < stated
            // An invalid row is not counted, and has its own error.
            && !self.list.report.has_errors()
        {
            let why = format!("the footer counts {stated} rows, but the table has only {records}");
            let fix =
                "export the whole table again; if you removed rows on purpose, delete the footer";
            self.list.report.reject(line, Problem::new(why, fix));
        } else if stated != found {
            (self.list.report).warn(line, Warning::RowCount { stated, found });
        }
    }

    /// Returns whether the record is as wide as the header and has a valid name in its column.
    fn has_name(&mut self, text: &str) -> bool {
        let cells = self.splitter.split(text, self.layout.separator);
        let mut named = self.layout.columns.iter().zip(&cells);
        self.layout.separator != b' '
            && self.layout.columns.len() <= cells.len()
            && named.any(|(column, cell)| {
                *column == Column::Field(Field::Sequence) && entry::name(cell).is_ok()
            })
    }

    /// Splits a line of a two-column floors file, in which each line has its own separator.
    fn pair(&mut self, text: &str) -> Option<Vec<String>> {
        if lines::footer(text).is_some() {
            return None;
        }
        (self.separators.iter().chain(b"=")).find_map(|&separator| {
            let mut cells = self.splitter.split(text, separator);
            cells.retain(|cell| !cell.is_empty());
            let [name, value, ..] = cells.as_slice() else {
                return None;
            };
            // An empty cell between the two may be a missing value, which must not be closed up.
            let all = self.splitter.split(text, separator);
            let are_adjacent = all.windows(2).any(|pair| pair.iter().eq([name, value]));
            if !are_adjacent {
                return None;
            }
            if entry::name(name).is_err() {
                return None;
            }
            // The line has another separator, as in `photos = 5000` split at its spaces.
            if value.starts_with(['|', '=', ';']) {
                return None;
            }
            Some(cells)
        })
    }

    fn cells(&mut self, text: &str) -> Vec<String> {
        let Layout {
            separator, rule, ..
        } = &self.layout;
        // A row without any padding is not aligned, as in the output of `sqlcmd -W`.
        let is_padded = text.contains("  ") || text.starts_with(' ') || text.ends_with(' ');
        let aligned = if !rule.is_empty() && is_padded {
            lines::split_aligned(text, rule)
        } else {
            None
        };
        let mut cells = aligned.unwrap_or_else(|| self.splitter.split(text, *separator));
        if !self.layout.starts_with_name_and_mark() {
            return cells;
        }
        let width = self.layout.columns.len();
        let is_pair = matches!(cells.as_slice(), [name, _] if entry::name(name).is_ok());
        if self.list.purpose == Purpose::Floors && width == 2 && !is_pair {
            cells = self.pair(text).unwrap_or(cells);
        }
        // R and pandas print a row number that has no heading. The name that follows it cannot be
        // mistaken for a mark.
        if let [index, name, ..] = cells.as_slice()
            && cells.len() == width + 1
            && is_digits(index)
            && name.starts_with(|character: char| character.is_ascii_alphabetic())
        {
            cells.remove(0);
        }
        cells
    }

    /// Adds the entry of a row, unless the row is blank and has only a row number.
    fn row(&mut self, line: usize, text: &str) -> Result<(), Problem> {
        check_complete(&self.layout, text)?;
        let cells = self.cells(text);
        if self.joins_rows(text) || self.splitter.hides_an_entry(&cells, self.layout.separator) {
            return Err(lines::unclosed_quote());
        }
        let Layout {
            separator, columns, ..
        } = &self.layout;
        if has_only_row_number(columns, &cells) {
            return Ok(());
        }
        let split = check_grouping(&self.layout, text, &cells)?;
        check_width(columns, text, &cells)?;
        let cells = entry::cells(columns, &cells);
        let name = cells.iter().find(|cell| cell.field == Field::Sequence);
        if let Some(name) = name.filter(|name| *separator == b' ' && name.text.ends_with("...")) {
            let why = format!("the name {} was truncated for display", Excerpt(name.text));
            return Err(Problem::new(why, "export the list as CSV"));
        }
        self.list.add_row(line, self.layout.system, &cells)?;
        if let Some(warning) = split {
            self.list.report.warn(line, warning);
        }
        self.rows += 1;
        Ok(())
    }
}

/// Returns whether a row is blank, except for a number in a first column without a heading.
fn has_only_row_number(columns: &[Column], cells: &[String]) -> bool {
    if columns.first() != Some(&Column::Unnamed) {
        return false;
    }
    if cells.len() != columns.len() {
        return false;
    }
    let [index, rest @ ..] = cells else {
        return false;
    };
    is_digits(index) && rest.iter().all(String::is_empty)
}

/// Parses the line `sep=;`, which tells Excel the separator.
fn declared_separator(text: &str) -> Option<u8> {
    match text.trim_matches([' ', '"']).as_bytes() {
        [
            b's' | b'S',
            b'e' | b'E',
            b'p' | b'P',
            b'=',
            separator,
            padding @ ..,
        ] if (separator.is_ascii_punctuation() || *separator == b'\t')
            && padding.iter().all(|byte| byte == separator) =>
        {
            Some(*separator)
        }
        _ => None,
    }
}

/// Returns whether the first line of a floors file is a header with any name for the values, such
/// as `name,floor`. It must have no digits, so that a mistyped floor is not skipped. It must have
/// only one other column, which is not a setting, so that the wrong column is not read as floors.
fn is_floors_header(text: &str) -> bool {
    let mut names = text.split([',', '\t', ';', '|']).map(columns::normalize);
    let first = names.next().unwrap_or_default();
    let second = names.next().unwrap_or_default();
    ["sequence", "name"].contains(&first.as_str())
        && !["start", "increment", "cache", "maxlease"].contains(&second.as_str())
        && names.all(|name| name.is_empty())
        && !text.contains(|character: char| character.is_ascii_digit())
}
