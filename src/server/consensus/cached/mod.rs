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

pub(crate) use self::line::TakenFor;

use self::line::{Reply, Told};
use self::windows::{Taking, Windows, Wish};
use super::{Consensus, ForwardReply, Forwarded};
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
const COMMAND_WINDOWS: usize = 4;

/// A lease of a cached sequence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedLease {
    /// Which.
    pub(crate) part: GrantPart,
    /// What its values are for.
    pub(crate) taken_for: TakenFor,
    /// What was shown for it, where tokens are asked for.
    pub(crate) token: Option<TokenId>,
}

/// What became of the lease of a cached sequence. But for the first, nobody was given anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CachedReply {
    /// These values, of the window that this entry reserved.
    Given(Grant, EntryId),
    /// The log has to grant it: the sequence is not cached, or its windows are too contended for a command.
    NotCached,
    /// The log refused to reserve as much.
    Refused(Refusal),
    /// This node does not lead, or has reserved no window in time.
    NotTaken,
    /// No window can be reserved: the disk is full.
    DiskFull,
    /// Values were taken, and it was not proved that this node still leads. They are lost.
    Unproved,
}

/// The replies to the leases that came to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedReplies {
    /// One for each.
    pub(crate) each: Vec<CachedReply>,
    /// What was given for an answer counts only if the other node, when it has this, has heard of no later leadership.
    pub(crate) unless_after: Option<LeadershipFormat>,
}

/// A leader's windows. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Cached {
    windows: Arc<Mutex<Windows>>,
    wished: Arc<Notify>,
}

impl Cached {
    /// No windows yet, counted here.
    pub(super) fn new(metrics: WindowMetrics) -> Self {
        Self {
            windows: Arc::new(Mutex::new(Windows::new(metrics))),
            wished: Arc::default(),
        }
    }

