//! Splits a stream of SQL into statements in constant memory.
//!
//! The scanner knows only what hides a semicolon: quotes, comments, parentheses and `DELIMITER`
//! blocks. It works on bytes, because data need not be UTF-8. The text that it returns has no
//! comments or function bodies, and its long strings are shortened.
//!
//! A character set or a conversion can hide a closing quote, and the string then swallows the
//! statements after it. The output of `mysqldump` is regular enough to prove such a misreading.
//! It escapes the line breaks in its rows, but copies the server's text of each definition. That
//! text can have line breaks in any name, in a routine, and on MySQL in a partition's comment.

use std::io::{self, ErrorKind, Read};

use highwater_sql::Dialect;

use super::rows::Rows;

/// Maximum number of bytes that are kept of a statement, a row or a line.
pub(super) const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of bytes that are kept of a string. A name is much shorter.
const STRING_BYTES_MAX: usize = 1024;
/// The number of bytes that can be inspected ahead. It covers the longest dollar-quote tag.
const LOOKAHEAD_BYTES: usize = 80;
const BUFFER_BYTES: usize = 64 * 1024;
/// The starts of the lines that `mysqldump` writes after the definition of a table or a view, and
/// of those that have a counter.
const MYSQLDUMP_LINES: [&str; 4] = [
    "/*!",
    "SET character_set_client = ",
    "CREATE TABLE `",
    "INSERT INTO `",
];

/// How far `Scanner::code` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Until {
    Semicolon,
    /// The next opening parenthesis outside others, or else the semicolon.
    Row,
    /// The line `DELIMITER ;`.
    BlockEnd,
}

/// The kind of statement that is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Statement {
    Insert,
    /// A routine, a trigger or an event, whose strings are as their author wrote them.
    Block,
    Other,
}

