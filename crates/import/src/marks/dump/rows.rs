//! Finds the highest integer in each column of a table, as its rows stream past.
//!
//! Every column is read, because a dump can name the id column after the rows, as phpMyAdmin does.
//! Nearly all bytes of a dump pass through here, so a value is never copied or tokenized.

use super::objects::Object;

/// What the bytes of a value have shown so far.
#[derive(Debug, Clone, Copy)]
enum Value {
    Empty,
    Integer(u64),
    /// The integer part of a decimal number.
    Decimal(u64),
    /// `NULL` or a negative number, which no id can equal.
    NoId,
    Unknown,
}

/// The reader of the rows of one `COPY` or `INSERT`.
pub(super) struct Rows<'a> {
    pub(super) table: &'a mut Object,
    /// The complete values of the current row, and at most one more than it should have.
    row: Vec<Value>,
    value: Value,
    /// The number of open parentheses and brackets.
    pub(super) depth: usize,
}

impl<'a> Rows<'a> {
    pub(super) fn new(table: &'a mut Object) -> Self {
        Self {
            row: Vec::with_capacity(table.order.len()),
            table,
            value: Value::Empty,
            depth: 0,
        }
    }

    /// Reads part of a line of `COPY`. If the line ends, returns the number of bytes read.
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut rest = bytes;
        while let [byte, after @ ..] = self.digits(rest) {
            rest = after;
            match byte {
                b'\t' => self.end_value(),
                b'\n' => {
                    self.end_row();
                    return Some(bytes.len() - rest.len());
                }
                _ => self.push(*byte),
            }
            if matches!(self.value, Value::Unknown) {
                while let [b'\x0b'..=u8::MAX, after @ ..] = rest {
                    rest = after;
                }
            }
        }
        None
    }

    /// Reads part of a `VALUES` list. Stops at a byte that may start a string or a comment, or that
    /// ends the list, and returns its position.
    pub(super) fn values(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut rest = bytes;
        while let [byte, after @ ..] = self.digits(rest) {
            rest = after;
            match (byte, self.depth) {
                (b'\'' | b'"' | b'`' | b'$' | b'-' | b'/' | b'#' | b';', _) | (b'A'.., 0) => {
                    return Some(bytes.len() - rest.len() - 1);
                }
                (b'(', 0) => {
                    self.depth = 1;
                    self.value = Value::Empty;
                }
                (b',', 1) => self.end_value(),
                (b')', 1) => self.end_row(),
                (b'(' | b'[', _) => {
                    self.depth += 1;
                    self.value = Value::Unknown;
                }
                (b')' | b']', 2..) => self.depth -= 1,
                _ => self.push(*byte),
            }
        }
        None
    }

    /// Reads the bytes after an opening quote, because some tools quote numbers.
    pub(super) fn string(&mut self, quote: u8, mut rest: &[u8]) {
        while let [byte, after @ ..] = self.digits(rest) {
            if *byte == quote || matches!(self.value, Value::Unknown) {
                return;
            }
            self.push(*byte);
            rest = after;
        }
        self.value = Value::Unknown;
    }

    /// Adds the leading digits to the current value, and returns the other bytes.
    #[inline]
    fn digits<'b>(&mut self, mut rest: &'b [u8]) -> &'b [u8] {
        while let [digit @ b'0'..=b'9', after @ ..] = rest {
            let digit = u64::from(digit - b'0');
            self.value = match self.value {
                Value::Empty => Value::Integer(digit),
                Value::Integer(id) if id <= (u64::MAX - digit) / 10 => {
                    Value::Integer(id * 10 + digit)
                }
                Value::Integer(_) => Value::Unknown,
                other => other,
            };
            rest = after;
        }
        rest
    }

    /// Adds a byte other than a digit to the current value.
    #[inline]
    pub(super) fn push(&mut self, byte: u8) {
        self.value = match (self.value, byte) {
            (value, b' ' | b'\t' | b'\r' | b'\n') => value,
            (Value::Integer(id), b'.') => Value::Decimal(id),
            (Value::Empty, b'-' | b'\\' | b'N') | (Value::NoId, b'N' | b'U' | b'L') => Value::NoId,
            _ => Value::Unknown,
        };
    }

    #[inline]
    fn end_value(&mut self) {
        if self.row.len() <= self.table.order.len() {
            self.row.push(self.value);
        }
        self.value = Value::Empty;
    }

    /// Records the row. If it has the wrong number of values, their columns are unknown.
    fn end_row(&mut self) {
        self.end_value();
        self.table.rows += 1;
        if self.row.len() == self.table.order.len() {
            for (value, index) in self.row.iter().zip(&self.table.order) {
                let id = match *value {
                    Value::Integer(id) | Value::Decimal(id) => id,
                    Value::NoId => 0,
                    Value::Empty | Value::Unknown => continue,
                };
                if let Some(column) = index.and_then(|index| self.table.columns.get_mut(index)) {
                    column.highest = column.highest.max(id);
                    column.rows_read += 1;
                }
            }
        }
        self.row.clear();
        self.depth = 0;
    }
}