    fn windows(&self) -> MutexGuard<'_, Windows> {
        // Nothing panics while it is held.
        self.windows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn next_wishes(&self) -> (Leadership, Vec<Wish>) {
        loop {
            if let Some(wishes) = self.windows().wishes(RESERVATIONS_MAX) {
                return wishes;
            }
            self.wished.notified().await;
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
        let (mut replies, unproved) = self.take_all(leases, deadline).await;
        if let Some(owner) = unproved {
            self.prove(owner, leases, &mut replies, deadline).await;
        }
        replies
    }

    /// The same for leases that came to another node. Where that one and this are a majority they prove it between them: the other
    /// has the last word, and no round of messages is needed.
    pub(super) async fn lease_cached_at(
        &self,
        other: NodeId,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> CachedReplies {
        let (mut each, unproved) = self.take_all(leases, deadline).await;
        let mut unless_after = None;
        if let Some(owner) = unproved {
            if self.leads_with(other, owner).await {
                unless_after = Some(owner.into());
            } else {
                self.prove(owner, leases, &mut each, deadline).await;
            }
        }
        CachedReplies { each, unless_after }
    }

    /// What the leader's replies come to at this node, which the leases came to.
    pub(crate) async fn settle_cached(&self, replies: CachedReplies) -> Vec<CachedReply> {
        let mut each = replies.each;
        if let Some(owner) = replies.unless_after
            && !self.has_seen_no_later_leadership(owner.into()).await
        {
            self.lose(&mut each);
        }
        each
    }

    /// Leaves the replies as they are if this node still leads, else what was taken is lost.
    async fn prove(
        &self,
        owner: Leadership,
        leases: &[CachedLease],
        replies: &mut [CachedReply],
        deadline: Instant,
    ) {
        if self.still_leads(owner, deadline).await {
            return;
        }
        tracing::debug!(
            ?leases,
            "leadership was not proved, and the values taken are lost"
        );
        #[cfg(test)]
        if Bug::UnprovedGivenAgain.is_planted() {
            self.cached.windows().give_again(leases, replies);
        }
        self.lose(replies);
    }

    /// Gives nobody what was taken.
    fn lose(&self, replies: &mut [CachedReply]) {
        for reply in replies {
            if let CachedReply::Given(grant, _) = reply {
                let values = grant.range.count();
                self.metrics.windows.lost(Loss::Unproved, values);
                *reply = CachedReply::Unproved;
            }
        }
    }

    /// Ends the windows of a leadership that is over. Until this node leads again nothing else does, and how much is lost is not told.
    pub(crate) fn end_former_windows(&self) {
        let mut windows = self.cached.windows();
        // Asked under the lock: what is here then is of no later leadership than what is known now.
        windows.end_former(self.leadership());
    }

    /// Takes what is leased out of this node's windows, and names their owner where it must prove itself before an answer.
    async fn take_all(
        &self,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> (Vec<CachedReply>, Option<Leadership>) {
        let Some(owner) = self.leadership().filter(|_| self.may_prove()) else {
            return (vec![CachedReply::NotTaken; leases.len()], None);
        };
        let takings: Vec<Taking> = {
            let mut windows = self.cached.windows();
            let take = |lease| self.take(&mut windows, owner, lease);
            leases.iter().map(take).collect()
        };
        let takings = leases.iter().zip(takings);
        let late =
            takings.map(async |(lease, taking)| self.settled(owner, lease, taking, deadline).await);
        let replies = join_all(late).await;
        let is_unproved = leases.iter().zip(&replies).any(|(lease, reply)| {
            lease.taken_for == TakenFor::Answer && matches!(reply, CachedReply::Given(..))
        });
        (replies, is_unproved.then_some(owner))
    }

    fn take(&self, windows: &mut Windows, owner: Leadership, lease: &CachedLease) -> Taking {
        // If a window is open, this table has every revocation that was acknowledged before the lease arrived, or this node is
        // no longer the leader: the window's entry follows the entries of all earlier leaderships.
        let is_revoked = |token| !self.tables.knows_token(token);
        if lease.token.is_some_and(is_revoked) {
            return Taking::Refused(Refusal::Revoked);
        }
        let reservable = || {
            self.tables
                .while_read(|table| table.reservable(&lease.part))
        };
        let taking = windows.take(owner, &lease.part, lease.taken_for, reservable);
        if windows.has_wishes() {
            self.cached.wished.notify_one();
        }
        taking
    }

    /// Whether the sequence of this lease has this many values above its mark.
    fn has_values_left(&self, lease: &CachedLease, values: u64) -> bool {
        let found = self
            .tables
            .while_read(|table| table.get(&lease.part.sequence));
        found.is_some_and(|found| u128::from(values) <= found.settings.remaining_above(found.high))
    }

    /// What came of it in the end.
    async fn settled(
        &self,
        owner: Leadership,
        lease: &CachedLease,
        mut taking: Taking,
        deadline: Instant,
    ) -> CachedReply {
        let (mut is_fresh, mut opened) = (false, 0);
        let is_command = lease.taken_for == TakenFor::Command;
        loop {
            match taking {
                Taking::Given(grant, entry) => return CachedReply::Given(grant, entry),
                Taking::NotCached => return CachedReply::NotCached,
                Taking::NotOwner => return CachedReply::NotTaken,
                Taking::Refused(refusal) if is_fresh => return CachedReply::Refused(refusal),
                // Only a table that has all committed entries may reject a lease.
                Taking::Refused(_) => match Box::pin(self.linearize(deadline)).await {
                    Ok(()) => is_fresh = true,
                    Err(_) => return CachedReply::NotTaken,
                },
                Taking::Waits(_) if is_command && opened == COMMAND_WINDOWS => {
                    return CachedReply::Refused(Refusal::WindowClosed);
                }
                Taking::Waits(mut told) => match timeout_at(deadline, heard(&mut told)).await {
                    Ok(Told::Refused(count, refusal)) if count == lease.part.count => {
                        return CachedReply::Refused(refusal);
                    }
                    Ok(Told::DiskFull) => return CachedReply::DiskFull,
                    // The next reservation would overtake the command. The window that it ends instead is smaller than the demand.
                    Ok(Told::Contended(demand))
                        if is_command && self.has_values_left(lease, demand) =>
                    {
                        return CachedReply::NotCached;
                    }
                    Ok(Told::Opened | Told::Contended(_)) => opened += 1,
                    Ok(Told::Nothing | Told::Refused(..) | Told::Released) => {}
                    Err(_elapsed) => return CachedReply::NotTaken,
                },
            }
            if self.leadership() != Some(owner) {
                return CachedReply::NotTaken;
            }
            taking = self.take(&mut self.cached.windows(), owner, lease);
        }
    }

    /// Whether a quorum answered lately: else a proof would come to nothing, and what is taken would be lost.
    fn may_prove(&self) -> bool {
        self.leader_check
            .succeeded_within(self.timing().election_max())
            || self.in_touch()
    }

    /// Whether this node still leads by this very leadership, proved after now.
    async fn still_leads(&self, owner: Leadership, deadline: Instant) -> bool {
        let confirmed = self.leader_check.confirm(deadline).await;
        let proved = confirmed.map(|confirmed| confirmed.leadership);
        #[cfg(test)]
        if Bug::WindowsKept.is_planted() {
            return proved.is_some();
        }
        // Whole: between two leaderships of this node another may have led, in the same term too.
        proved == Some(owner)
    }

    /// Has the log reserve what is wished for. One batch is in flight: what is wished meanwhile makes the next.
    pub(crate) async fn reserve_windows(self, proposals: mpsc::Sender<Forwarded>) {
        let mut changes = self.changes();
        loop {
            let (owner, wishes) = self.cached.next_wishes().await;
            let replies = self.reserve(owner, &wishes, &proposals).await;
            if replies.is_none() {
                // Whoever waits asks again at once.
                self.settle(&mut changes).await;
            }
            let replies = replies.unwrap_or_else(|| vec![Reply::Lost; wishes.len()]);
            let mut windows = self.cached.windows();
            for (wish, reply) in wishes.iter().zip(replies) {
                windows.settle(owner, wish, reply);
            }
        }
    }

    /// What the reservations came to, proposed under this leadership; `None` where they were not applied, or nobody knows.
    async fn reserve(
        &self,
        owner: Leadership,
        wishes: &[Wish],
        proposals: &mpsc::Sender<Forwarded>,
    ) -> Option<Vec<Reply>> {
        let commands = wishes.iter().map(|wish| Command::Reserve {
            sequence: wish.sequence.clone(),
            count: wish.count,
        });
        // Outside any session, because it is sent once: one of which nobody knows costs a window.
        let batch = Batch {
            session: SessionId::NONE,
            number: 0,
            ack: 0,
            hash: BatchHash([0; 16]),
            commands: commands.collect(),
        };
        let (reply, answer) = oneshot::channel();
        let forwarded = Forwarded {
            batch: codec::encode(&batch).into(),
            deadline: Instant::now() + self.timing().election_max() * 4,
            required: Some(owner),
            traced: Vec::new(),
            reply,
        };
        proposals.send(forwarded).await.ok()?;
        match answer.await.ok()? {
            ForwardReply::Applied(answered) if answered.outcomes.len() == wishes.len() => {
                let outcomes = answered.outcomes.into_iter();
                Some(
                    outcomes
                        .map(|outcome| Reply::Applied(answered.entry, outcome))
                        .collect(),
                )
            }
            ForwardReply::DiskFull => Some(vec![Reply::DiskFull; wishes.len()]),
            _ => None,
        }
    }
}

/// What is said to those who wait, or nothing where it is time to ask again.
async fn heard(told: &mut watch::Receiver<Told>) -> Told {
    match told.changed().await {
        Ok(()) => told.borrow().clone(),
        Err(_gone) => Told::Nothing,
    }
}
