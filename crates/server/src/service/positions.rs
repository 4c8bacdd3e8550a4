//! Reads the position of a sequence: every granted id is at or below it, and every later id is
//! above it. Without a cache, that is the mark.

use futures::FutureExt as _;
use futures::future::{OptionFuture, try_join};
use highwater_common::sequence::{RangeCount, SequenceName, Settings};
use tokio::time::Instant;

use super::error::unexpected_outcome;
use super::{Permission, RequestContext, Service, ServiceError};
use crate::batcher::SubmitError;
use crate::consensus::{PositionError, ReadError};
use crate::table::{GrantPart, Outcome};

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
        let (table, mut reply) = try_join(self.read_latest(context), early_query).await?;

        let mut results = Vec::with_capacity(names.len());
        for (index, name) in names.iter().enumerate() {
            let Some(found) = table.get(name) else {
                results.push(None);
                continue;
            };
            // Only a window holds ids below the mark.
            let may_have_window = found.is_cached() && found.high.is_some();
            if may_have_window && reply.is_none() {
                reply = Some(query().await);
            }
            let may_lease = || {
                context
                    .caller
                    .check_sequence(Permission::Lease, name)
                    .is_ok()
            };
            let position = match reply.as_ref().filter(|_| may_have_window) {
                None => found.high,
                Some(Ok(positions)) => positions.get(index).copied().flatten(),
                // A token that only reads must not use up ids, so it gets the mark, as at that
                // leader.
                Some(Err(PositionError::OlderLeader)) if !may_lease() => found.high,
                Some(Err(PositionError::OlderLeader)) => {
                    self.skip_one_id(name.clone(), context.deadline).await?
                }
                Some(Err(PositionError::DiskFull)) => return Err(SubmitError::DiskFull.into()),
                Some(Err(PositionError::Read(error))) => return Err(error.clone().into()),
            };
            let settings = found.settings;
            results.push(Some(Positioned { settings, position }));
        }
        Ok(results)
    }

    /// Finds the position under a leader that cannot report it. Leases are ordered (I2), so the id
    /// of a lease is a position. It is granted to no client, and becomes a gap.
    async fn skip_one_id(
        &self,
        sequence: SequenceName,
        deadline: Instant,
    ) -> Result<Option<u64>, ServiceError> {
        let part = GrantPart {
            sequence: sequence.clone(),
            count: RangeCount::ONE,
        };
        let leased = self.cached.lease(part, None, deadline).await;
        // The caller has only read, so its error has no unknown outcome.
        let leased = leased.map_err(|error| match error {
            SubmitError::DiskFull | SubmitError::DiskStuck | SubmitError::LeaderUnreachable => {
                ServiceError::from(error)
            }
            _ => ReadError::NoLeader.into(),
        })?;
        match leased.map(|committed| committed.outcome) {
            Some(Outcome::Granted(grant)) => Ok(Some(grant.range.last())),
            // The sequence is exhausted, retired or no longer cached, so no window has free ids.
            Some(Outcome::Refused(_)) | None => {
                let table = self.table_for_write(deadline).await?;
                Ok(table.get(&sequence).and_then(|found| found.high))
            }
            Some(_) => Err(unexpected_outcome()),
        }
    }
}
