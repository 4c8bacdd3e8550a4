//! SQL integer type names as users write them, and the largest value of each type.
//!
//! A node resolves the type to a `max_value`, so the type never reaches the log.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::sequence::NUMBER_SAFE_MAX;

/// The type of the column that stores a sequence's ids, such as `integer` or `BIGINT(20) UNSIGNED`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", rename_all = "lowercase")]
pub enum Column {
    /// `tinyint`: up to 2^7 − 1.
    Int1,
    /// `tinyint unsigned`: up to 2^8 − 1.
    #[serde(rename = "int1 unsigned")]
    Int1Unsigned,
    /// `smallint`: up to 2^15 − 1.
    Int2,
    /// `smallint unsigned`: up to 2^16 − 1.
    #[serde(rename = "int2 unsigned")]
    Int2Unsigned,
    /// `mediumint`: up to 2^23 − 1.
    Int3,
    /// `mediumint unsigned`: up to 2^24 − 1.
    #[serde(rename = "int3 unsigned")]
    Int3Unsigned,
    /// `integer`: up to 2^31 − 1.
    Int4,
    /// `integer unsigned`: up to 2^32 − 1.
    #[serde(rename = "int4 unsigned")]
    Int4Unsigned,
    /// `bigint`: up to 2^63 − 1.
    Int8,
    /// `bigint unsigned`: up to 2^64 − 1.
    #[serde(rename = "int8 unsigned")]
    Int8Unsigned,
    /// A JavaScript number: up to 2^53 − 1.
    Js,
}

/// An unknown type name. The message suggests no similar name, because a similar name can be a
/// wider type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown column type: use the column's own SQL type (tinyint, smallint, mediumint, integer or bigint, optionally \
     unsigned), or set max_value to the largest value that the column holds"
)]
pub struct UnknownColumnType;

/// A `max_value` that overflows the column.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("max_value is above {limit}, the largest value that the column holds")]
pub struct ColumnOverflow {
    limit: u64,
}

impl Column {
    /// Returns the largest value that the column can store.
    #[must_use]
    pub const fn max_value(self) -> u64 {
        match self {
            Self::Int1 => (1 << 7) - 1,
            Self::Int1Unsigned => (1 << 8) - 1,
            Self::Int2 => (1 << 15) - 1,
            Self::Int2Unsigned => (1 << 16) - 1,
            Self::Int3 => (1 << 23) - 1,
            Self::Int3Unsigned => (1 << 24) - 1,
            Self::Int4 => (1 << 31) - 1,
            Self::Int4Unsigned => (1 << 32) - 1,
            Self::Int8 => (1 << 63) - 1,
            Self::Int8Unsigned => u64::MAX,
            Self::Js => NUMBER_SAFE_MAX,
        }
    }

    /// Returns `max_value` if one is given, and otherwise the largest value of the type.
    ///
    /// # Errors
    /// [`ColumnOverflow`] if `max_value` does not fit the type.
    pub fn limit(self, max_value: Option<u64>) -> Result<u64, ColumnOverflow> {
        let limit = self.max_value();
        match max_value {
            Some(value) if limit < value => Err(ColumnOverflow { limit }),
            _ => Ok(max_value.unwrap_or(limit)),
        }
    }
}

impl FromStr for Column {
    type Err = UnknownColumnType;

    fn from_str(text: &str) -> Result<Self, UnknownColumnType> {
        let text = without_display_width(text)?.to_ascii_lowercase();
        let words: Vec<&str> = text.split_whitespace().collect();
        let (name, attributes) = words.split_first().ok_or(UnknownColumnType)?;
        let (signed, unsigned) = match *name {
            "js" if attributes.is_empty() => return Ok(Self::Js),
            "tinyint" | "int1" => (Self::Int1, Self::Int1Unsigned),
            "smallint" | "int2" | "smallserial" | "serial2" => (Self::Int2, Self::Int2Unsigned),
            "mediumint" | "int3" => (Self::Int3, Self::Int3Unsigned),
            // `serial` has 32 bits in PostgreSQL and 64 in MySQL. The narrower type is safe for
            // both.
            "integer" | "int" | "int4" | "serial" | "serial4" => (Self::Int4, Self::Int4Unsigned),
            "bigint" | "int8" | "bigserial" | "serial8" => (Self::Int8, Self::Int8Unsigned),
            _ => return Err(UnknownColumnType),
        };
        match attributes {
            [] | ["signed"] => Ok(signed),
            // In MySQL, `zerofill` implies `unsigned`.
            ["unsigned" | "zerofill"] | ["unsigned", "zerofill"] => Ok(unsigned),
            _ => Err(UnknownColumnType),
        }
    }
}

impl TryFrom<String> for Column {
    type Error = UnknownColumnType;

    fn try_from(text: String) -> Result<Self, UnknownColumnType> {
        text.parse()
    }
}

/// Removes MySQL's display width, as in `int(11)`. The width does not affect the range.
fn without_display_width(text: &str) -> Result<String, UnknownColumnType> {
    let Some((name, rest)) = text.split_once('(') else {
        return Ok(text.to_owned());
    };
    match rest.split_once(')') {
        Some((width, attributes)) if width.trim().parse::<u8>().is_ok() => {
            Ok(format!("{name} {attributes}"))
        }
        _ => Err(UnknownColumnType),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_is_sent_under_a_name_that_parses_to_it() {
        for (text, sent, max_value) in [
            ("tinyint", "int1", 127),
            ("tinyint unsigned", "int1 unsigned", 255),
            ("smallint", "int2", 32_767),
            ("smallint unsigned", "int2 unsigned", 65_535),
            ("mediumint", "int3", 8_388_607),
            ("mediumint zerofill", "int3 unsigned", 16_777_215),
            ("integer", "int4", 2_147_483_647),
            ("INT(10) UNSIGNED", "int4 unsigned", 4_294_967_295),
            ("bigint", "int8", 9_223_372_036_854_775_807),
            ("bigint unsigned", "int8 unsigned", u64::MAX),
            ("js", "js", 9_007_199_254_740_991),
        ] {
            let column: Column = text.parse().unwrap();
            let json = serde_json::to_value(column).unwrap();

            assert_eq!(column.max_value(), max_value, "{text}");
            assert_eq!(json, sent);
            assert_eq!(serde_json::from_value::<Column>(json).unwrap(), column);
        }
    }
}
