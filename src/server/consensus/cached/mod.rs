//! Cached sequences, at the leader: it reserves windows in the log, grants out of them from memory, and before an answer proves
//! that it still leads. What it gives away without an answer is lost, and never given again.
//!
//! That every value is unique, and that values follow the order of requests, is argued in `docs/cached-sequences.md`.

mod line;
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
    /// It has no cache, or is none: the log has to tell.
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

    /// Ends the windows of what these commands change, which are about to be proposed.
    pub(super) fn close(&self, commands: &[Command]) {
        self.windows().close(commands);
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
            && !self.knows_none_after(owner.into()).await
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

    /// Gives nothing to who showed a token that is revoked. This table has every revocation that was answered before the lease came, or
    /// this node leads no more: its windows are of entries that came after those of all leaderships before. What goes into a command
    /// is judged there.
    fn refuse_revoked(&self, leases: &[CachedLease], replies: &mut [CachedReply]) {
        for (lease, reply) in leases.iter().zip(replies) {
            let Some(token) = lease.token else { continue };
            if let CachedReply::Given(..) = reply
                && lease.taken_for == TakenFor::Answer
                && !self.tables.knows_token(token)
            {
                let values = lease.part.count.get().into();
                self.metrics.windows.lost(Loss::Refused, values);
                *reply = CachedReply::Refused(Refusal::Revoked);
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
        let mut replies = join_all(late).await;
        self.refuse_revoked(leases, &mut replies);
        let is_unproved = leases.iter().zip(&replies).any(|(lease, reply)| {
            lease.taken_for == TakenFor::Answer && matches!(reply, CachedReply::Given(..))
        });
        (replies, is_unproved.then_some(owner))
    }

    fn take(&self, windows: &mut Windows, owner: Leadership, lease: &CachedLease) -> Taking {
        let CachedLease {
            part, taken_for, ..
        } = lease;
        let taking = windows.take(owner, part, *taken_for, || self.is_cached(&part.sequence));
        if windows.has_wishes() {
            self.cached.wished.notify_one();
        }
        taking
    }

    /// What came of it in the end.
    async fn settled(
        &self,
        owner: Leadership,
        lease: &CachedLease,
        mut taking: Taking,
        deadline: Instant,
    ) -> CachedReply {
        loop {
            let mut told = match taking {
                Taking::Given(grant, entry) => return CachedReply::Given(grant, entry),
                Taking::NotCached => return CachedReply::NotCached,
                Taking::NotOwner => return CachedReply::NotTaken,
                Taking::Waits(told) => told,
            };
            match timeout_at(deadline, heard(&mut told)).await {
                Ok(Told::Refused(count, refusal)) if count == lease.part.count => {
                    return CachedReply::Refused(refusal);
                }
                Ok(Told::DiskFull) => return CachedReply::DiskFull,
                // That was another's lease, or there is a window now.
                Ok(Told::Refused(..) | Told::Nothing) => {}
                Err(_elapsed) => return CachedReply::NotTaken,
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
