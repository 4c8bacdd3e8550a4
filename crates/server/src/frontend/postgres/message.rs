//! Parses the messages that a client sends.

use highwater_common::wire::ProblemCode;

use super::error::Error;
use super::value::{Format, Oid};
use crate::frontend::session::{COMMAND_BYTES_MAX, Failure, quoted};

const CANCEL_REQUEST: (u16, u16) = (1234, 5678);
const SSL_REQUEST: (u16, u16) = (1234, 5679);
const GSSENC_REQUEST: (u16, u16) = (1234, 5680);

/// The form of a message's header.
#[derive(Debug, Clone, Copy)]
pub(super) enum Framing {
    /// Only a length.
    Startup,
    /// A type byte and a length.
    Tagged,
}

impl Framing {
    /// Returns the size of the first message in `input`, or of its header if that is incomplete.
    pub(super) fn needed(self, input: &[u8]) -> Result<usize, Error> {
        let offset = match self {
            Self::Startup => 0,
            Self::Tagged => 1,
        };
        let Some(length) = input.get(offset..).and_then(|rest| Reader(rest).u32()) else {
            return Ok(offset + 4);
        };
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length < 4 {
            return Err(Error::protocol("invalid message length"));
        }
        if COMMAND_BYTES_MAX - offset < length {
            let detail = format!("the message is larger than {COMMAND_BYTES_MAX} bytes");
            let hint = "send a shorter one";
            return Err(Failure::new(ProblemCode::BodyTooLarge, detail, hint).into());
        }
        Ok(offset + length)
    }
}

/// A message that opens a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Opening<'a> {
    SslRequest,
    GssEncRequest,
    CancelRequest,
    Startup {
        minor_version: u16,
        parameters: Vec<(&'a [u8], &'a [u8])>,
    },
}

impl<'a> Opening<'a> {
    pub(super) fn parse(frame: &'a [u8]) -> Result<Self, Error> {
        let malformed = || Error::protocol("invalid startup message");
        let mut reader = Reader(frame.get(4..).unwrap_or_default());
        let opening = match reader.u16().zip(reader.u16()).ok_or_else(malformed)? {
            CANCEL_REQUEST => return Ok(Self::CancelRequest),
            SSL_REQUEST => Self::SslRequest,
            GSSENC_REQUEST => Self::GssEncRequest,
            (3, minor_version) => Self::Startup {
                minor_version,
                parameters: reader.pairs().ok_or_else(malformed)?,
            },
            (major, minor) => {
                let detail = format!("protocol version {major}.{minor} is not supported");
                return Err(Error::new("0A000", detail, "use version 3.0"));
            }
        };
        reader.0.is_empty().then_some(opening).ok_or_else(malformed)
    }
}

/// A message after the startup message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message<'a> {
    Password(&'a [u8]),
    Query(&'a [u8]),
    Parse {
        name: &'a [u8],
        text: &'a [u8],
        types: Vec<Oid>,
    },
    Bind(Bind<'a>),
    Describe(Target<'a>),
    /// A `limit` of 0 means all rows.
    Execute {
        portal: &'a [u8],
        limit: u32,
    },
    Close(Target<'a>),
    /// The data or the end of a `COPY` that has failed already. It gets no reply.
    Copy,
    Flush,
    Sync,
    Terminate,
}

/// A request to create a portal from a prepared statement.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Bind<'a> {
    pub(super) portal: &'a [u8],
    pub(super) statement: &'a [u8],
    pub(super) parameter_formats: Vec<Format>,
    pub(super) parameters: Vec<Option<&'a [u8]>>,
    pub(super) result_formats: Vec<Format>,
}

/// The subject of a Describe or Close message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<'a> {
    Statement(&'a [u8]),
    Portal(&'a [u8]),
}

impl<'a> Message<'a> {
    pub(super) fn parse(frame: &'a [u8]) -> Result<Self, Error> {
        let tag = frame.first().copied().unwrap_or_default();
        let mut reader = Reader(frame.get(5..).unwrap_or_default());
        let message = Self::read(tag, &mut reader).filter(|_| reader.0.is_empty());
        message.ok_or_else(|| {
            let tag = quoted([tag]);
            Error::protocol(format!("invalid or unsupported message of type {tag}"))
        })
    }

    fn read(tag: u8, reader: &mut Reader<'a>) -> Option<Self> {
        Some(match tag {
            b'p' => Self::Password(reader.string()?),
            b'Q' => Self::Query(reader.string()?),
            b'P' => Self::Parse {
                name: reader.string()?,
                text: reader.string()?,
                types: reader.list(Reader::u32)?,
            },
            b'B' => Self::Bind(Bind {
                portal: reader.string()?,
                statement: reader.string()?,
                parameter_formats: reader.list(Reader::format)?,
                parameters: reader.list(Reader::parameter)?,
                result_formats: reader.list(Reader::format)?,
            }),
            b'D' => Self::Describe(reader.target()?),
            b'E' => Self::Execute {
                portal: reader.string()?,
                limit: reader.u32()?,
            },
            b'C' => Self::Close(reader.target()?),
            b'd' | b'c' | b'f' => reader.bytes(reader.0.len()).and(Some(Self::Copy))?,
            b'H' => Self::Flush,
            b'S' => Self::Sync,
            b'X' => Self::Terminate,
            _ => return None,
        })
    }
}

/// The unread part of a message.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn u16(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.bytes(2)?.try_into().ok()?))
    }

    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_be_bytes(self.bytes(4)?.try_into().ok()?))
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let string = self.bytes(self.0.iter().position(|&byte| byte == 0)?);
        self.bytes(1).and(string)
    }

    /// Reads a count and that many items. The list grows only by items that are present.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        for _ in 0..self.u16()? {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn pairs(&mut self) -> Option<Vec<(&'a [u8], &'a [u8])>> {
        let mut pairs = Vec::new();
        loop {
            match self.string()? {
                [] => return Some(pairs),
                name => pairs.push((name, self.string()?)),
            }
        }
    }

    fn format(&mut self) -> Option<Format> {
        match self.u16()? {
            0 => Some(Format::Text),
            1 => Some(Format::Binary),
            _ => None,
        }
    }

    /// Reads a parameter's value. A length of −1 stands for null.
    fn parameter(&mut self) -> Option<Option<&'a [u8]>> {
        match self.u32()? {
            u32::MAX => Some(None),
            length => self.bytes(length.try_into().ok()?).map(Some),
        }
    }

    fn target(&mut self) -> Option<Target<'a>> {
        match self.bytes(1)? {
            b"S" => self.string().map(Target::Statement),
            b"P" => self.string().map(Target::Portal),
            _ => None,
        }
    }
}
