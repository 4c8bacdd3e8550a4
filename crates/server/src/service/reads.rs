//! Reads of the local table, by default after a leadership check (linearizable reads, I6).

use std::cmp::Reverse;
use std::sync::Arc;

use highwater_common::sequence::{SequenceName, Settings};
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use super::headroom::{Headroom, is_estimate_pending};
use super::{Permission, RequestContext, Service, ServiceError, bulk};
use crate::batcher::SubmitError;
use crate::consensus::ReadError;
use crate::store::Rates;
use crate::table::{Sequence, Table};

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum Consistency {
    /// The read reflects every request that completed before it was sent (linearizable reads, I6).
    #[default]
    Linearizable,
    /// The read reflects the entries that this node has applied so far.
    Local,
}

impl TryFrom<String> for Consistency {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match &*text {
            "linearizable" => Ok(Self::Linearizable),
            "local" => Ok(Self::Local),
            _ => Err(format!("expected linearizable or local, got {text:?}")),
        }
    }
}

/// A sequence and how close it is to exhaustion.
#[derive(Debug)]
pub(crate) struct SequenceStatus {
    pub(crate) name: SequenceName,
    pub(crate) sequence: Sequence,
    pub(crate) headroom: Headroom,
}

impl SequenceStatus {
    pub(crate) fn new(
        name: SequenceName,
        sequence: Sequence,
        rates: Option<&Rates>,
        now_ms: u64,
    ) -> Self {
        let headroom = Headroom::of(&name, &sequence, rates, now_ms);
        Self {
            name,
            sequence,
            headroom,
        }
    }
}

/// The sequences that a list request selects.
#[derive(Debug)]
pub(crate) struct ListQuery {
    pub(crate) prefix: Option<SequenceName>,
    /// The last name of the previous page.
    pub(crate) after: Option<SequenceName>,
    /// The page size.
    pub(crate) limit: usize,
    /// Whether to list only sequences that are near exhaustion.
    pub(crate) near_end: bool,
}

/// One page of sequences.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) sequences: Vec<SequenceStatus>,
    /// The `after` of the next page, if there is one.
    pub(crate) next: Option<SequenceName>,
    /// Whether the page was chosen from counters whose time left the node cannot estimate yet.
    pub(crate) estimates_pending: bool,
}

impl Service {
    /// Returns the status of a sequence that a change has returned. It has no usage rate.
    pub(crate) fn status_of(&self, name: SequenceName, sequence: Sequence) -> SequenceStatus {
        SequenceStatus::new(name, sequence, None, self.consensus.clock.estimate())
    }

    /// Returns one sequence. Requires the `read` scope or a lease scope for the sequence.
    pub(crate) async fn get(
        &self,
        context: RequestContext<'_>,
        name: SequenceName,
        consistency: Consistency,
    ) -> Result<SequenceStatus, ServiceError> {
        context
            .caller
            .check_sequence(Permission::ReadSequence, &name)?;
        let table = self.read(context, consistency).await?;
        let found = table.get(&name);
        let found = found.ok_or_else(|| ServiceError::Refused(table.absence(&name)))?;
        let rates = self.headroom_monitor.rates();
        Ok(SequenceStatus::new(
            name,
            found,
            rates.as_ref(),
            self.consensus.clock.estimate(),
        ))
    }

    /// Returns a page of sequences in name order. Requires the `read` scope.
    pub(crate) async fn list(
        &self,
        context: RequestContext<'_>,
        query: ListQuery,
        consistency: Consistency,
    ) -> Result<Page, ServiceError> {
        context.caller.check(Permission::Read)?;
        let items = self
            .read(context, consistency)
            .await?
            .len()
            .min(query.limit);
        let monitor = self.headroom_monitor.clone();
        let clock = Arc::clone(&self.consensus.clock);
        if !query.near_end {
            let turn = timeout_at(context.deadline, bulk::turn(items)).await;
            turn.map_err(|_elapsed| ReadError::Overloaded)?;
            let table = self.consensus.tables().table();
            return Ok(page(
                &table,
                &query,
                monitor.rates().as_ref(),
                clock.estimate(),
            ));
        }
        // The filter may scan a million sequences without a match.
        self.scan(context.deadline, move |table| {
            page(table, &query, monitor.rates().as_ref(), clock.estimate())
        })
        .await
    }

