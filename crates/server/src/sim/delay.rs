//! Delays single directions of a node's peer connections, then releases them piece by piece.
//!
//! No byte is lost, changed or reordered within its connection. turmoil can only hold a whole link,
//! so the caller holds the node's links and [`Delay::deliver`] passes on what is not delayed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};
use turmoil::{SentRef, Sim};

use super::machine::PEER_PORT;

/// How long a delay lasts, including its release.
pub(super) const LENGTH: Duration = Duration::from_millis(1_200);

/// The source and destination of one direction of one connection.
type Flow = (SocketAddr, SocketAddr);

/// The flows that a delay holds back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// One direction of one connection. All other traffic passes.
    OneFlow,
    /// The replies to the node's own requests. Shortly afterwards the node's other peer traffic
    /// stops too, so a leader is deposed while old acknowledgements are still on their way to it.
    Replies,
}

/// A delay in progress.
#[derive(Debug)]
pub(super) struct Delay {
    node: IpAddr,
    scope: Scope,
    rng: StdRng,
    /// With [`Scope::OneFlow`], the delayed flow once it has been chosen.
    chosen: Option<Flow>,
    /// With [`Scope::Replies`], when the other traffic stops.
    partition_at: Duration,
    next_release_at: Duration,
}

impl Delay {
    pub(super) fn new(node: IpAddr, scope: Scope, seed: u64, now: Duration) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Self {
            node,
            scope,
            chosen: None,
            partition_at: now + Duration::from_millis(rng.random_range(20..80)),
            // Longer than an election, and shorter than the silence that closes a connection.
            next_release_at: now + Duration::from_millis(rng.random_range(650..850)),
            rng,
        }
    }

    /// Delivers the messages that are due. Must be called on every tick.
    pub(super) fn deliver(&mut self, sim: &Sim<'_>) {
        let now = sim.elapsed();
        let mut waiting = BTreeSet::new();
        self.each_message(sim, |message| {
            waiting.insert(message.pair());
        });
        if self.chosen.is_none() {
            self.chosen = waiting.iter().copied().choose(&mut self.rng);
        }
        let mut released = None;
        if self.next_release_at <= now {
            waiting.retain(|flow| self.is_delayed(*flow));
            released = waiting.into_iter().choose(&mut self.rng);
            self.next_release_at = now + Duration::from_millis(self.rng.random_range(1..15));
        }
        let is_partitioned = self.scope == Scope::Replies && self.partition_at <= now;
        self.each_message(sim, |message| {
            let flow = message.pair();
            let is_due = match self.is_delayed(flow) {
                // Only the oldest message of the released flow passes.
                true => released.take_if(|released| *released == flow).is_some(),
                false => !is_partitioned,
            };
            if is_due {
                message.deliver();
            }
        });
    }

    fn is_delayed(&self, (from, to): Flow) -> bool {
        match self.scope {
            Scope::OneFlow => self.chosen == Some((from, to)),
            Scope::Replies => to.ip() == self.node && from.port() == PEER_PORT,
        }
    }

    /// Visits the undelivered messages between the node and its peers, oldest first on each link.
    fn each_message(&self, sim: &Sim<'_>, mut visit: impl FnMut(SentRef<'_>)) {
        sim.links(|links| {
            for message in links.flatten() {
                let (from, to) = message.pair();
                if [from.ip(), to.ip()].contains(&self.node)
                    && [from.port(), to.port()].contains(&PEER_PORT)
                {
                    visit(message);
                }
            }
        });
    }
}
