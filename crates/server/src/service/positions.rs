//! Reads the position of a sequence: every granted id is at or below it, and every later id is
//! above it. Without a cache, that is the mark.

use futures::FutureExt as _;
use futures::future::{OptionFuture, try_join};
use highwater_common::sequence::{RangeCount, SequenceName, Settings};
use tokio::time::Instant;

use super::error::unexpected_outcome;
use super::{Consistency, Permission, RequestContext, Service, ServiceError};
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
    /// Performs a linearizable read of a sequence's position. Requires the `read` scope or a lease
    /// scope for the sequence.
    pub(crate) async fn position(
        &self,
        context: RequestContext<'_>,
        name: SequenceName,
    ) -> Result<Positioned, ServiceError> {
        context
            .caller
            .check_sequence(Permission::ReadSequence, &name)?;
        let names = [name.clone()];
        let query = || self.consensus.cached.positions(&names, context.deadline);
        // If this node already knows of the cache, the query shares the read's leadership check.
        let early_query = self.consensus.tables().is_cached(&name).then(query);
        let read = self.get(context, name.clone(), Consistency::Linearizable);
        let early_query = OptionFuture::from(early_query).map(Ok);
        let (read, early_reply) = try_join(read, early_query).await?;
        let found = read.sequence;
        let settings = found.settings;
        // No window holds ids below this mark.
        if !found.is_cached() || found.high.is_none() {
            let position = found.high;
            return Ok(Positioned { settings, position });
        }
        let reply = match early_reply {
            Some(reply) => reply,
            None => query().await,
        };
        let may_lease = context
            .caller
            .check_sequence(Permission::Lease, &name)
            .is_ok();
        let position = match reply {
            Ok(mut positions) => positions.pop().flatten(),
            // A token that only reads must not use up ids, so it gets the mark, as at that leader.
            Err(PositionError::OlderLeader) if !may_lease => found.high,
            Err(PositionError::OlderLeader) => self.skip_one_id(name, context.deadline).await?,
            Err(PositionError::DiskFull) => return Err(SubmitError::DiskFull.into()),
            Err(PositionError::Read(error)) => return Err(error.into()),
        };
        Ok(Positioned { settings, position })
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
            SubmitError::DiskFull | SubmitError::DiskStuck => ServiceError::from(error),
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