    /// Returns up to `limit` active sequences with the prefix, closest to exhaustion first. Requires
    /// the `read` scope.
    pub(crate) async fn closest_to_exhaustion(
        &self,
        context: RequestContext<'_>,
        prefix: Option<SequenceName>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<Page, ServiceError> {
        context.caller.check(Permission::Read)?;
        self.read(context, consistency).await?;
        let names = self.ranked_names(prefix, context.deadline).await?;
        let turn = timeout_at(context.deadline, bulk::turn(names.len())).await;
        turn.map_err(|_elapsed| ReadError::Overloaded)?;
        let table = self.consensus.tables().table();
        let rates = self.headroom_monitor.rates();
        let now_ms = self.consensus.clock.estimate();
        let statuses = names.iter().filter_map(|name| {
            let found = table.get(name).filter(|found| !found.retired)?;
            Some(SequenceStatus::new(
                name.clone(),
                found,
                rates.as_ref(),
                now_ms,
            ))
        });
        let mut statuses = Vec::from_iter(statuses);
        statuses
            .sort_by_cached_key(|it| (Reverse(it.headroom.outlook().urgency()), it.name.clone()));
        let estimates_pending = statuses
            .iter()
            .any(|it| is_estimate_pending(&it.sequence, rates.as_ref()));
        statuses.truncate(limit);
        Ok(Page {
            sequences: statuses,
            next: None,
            estimates_pending,
        })
    }

    /// Returns the names in the cached ranking for the prefix, or else in a new one.
    async fn ranked_names(
        &self,
        prefix: Option<SequenceName>,
        deadline: Instant,
    ) -> Result<Arc<[SequenceName]>, ServiceError> {
        let requested = Instant::now();
        if let Some(names) = self.rankings.cached(prefix.as_ref(), requested) {
            return Ok(names);
        }
        let rankings = self.rankings.clone();
        let monitor = self.headroom_monitor.clone();
        let clock = Arc::clone(&self.consensus.clock);
        self.scan(deadline, move |table| {
            let prefix = prefix.as_ref();
            // A request that was ahead in the queue may have made the same scan.
            rankings.cached(prefix, requested).unwrap_or_else(|| {
                rankings.scan(table, prefix, monitor.rates().as_ref(), clock.estimate())
            })
        })
        .await
    }

    /// Returns the settings of up to `limit` active sequences that the caller may read.
    pub(crate) async fn readable(
        &self,
        context: RequestContext<'_>,
        limit: usize,
    ) -> Result<Vec<(SequenceName, Settings)>, ServiceError> {
        self.read_latest(context).await?;
        let caller = context.caller.clone();
        let scan = self.scan(context.deadline, move |table| {
            let readable = table.iter().filter(|(name, found)| {
                !found.retired
                    && caller
                        .check_sequence(Permission::ReadSequence, name)
                        .is_ok()
            });
            let readable = readable.map(|(name, found)| (name.clone(), found.settings));
            readable.take(limit).collect()
        });
        scan.await
    }

    /// Returns the table at the requested consistency, unless the caller's token is revoked in it.
    async fn read(
        &self,
        context: RequestContext<'_>,
        consistency: Consistency,
    ) -> Result<Table, ServiceError> {
        match consistency {
            Consistency::Linearizable => self.consensus.reads.linearize(context.deadline).await?,
            Consistency::Local => {}
        }
        self.recheck_token(context.caller)?;
        Ok(self.consensus.tables().table())
    }

    /// Performs a linearizable read.
    pub(super) async fn read_latest(
        &self,
        context: RequestContext<'_>,
    ) -> Result<Table, ServiceError> {
        self.read(context, Consistency::Linearizable).await
    }

    /// Performs a linearizable read ahead of a write. Drop the table before the next wait, because
    /// the state machine copies every page that it changes while a clone exists.
    pub(super) async fn table_for_write(&self, deadline: Instant) -> Result<Table, ServiceError> {
        let read = self.consensus.reads.linearize(deadline).await;
        read.map_err(|error| unsent_after(&error))?;
        Ok(self.consensus.tables().table())
    }
}

/// Returns the error of a write that was not sent because the read before it failed.
pub(super) fn unsent_after(error: &ReadError) -> SubmitError {
    match error {
        ReadError::Overloaded => SubmitError::ExpiredInQueue,
        ReadError::LeaderUnreachable => SubmitError::LeaderUnreachable,
        ReadError::DiskStuck => SubmitError::DiskStuck,
        ReadError::NoLeader | ReadError::Stopped => SubmitError::NoLeader,
    }
}

fn page(table: &Table, query: &ListQuery, rates: Option<&Rates>, now_ms: u64) -> Page {
    let mut estimates_pending = false;
    let rest = table
        .page(query.prefix.as_ref(), query.after.as_ref())
        .inspect(|(_, found)| estimates_pending |= is_estimate_pending(found, rates));
    let mut in_order = rates.map(Rates::in_order);
    let matches_filter = |(name, found): &(&SequenceName, Sequence)| {
        let mut rise = || in_order.as_mut().and_then(|rate| rate(name, found));
        !query.near_end
            || !found.retired && Headroom::with_rate(found, rise(), now_ms).is_near_exhaustion()
    };
    let mut rest = rest.filter(matches_filter).peekable();
    let page = rest.by_ref().take(query.limit);
    let page = page.map(|(name, found)| SequenceStatus::new(name.clone(), found, rates, now_ms));
    let sequences: Vec<SequenceStatus> = page.collect();
    let last = sequences.last().map(|last| last.name.clone());
    let next = last.filter(|_| rest.peek().is_some());
    Page {
        sequences,
        next,
        estimates_pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistency_is_linearizable_or_local() {
        let parse = |text: &str| Consistency::try_from(text.to_owned());

        assert_eq!(parse("local"), Ok(Consistency::Local));
        assert_eq!(parse("linearizable"), Ok(Consistency::Linearizable));
        assert_eq!(
            parse("Local").unwrap_err(),
            "expected linearizable or local, got \"Local\""
        );
    }
}
