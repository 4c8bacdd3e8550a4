//! The values of parameters and results, in text and binary format.

use highwater_common::sequence::SequenceName;
use time::UtcDateTime;

use super::error::Error;
use crate::frontend::session::{quoted, sequence_name};
use crate::frontend::sql::{regclass, timestamp};

/// The number of a type in PostgreSQL's catalog.
pub(super) type Oid = u32;

pub(super) const UNSPECIFIED: Oid = 0;
pub(super) const BOOL: Oid = 16;
pub(super) const NAME: Oid = 19;
pub(super) const INT8: Oid = 20;
pub(super) const INT2: Oid = 21;
pub(super) const INT4: Oid = 23;
pub(super) const TEXT: Oid = 25;
pub(super) const OID: Oid = 26;
pub(super) const UNKNOWN: Oid = 705;
pub(super) const VARCHAR: Oid = 1043;
pub(super) const TIMESTAMPTZ: Oid = 1184;
pub(super) const REGCLASS: Oid = 2205;
pub(super) const VOID: Oid = 2278;

/// Returns the size of a result type in bytes, or −1 if it varies.
pub(super) fn type_size(oid: Oid) -> i16 {
    match oid {
        BOOL => 1,
        INT2 => 2,
        INT4 | OID | VOID => 4,
        INT8 | TIMESTAMPTZ => 8,
        NAME => 64,
        _ => -1,
    }
}

/// The encoding of a value on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    Binary,
}

impl Format {
    /// Returns the format of one value. An empty list means text, and one format applies to all.
    pub(super) fn at(formats: &[Self], position: usize) -> Self {
        let format = formats.get(position).or(formats.first());
        format.copied().unwrap_or(Self::Text)
    }
}

/// Maximum size of a parameter. Every column that uses one keeps its own copy.
/// Test: `oversized_parameter_is_rejected`.
const PARAMETER_BYTES_MAX: usize = 512;

/// A literal, a parameter or a result. Text is converted when a function needs another type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Null,
    Bool(bool),
    Integer(i64),
    Text(String),
    Time(UtcDateTime),
}

impl Value {
    pub(super) fn decode(bytes: Option<&[u8]>, oid: Oid, format: Format) -> Result<Self, Error> {
        if bytes.is_some_and(|bytes| bytes.len() > PARAMETER_BYTES_MAX) {
            let detail = format!("a parameter exceeds {PARAMETER_BYTES_MAX} bytes");
            return Err(Error::new("54000", detail, "send a shorter value"));
        }
        Ok(match (bytes, format, oid) {
            (None, ..) => Self::Null,
            (Some(text), Format::Text, _) | (Some(text), _, TEXT | VARCHAR | NAME | UNKNOWN) => {
                Self::Text(String::from_utf8_lossy(text).into_owned())
            }
            (Some(&[byte]), _, BOOL) => Self::Bool(byte != 0),
            (Some(&[a, b]), _, INT2) => Self::Integer(i16::from_be_bytes([a, b]).into()),
            (Some(&[a, b, c, d]), _, INT4) => {
                Self::Integer(i32::from_be_bytes([a, b, c, d]).into())
            }
            (Some(&[a, b, c, d, e, f, g, h]), _, INT8) => {
                Self::Integer(i64::from_be_bytes([a, b, c, d, e, f, g, h]))
            }
            _ => {
                let detail = format!("invalid or unsupported binary parameter of type {oid}");
                return Err(Error::new("22P03", detail, "send it in text format"));
            }
        })
    }

    /// Returns the bytes of the value, or `None` for null.
    pub(super) fn encode(&self, oid: Oid, format: Format) -> Option<Vec<u8>> {
        Some(match (self, format) {
            (Self::Null, _) => return None,
            (Self::Text(text), _) => text.clone().into_bytes(),
            (Self::Bool(value), Format::Text) => vec![if *value { b't' } else { b'f' }],
            (Self::Bool(value), Format::Binary) => vec![u8::from(*value)],
            (Self::Integer(value), Format::Text) => value.to_string().into_bytes(),
            (Self::Integer(value), Format::Binary) => {
                let skipped = usize::try_from(8 - type_size(oid)).unwrap_or(0);
                value.to_be_bytes().into_iter().skip(skipped).collect()
            }
            (Self::Time(time), Format::Text) => format!("{}+00", timestamp(*time)).into_bytes(),
            (Self::Time(time), Format::Binary) => {
                const YEAR_2000: i64 = 946_684_800;
                ((time.unix_timestamp() - YEAR_2000) * 1_000_000)
                    .to_be_bytes()
                    .to_vec()
            }
        })
    }

