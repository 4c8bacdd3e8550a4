//! Cached sequences, at the leader: it reserves windows in the log, grants out of them from memory, and before an answer proves
//! that it still leads. What it gives away without an answer is lost, and never given again.
//!
//! That every value is unique, and that values follow the order of requests, is argued in `docs/cached-sequences.md`.

mod line;
mod pause;
mod windows;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::line::ValueUse;

use self::line::{ProposalOutcome, ReservationResult};
use self::windows::{ReservationRequest, TakeResult, Windows};
use super::{Consensus, ForwardReply, ForwardedBatch};
#[cfg(test)]
use crate::planted::Bug;
use crate::sequence::{
    Batch, BatchHash, Command, EntryId, Grant, GrantPart, Refusal, SequenceName, SessionId, TokenId,
};
use crate::server::codec;
use crate::server::formats::LeadershipFormat;
use crate::server::metrics::{Loss, WindowMetrics};
use crate::server::types::{Leadership, NodeId};

/// Reservations of one batch: with the longest names they fit.
const RESERVATIONS_MAX: usize = 256;
/// How many windows may open for a command without serving it. Each of them can discard the one before.
const COMMAND_WINDOWS_MAX: usize = 4;

/// A lease of a cached sequence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedLease {
    /// Which.
    pub(crate) part: GrantPart,
    /// What its values are for.
    pub(crate) value_use: ValueUse,
    /// What was shown for it, where tokens are asked for.
    pub(crate) token: Option<TokenId>,
}

/// What became of the lease of a cached sequence. But for the first, nobody was given anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CachedReply {
    /// These values, of the window that this entry reserved.
    Granted(Grant, EntryId),
    /// The log has to grant it: the sequence is not cached, or its windows are too contended for a command.
    NotCached,
    /// The log refused to reserve as much.
    Refused(Refusal),
    /// This node does not lead, or has reserved no window in time.
    NotTaken,
    /// No window can be reserved: the disk is full.
    DiskFull,
    /// Values were taken, and it was not proved that this node still leads. They are lost.
    Unconfirmed,
}

/// The replies to the leases that came to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedReplies {
    /// One for each.
    pub(crate) per_lease: Vec<CachedReply>,
    /// What was given for an answer counts only if the other node, when it has this, has heard of no later leadership.
    pub(crate) leadership_to_confirm: Option<LeadershipFormat>,
}

/// A leader's windows. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct WindowCache {
    windows: Arc<Mutex<Windows>>,
    requested: Arc<Notify>,
}

impl WindowCache {
    /// No windows yet, counted here.
    pub(super) fn new(metrics: WindowMetrics) -> Self {
        Self {
            windows: Arc::new(Mutex::new(Windows::new(metrics))),
            requested: Arc::default(),
        }
    }

    fn windows(&self) -> MutexGuard<'_, Windows> {
        // Nothing panics while it is held.
        self.windows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn next_requests(&self) -> (Leadership, Vec<ReservationRequest>) {
        loop {
            if let Some(requests) = self.windows().requests(RESERVATIONS_MAX) {
                return requests;
            }
            self.requested.notified().await;
        }
    }
}

impl Consensus {
    /// Whether values of this sequence are leased from a window, as far as this node has applied the log.
    pub(crate) fn is_cached(&self, sequence: &SequenceName) -> bool {
        self.tables.is_cached(sequence)
    }

    /// Whether every value that this node's windows of the sequence can still grant is above `floor`.
    pub(crate) fn windows_are_above(&self, sequence: &SequenceName, floor: u64) -> bool {
        self.cached.windows().is_above(sequence, floor)
    }

    /// Serves leases of cached sequences, if this node leads. Those that nothing is reserved for wait, to the deadline at most.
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

