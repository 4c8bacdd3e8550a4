//! Reads the position of a sequence: every granted id is at or below it, and every later id is
//! above it. Without a cache, that is the mark.

use futures::FutureExt as _;
use futures::future::{OptionFuture, try_join};
use highwater_common::sequence::{SequenceName, Settings};

use super::{Permission, RequestContext, Service, ServiceError};
use crate::batcher::SubmitError;
use crate::consensus::PositionError;

/// A sequence's settings and position.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Positioned {
    pub(crate) settings: Settings,
    /// `None` if the sequence has no mark.
    pub(crate) position: Option<u64>,
}

impl Service {
    /// Performs a linearizable read of each sequence's position, with one query of the leader.
    /// Returns `None` for a name that was never created, or is purged. Requires the `read` scope or
    /// a lease scope for each sequence.
    pub(crate) async fn positions(
        &self,
        context: RequestContext<'_>,
        names: &[SequenceName],
    ) -> Result<Vec<Option<Positioned>>, ServiceError> {
        for name in names {
            context
                .caller
                .check_sequence(Permission::ReadSequence, name)?;
        }
        let query = || self.consensus.cached.positions(names, context.deadline);
        // If this node already knows of a cache, the query shares the read's leadership check.
        let knows_cache = names
            .iter()
            .any(|name| self.consensus.tables().is_cached(name));
        let early_query = OptionFuture::from(knows_cache.then(query)).map(Ok);
        // The table is dropped before the query ends, so that the state machine copies no pages.
        let read = async {
            let table = self.read_latest(context).await?;
            Ok::<_, ServiceError>(Vec::from_iter(names.iter().map(|name| table.get(name))))
        };
        let (sequences, mut reply) = try_join(read, early_query).await?;

        let mut results = Vec::with_capacity(names.len());
        for (index, found) in sequences.into_iter().enumerate() {
            let Some(found) = found else {
                results.push(None);
                continue;
            };
            // Only a window holds ids below the mark.
            let may_have_window = found.is_cached() && found.high.is_some();
            if may_have_window && reply.is_none() {
                reply = Some(query().await);
            }
            let position = match reply.as_ref().filter(|_| may_have_window) {
                None => found.high,
                Some(Ok(positions)) => positions.get(index).copied().flatten(),
                Some(Err(PositionError::DiskFull)) => return Err(SubmitError::DiskFull.into()),
                Some(Err(PositionError::Read(error))) => return Err(error.clone().into()),
            };
            let settings = found.settings;
            results.push(Some(Positioned { settings, position }));
        }
        Ok(results)
    }
}
