//! The bodies that describe sequences, including the fields of time-based ones. A new field in
//! [`SequenceBody`] would break programs that construct or destructure it.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::SequenceBody;
use crate::sequence::{SequenceName, TimeLayout};

/// A sequence's settings and state: the response to `PUT`, `GET`, `PATCH` and
/// `DELETE /v1/sequences/{name}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "test-util",
    derive(schemars::JsonSchema),
    schemars(rename = "SequenceBody")
)]
pub struct SequenceStatusBody {
    /// The fields of every sequence.
    #[serde(flatten)]
    pub body: SequenceBody,
    /// The layout of a time-based sequence. Omitted for a counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<TimeLayout>,
    /// The milliseconds by which the high-water mark of a time-based sequence leads the cluster's
    /// clock. Omitted for a counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ahead_ms: Option<u64>,
}

impl From<SequenceBody> for SequenceStatusBody {
    fn from(body: SequenceBody) -> Self {
        Self {
            body,
            time: None,
            ahead_ms: None,
        }
    }
}

impl Deref for SequenceStatusBody {
    type Target = SequenceBody;

    fn deref(&self) -> &SequenceBody {
        &self.body
    }
}

/// The response to `GET /v1/sequences`: one page of sequences, ordered by name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "test-util",
    derive(schemars::JsonSchema),
    schemars(rename = "SequencesBody")
)]
pub struct SequenceStatusesBody {
    /// The sequences on this page, including retired ones.
    pub sequences: Vec<SequenceStatusBody>,
    /// The value to pass as `after` to get the next page. Null on the last page.
    pub next: Option<SequenceName>,
}
