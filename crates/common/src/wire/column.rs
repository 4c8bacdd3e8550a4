//! Database column types, which limit a sequence's `max_value` to what the column can store.

use serde::{Deserialize, Serialize};

use crate::sequence::NUMBER_SAFE_MAX;

/// The type of the column that stores a sequence's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Column {
    /// 32 bits with a sign, `integer` in most databases: up to 2^31 - 1
    Int4,
    /// A number of JavaScript, exact up to 2^53 - 1
    Js,
    /// 64 bits with a sign, `bigint` in most databases: up to 2^63 - 1
    Int8,
}

impl Column {
    /// Returns the largest value that the column can store.
    #[must_use]
    pub const fn max_value(self) -> u64 {
        match self {
            Self::Int4 => (1 << 31) - 1,
            Self::Js => NUMBER_SAFE_MAX,
            Self::Int8 => (1 << 63) - 1,
        }
    }
}
