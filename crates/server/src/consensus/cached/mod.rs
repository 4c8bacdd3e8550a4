//! Cached sequences: the leader reserves windows of values in the log and grants from them in
//! memory.
//!
//! Leases arrive from `batcher::cached`, either locally or from a follower as `Call::LeaseCached`.
//! The leader takes their values from a window, and its leadership is confirmed before the client
//! gets a response: by a round of `read::leader_check`, or by the leader and the forwarding
//! follower if those two form a quorum. Such a lease writes nothing to disk. Only reservations go
//! through the proposer and the log. Values taken for a command (a keyed or multi-sequence lease)
//! are returned unconfirmed, because the log checks them when it applies the command.
//!
//! [`WindowCache`] owns the windows. `windows` and `sequence_windows` keep track of their values,
//! and `reserve` proposes new windows. The proposer pauses them while it commits an entry that
//! could close them. `position` finds how far a sequence has granted within its windows, and
//! `deposed` whether the windows of an earlier leader still matter for that.
//!
//! Invariants:
//!
//! - A value that was taken is never taken again, even if no client receives it (uniqueness, I1).
//! - A window belongs to the leadership that reserved it. Its values go into a response only if a
//!   quorum confirms that same leadership after they were taken (ordering, I2; no grant without a
//!   quorum, I11).
//!
//! The full argument is in `docs/internals/cached-sequences.md`.

mod deposed;
mod position;
mod reserve;
mod sequence_windows;
mod windows;

use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::position::PositionError;
use self::sequence_windows::{ReservationResult, has_injected_bug};
use self::windows::{TakeResult, Windows};
use super::handle::RaftHandle;
use super::peer::messages::{CachedLease, CachedReplies, CachedReply, ValueUse};
use super::read::Reads;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Batch, BatchOutcome, Refusal};
use crate::telemetry::metrics::Loss;
use crate::types::{Leadership, NodeId};

/// Maximum number of windows that may open for a command without serving it. Each of them can
/// discard the previous one. The leader then reports the window as closed.
/// Not reached: no test targets it.
const COMMAND_WINDOWS_MAX: usize = 4;

/// The component that grants cached leases from the leader's windows.
#[derive(Debug)]
pub(crate) struct WindowCache {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    windows: Mutex<Windows>,
    /// Wakes the task that reserves windows.
    requested: Notify,
    /// The latest leadership of this node that every member is known to follow.
    known_to_all: Mutex<Option<Leadership>>,
}

impl WindowCache {
    pub(super) fn new(handle: Arc<RaftHandle>, reads: Arc<Reads>) -> Self {
        let windows = Windows::new(handle.metrics().windows.clone());
        Self {
            handle,
            reads,
            windows: Mutex::new(windows),
            requested: Notify::new(),
            known_to_all: Mutex::default(),
        }
    }

