//! Splits a table into records and cells, and recognizes the lines that carry no data.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{Cursor, SeekFrom};
use std::ops::Range;

use csv::{Position, Reader, ReaderBuilder, StringRecord, Terminator};

use super::number::{self, NumberError};
use super::report::Problem;
use super::{INVALID_TEXT, LINE_BYTES_MAX, entry, too_long};

/// The separators that are detected, in order of precedence. A space stands for a run of spaces.
pub(super) const SEPARATORS: [u8; 5] = *b"\t,;| ";
/// The vertical lines of tables that are drawn with Unicode characters.
const VERTICALS: [char; 4] = ['│', '┃', '║', '┆'];

/// Iterates over the records of a table, with their line numbers. A record is one line, unless a
/// quoted cell contains line breaks.
#[derive(Clone)]
pub(super) struct Records<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Records<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self {
            rest: text,
            line: 0,
        }
    }

    /// Returns the next line. LF, CRLF and CR all end a line.
    fn next_line(&mut self) -> Option<&'a str> {
        if self.rest.is_empty() {
            return None;
        }
        let end = (self.rest.bytes()).position(|byte| matches!(byte, b'\n' | b'\r'));
        let (line, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        let after = (rest.strip_prefix("\r\n")).or_else(|| rest.get(1..));
        self.rest = after.unwrap_or_default();
        self.line += 1;
        Some(line)
    }

    fn record(&mut self, first: &'a str) -> Result<Cow<'a, str>, Problem> {
        if first.len() > LINE_BYTES_MAX {
            return Err(too_long("line"));
        }
        let mut record = Cow::Borrowed(first);
        let toggles = |line: &str| !line.matches('"').count().is_multiple_of(2);
        let starts_quoted = |cell: &str| cell.starts_with('"');
        let mut is_open = toggles(first)
            && comment(first).is_none()
            && first.split([',', ';', '\t']).any(starts_quoted);
        while is_open {
            let fits = |line: &&str| record.len() + line.len() < LINE_BYTES_MAX;
            let Some(line) = self.next_line().filter(fits) else {
                return Err(unclosed_quote());
            };
            record.to_mut().push('\n');
            record.to_mut().push_str(line);
            is_open = !toggles(line);
        }
        if !record.is_ascii() {
            record = Cow::Owned(record.replace(VERTICALS, "|"));
        }
        Ok(record)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = (usize, Result<Cow<'a, str>, Problem>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let line = self.next_line()?;
            if !trim(line).is_empty() {
                return Some((self.line, self.record(line)));
            }
        }
    }
}

pub(super) fn unclosed_quote() -> Problem {
    Problem::new(
        "a quote opens a cell and is not closed on this line",
        "close or remove the quote",
    )
}

/// Splits records into cells. Keeps one CSV parser per separator, because building one is slow.
#[derive(Default)]
pub(super) struct Splitter {
    readers: BTreeMap<u8, Reader<Cursor<Vec<u8>>>>,
    record: StringRecord,
}

impl Splitter {
    /// Returns the cells of a record without their padding and quotes.
    pub(super) fn split(&mut self, text: &str, separator: u8) -> Vec<String> {
        let reader = self.readers.entry(separator).or_insert_with(|| {
            ReaderBuilder::new()
                .has_headers(false)
                .flexible(true)
                .delimiter(separator)
                // The input is one record and contains no zero byte.
                .terminator(Terminator::Any(0))
                .from_reader(Cursor::default())
        });
        let input = reader.get_mut().get_mut();
        input.clear();
        for piece in text.split(char::from(separator)) {
            // The parser recognizes a quote only at the very start of a cell.
            let unpadded = Some(piece.trim_start_matches(is_padding));
            let piece = unpadded.filter(|p| p.starts_with('"')).unwrap_or(piece);
            input.extend_from_slice(piece.as_bytes());
            input.push(separator);
        }
        input.pop();
        let read = reader.seek_raw(SeekFrom::Start(0), Position::new());
        if !matches!(
            read.and_then(|()| reader.read_record(&mut self.record)),
            Ok(true)
        ) {
            return Vec::new();
        }
        let cells = (self.record.iter()).filter(|cell| separator != b' ' || !cell.is_empty());
        cells.map(|cell| unwrap_cell(cell).to_owned()).collect()
    }

    /// Returns whether a cell with line breaks contains a line that could be an entry.
    pub(super) fn hides_an_entry(&mut self, cells: &[String], separator: u8) -> bool {
        (cells.iter()).any(|cell| cell.contains('\n') && self.could_be_entry(cell, separator))
    }

    /// Returns whether any line of `text` has a cell that is a name and another that is a number.
    /// Spaces separate cells only if `separator` is a space.
    pub(super) fn could_be_entry(&mut self, text: &str, separator: u8) -> bool {
        let is_number = |cell: &String| number::parse(cell) != Err(NumberError::Invalid);
        let text = readable(text);
        let separators = SEPARATORS.into_iter().filter(|other| *other != b' ');
        separators.chain([separator]).any(|separator| {
            let mut lines = (text.lines()).filter(|line| line.contains(char::from(separator)));
            lines.any(|line| {
                let mut cells = self.split(line, separator);
                let mark = cells.iter().rposition(is_number).map(|at| cells.remove(at));
                mark.is_some() && cells.iter().any(|cell| entry::name(cell).is_ok())
            })
        })
    }
}

