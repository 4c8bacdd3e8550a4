//! The results of leasing ids and of creating a sequence.

use highwater_common::sequence::{IdForm, Range, RangeCount, SequenceName};
use highwater_common::wire::{GrantBody, SequenceBody};

/// A range of ids granted exclusively to the caller. The cluster never grants any of them again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    body: GrantBody,
    range: Range,
    node: Option<u64>,
}

/// The result of creating a sequence.
#[derive(Debug, Clone, PartialEq)]
pub struct Created {
    /// Whether this call certainly created the sequence, which is true for at most one caller. It
    /// is false in a dry run, and if the response to the attempt that created it was lost.
    /// [`crate::Changes::create_sequence`] reports a missing response separately.
    pub fresh: bool,
    /// The sequence's current settings and state.
    pub sequence: SequenceBody,
}

impl Grant {
    /// Converts a response body to a grant. Returns `None` if the body is inconsistent or does not
    /// match the request.
    pub(crate) fn from_response(
        body: GrantBody,
        node: Option<u64>,
        sequence: &SequenceName,
        count: RangeCount,
    ) -> Option<Self> {
        let increment = body.increment.get()?.try_into().ok()?;
        let range = Range::starting_at(body.first.get()?, count, increment)?;
        let matches_request = body.last.get() == Some(range.last())
            && body.count == count.get()
            && body.sequence == *sequence;
        matches_request.then_some(Self { body, range, node })
    }

    /// Returns the granted ids as a range.
    #[must_use]
    pub fn range(&self) -> Range {
        self.range
    }

    /// Returns the lowest id.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.range.first()
    }

    /// Returns the highest id, which is part of the grant.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.range.last()
    }

    /// Returns the step between consecutive ids.
    #[must_use]
    pub fn increment(&self) -> u64 {
        self.range.increment().get()
    }

    /// Returns the number of ids.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.body.count
    }

    /// Returns whether this sequence's ids are JSON numbers or strings. The form is the same for
    /// small and large ids.
    #[must_use]
    pub fn id_form(&self) -> IdForm {
        self.body.first.form()
    }

    /// Returns the cluster's epoch, which increases when the cluster is restored.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.body.epoch
    }

    /// Returns the id of the cluster that issued the grant.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.body.cluster
    }

    /// Returns the Raft term of the leader that issued the grant.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.body.term
    }

    /// Returns the Raft log index of the grant, or of the reservation if the sequence is cached.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.body.index
    }

    /// Returns the id of the node that responded, from the `Highwater-Node` header.
    #[must_use]
    pub fn node(&self) -> Option<u64> {
        self.node
    }

    /// Returns the response body as received.
    #[must_use]
    pub fn body(&self) -> &GrantBody {
        &self.body
    }
}