    fn windows(&self) -> MutexGuard<'_, Windows> {
        // Only a failed assertion panics while holding this lock, and the process then exits.
        self.windows.lock().ignore_poison()
    }

    /// Serves cached leases if this node is the leader. A lease that no window can serve waits for
    /// a reservation until the deadline.
    pub(crate) async fn lease_cached(
        &self,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> Vec<CachedReply> {
        let (mut replies, unconfirmed) = self.take_all(leases, deadline).await;
        if let Some(owner) = unconfirmed {
            self.confirm_or_discard(owner, leases, &mut replies, deadline)
                .await;
        }
        replies
    }

    /// Serves cached leases that node `other` forwarded.
    ///
    /// If the two nodes form a quorum, no confirmation round is needed. This node checks its own
    /// leadership after taking the values, and `other` completes the check in
    /// [`WindowCache::confirm_cached_replies`].
    pub(super) async fn lease_cached_for_peer(
        &self,
        other: NodeId,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> CachedReplies {
        let (mut per_lease, unconfirmed) = self.take_all(leases, deadline).await;
        let mut leadership_to_confirm = None;
        if let Some(owner) = unconfirmed {
            if self.reads.leads_in_quorum_with(other, owner).await {
                leadership_to_confirm = Some(owner.into());
            } else {
                self.confirm_or_discard(owner, leases, &mut per_lease, deadline)
                    .await;
            }
        }
        CachedReplies {
            per_lease,
            leadership_to_confirm,
        }
    }

    /// Completes the leadership check on the node that forwarded the leases. Discards the values if
    /// this node has seen a leadership later than their owner, or if Raft has stopped.
    pub(crate) async fn confirm_cached_replies(&self, replies: CachedReplies) -> Vec<CachedReply> {
        let mut per_lease = replies.per_lease;
        if let Some(owner) = replies.leadership_to_confirm
            && !self.reads.has_seen_no_later_leadership(owner.into()).await
        {
            self.discard(&mut per_lease);
        }
        per_lease
    }

    /// Confirms that this node still holds the leadership `owner`, and discards the values in
    /// `replies` if that fails.
    async fn confirm_or_discard(
        &self,
        owner: Leadership,
        leases: &[CachedLease],
        replies: &mut [CachedReply],
        deadline: Instant,
    ) {
        if self.confirm_leadership(owner, deadline).await {
            return;
        }
        tracing::debug!(
            ?leases,
            "leadership not confirmed; discarding ids taken from the window"
        );
        #[cfg(test)]
        if Bug::UnconfirmedValuesReused.is_injected() {
            self.windows().reissue(leases, replies);
        }
        self.discard(replies);
    }

    /// Replaces every grant with `Unconfirmed` and counts its values as lost.
    fn discard(&self, replies: &mut [CachedReply]) {
        for reply in replies {
            if let CachedReply::Granted(grant, _) = reply {
                let values = grant.range.count();
                self.handle
                    .metrics()
                    .windows
                    .lost(Loss::LeaderCheckFailed, values);
                *reply = CachedReply::Unconfirmed;
            }
        }
    }

    /// Pauses the windows that these batches could close. Call it before proposing the batches. If
    /// it returns true, call [`WindowCache::resume`] before proposing the next entry.
    pub(crate) fn pause<'a>(&self, batches: impl Iterator<Item = &'a Batch>) -> bool {
        self.windows()
            .pause(batches.flat_map(|batch| &batch.commands))
    }

    /// Closes the paused windows that these batches have made unusable, and resumes the others. The
    /// caller must pass every batch that may have been applied, with its outcome if that is known.
    pub(crate) fn resume<'a>(
        &self,
        batches: impl Iterator<Item = (&'a Batch, Option<&'a BatchOutcome>)>,
    ) {
        let mut windows = self.windows();
        let tables = self.handle.tables();
        for (batch, outcome) in batches {
            let answered = match outcome {
                // A stale batch changed nothing.
                Some(BatchOutcome::Stale) => continue,
                Some(BatchOutcome::Applied(answered)) => Some(answered),
                None => None,
            };
            for (position, command) in batch.commands.iter().enumerate() {
                let applied = answered.and_then(|answered| {
                    let outcome = answered.outcomes.get(position)?;
                    Some((answered.entry.index, outcome))
                });
                tables.with_table(|table| windows.apply_outcome(command, applied, table));
            }
        }
        windows.resume();
    }

    /// Closes the windows of a leadership that has ended. Without this call they would stay open,
    /// and their loss uncounted, until this node leads again.
    pub(crate) fn close_stale_windows(&self) {
        let mut windows = self.windows();
        // Read the leadership while holding the lock, so that the windows cannot belong to a later
        // leadership than the one read.
        windows.close_stale(self.handle.leadership());
    }

    /// Takes values for the leases from this node's windows. Also returns the owning leadership if
    /// it must be confirmed before the response.
    async fn take_all(
        &self,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> (Vec<CachedReply>, Option<Leadership>) {
        let not_taken = || (vec![CachedReply::NotTaken; leases.len()], None);
        let Some(owner) = self.handle.leadership() else {
            return not_taken();
        };
        if !self.can_confirm_leadership() {
            return not_taken();
        }
        let attempts: Vec<TakeResult> = {
            let mut windows = self.windows();
            let take = |lease| self.take(&mut windows, owner, lease);
            leases.iter().map(take).collect()
        };
        let attempts = leases.iter().zip(attempts);
        let completions = attempts.map(async |(lease, attempt)| {
            self.complete_lease(owner, lease, attempt, deadline).await
        });
        let replies = join_all(completions).await;
        debug_assert_eq!(replies.len(), leases.len(), "each lease needs a reply");
        let needs_confirmation = leases.iter().zip(&replies).any(|(lease, reply)| {
            lease.value_use == ValueUse::Response && matches!(reply, CachedReply::Granted(..))
        });
        (replies, needs_confirmation.then_some(owner))
    }

    fn take(&self, windows: &mut Windows, owner: Leadership, lease: &CachedLease) -> TakeResult {
        // If a window is open, this table has every revocation that was acknowledged before the
        // lease arrived, or this node is no longer the leader: the window's entry follows the
        // entries of all earlier leaderships.
        let is_revoked = |token| !self.handle.tables().accepts_token(token);
        if lease.token.is_some_and(is_revoked) {
            return TakeResult::Refused(Refusal::Revoked);
        }
        let reservable = || {
            self.handle
                .tables()
                .with_table(|table| table.reservable(&lease.part))
        };
        let attempt = windows.take(owner, &lease.part, lease.value_use, reservable);
        if windows.has_requests() {
            self.requested.notify_one();
        }
        attempt
    }

    /// Returns whether the lease's sequence has at least `values` values left above its high-water
    /// mark.
    fn has_values_left(&self, lease: &CachedLease, values: u64) -> bool {
        let found = self
            .handle
            .tables()
            .with_table(|table| table.get(&lease.part.sequence));
        found.is_some_and(|found| u128::from(values) <= found.settings.remaining_above(found.high))
    }

    /// Drives one lease to its final reply, waiting for reservations and retrying until the
    /// deadline.
    async fn complete_lease(
        &self,
        owner: Leadership,
        lease: &CachedLease,
        mut attempt: TakeResult,
        deadline: Instant,
    ) -> CachedReply {
        let mut is_fresh = false;
        let mut opened = 0;
        let is_command = lease.value_use == ValueUse::Command;
        loop {
            match attempt {
                TakeResult::Granted(grant, entry) => return CachedReply::Granted(grant, entry),
                TakeResult::NotCached => return CachedReply::NotCached,
                TakeResult::NotOwner => return CachedReply::NotTaken,
                TakeResult::Refused(refusal) if is_fresh => return CachedReply::Refused(refusal),
                // Only a table that has all committed entries may reject a lease.
                TakeResult::Refused(_) => match Box::pin(self.reads.linearize(deadline)).await {
                    Ok(()) => is_fresh = true,
                    Err(_) => return CachedReply::NotTaken,
                },
                TakeResult::Wait(_) if is_command && opened == COMMAND_WINDOWS_MAX => {
                    return CachedReply::Refused(Refusal::WindowClosed);
                }
                TakeResult::Wait(mut result) => {
                    match timeout_at(deadline, wait_for_result(&mut result)).await {
                        // The rejection may be older than the lease, so it needs the same check.
                        Ok(ReservationResult::Refused(count, refusal))
                            if count == lease.part.count =>
                        {
                            attempt = TakeResult::Refused(refusal);
                            continue;
                        }
                        Ok(ReservationResult::DiskFull) => return CachedReply::DiskFull,
                        // The next reservation would overtake the command, so grant through the log
                        // instead. That closes this window, which is smaller than the demand.
                        Ok(ReservationResult::Contended(demand))
                            if is_command && self.has_values_left(lease, demand) =>
                        {
                            return CachedReply::NotCached;
                        }
                        Ok(ReservationResult::Opened | ReservationResult::Contended(_)) => {
                            opened += 1;
                        }
                        Ok(
                            ReservationResult::Pending
                            | ReservationResult::Refused(..)
                            | ReservationResult::Resumed,
                        ) => {}
                        Err(_elapsed) => return CachedReply::NotTaken,
                    }
                }
            }
            if self.handle.leadership() != Some(owner) {
                return CachedReply::NotTaken;
            }
            attempt = self.take(&mut self.windows(), owner, lease);
        }
    }

    /// Returns whether a quorum has responded recently. If not, confirmation would likely fail and
    /// any values taken would be lost.
    fn can_confirm_leadership(&self) -> bool {
        self.reads
            .leader_check()
            .succeeded_within(self.handle.timing().election_max())
            || self.handle.has_leader_contact()
    }

    /// Returns whether a round that starts after this call confirms that this node holds exactly
    /// the leadership `owner`.
    async fn confirm_leadership(&self, owner: Leadership, deadline: Instant) -> bool {
        let confirmed = self.reads.leader_check().confirm(deadline).await;
        let confirmed_leadership = confirmed.map(|confirmed| confirmed.leadership);
        // The round read this node's vote after `owner` was read, and a vote never decreases.
        debug_assert!(
            confirmed_leadership.is_none_or(|confirmed| owner <= confirmed) || has_injected_bug(),
            "I2: a round confirmed a leadership before {owner}, so it began too early"
        );
        #[cfg(test)]
        if Bug::WindowsKept.is_injected() {
            return confirmed_leadership.is_some();
        }
        // Compare the whole leadership. Between two leaderships of this node another node may have
        // led, even in the same term.
        confirmed_leadership == Some(owner)
    }
}

/// Waits for a reservation's result. Returns `Pending` if the sender was dropped, which means that
/// the caller should retry.
async fn wait_for_result(result: &mut watch::Receiver<ReservationResult>) -> ReservationResult {
    match result.changed().await {
        Ok(()) => result.borrow().clone(),
        Err(_gone) => ReservationResult::Pending,
    }
}
