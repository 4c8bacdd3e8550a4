//! Splits input into requests: arrays of bulk strings, or inline lines. It borrows from the input
//! and does not allocate.

use crate::frontend::session::COMMAND_BYTES_MAX;

/// Maximum number of words in a command, including its name.
/// Test: `rejected_command_gets_one_reply_and_keeps_the_connection_open`.
pub(super) const WORDS_MAX: usize = 32;
/// The longest length that is scanned for its line ending. It covers every 64-bit integer.
const LENGTH_BYTES: usize = 20;

/// The reason why the input does not start with a whole request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoRequest {
    /// The request has at least this many bytes.
    Incomplete(usize),
    /// The request exceeds [`COMMAND_BYTES_MAX`].
    TooLarge,
    Malformed(&'static str),
}

/// The words of one command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request<'a> {
    /// Only the first [`WORDS_MAX`] words are kept.
    words: [&'a [u8]; WORDS_MAX],
    count: usize,
    /// The size of the request in the input.
    pub(super) bytes: usize,
}

impl<'a> Request<'a> {
    /// Parses the request at the start of `input`.
    pub(super) fn parse(input: &'a [u8]) -> Result<Self, NoRequest> {
        let input = input.get(..COMMAND_BYTES_MAX).unwrap_or(input);
        let mut request = Self {
            words: [&[]; WORDS_MAX],
            count: 0,
            bytes: 0,
        };
        let parsed = match input.first() {
            Some(b'*') => request.read_array(input),
            _ => request.read_inline(input),
        };
        match parsed {
            Ok(()) => Ok(request),
            Err(NoRequest::Incomplete(needed)) if needed > COMMAND_BYTES_MAX => {
                Err(NoRequest::TooLarge)
            }
            Err(other) => Err(other),
        }
    }

    /// Returns the first word. An empty line or array has none.
    pub(super) fn name(&self) -> Option<&'a [u8]> {
        self.words.first().copied().filter(|_| self.count > 0)
    }

    /// Returns the words after the first, or `None` if there are too many.
    pub(super) fn arguments(&self) -> Option<&[&'a [u8]]> {
        self.words.get(1..self.count)
    }

    fn push(&mut self, word: &'a [u8]) {
        if let Some(slot) = self.words.get_mut(self.count) {
            *slot = word;
        }
        self.count += 1;
    }

    fn read_array(&mut self, input: &'a [u8]) -> Result<(), NoRequest> {
        let count = self.read_length(input, b'*')?;
        let count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
        if (COMMAND_BYTES_MAX - self.bytes) / b"$0\r\n\r\n".len() < count {
            return Err(NoRequest::TooLarge);
        }
        for _ in 0..count {
            let length = usize::try_from(self.read_length(input, b'$')?);
            let length = length.or(Err(NoRequest::Malformed("invalid bulk length")))?;
            let end = self.bytes.saturating_add(length).saturating_add(2);
            let bulk = input.get(self.bytes..end);
            let word = bulk
                .ok_or(NoRequest::Incomplete(end))?
                .strip_suffix(b"\r\n");
            self.push(word.ok_or(NoRequest::Malformed("expected CRLF after a bulk string"))?);
            self.bytes = end;
        }
        Ok(())
    }

    /// Reads a line such as `$4\r\n`.
    fn read_length(&mut self, input: &[u8], marker: u8) -> Result<i64, NoRequest> {
        let incomplete = NoRequest::Incomplete(input.len() + 1);
        let invalid = NoRequest::Malformed("invalid length");
        let rest = input.get(self.bytes..).and_then(<[u8]>::split_first);
        let (&first, rest) = rest.ok_or(incomplete)?;
        if first != marker {
            return Err(NoRequest::Malformed("expected a bulk string"));
        }
        let mut scanned = rest.iter().take(LENGTH_BYTES + 2);
        let Some(end) = scanned.position(|&byte| byte == b'\n') else {
            let is_too_long = rest.len() >= LENGTH_BYTES + 2;
            return Err(if is_too_long { invalid } else { incomplete });
        };
        self.bytes += end + 2;
        let digits = rest.get(..end).and_then(|line| line.strip_suffix(b"\r"));
        digits.and_then(integer).ok_or(invalid)
    }

    /// Reads a line of words. A word may be quoted, but cannot contain escapes.
    fn read_inline(&mut self, input: &'a [u8]) -> Result<(), NoRequest> {
        let (mut line, _) = split_once(input, |byte| byte == b'\n')
            .ok_or(NoRequest::Incomplete(input.len() + 1))?;
        self.bytes = line.len() + 1;
        loop {
            line = line.trim_ascii_start();
            let (word, rest) = match line.split_first() {
                None => return Ok(()),
                Some((&quote @ (b'"' | b'\''), rest)) => split_once(rest, |byte| byte == quote)
                    .filter(|(word, _)| !word.contains(&b'\\'))
                    .filter(|(_, rest)| rest.first().is_none_or(u8::is_ascii_whitespace))
                    .ok_or(NoRequest::Malformed("unbalanced quotes, or an escape"))?,
                Some(_) => {
                    split_once(line, |byte| byte.is_ascii_whitespace()).unwrap_or((line, &[]))
                }
            };
            self.push(word);
            line = rest;
        }
    }
}

fn split_once(bytes: &[u8], is_separator: impl Fn(u8) -> bool) -> Option<(&[u8], &[u8])> {
    let mut parts = bytes.splitn(2, |&byte| is_separator(byte));
    parts.next().zip(parts.next())
}

/// Parses a decimal integer. Like Redis, it rejects a plus sign and leading zeros.
pub(super) fn integer(word: &[u8]) -> Option<i64> {
    match word {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {
            str::from_utf8(word).ok()?.parse().ok()
        }
        _ => None,
    }
}
