//! Replies and errors, and their encoding in RESP2 and RESP3.

use std::io::{self, Write as _};

use highwater_common::sequence::Range;
use highwater_common::wire::{ProblemCode, ProblemOutcome};

use crate::frontend::session::Failure;

/// The version of the protocol that a connection speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Resp2,
    Resp3,
}

/// A successful reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Status(&'static str),
    Integer(i128),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Self>),
    Map(Vec<(&'static str, Self)>),
    /// A Pub/Sub message or confirmation.
    Push(Vec<Self>),
    /// Several replies to one command.
    Several(Vec<Self>),
}

impl Reply {
    pub(super) const OK: Self = Self::Status("OK");

    pub(super) fn text(text: impl ToString) -> Self {
        Self::Bulk(text.to_string().into_bytes())
    }

    pub(super) fn count(count: usize) -> Self {
        Self::Integer(count.try_into().unwrap_or(i128::MAX))
    }

    /// Returns the reply to `INCR` or `INCRBY`: the last id of the lease.
    pub(super) fn last_id(range: Range) -> Self {
        Self::Integer(range.last().into())
    }

    pub(super) fn encode(&self, version: Version, output: &mut Vec<u8>) -> io::Result<()> {
        let items = match (self, version) {
            (Self::Status(status), _) => return write!(output, "+{status}\r\n"),
            (Self::Integer(number), _) => return write!(output, ":{number}\r\n"),
            (Self::Bulk(bytes), _) => return encode_bulk(bytes, output),
            (Self::Null, Version::Resp2) => return output.write_all(b"$-1\r\n"),
            (Self::Null, Version::Resp3) => return output.write_all(b"_\r\n"),
            (Self::Map(entries), _) => {
                match version {
                    Version::Resp2 => write!(output, "*{}\r\n", 2 * entries.len())?,
                    Version::Resp3 => write!(output, "%{}\r\n", entries.len())?,
                }
                return entries.iter().try_for_each(|(key, value)| {
                    encode_bulk(key.as_bytes(), output)?;
                    value.encode(version, output)
                });
            }
            (Self::Push(items), Version::Resp3) => {
                write!(output, ">{}\r\n", items.len())?;
                items
            }
            (Self::Array(items) | Self::Push(items), _) => {
                write!(output, "*{}\r\n", items.len())?;
                items
            }
            (Self::Several(items), _) => items,
        };
        items
            .iter()
            .try_for_each(|item| item.encode(version, output))
    }
}

fn encode_bulk(bytes: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
    write!(output, "${}\r\n", bytes.len())?;
    output.write_all(bytes)?;
    output.write_all(b"\r\n")
}

/// An error reply. Clients choose an exception, and whether to retry, by its prefix.
///
/// phpredis returns `false` for the prefix `ERR`, which PHP stores as the id 0. That prefix is
/// therefore only for a wrong command, and never for a correct one that stops working.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Error {
    prefix: &'static str,
    pub(super) failure: Failure,
}

impl Error {
    /// Returns the error for a command that is malformed or not supported.
    pub(super) fn invalid(detail: impl Into<String>, hint: &'static str) -> Self {
        Failure::new(ProblemCode::InvalidRequest, detail, hint).into()
    }

    /// Replaces the prefix `from` with a more specific one.
    pub(super) fn refine(mut self, from: &str, to: &'static str) -> Self {
        if self.prefix == from {
            self.prefix = to;
        }
        self
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        format!("-{} {}\r\n", self.prefix, self.failure.line()).into_bytes()
    }
}

impl From<Failure> for Error {
    fn from(mut failure: Failure) -> Self {
        let prefix = match failure.code {
            // Every other prefix means that the command was not applied (I5).
            _ if failure.outcome == ProblemOutcome::Unknown => "UNCERTAIN",
            ProblemCode::Unauthenticated => {
                failure.hint = "send a valid token as the password";
                "NOAUTH"
            }
            ProblemCode::Denied => "NOPERM",
            // This is the only prefix that redis-py and go-redis both retry.
            code if code.status().is_server_error() => "LOADING",
            ProblemCode::Quota
            | ProblemCode::Exhausted
            | ProblemCode::Retired
            | ProblemCode::TooManySequences => "REFUSED",
            _ => "ERR",
        };
        Self { prefix, failure }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_never_gets_a_prefix_that_means_not_applied() {
        let encoded = |code| {
            let error = Error::from(Failure::new(code, "failed", "retry"));
            String::from_utf8(error.refine("ERR", "EXECABORT").encode()).unwrap()
        };

        assert_eq!(
            encoded(ProblemCode::TimedOut),
            "-UNCERTAIN failed; retry (timed_out, outcome unknown)\r\n"
        );
        assert!(encoded(ProblemCode::NoLeader).starts_with("-LOADING "));
        assert!(encoded(ProblemCode::UnknownSequence).starts_with("-EXECABORT "));
    }

    #[test]
    fn outage_or_exhaustion_never_has_the_prefix_err() {
        for &code in ProblemCode::ALL {
            let error = Error::from(Failure::new(code, "failed", "retry"));

            let must_raise = error.failure.is_transient() || code == ProblemCode::Exhausted;
            assert!(!must_raise || error.prefix != "ERR", "{code:?}");
        }
    }
}
