//! Chooses the successor in a leadership transfer: the first eligible voter that has the last entry.
//!
//! All candidates are prepared concurrently, so a slow or silent one delays no other. Proposals
//! continue until one of them has nearly caught up, which keeps the pause of grants as short as
//! that voter's replication time.
//!
//! A voter that has just given way would probably fail again. As in an election, it is the last
//! resort, unless the request names it.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use futures::future::join;
use futures::stream::FuturesUnordered;
use highwater_common::health::{Failure, Lag};
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{OnceCell, RwLockWriteGuard};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::LeaderTransfer;
use super::transfer::TransferError;
use crate::consensus::peer::messages::{Call, Reply};
use crate::store::DiskState;
use crate::types::{LogId, Member, NodeId};

/// A voter that has the leader's last entry. No entry is proposed while this value exists.
pub(super) struct Successor<'a> {
    pub(super) id: NodeId,
    pub(super) member: Member,
    pub(super) last: Option<LogId>,
    _pause: OnceCell<Pause<'a>>,
}

/// The pause of proposals that all candidates share.
struct Pause<'a> {
    /// The proposal lock, or `None` if the entries in flight did not commit in time.
    permit: Option<RwLockWriteGuard<'a, ()>>,
    until: Instant,
}

/// The condition that a successor must meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Available,
    /// It must also be connected to a quorum.
    Connected,
    /// It must also not have given way recently.
    Fit,
}

/// The reason why a voter cannot lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Unavailable(Failure),
    FullDisk,
    NotConnected,
    GaveWay,
}

impl Obstacle {
    /// Returns the words that follow "node N".
    fn text(self) -> &'static str {
        match self {
            Self::Unavailable(failure) => failure.text(),
            Self::FullDisk => "has a full disk",
            Self::NotConnected => "is not connected to a majority of the voters",
            Self::GaveWay => "has recently failed to commit as the leader",
        }
    }

    /// Returns whether the obstacle may end within a transfer, as it does for a node that has just
    /// restarted. A disk state does not change that quickly.
    fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Unavailable(Failure::Unreachable | Failure::StalledReplication)
                | Self::NotConnected
        )
    }
}

/// The result of preparing one candidate.
enum Preparation {
    /// The candidate has this entry, which is the last one.
    Complete(Option<LogId>),
    Ineligible(Obstacle),
    /// The candidate is too far behind to pause proposals for it.
    Lagging,
    /// The pause has expired, which ends the transfer for all candidates.
    Expired(TransferError),
}

impl LeaderTransfer {
    /// Checks whether a voter that has reported this disk state is available and has free space.
    ///
    /// Its lag counts only if it is stalled, because a transfer waits until the successor has the
    /// last entry.
    pub(super) fn check_available(&self, id: NodeId, disk: DiskState) -> Result<(), Obstacle> {
        let lag = if self.handle.replication().stalled.contains(&id) {
            Lag::Stalled
        } else {
            Lag::Unmeasured
        };
        if let Some(failure) = Failure::of(Some(disk.into()), lag) {
            return Err(Obstacle::Unavailable(failure));
        }
        if disk == DiskState::Full {
            return Err(Obstacle::FullDisk);
        }
        Ok(())
    }

