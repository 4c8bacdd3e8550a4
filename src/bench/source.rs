//! The two ways in which a load client gets values: one lease per request, or the client library's
//! buffer.

use std::num::NonZeroU64;

use highwater_client::{Client, ClientError, NextError, OpenError, Sequence};
use highwater_common::sequence::{Range, RangeCount, SequenceName};
use highwater_history::OrderFloor;

use super::verifier::Verifier;

/// One load client.
#[derive(Debug)]
pub(crate) enum Source {
    /// Leases this many values from the cluster for each request.
    Leases(Client, SequenceName, RangeCount),
    /// Takes one id per request from a buffered handle. The second field is the sequence's
    /// increment.
    Buffer(Sequence, NonZeroU64),
}

impl Source {
    /// Opens a buffered source. Fails if the handle's refill thread cannot be started.
    pub(crate) fn buffered(
        client: &Client,
        sequence: &SequenceName,
        increment: NonZeroU64,
    ) -> Result<Self, OpenError> {
        let handle = client.sequence(sequence.as_str())?;
        Ok(Self::Buffer(handle, increment))
    }

    /// Returns the value that the next grant must exceed. For a buffered handle this is only its
    /// own last id, because other clients may have buffered higher ranges.
    pub(super) fn order_floor(&self, last: Option<u64>, verifier: &Verifier) -> OrderFloor {
        match self {
            Self::Leases(..) => verifier.order_floor(),
            Self::Buffer(..) => OrderFloor::new(last),
        }
    }

    /// Returns the next values, or `None` if the handle can supply no more.
    pub(super) async fn take(&self) -> Option<Result<Range, ClientError>> {
        match self {
            Self::Leases(client, sequence, count) => {
                let leased = client.lease(sequence, *count).await;
                Some(leased.map(|grant| grant.range()))
            }
            Self::Buffer(handle, increment) => match handle.next_id().await {
                Ok(id) => Range::starting_at(id, RangeCount::ONE, *increment).map(Ok),
                Err(NextError::Client(error)) => Some(Err(error)),
                Err(NextError::Closed | NextError::Forked { .. }) => None,
            },
        }
    }

    /// Closes the source and returns the number of buffered values that it discards.
    pub(super) async fn close(&self) -> u64 {
        match self {
            Self::Leases(..) => 0,
            Self::Buffer(handle, _) => {
                let unused = handle.close().await;
                unused.iter().map(Range::count).sum()
            }
        }
    }
}