    /// The same for leases that came to another node. Where that one and this are a majority they prove it between them: the other
    /// has the last word, and no round of messages is needed.
    pub(super) async fn lease_cached_for_peer(
        &self,
        other: NodeId,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> CachedReplies {
        let (mut per_lease, unconfirmed) = self.take_all(leases, deadline).await;
        let mut leadership_to_confirm = None;
        if let Some(owner) = unconfirmed {
            if self.leads_in_quorum_with(other, owner).await {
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

    /// What the leader's replies come to at this node, which the leases came to.
    pub(crate) async fn confirm_cached_replies(&self, replies: CachedReplies) -> Vec<CachedReply> {
        let mut per_lease = replies.per_lease;
        if let Some(owner) = replies.leadership_to_confirm
            && !self.has_seen_no_later_leadership(owner.into()).await
        {
            self.discard(&mut per_lease);
        }
        per_lease
    }

    /// Leaves the replies as they are if this node still leads, else what was taken is lost.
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
            "leadership was not proved, and the values taken are lost"
        );
        #[cfg(test)]
        if Bug::UnprovedGivenAgain.is_injected() {
            self.cached.windows().reissue(leases, replies);
        }
        self.discard(replies);
    }

    /// Gives nobody what was taken.
    fn discard(&self, replies: &mut [CachedReply]) {
        for reply in replies {
            if let CachedReply::Granted(grant, _) = reply {
                let values = grant.range.count();
                self.metrics.windows.lost(Loss::Unproved, values);
                *reply = CachedReply::Unconfirmed;
            }
        }
    }

    /// Ends the windows of a leadership that is over. Until this node leads again nothing else does, and how much is lost is not told.
    pub(crate) fn close_stale_windows(&self) {
        let mut windows = self.cached.windows();
        // Asked under the lock: what is here then is of no later leadership than what is known now.
        windows.close_stale(self.leadership());
    }

    /// Takes what is leased out of this node's windows, and names their owner where it must prove itself before an answer.
    async fn take_all(
        &self,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> (Vec<CachedReply>, Option<Leadership>) {
        let Some(owner) = self.leadership().filter(|_| self.can_confirm_leadership()) else {
            return (vec![CachedReply::NotTaken; leases.len()], None);
        };
        let attempts: Vec<TakeResult> = {
            let mut windows = self.cached.windows();
            let take = |lease| self.take(&mut windows, owner, lease);
            leases.iter().map(take).collect()
        };
        let attempts = leases.iter().zip(attempts);
        let completions = attempts.map(async |(lease, attempt)| {
            self.complete_lease(owner, lease, attempt, deadline).await
        });
        let replies = join_all(completions).await;
        let needs_confirmation = leases.iter().zip(&replies).any(|(lease, reply)| {
            lease.value_use == ValueUse::Response && matches!(reply, CachedReply::Granted(..))
        });
        (replies, needs_confirmation.then_some(owner))
    }

    fn take(&self, windows: &mut Windows, owner: Leadership, lease: &CachedLease) -> TakeResult {
        // If a window is open, this table has every revocation that was acknowledged before the lease arrived, or this node is
        // no longer the leader: the window's entry follows the entries of all earlier leaderships.
        let is_revoked = |token| !self.tables.accepts_token(token);
        if lease.token.is_some_and(is_revoked) {
            return TakeResult::Refused(Refusal::Revoked);
        }
        let reservable = || {
            self.tables
                .with_table(|table| table.reservable(&lease.part))
        };
        let attempt = windows.take(owner, &lease.part, lease.value_use, reservable);
        if windows.has_requests() {
            self.cached.requested.notify_one();
        }
        attempt
    }

    /// Whether the sequence of this lease has this many values above its mark.
    fn has_values_left(&self, lease: &CachedLease, values: u64) -> bool {
        let found = self
            .tables
            .with_table(|table| table.get(&lease.part.sequence));
        found.is_some_and(|found| u128::from(values) <= found.settings.remaining_above(found.high))
    }

    /// What came of it in the end.
    async fn complete_lease(
        &self,
        owner: Leadership,
        lease: &CachedLease,
        mut attempt: TakeResult,
        deadline: Instant,
    ) -> CachedReply {
        let (mut is_fresh, mut opened) = (false, 0);
        let is_command = lease.value_use == ValueUse::Command;
        loop {
            match attempt {
                TakeResult::Granted(grant, entry) => return CachedReply::Granted(grant, entry),
                TakeResult::NotCached => return CachedReply::NotCached,
                TakeResult::NotOwner => return CachedReply::NotTaken,
                TakeResult::Refused(refusal) if is_fresh => return CachedReply::Refused(refusal),
                // Only a table that has all committed entries may reject a lease.
                TakeResult::Refused(_) => match Box::pin(self.linearize(deadline)).await {
                    Ok(()) => is_fresh = true,
                    Err(_) => return CachedReply::NotTaken,
                },
                TakeResult::Wait(_) if is_command && opened == COMMAND_WINDOWS_MAX => {
                    return CachedReply::Refused(Refusal::WindowClosed);
                }
                TakeResult::Wait(mut result) => {
                    match timeout_at(deadline, wait_for_result(&mut result)).await {
                        Ok(ReservationResult::Refused(count, refusal))
                            if count == lease.part.count =>
                        {
                            return CachedReply::Refused(refusal);
                        }
                        Ok(ReservationResult::DiskFull) => return CachedReply::DiskFull,
                        // The next reservation would overtake the command. The window that it ends instead is smaller than the demand.
                        Ok(ReservationResult::Contended(demand))
                            if is_command && self.has_values_left(lease, demand) =>
                        {
                            return CachedReply::NotCached;
                        }
                        Ok(ReservationResult::Opened | ReservationResult::Contended(_)) => {
                            opened += 1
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
            if self.leadership() != Some(owner) {
                return CachedReply::NotTaken;
            }
            attempt = self.take(&mut self.cached.windows(), owner, lease);
        }
    }

    /// Whether a quorum answered lately: else a proof would come to nothing, and what is taken would be lost.
    fn can_confirm_leadership(&self) -> bool {
        self.leader_check
            .succeeded_within(self.timing().election_max())
            || self.has_leader_contact()
    }

    /// Whether this node still leads by this very leadership, proved after now.
    async fn confirm_leadership(&self, owner: Leadership, deadline: Instant) -> bool {
        let confirmed = self.leader_check.confirm(deadline).await;
        let confirmed_leadership = confirmed.map(|confirmed| confirmed.leadership);
        #[cfg(test)]
        if Bug::WindowsKept.is_injected() {
            return confirmed_leadership.is_some();
        }
        // Whole: between two leaderships of this node another may have led, in the same term too.
        confirmed_leadership == Some(owner)
    }

    /// Has the log reserve what is wished for. One batch is in flight: what is wished meanwhile makes the next.
    pub(crate) async fn reserve_windows(self, proposals: mpsc::Sender<ForwardedBatch>) {
        let mut changes = self.changes();
        loop {
            let (owner, requests) = self.cached.next_requests().await;
            let replies = self.reserve(owner, &requests, &proposals).await;
            if replies.is_none() {
                // Whoever waits asks again at once.
                self.wait_for_change(&mut changes).await;
            }
            let replies = replies.unwrap_or_else(|| vec![ProposalOutcome::Lost; requests.len()]);
            let mut windows = self.cached.windows();
            for (request, reply) in requests.iter().zip(replies) {
                windows.finish_reservation(owner, request, reply);
            }
        }
    }

    /// What the reservations came to, proposed under this leadership; `None` where they were not applied, or nobody knows.
    async fn reserve(
        &self,
        owner: Leadership,
        requests: &[ReservationRequest],
        proposals: &mpsc::Sender<ForwardedBatch>,
    ) -> Option<Vec<ProposalOutcome>> {
        let commands = requests.iter().map(|request| Command::Reserve {
            sequence: request.sequence.clone(),
            count: request.count,
        });
        // Outside any session, because it is sent once: one of which nobody knows costs a window.
        let batch = Batch {
            session: SessionId::NONE,
            number: 0,
            ack: 0,
            hash: BatchHash([0; 16]),
            commands: commands.collect(),
        };
        let (reply, receiver) = oneshot::channel();
        let forwarded = ForwardedBatch {
            batch: codec::encode(&batch).into(),
            deadline: Instant::now() + self.timing().election_max() * 4,
            required: Some(owner),
            traced: Vec::new(),
            reply,
        };
        proposals.send(forwarded).await.ok()?;
        match receiver.await.ok()? {
            ForwardReply::Applied(answered) if answered.outcomes.len() == requests.len() => {
                let outcomes = answered.outcomes.into_iter();
                Some(
                    outcomes
                        .map(|outcome| ProposalOutcome::Applied(answered.entry, outcome))
                        .collect(),
                )
            }
            ForwardReply::DiskFull => Some(vec![ProposalOutcome::DiskFull; requests.len()]),
            _ => None,
        }
    }
}

/// What is said to those who wait, or nothing where it is time to ask again.
async fn wait_for_result(result: &mut watch::Receiver<ReservationResult>) -> ReservationResult {
    match result.changed().await {
        Ok(()) => result.borrow().clone(),
        Err(_gone) => ReservationResult::Pending,
    }
}