pub(super) struct Scanner<'a> {
    source: &'a mut dyn Read,
    dialect: Dialect,
    buffer: Vec<u8>,
    /// The unread part of `buffer`.
    unread: std::ops::Range<usize>,
    /// The last two bytes that were consumed.
    previous: [u8; 2],
    /// The result of the read that ended the source.
    pub(super) end: Option<io::Result<()>>,
    line: usize,
    /// The line on which the latest statement, row or line starts.
    pub(super) start: usize,
    text: Vec<u8>,
    statement: Statement,
    /// Whether an `INSERT` has rows left.
    has_rows: bool,
    /// Whether a backslash escapes a quote in an ordinary string.
    pub(super) has_escapes: bool,
    /// Whether the source ended inside a statement.
    pub(super) is_truncated: bool,
    /// Whether the statements are from `mysqldump`, so that their strings are checked.
    pub(super) is_mysqldump: bool,
    /// The line on which a misread string starts. The scanner reads no further.
    pub(super) misread_line: Option<usize>,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(source: &'a mut dyn Read, dialect: Dialect) -> Self {
        Self {
            source,
            dialect,
            buffer: vec![0; BUFFER_BYTES],
            unread: 0..0,
            previous: [b'\n'; 2],
            end: None,
            line: 1,
            start: 1,
            text: Vec::new(),
            statement: Statement::Other,
            has_rows: false,
            has_escapes: dialect == Dialect::Mysql,
            is_truncated: false,
            is_mysqldump: false,
            misread_line: None,
        }
    }

    /// Returns the next statement, or a `--` comment between statements. An `INSERT` is returned up
    /// to its first parenthesis, and `row` returns the rest.
    pub(super) fn statement(&mut self) -> Option<String> {
        if std::mem::take(&mut self.has_rows) {
            self.code(Until::Semicolon, 0);
        }
        loop {
            let first = self.pass(|byte| !byte.is_ascii_whitespace(), 0)?;
            self.start = self.line;
            if self.is_at("--") {
                return self.line(TEXT_BYTES_MAX);
            } else if first == b'\\' {
                // A command for the client, such as `\connect` or MariaDB's sandbox switch.
                self.line(0);
            } else if self.dialect == Dialect::Mysql && self.is_at("delimiter ") {
                if !self.ends_block() {
                    self.statement = Statement::Block;
                    self.code(Until::BlockEnd, 0);
                }
                self.line(0);
            } else if !self.comment() {
                if self.is_at("insert") || self.is_at("replace") {
                    self.statement = Statement::Insert;
                    return self.code(Until::Row, TEXT_BYTES_MAX);
                }
                self.statement = Statement::Other;
                return self.code(Until::Semicolon, TEXT_BYTES_MAX);
            }
        }
    }

    /// Returns the next parenthesized list of an `INSERT`, with the text that follows it.
    pub(super) fn row(&mut self) -> Option<String> {
        self.start = self.line;
        if !std::mem::take(&mut self.has_rows) {
            return None;
        }
        self.code(Until::Row, TEXT_BYTES_MAX)
    }

    /// Passes the rows of an `INSERT` to `rows`. It stops before `ON CONFLICT` or `ON DUPLICATE`.
    /// Any other text may hide rows, so it adds a row that is not read.
    pub(super) fn insert_rows(&mut self, rows: &mut Rows<'_>) {
        while self.has_rows && !self.ahead().is_empty() {
            let stop = rows.values(self.ahead());
            self.consume(stop.unwrap_or(self.unread.len()), 0);
            // The buffer has ended inside the list.
            if stop.is_none() {
                continue;
            }
            let &[byte, ref rest @ ..] = self.ahead() else {
                continue;
            };
            if matches!(byte, b'\'' | b'"' | b'`') {
                rows.string(byte, rest.get(..LOOKAHEAD_BYTES - 1).unwrap_or(rest));
                self.quoted(byte, 0);
            } else if matches!(byte, b';' | b'A'..) {
                if rows.depth != 0 || byte != b';' && !self.is_at("on ") {
                    rows.table.rows += 1;
                }
                return;
            } else if byte == b'$'
                && self.dialect == Dialect::Postgres
                && !is_word(self.previous[1])
            {
                rows.push(byte);
                self.dollar_quoted();
            } else if !self.comment() {
                rows.push(byte);
                self.consume(1, 0);
            }
        }
    }

    /// Passes the lines of a `COPY` to `rows`, and stops before the line `\.`.
    pub(super) fn copy_rows(&mut self, rows: &mut Rows<'_>) {
        loop {
            let is_line_start = self.previous[1] == b'\n';
            let count = match self.ahead() {
                [] => return,
                [b'\\', b'.', ..] if is_line_start => return,
                ahead => rows.copy(ahead).unwrap_or(ahead.len()),
            };
            self.consume(count, 0);
        }
    }

    /// Consumes the rest of the line, and returns at most `limit` bytes of it.
    pub(super) fn line(&mut self, limit: usize) -> Option<String> {
        self.start = self.line;
        self.ahead().first()?;
        self.text.clear();
        self.pass(|byte| byte == b'\n', limit);
        self.consume(1, 0);
        let text = self.text.strip_suffix(b"\r").unwrap_or(&self.text);
        Some(String::from_utf8_lossy(text).into_owned())
    }

    fn code(&mut self, until: Until, limit: usize) -> Option<String> {
        self.text.clear();
        let is_mysql = self.dialect == Dialect::Mysql;
        let is_special =
            |byte| matches!(byte, b'\n' | b'"'..=b'$' | b'\''..=b')' | b'-' | b'/' | b';' | b'`');
        let mut depth = 0_usize;
        loop {
            let Some(byte) = self.pass(is_special, limit) else {
                self.is_truncated = true;
                return None;
            };
            match byte {
                b'(' if depth == 0 && until == Until::Row && !self.text.is_empty() => {
                    self.has_rows = true;
                    break;
                }
                b';' if until != Until::BlockEnd && (depth == 0 || is_mysql) => {
                    self.consume(1, 0);
                    break;
                }
                b'\n' if until == Until::BlockEnd => {
                    self.consume(1, 0);
                    if self.ends_block() {
                        break;
                    }
                }
                b'\'' | b'"' => self.quoted(byte, limit),
                b'`' if is_mysql => self.quoted(byte, limit),
                b'$' if !is_mysql && !is_word(self.previous[1]) => self.dollar_quoted(),
                b'-' | b'/' | b'#' if self.comment() => {
                    if self.text.len() < limit {
                        self.text.push(b' ');
                    }
                }
                _ => {
                    depth =
                        (depth + usize::from(byte == b'(')).saturating_sub((byte == b')').into());
                    self.consume(1, limit);
                }
            }
        }
        Some(String::from_utf8_lossy(&self.text).into_owned())
    }

    fn ends_block(&mut self) -> bool {
        const END: &str = "delimiter ;";
        self.is_at(END) && (self.ahead().get(END.len())).is_none_or(u8::is_ascii_whitespace)
    }

    /// Skips a comment. Of an executable comment, it skips only the opening, because the rest is code.
    fn comment(&mut self) -> bool {
        let is_mysql = self.dialect == Dialect::Mysql;
        let is_spaced = self.ahead().get(2).is_none_or(u8::is_ascii_whitespace);
        if self.is_at("--") && (is_spaced || !is_mysql) || is_mysql && self.is_at("#") {
            self.pass(|byte| byte == b'\n', 0);
        } else if is_mysql && (self.eat("/*!") || self.eat("/*M!")) {
            self.pass(|byte| !byte.is_ascii_digit(), 0);
        } else if self.eat("/*") {
            let mut depth = 1_usize;
            while depth > 0 && self.pass(|byte| matches!(byte, b'*' | b'/'), 0).is_some() {
                if self.eat("*/") {
                    depth -= 1;
                } else if !is_mysql && self.eat("/*") {
                    depth += 1;
                } else {
                    self.consume(1, 0);
                }
            }
            self.is_truncated |= depth > 0;
        } else {
            return false;
        }
        true
    }

    /// Reads a string or a quoted identifier. If its opening quote is kept, so is the closing one.
    fn quoted(&mut self, quote: u8, limit: usize) {
        let has_prefix = matches!(self.previous, [before, b'E' | b'e'] if !is_word(before));
        let has_escapes = match self.dialect {
            Dialect::Mysql => self.has_escapes && quote != b'`',
            Dialect::Postgres => has_prefix && quote == b'\'',
        };
        let is_kept = self.text.len() < limit;
        let whole = if is_kept { usize::MAX } else { 0 };
        let limit = whole.min(self.text.len() + STRING_BYTES_MAX);
        let is_checked = self.is_mysqldump && self.statement != Statement::Block;
        let is_value = is_checked && self.statement == Statement::Insert && quote == b'\'';
        let stops = |byte| byte == quote || byte == b'\\' || is_checked && byte == b'\n';
        let line = self.line;
        self.consume(1, whole);
        while let Some(byte) = self.pass(stops, limit) {
            // mysqldump escapes the line breaks in its rows.
            if byte == b'\n' && is_value {
                return self.stop_misreading(line);
            }
            // Any other string or name can span lines, but not the dump's own statements.
            if byte == b'\n' && self.is_between_statements() {
                return self.stop_misreading(line);
            }
            if byte == quote && self.ahead().get(1) != Some(&quote) {
                self.consume(1, whole);
                // The quote has opened a later value, and the rows between the two are lost.
                if is_value && !self.ahead().first().copied().is_none_or(ends_value) {
                    self.stop_misreading(line);
                }
                return;
            }
            // An escape or a doubled quote is kept or dropped as a whole.
            let is_pair = byte == quote || byte == b'\\' && has_escapes;
            let length = if is_pair { 2 } else { 1 };
            self.consume(length, if self.text.len() < limit { whole } else { 0 });
        }
    }

    /// Returns whether the line break ahead separates two statements of `mysqldump`.
    fn is_between_statements(&mut self) -> bool {
        if !matches!(self.previous, [_, b';'] | [b';', b'\r']) {
            return false;
        }
        let line = self.ahead().get(1..).unwrap_or_default();
        let mut rests = MYSQLDUMP_LINES
            .iter()
            .filter_map(|start| line.strip_prefix(start.as_bytes()));
        // A backtick inside a name is doubled.
        rests.any(|rest| !rest.starts_with(b"`"))
    }

    /// Ends the source inside the current statement, because the string on `line` was misread.
    fn stop_misreading(&mut self, line: usize) {
        self.misread_line = Some(line);
        self.unread = 0..0;
        self.end.get_or_insert(Ok(()));
    }

    /// Skips a string such as `$body$ … $body$`, or else only the dollar sign.
    fn dollar_quoted(&mut self) {
        self.consume(1, 0);
        let ahead = self.ahead().iter().take(LOOKAHEAD_BYTES - 1);
        let mut tag = vec![b'$'];
        tag.extend(ahead.take_while(|byte| is_word(**byte) && **byte != b'$'));
        let is_closed = self.ahead().get(tag.len() - 1) == Some(&b'$');
        if !is_closed || tag.get(1).is_some_and(u8::is_ascii_digit) || tag.len() >= LOOKAHEAD_BYTES
        {
            return;
        }
        self.consume(tag.len(), 0);
        tag.push(b'$');
        while self.pass(|byte| byte == b'$', 0).is_some() {
            if self.ahead().starts_with(&tag) {
                return self.consume(tag.len(), 0);
            }
            self.consume(1, 0);
        }
    }

    fn is_at(&mut self, text: &str) -> bool {
        let ahead = self.ahead().get(..text.len());
        ahead.is_some_and(|ahead| ahead.eq_ignore_ascii_case(text.as_bytes()))
    }

    fn eat(&mut self, text: &str) -> bool {
        let is_at = self.is_at(text);
        self.consume(if is_at { text.len() } else { 0 }, 0);
        is_at
    }

    /// Consumes the bytes before the first that `stops`, and returns that one.
    fn pass(&mut self, stops: impl Fn(u8) -> bool, limit: usize) -> Option<u8> {
        loop {
            let ahead = self.ahead();
            let count = ahead.iter().position(|byte| stops(*byte));
            let count = count.unwrap_or(ahead.len());
            let stop = ahead.get(count).copied();
            self.consume(count, limit);
            if stop.is_some() || count == 0 {
                return stop;
            }
        }
    }

    /// Consumes at most as many bytes as `ahead` returns, and appends them to `text` up to `limit`.
    fn consume(&mut self, count: usize, limit: usize) {
        if self.unread.len() < count {
            self.ahead();
        }
        let end = self.unread.end.min(self.unread.start + count);
        let bytes = self.buffer.get(self.unread.start..end).unwrap_or_default();
        self.unread.start = end;
        self.line += bytes.iter().filter(|byte| **byte == b'\n').count();
        self.previous = match *bytes {
            [] => self.previous,
            [last] => [self.previous[1], last],
            [.., before, last] => [before, last],
        };
        let kept = limit.saturating_sub(self.text.len());
        self.text
            .extend_from_slice(bytes.get(..kept).unwrap_or(bytes));
    }

    /// Returns the unread bytes: at least `LOOKAHEAD_BYTES`, unless the source ends first.
    fn ahead(&mut self) -> &[u8] {
        while self.unread.len() < LOOKAHEAD_BYTES && self.end.is_none() {
            self.buffer.copy_within(self.unread.clone(), 0);
            self.unread = 0..self.unread.len();
            let free = self.buffer.get_mut(self.unread.end..).unwrap_or_default();
            match self.source.read(free) {
                Ok(0) => self.end = Some(Ok(())),
                Ok(count) => self.unread.end += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => self.end = Some(Err(error)),
            }
        }
        self.buffer.get(self.unread.clone()).unwrap_or_default()
    }
}

/// Returns whether the byte can follow a value of an `INSERT`.
fn ends_value(byte: u8) -> bool {
    matches!(byte, b',' | b')' | b';') || byte.is_ascii_whitespace()
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}
