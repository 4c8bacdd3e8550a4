//! The parts of a command that grants several leases atomically.
//!
//! These types are stored and sent with a positional codec: changing the order or type of a field
//! or variant changes the format.

use highwater_common::sequence::{Range, RangeCount, SequenceName};
use serde::{Deserialize, Serialize};

/// The maximum number of leases in one command. With the longest names they still fit in one batch.
/// Test: `multi_lease_holds_1_to_256_parts`.
pub(crate) const GRANT_PARTS_MAX: usize = 256;

/// One lease of a multi-lease command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantPart {
    pub(crate) sequence: SequenceName,
    pub(crate) count: RangeCount,
}

/// A range that the leader took from a window for exactly one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WindowRange {
    /// The log index of the entry that reserved the window.
    pub(crate) index: u64,
    pub(crate) range: Range,
}

/// One lease of a multi-lease command, with the range taken from a window for it, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WindowPart {
    pub(crate) part: GrantPart,
    /// The range to grant. If `None`, the lease gets the next values above the mark.
    pub(crate) taken: Option<WindowRange>,
}

/// The leases of one command: 1 to [`GRANT_PARTS_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<P>", into = "Vec<P>")]
pub(crate) struct Parts<P: Clone>(Vec<P>);

/// Leases that all get the next values above the mark.
pub(crate) type GrantParts = Parts<GrantPart>;
/// Leases that may carry a range taken from a window.
pub(crate) type WindowParts = Parts<WindowPart>;

impl<P: Clone> Parts<P> {
    /// Iterates over the leases in order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &P> + Clone {
        self.0.iter()
    }

    /// Converts each part, preserving the order.
    pub(crate) fn map<Q: Clone>(&self, convert: impl FnMut(&P) -> Q) -> Parts<Q> {
        Parts(self.0.iter().map(convert).collect())
    }
}

impl GrantParts {
    /// Converts to [`WindowParts`] in which no lease carries a range from a window.
    pub(super) fn into_window_parts(self) -> WindowParts {
        let parts = self.0.into_iter();
        Parts(parts.map(|part| WindowPart { part, taken: None }).collect())
    }
}

impl From<GrantPart> for GrantParts {
    fn from(part: GrantPart) -> Self {
        Self(vec![part])
    }
}

impl<P: Clone> TryFrom<Vec<P>> for Parts<P> {
    type Error = GrantPartsError;

    fn try_from(parts: Vec<P>) -> Result<Self, GrantPartsError> {
        if (1..=GRANT_PARTS_MAX).contains(&parts.len()) {
            Ok(Self(parts))
        } else {
            Err(GrantPartsError { found: parts.len() })
        }
    }
}

impl<P: Clone> From<Parts<P>> for Vec<P> {
    fn from(parts: Parts<P>) -> Self {
        parts.0
    }
}

/// The error for a command with no leases or too many.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a request must list 1 to {GRANT_PARTS_MAX} leases, got {found}")]
pub(crate) struct GrantPartsError {
    found: usize,
}