    /// Waits until `to`, or any other voter, can take over.
    pub(super) async fn choose_successor(
        &self,
        to: Option<NodeId>,
    ) -> Result<Successor<'_>, TransferError> {
        let candidates = self.candidates(to)?;
        let pause = OnceCell::new();
        let need = match to {
            // The named voter cannot be worse than a leader whose own path checks fail.
            Some(to) if self.shares_mtu_fault_with(to) => Need::Available,
            Some(_) => Need::Connected,
            None => Need::Fit,
        };
        let (id, member, last) = self.first_prepared(&candidates, need, &pause).await?;
        Ok(Successor {
            id,
            member: member.clone(),
            last,
            _pause: pause,
        })
    }

    fn shares_mtu_fault_with(&self, id: NodeId) -> bool {
        let peers = self.handle.peers();
        !self.handle.reaches_quorum()
            && peers.losing_large_packets().contains(&id)
            && peers.callers().contains(id)
    }

    /// Returns `to`, or all other voters, with their addresses.
    fn candidates(&self, to: Option<NodeId>) -> Result<BTreeMap<NodeId, Member>, TransferError> {
        let membership = self.handle.membership();
        let candidates: BTreeMap<NodeId, Member> = (membership.voter_ids())
            .filter(|id| *id != self.handle.node() && to.is_none_or(|to| to == *id))
            .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
            .collect();
        if !candidates.is_empty() {
            return Ok(candidates);
        }
        Err(match to {
            Some(to) => TransferError::NotVoter { to },
            None => TransferError::NoEligibleVoter {
                why: "the cluster has only one voter".to_owned(),
            },
        })
    }

    /// Returns the first candidate that has the last entry, and that entry.
    async fn first_prepared<'a, 'c>(
        &'a self,
        candidates: &'c BTreeMap<NodeId, Member>,
        need: Need,
        pause: &OnceCell<Pause<'a>>,
    ) -> Result<(NodeId, &'c Member, Option<LogId>), TransferError> {
        let prepare = |id: NodeId, member: &'c Member, need: Need| async move {
            (id, member, self.prepare(id, member, need, pause).await)
        };
        let mut preparations = FuturesUnordered::new();
        for (id, member) in candidates {
            preparations.push(prepare(*id, member, need));
        }
        let mut last_resorts = Vec::new();
        let mut obstacles = BTreeMap::new();
        while let Some((peer, member, preparation)) = preparations.next().await {
            match preparation {
                Preparation::Complete(last) => return Ok((peer, member, last)),
                Preparation::Ineligible(obstacle @ Obstacle::GaveWay) => {
                    tracing::debug!(%peer, reason = obstacle.text(), "voter is the last resort");
                    last_resorts.push(prepare(peer, member, Need::Connected));
                }
                Preparation::Ineligible(obstacle) => {
                    tracing::debug!(%peer, reason = obstacle.text(), "voter cannot take over");
                    obstacles.insert(peer, obstacle);
                }
                Preparation::Lagging => tracing::debug!(%peer, "voter lags too far to take over"),
                Preparation::Expired(error) => return Err(error),
            }
            if preparations.is_empty() {
                preparations.extend(last_resorts.drain(..));
            }
        }
        if obstacles.len() < candidates.len() {
            let within = self.handle.timing().election_max();
            return Err(TransferError::Behind { within });
        }
        let why = obstacles.iter();
        let why = why.map(|(id, obstacle)| format!("node {id} {}", obstacle.text()));
        Err(TransferError::NoEligibleVoter {
            why: why.collect::<Vec<_>>().join(", "),
        })
    }

    /// Waits until a candidate is eligible and has the last entry. Each step has the maximum
    /// election timeout.
    async fn prepare<'a>(
        &'a self,
        id: NodeId,
        member: &Member,
        need: Need,
        pause: &OnceCell<Pause<'a>>,
    ) -> Preparation {
        let within = self.handle.timing().election_max();
        let recent = self.last_entry();
        let eligible = self.wait_until_eligible(id, member, need, Instant::now() + within);
        if let Err(obstacle) = eligible.await {
            return Preparation::Ineligible(obstacle);
        }
        let has_recent = self.wait_for_entry(id, || recent, Instant::now() + within);
        if has_recent.await.is_err() {
            return Preparation::Lagging;
        }
        // Block new proposals from here on, so that the last entry stays the last.
        let pause = pause.get_or_init(async || {
            let until = Instant::now() + within;
            let permit = self.proposal_lock.acquire(until).await;
            Pause { permit, until }
        });
        let pause = pause.await;
        if pause.permit.is_none() {
            return Preparation::Expired(TransferError::InFlight { within });
        }
        match self
            .wait_for_entry(id, || self.last_entry(), pause.until)
            .await
        {
            Ok(last) => Preparation::Complete(last),
            Err(NotReplicated) => Preparation::Expired(TransferError::Behind { within }),
        }
    }

    async fn wait_until_eligible(
        &self,
        id: NodeId,
        member: &Member,
        need: Need,
        until: Instant,
    ) -> Result<(), Obstacle> {
        loop {
            let retry_at = Instant::now() + self.handle.timing().reply_time();
            let result = self.check_eligible(id, member, need, until).await;
            if !result.is_err_and(Obstacle::is_transient) || retry_at.max(Instant::now()) >= until {
                return result;
            }
            // A call fails immediately if the connection is down, so the loop must not spin.
            sleep_until(retry_at).await;
        }
    }

    /// Checks whether a voter is available, has free space and meets `need`.
    async fn check_eligible(
        &self,
        id: NodeId,
        member: &Member,
        need: Need,
        deadline: Instant,
    ) -> Result<(), Obstacle> {
        let silent = Obstacle::Unavailable(Failure::Unreachable);
        let status = self.handle.status_of(id, member, deadline).await;
        let status = status.ok_or(silent)?;
        self.check_available(id, status.disk)?;
        if need == Need::Available {
            return Ok(());
        }
        let connectivity = self.handle.connectivity_of(id, member, deadline);
        let has_given_way =
            async { need == Need::Fit && self.has_given_way(id, member, deadline).await };
        let (connectivity, has_given_way) = join(connectivity, has_given_way).await;
        if !connectivity.ok_or(silent)?.is_connected_to_quorum {
            return Err(Obstacle::NotConnected);
        }
        if has_given_way {
            return Err(Obstacle::GaveWay);
        }
        Ok(())
    }

    /// Returns whether a voter reports that it has recently given way.
    async fn has_given_way(&self, id: NodeId, member: &Member, deadline: Instant) -> bool {
        let reply = self.handle.call(id, member, Call::HasGivenWay, deadline);
        reply.await == Ok(Reply::HasGivenWay(true))
    }

    fn last_entry(&self) -> Option<LogId> {
        self.handle.raft().data_metrics().borrow_watched().last_log
    }

    /// Waits until the voter has the entry that `wanted` names on its disk, and returns that entry.
    async fn wait_for_entry(
        &self,
        id: NodeId,
        wanted: impl Fn() -> Option<LogId>,
        until: Instant,
    ) -> Result<Option<LogId>, NotReplicated> {
        let mut changes = self.handle.raft().data_metrics();
        loop {
            let replication = changes.borrow_watched().replication.clone();
            let matched = replication.and_then(|matched| *matched.get(&id)?);
            let wanted = wanted();
            // `None` is an empty log, which is below every log id.
            if matched >= wanted {
                return Ok(wanted);
            }
            let Ok(Ok(())) = timeout_at(until, changes.changed()).await else {
                return Err(NotReplicated);
            };
        }
    }
}

/// An error for an entry that a voter did not acknowledge in time.
struct NotReplicated;
