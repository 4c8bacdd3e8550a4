//! Polls the status of every member. Each round updates the measured latency, extends the load
//! history, logs changes of availability, and checks for divergence, stalled replication and failed
//! peer connections.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, join4};
use highwater_common::health::Failure;
use tokio::time::{Instant, sleep};
use tracing::{Level, debug};

use super::Monitor;
use super::divergence::DivergenceError;
use super::member_list::MemberList;
use crate::consensus::latency::Sample;
use crate::consensus::peer::messages::{Call, ClusterView, Reply};
use crate::types::NodeId;

/// The interval between rounds, and the timeout of each. A node that replies later is skipped until
/// the next round.
const INTERVAL: Duration = Duration::from_secs(1);

/// The voters, each with the reason why it is unavailable, or `None` if it is available.
type Availability = BTreeMap<NodeId, Option<Failure>>;

impl Monitor {
    /// Polls the members. Resolves only if this node has diverged from them.
    pub(crate) async fn poll_members(&self) -> DivergenceError {
        let mut logged = Availability::new();
        loop {
            sleep(INTERVAL).await;
            let started = Instant::now();
            let (view, samples) = self.measure_members().await;
            self.record_latency(&samples);
            self.last_known().record_poll(&view);
            self.polled.notify_one();
            let polled = view.members.iter();
            let polled = polled.filter_map(|(id, member)| Some((*id, member.status.as_ref()?)));
            self.handle.replication_watch().record_poll(polled);
            self.log_availability(&view, &mut logged);
            if let Some(diverged) = self.check_divergence(&view) {
                return diverged;
            }
            let deadline = Instant::now() + INTERVAL;
            join4(
                self.check_stall(&view, deadline),
                self.check_connections(&view, deadline),
                self.collect_warnings(&view, deadline),
                self.collect_rates(&view, started, deadline),
            )
            .await;
        }
    }

    /// Queries the status of each member, and times the query.
    pub(in crate::consensus) async fn measure_members(
        &self,
    ) -> (ClusterView, BTreeMap<NodeId, Sample>) {
        let mut view = self.local_view();
        let deadline = Instant::now() + INTERVAL;
        let queries = view.members.iter_mut().map(|(id, member)| async move {
            let sent = Instant::now();
            self.query_status(*id, member, deadline).await;
            let status = member.status.as_ref();
            let sample = Sample {
                is_voter: member.votes,
                round_trip: status.map(|_| sent.elapsed()),
                fsync: status.and_then(|status| status.load.sync_us.map(Duration::from_micros)),
            };
            (*id, sample)
        });
        let samples = join_all(queries).await.into_iter().collect();
        (view, samples)
    }

    /// Sends `call` to the other members that replied to a poll. Returns the replies that
    /// arrive before the deadline.
    pub(super) async fn call_members(
        &self,
        polled: &ClusterView,
        call: Call,
        deadline: Instant,
    ) -> impl Iterator<Item = (NodeId, Reply)> + use<> {
        let calls = polled.members.iter().map(async |(id, view)| {
            if *id == self.handle.node() {
                return None;
            }
            view.status.as_ref()?;
            let reply = self.handle.call(*id, &view.member, call.clone(), deadline);
            Some((*id, reply.await.ok()?))
        });
        join_all(calls).await.into_iter().flatten()
    }

    /// Logs each voter whose availability differs from `logged`, and updates `logged`.
    fn log_availability(&self, polled: &ClusterView, logged: &mut Availability) {
        if !tracing::enabled!(Level::DEBUG) {
            return;
        }
        // Only the leader knows each voter's lag, so no other node logs that one is catching up.
        let mut view = polled.clone();
        self.add_progress(&mut view);
        let list = MemberList::of(&view);
        let mut current = Availability::new();
        for (id, member) in view.members.iter().filter(|(_, member)| member.votes) {
            let failure = list.failure(*id);
            current.insert(*id, failure);
            if logged.get(id) == Some(&failure) {
                continue;
            }
            let lag = member.lag();
            match failure {
                Some(reason) => debug!(voter = %id, ?reason, lag, "voter is unavailable"),
                None => debug!(voter = %id, lag, "voter is available"),
            }
        }
        *logged = current;
    }

    /// Updates the latency from which the Raft timeouts are derived.
    fn record_latency(&self, samples: &BTreeMap<NodeId, Sample>) {
        let mut round_trips = self.handle.latency().record(samples);
        round_trips.retain(|(id, _)| *id != self.handle.node());
        self.handle.metrics().raft.set_round_trips(&round_trips);
    }
}