    /// Converts a result to the type of its column. Fails if a number does not fit.
    pub(super) fn cast(self, oid: Oid) -> Result<Self, Error> {
        let highest = match (&self, oid) {
            (Self::Integer(number), TEXT | VARCHAR) => return Ok(Self::Text(number.to_string())),
            (_, INT2) => i16::MAX.into(),
            (_, INT4 | OID) => i32::MAX.into(),
            (_, INT8) => i64::MAX,
            _ => return Ok(self),
        };
        match self.integer()? {
            Some(number) if !(-highest - 1..=highest).contains(&number) => {
                let detail = format!("{number} is out of range for the type of the cast");
                Err(Error::new("22003", detail, "use bigint"))
            }
            number => Ok(number.map_or(Self::Null, Self::Integer)),
        }
    }

    pub(super) fn integer(&self) -> Result<Option<i64>, Error> {
        match self {
            Self::Null => Ok(None),
            Self::Integer(value) => Ok(Some(*value)),
            Self::Text(text) => (text.trim_ascii().parse().ok().map(Some))
                .ok_or_else(|| self.invalid("a 64-bit integer")),
            Self::Bool(_) | Self::Time(_) => Err(self.invalid("a 64-bit integer")),
        }
    }

    pub(super) fn boolean(&self) -> Result<Option<bool>, Error> {
        match self {
            Self::Null => Ok(None),
            Self::Bool(value) => Ok(Some(*value)),
            Self::Text(text) => (boolean(text).map(Some)).ok_or_else(|| self.invalid("a boolean")),
            Self::Integer(_) | Self::Time(_) => Err(self.invalid("a boolean")),
        }
    }

    pub(super) fn sequence(&self) -> Result<Option<SequenceName>, Error> {
        match self {
            Self::Null => Ok(None),
            Self::Text(text) => {
                let name = regclass(text).ok_or_else(|| {
                    let detail = format!("invalid name syntax in {}", quoted(text));
                    Error::new("42602", detail, "check the quotes and dots")
                })?;
                Ok(Some(sequence_name(name)?))
            }
            Self::Bool(_) | Self::Integer(_) | Self::Time(_) => {
                Err(self.invalid("a sequence name"))
            }
        }
    }

    fn invalid(&self, expected: &str) -> Error {
        let text = quoted(self.encode(TEXT, Format::Text).unwrap_or_default());
        let detail = format!("{text} is not {expected}");
        Error::new("22P02", detail, "correct the argument")
    }
}

pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.trim_ascii().to_ascii_lowercase().as_str() {
        "t" | "true" | "y" | "yes" | "on" | "1" => Some(true),
        "f" | "false" | "n" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frontend::sql::{Dialect, tokenize};

    #[test]
    fn oversized_parameter_is_rejected() {
        let decode = |length| Value::decode(Some(&vec![b'a'; length]), TEXT, Format::Text);

        assert!(decode(PARAMETER_BYTES_MAX).is_ok());
        assert_eq!(decode(PARAMETER_BYTES_MAX + 1).unwrap_err().state, "54000");
    }

    #[test]
    fn name_in_a_string_has_no_comments_or_ignored_tail() {
        assert_eq!(regclass("A--b").unwrap(), "a--b");
        for text in ["", "a b", "a.", "\"a\"b", "\"a", "\"\""] {
            assert_eq!(regclass(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn name_is_the_same_in_a_string_and_in_a_statement(
            parts in proptest::collection::vec("public|PUBLIC|\"public\"|[a-cA-C]{1,2}|\"[aB.]{1,3}\"", 1..5),
            dot in " ?\\. ?",
        ) {
            let text = parts.join(&dot);
            let tokens = tokenize(&text, Dialect::Postgres).unwrap();
            prop_assert_eq!(regclass(&text), tokens.statements().next().unwrap().object_name());
        }

        #[test]
        fn integers_round_trip_in_both_formats(large in any::<i64>(), small in any::<i32>()) {
            for (number, oid) in [(large, INT8), (small.into(), INT8), (small.into(), INT4)] {
                for format in [Format::Text, Format::Binary] {
                    let bytes = Value::Integer(number).encode(oid, format);
                    let decoded = Value::decode(bytes.as_deref(), oid, format).unwrap();
                    prop_assert_eq!(decoded.integer().unwrap(), Some(number));
                }
            }
        }
    }
}
