//! Detects that another cluster has a member at this node's peer address.
//!
//! Every member keeps a connection to every other member, so the peers of a node that lost its data
//! keep dialing it.

use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::frame::Limits;
use super::messages::PeerHello;
use crate::config::Timing;
use crate::store::{ForeignDial, Identity};

/// The latest dial from another cluster that passed peer authentication. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ForeignDials(watch::Sender<Option<ForeignDial>>);

impl ForeignDials {
    /// Records a handshake if it comes from another cluster and is meant for another data
    /// directory.
    pub(crate) fn observe(&self, hello: &PeerHello, own: &Identity) {
        // The caller is in this node's cluster.
        let own_cluster = own.formation.as_ref().map(|record| record.cluster);
        if own_cluster == Some(hello.cluster) {
            return;
        }
        // A member of a new cluster may be dialed before it has adopted the cluster id, but only
        // under its own incarnation.
        if hello.to.incarnation == own.incarnation {
            return;
        }
        tracing::debug!(
            cluster = %hello.cluster,
            peer = %hello.from.node,
            expected_node = %hello.to.node,
            expected_incarnation = %hello.to.incarnation,
            own_incarnation = %own.incarnation,
            "another cluster expects one of its members at this address"
        );
        self.record(ForeignDial {
            cluster: hello.cluster,
            from: hello.from.node,
            to: hello.to.node,
        });
    }

    /// Records a dial and wakes the waiters.
    pub(crate) fn record(&self, dial: ForeignDial) {
        self.0.send_replace(Some(dial));
    }

    /// Resolves once a dial has been recorded, including one recorded before this call.
    pub(crate) async fn wait(&self) -> ForeignDial {
        let mut dials = self.0.subscribe();
        let seen = dials.wait_for(Option::is_some).await.map(|dial| *dial);
        match seen {
            Ok(Some(dial)) => dial,
            // `self` holds a sender, so the channel never closes.
            Ok(None) | Err(_) => pending().await,
        }
    }
}

/// Returns the time within which a running, reachable peer dials a node that has started to listen
/// on `address`.
///
/// A sole voter waits this long after each restart, because only a later member's connection can
/// show that it was rolled back.
///
/// Peers are assumed to use this node's heartbeat or the default one.
pub(crate) fn redial_time(timing: Timing, address: IpAddr) -> Duration {
    let time_for = |limits: Limits| {
        if address.is_loopback() {
            // A connection to a closed loopback port fails immediately, so only the pause between
            // attempts matters.
            limits.retry_max * 3 / 2
        } else {
            // The peer may first have to time out a dead connection or an unanswered attempt, and
            // then connect.
            limits.silence.max(limits.connect + limits.retry_max) + limits.connect
        }
    };
    time_for(timing.into()).max(time_for(Timing::default().into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::peer::link::Retry;
    use crate::consensus::peer::pings::CALLS_PAUSE;

    #[test]
    fn redial_time_exceeds_the_longest_pause_of_a_peer() {
        let loopback = [127, 0, 0, 1].into();
        let remote = [0, 0, 0, 0].into();
        for millis in [10, 40, 200, 10_000] {
            let timing = Timing::from_heartbeat_ms(millis).unwrap();
            for peer in [timing, Timing::default()].map(Limits::from) {
                let pause = Retry::new(peer).take(100).max().unwrap();

                assert!(pause < redial_time(timing, loopback));
                assert!(pause + peer.connect < redial_time(timing, remote));
                assert!(CALLS_PAUSE + peer.silence < redial_time(timing, remote));
            }
        }
        let defaults = [loopback, remote].map(|ip| redial_time(Timing::default(), ip).as_millis());
        assert_eq!(defaults, [300, 1_500]);
    }
}
