//! Where a client of the load has its values from: a lease each time, or the worker library's memory.

use std::num::NonZeroU64;

use super::verifier::{OrderFloor, Verifier};
use crate::client::{Client, ClientError, NextError, OpenError, Sequence};
use crate::sequence::{Range, RangeCount, SequenceName};

/// One client.
#[derive(Debug)]
pub(crate) enum Source {
    /// It asks the cluster for so many values each time.
    Leases(Client, SequenceName, RangeCount),
    /// It has a handle, and is given one value each time, which are so far apart.
    Buffer(Sequence, NonZeroU64),
}

impl Source {
    /// Out of the client's memory.
    ///
    /// # Errors
    /// [`OpenError`] where the machine gives no thread to fetch on.
    pub(crate) fn buffered(
        client: &Client,
        sequence: &SequenceName,
        increment: NonZeroU64,
    ) -> Result<Self, OpenError> {
        let handle = client.sequence(sequence.as_str())?;
        Ok(Self::Buffer(handle, increment))
    }

    /// What is known before the next values are asked for: of a handle, only what itself gave, because other clients may have
    /// later ranges in their memory.
    pub(super) fn order_floor(&self, last: Option<u64>, verifier: &Verifier) -> OrderFloor {
        match self {
            Self::Leases(..) => verifier.order_floor(),
            Self::Buffer(..) => OrderFloor::new(last),
        }
    }

    /// The next values. None where there will be no more.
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

    /// Ends it. How many values it had in memory: nobody gets them.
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
