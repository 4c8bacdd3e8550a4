//! Bodies for `POST /v1/sequences`, which imports several sequences with the high-water marks
//! reached by another id generator.

use serde::{Deserialize, Serialize};

use super::{CreateBody, Number, Problem, given};

/// One sequence in the request body of `POST /v1/sequences`, which is a list. An omitted setting
/// takes its default if the sequence is created, and is not checked if the sequence already exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct ImportBody {
    /// The sequence's name. If it is invalid, the error reports this entry's position in the list.
    #[cfg_attr(
        feature = "test-util",
        schemars(with = "crate::sequence::SequenceName")
    )]
    pub sequence: String,
    /// The minimum high-water mark. After the import, only higher ids are granted.
    pub at_least: Number,
    /// The first id.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub start: Option<Number>,
    /// The step between consecutive ids, at least 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub increment: Option<Number>,
    /// The highest id that may be granted.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_value: Option<Number>,
    /// The number of ids that the leader reserves per commit, up to 2^32 − 1. With 0, every grant
    /// is committed.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub cache: Option<Number>,
    /// The maximum number of ids in one lease, up to 2^32 − 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_lease: Option<Number>,
}

impl ImportBody {
    /// Creates an entry with all settings omitted.
    #[must_use]
    pub fn new(sequence: impl Into<String>, at_least: u64) -> Self {
        Self {
            sequence: sequence.into(),
            at_least: at_least.into(),
            start: None,
            increment: None,
            max_value: None,
            cache: None,
            max_lease: None,
        }
    }

    /// Returns the entry's settings as a [`CreateBody`].
    #[must_use]
    pub fn settings(&self) -> CreateBody {
        CreateBody {
            start: self.start,
            increment: self.increment,
            max_value: self.max_value,
            cache: self.cache,
            max_lease: self.max_lease,
            ..CreateBody::default()
        }
    }
}

/// The outcome of importing one sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ImportResult {
    /// The sequence did not exist and was created.
    Created,
    /// The sequence existed, and its high-water mark was raised.
    Advanced,
    /// The sequence existed, and its high-water mark was already at or above the requested value.
    Unchanged,
    /// The entry was rejected, and nothing changed for this sequence.
    Refused,
}

/// The result for one sequence of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct ImportedBody {
    /// The sequence's name.
    pub sequence: String,
    /// The outcome for this sequence.
    pub result: ImportResult,
    /// Whether the import created or advanced the sequence.
    pub changed: bool,
    /// The high-water mark before the import. Null if there was none or the entry was rejected.
    pub previous: Option<Number>,
    /// The high-water mark after the import. Null if there is none or the entry was rejected.
    pub high: Option<Number>,
    /// The error, if the entry was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

/// The response to `POST /v1/sequences`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct ImportsBody {
    /// One result per entry, in request order.
    pub sequences: Vec<ImportedBody>,
}