/// Replaces invalid text with spaces. It may be a no-break space that pads a cell or groups digits, so
/// it must not make an entry look like a title.
pub(super) fn readable(text: &str) -> String {
    text.replace(INVALID_TEXT, " ")
}

/// Removes padding, SQL string quotes, and the formula `="..."` that keeps a cell as text.
fn unwrap_cell(cell: &str) -> &str {
    let cell = trim(cell);
    let inner = |open, close| cell.strip_prefix(open)?.strip_suffix(close);
    let unwrapped = inner("=\"", '"').or_else(|| inner("'", '\''));
    unwrapped.map_or(cell, trim)
}

/// Returns whether a character is whitespace, a zero-width space, a byte order mark or Ctrl-Z.
fn is_padding(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{200b}' | '\u{feff}' | '\u{1a}')
}

pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(is_padding)
}

/// Returns the character positions of each word in a line.
pub(super) fn word_spans(line: &str) -> Vec<Range<usize>> {
    let mut spans = Vec::new();
    let mut start = 0;
    for word in line.split(' ') {
        let end = start + word.chars().count();
        if start < end {
            spans.push(start..end);
        }
        start = end + 1;
    }
    spans
}

/// Splits a space-aligned row by the dashes under the header, so that a cell can be empty or
/// contain spaces. Returns `None` if the row does not line up with the dashes.
pub(super) fn split_aligned(line: &str, rule: &[Range<usize>]) -> Option<Vec<String>> {
    let mut cells = vec![Vec::new(); rule.len()];
    let mut previous = None;
    let words = line.split(' ').filter(|word| !word.is_empty());
    for (word, span) in words.zip(word_spans(line)) {
        let first = rule.partition_point(|dashes| dashes.end <= span.start);
        let end = rule.partition_point(|dashes| dashes.start < span.end);
        let column = match (end.saturating_sub(first), previous) {
            (1, _) => first,
            (0, Some((column, previous_end))) if previous_end + 1 == span.start => column,
            _ => return None,
        };
        cells.get_mut(column)?.push(word);
        previous = Some((column, span.end));
    }
    let join = |words: &Vec<&str>| unwrap_cell(&words.join(" ")).to_owned();
    Some(cells.iter().map(join).collect())
}

/// Returns whether a line is a border or a row of empty cells. Dots do not qualify, because data
/// tools print them in place of omitted rows.
pub(super) fn is_border(line: &str) -> bool {
    let is_drawing = |character| matches!(character, '\u{2500}'..='\u{257f}');
    (line.chars()).all(|character| {
        is_padding(character) || is_drawing(character) || "-=+|:,;\"".contains(character)
    })
}

/// Returns the text of a comment line. A spreadsheet error such as `#REF!` is not a comment.
pub(super) fn comment(line: &str) -> Option<&str> {
    let line = trim(line);
    // Spreadsheets translate their errors, but keep the capitals and the final punctuation.
    let cell = line
        .split([',', ';', '\t', '|', ' '])
        .next()
        .unwrap_or(line);
    let is_error = cell.ends_with(['!', '?']) && !cell.contains(char::is_lowercase);
    if cell.starts_with('#') && (is_error || cell.starts_with("#N/") || cell == "#NV") {
        return None;
    }
    (["#", "--", "//"].into_iter()).find_map(|marker| line.strip_prefix(marker))
}

/// A line that a database client prints after a table.
#[derive(Debug, Clone, Copy)]
pub(super) enum Footer {
    /// A row count, such as `(2 rows)`.
    Rows(usize),
    /// A timing or an end marker.
    Other,
}

pub(super) fn footer(line: &str) -> Option<Footer> {
    // A spreadsheet pads the line with separators.
    let line = trim(line).trim_end_matches([',', ';']);
    let words: Vec<&str> = line.split(' ').collect();
    let is_word = |word: &str| {
        word.chars()
            .all(|it| it.is_alphabetic() || it == INVALID_TEXT)
    };
    let count = match words.as_slice() {
        // psql translates the word "rows".
        [count, word] if word.strip_suffix(')').is_some_and(is_word) => count.strip_prefix('(')?,
        [count, "row" | "rows", "affected)"] => count.strip_prefix('(')?,
        [count, "rows", "x", _, "columns]"] => count.strip_prefix('[')?,
        [count, "row" | "rows", "in", "set" | "set,", ..]
        | [count, "row" | "rows", "selected."]
        | ["COPY", count] => count,
        ["Time:", _, "ms", ..]
        | ["Run", "Time:", ..]
        | ["Completion", "time:", _]
        | ["Query", "OK,", ..]
        | ["\\." | "Bye"] => return Some(Footer::Other),
        _ => return None,
    };
    count.parse().ok().map(Footer::Rows)
}
