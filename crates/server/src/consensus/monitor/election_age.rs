//! Finds the time of an election. Only its winner knows that time, because another node may have
//! been down, paused or partitioned.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{Either, select};
use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, sleep};

use super::Monitor;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::{Call, Reply};
use crate::types::Leadership;

/// How long a node queries a new leader for the time of its election. The time is then unknown.
/// Not reached: a leader whose appends arrive also replies to calls, unless the network is faulty.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// An election that this node has won.
#[derive(Debug, Clone, Copy)]
pub(super) struct WonElection {
    term: u64,
    at: Instant,
}

impl Monitor {
    /// Records that this node has just won the election of `term`.
    pub(super) fn record_won_election(&self, term: u64) {
        let at = Instant::now();
        *self.won_election.lock().ignore_poison() = Some(WonElection { term, at });
    }

    /// Returns the time since this node won the election of `term`, if that is the last one that it
    /// has won since it started.
    pub(crate) fn own_election_age(&self, term: u64) -> Option<Duration> {
        let won = (*self.won_election.lock().ignore_poison())?;
        (won.term == term).then(|| won.at.elapsed())
    }

    /// Returns the time since the election of `leadership`. Returns `None` if its leader does not
    /// report that time, and as soon as this node sees a later election.
    pub(super) async fn election_age(&self, leadership: Leadership) -> Option<Duration> {
        if leadership.node_id == self.handle.node() {
            return self.own_election_age(leadership.term);
        }
        let query = self.query_election_age(leadership.term).boxed();
        match select(query, self.wait_for_other_vote(leadership).boxed()).await {
            Either::Left((age, _)) => age,
            Either::Right(((), _)) => None,
        }
    }

    async fn query_election_age(&self, term: u64) -> Option<Duration> {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        // A node that has just started may lack the leader's address, or a connection to it.
        while Instant::now() < deadline {
            if let Leader::Remote(id, member) = self.handle.leader()
                // A leader whose release is too old has no status, and may not decode the call.
                && self.handle.status_of(id, &member, deadline).await.is_some()
            {
                let call = Call::ElectionAge { term };
                let reply = self.handle.call(id, &member, call, deadline).await;
                if let Ok(Reply::ElectionAge { age_ms: Some(ms) }) = reply {
                    return Some(Duration::from_millis(ms));
                }
            }
            sleep(self.handle.timing().heartbeat()).await;
        }
        None
    }

    /// Resolves when this node's vote is for another leadership, or Raft has stopped.
    async fn wait_for_other_vote(&self, leadership: Leadership) {
        let mut changes = self.handle.changes();
        while *changes.borrow().vote.leader_id() == leadership {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
