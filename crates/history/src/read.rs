//! Reads and parses a history line by line.

use std::io::{self, BufRead, Read};

use crate::{Line, LineError};

/// The maximum length of a line in bytes. A typical line has about 250 bytes, and idempotency keys
/// have a limited length.
/// Test: `overlong_line_is_rejected`.
pub const LINE_BYTES_MAX: u64 = 64 * 1024;

/// Returns an iterator over the lines of a history and their line numbers, starting at 1.
///
/// Blank lines and byte order marks are skipped. The iterator ends after the first error, because a partial history cannot be checked.
pub fn read_history(source: impl BufRead) -> impl Iterator<Item = Result<(u64, Line), ReadError>> {
    let mut reader = LineReader::new(source);
    let mut ended = false;
    std::iter::from_fn(move || {
        if ended {
            return None;
        }
        let line = reader.next_line();
        ended = line.is_err();
        line.transpose()
    })
}

/// A line reader that counts lines and limits their length.
pub(crate) struct LineReader<R> {
    source: R,
    text: String,
    /// The number of lines read.
    number: u64,
    /// The number of those that are not blank.
    records: u64,
}

impl<R: BufRead> LineReader<R> {
    pub(crate) fn new(source: R) -> Self {
        Self {
            source,
            text: String::new(),
            number: 0,
            records: 0,
        }
    }

    /// Reads and parses the next line.
    pub(crate) fn next_line(&mut self) -> Result<Option<(u64, Line)>, ReadError> {
        let Some((number, text)) = self.next_text()? else {
            return Ok(None);
        };
        let line = Line::parse(text).map_err(|source| ReadError::Line { number, source })?;
        Ok(Some((number, line)))
    }

    /// Returns the record at `index`, which counts non-blank lines from 0, with its line number.
    /// Earlier lines are skipped without parsing. The record must have existed in the first pass.
    pub(crate) fn record(&mut self, index: u64) -> Result<(u64, Line), ReadError> {
        while self.records < index && self.next_text()?.is_some() {}
        let record = self.next_line()?;
        record.ok_or(ReadError::Changed {
            number: self.number + 1,
        })
    }

    /// Returns the number and text of the next line that is not blank.
    fn next_text(&mut self) -> Result<Option<(u64, &str)>, ReadError> {
        while self.read_line()?.is_some() {
            if !self.trimmed().is_empty() {
                self.records += 1;
                return Ok(Some((self.number, self.trimmed())));
            }
        }
        Ok(None)
    }

    /// Returns the current line without surrounding whitespace. Any line of concatenated files can
    /// start with a byte order mark.
    fn trimmed(&self) -> &str {
        self.text.trim_start_matches('\u{feff}').trim()
    }

    /// Reads one line into the buffer. Returns `None` at the end of the input.
    fn read_line(&mut self) -> Result<Option<()>, ReadError> {
        let number = self.number.saturating_add(1);
        self.text.clear();
        let read = self
            .source
            .by_ref()
            .take(LINE_BYTES_MAX + 1)
            .read_line(&mut self.text)
            .map_err(|source| ReadError::Io { number, source })?;
        if read == 0 {
            return Ok(None);
        }
        if u64::try_from(read).unwrap_or(u64::MAX) > LINE_BYTES_MAX {
            return Err(ReadError::TooLong { number });
        }
        self.number = number;
        Ok(Some(()))
    }
}

/// An error from reading a history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Reading failed, or the data is not valid UTF-8.
    #[error("cannot read line {number}")]
    Io {
        /// The line number.
        number: u64,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A line is longer than [`LINE_BYTES_MAX`].
    #[error("line {number} is longer than {LINE_BYTES_MAX} bytes, the limit for a history line")]
    TooLong {
        /// The line number.
        number: u64,
    },
    /// A line that existed in the first pass is missing in the second.
    #[error("line {number} is missing: the history changed while it was being read")]
    Changed {
        /// The line number.
        number: u64,
    },
    /// A line is not a valid history line.
    #[error("line {number}")]
    Line {
        /// The line number.
        number: u64,
        /// The parse error.
        source: LineError,
    },
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    const LINE: &str = "{\"v\":1,\"worker\":\"w\",\"node\":1,\"sequence\":\"s\",\"count\":1,\"key\":null,\"sent_ns\":1,\"received_ns\":2,\"outcome\":\"unknown\"}";

    fn read(text: &str) -> Result<Vec<u64>, ReadError> {
        read_history(text.as_bytes())
            .map(|read| read.map(|(number, _)| number))
            .collect()
    }

    #[test]
    fn final_line_break_is_optional() {
        assert_eq!(read("").unwrap(), [0; 0]);
        assert_eq!(read(&format!("{LINE}\n{LINE}")).unwrap(), [1, 2]);
        assert_eq!(read(&format!("{LINE}\r\n{LINE}\n")).unwrap(), [1, 2]);
    }

    #[test]
    fn invalid_line_is_reported_with_its_number() {
        let cut = LINE.get(..20).unwrap();

        let error = read(&format!("{LINE}\n{cut}")).unwrap_err();

        assert!(matches!(error, ReadError::Line { number: 2, .. }));
        assert_eq!(error.to_string(), "line 2");
        assert_eq!(
            error.source().map(ToString::to_string).as_deref(),
            Some("this is not a history line of version 1 or 2")
        );
    }

    #[test]
    fn blank_lines_and_byte_order_marks_are_skipped() {
        let text = format!("\u{feff}{LINE}\r\n\r\n \t\n\u{feff}{LINE} \n\n");

        assert_eq!(read(&text).unwrap(), [1, 4]);
    }

    #[test]
    fn overlong_line_is_rejected() {
        let error = read_history(BufReaderOfSpaces).next().unwrap().unwrap_err();

        assert!(matches!(error, ReadError::TooLong { number: 1 }));
        assert_eq!(
            error.to_string(),
            "line 1 is longer than 65536 bytes, the limit for a history line"
        );
    }

    /// An endless reader that never yields a line break.
    struct BufReaderOfSpaces;

    impl Read for BufReaderOfSpaces {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            into.fill(b' ');
            Ok(into.len())
        }
    }

    impl BufRead for BufReaderOfSpaces {
        fn fill_buf(&mut self) -> io::Result<&[u8]> {
            Ok(&[b' '; 512])
        }

        fn consume(&mut self, _read: usize) {}
    }
}
