//! SQL integer type names as users write them, and the largest value of each type.
//!
//! The public [`Column`] enum is exhaustive and has only three types. Every other type is resolved
//! to a `max_value` where the input is parsed, so it never reaches the log.

use std::str::FromStr;

use serde::Deserialize;

use super::Column;

/// The type of the column that stores a sequence's ids, such as `integer` or `BIGINT(20) UNSIGNED`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ColumnType {
    max_value: u64,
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

impl ColumnType {
    /// Returns `max_value` if one is given, and otherwise the largest value of the type.
    ///
    /// # Errors
    /// [`ColumnOverflow`] if `max_value` does not fit the type.
    pub fn limit(self, max_value: Option<u64>) -> Result<u64, ColumnOverflow> {
        let limit = self.max_value;
        match max_value {
            Some(value) if limit < value => Err(ColumnOverflow { limit }),
            _ => Ok(max_value.unwrap_or(limit)),
        }
    }
}

impl From<Column> for ColumnType {
    fn from(column: Column) -> Self {
        let max_value = column.max_value();
        Self { max_value }
    }
}

impl FromStr for ColumnType {
    type Err = UnknownColumnType;

    fn from_str(text: &str) -> Result<Self, UnknownColumnType> {
        let text = without_display_width(text)?.to_ascii_lowercase();
        let words: Vec<&str> = text.split_whitespace().collect();
        let (name, attributes) = words.split_first().ok_or(UnknownColumnType)?;
        let signed: u64 = match *name {
            "js" if attributes.is_empty() => return Ok(Column::Js.into()),
            "tinyint" | "int1" => (1 << 7) - 1,
            "smallint" | "int2" | "smallserial" | "serial2" => (1 << 15) - 1,
            "mediumint" | "int3" => (1 << 23) - 1,
            // `serial` has 32 bits in PostgreSQL and 64 in MySQL. The narrower type is safe for
            // both.
            "integer" | "int" | "int4" | "serial" | "serial4" => (1 << 31) - 1,
            "bigint" | "int8" | "bigserial" | "serial8" => (1 << 63) - 1,
            _ => return Err(UnknownColumnType),
        };
        let max_value = match attributes {
            [] | ["signed"] => signed,
            // In MySQL, `zerofill` implies `unsigned`.
            ["unsigned" | "zerofill"] | ["unsigned", "zerofill"] => 2 * signed + 1,
            _ => return Err(UnknownColumnType),
        };
        Ok(Self { max_value })
    }
}

impl TryFrom<String> for ColumnType {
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
