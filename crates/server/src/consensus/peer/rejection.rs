//! Decides whether this process must exit after a peer has rejected its handshake.
//!
//! A process exits if a member rejects it as rolled back (no regression of vote or log, I7), as a
//! copy (peer identity, I12) or as removed. `rollback_guard` and `occupant` are the member's end.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use super::frame::Limits;
use super::messages::{DurablePosition, PeerHello, PeerRefusal};
use crate::store::RECOVERY_ADVICE;
use crate::types::NodeId;

/// The number of silence timeouts for which a peer must keep rejecting this process as a duplicate
/// before it exits. By then every connection to a dead predecessor has timed out.
/// Test: `duplicate_rejection_is_fatal_only_after_the_grace_period`.
const DUPLICATE_SILENCE_TIMEOUTS: u32 = 4;

/// The reason why this process must stop acting as this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectedByPeer {
    /// The data directory is an older copy.
    #[error(
        "node {node} is using an older copy of its data directory, or two copies are in use: \
         node {reported_by} saw it acknowledge {promised}, but this copy has {holds}; \
         {RECOVERY_ADVICE}"
    )]
    RolledBack {
        /// This node.
        node: NodeId,
        /// The peer that rejected this node.
        reported_by: NodeId,
        /// The position that this node had acknowledged to that peer.
        promised: DurablePosition,
        /// The position of the directory when this process started.
        holds: DurablePosition,
    },
    /// The data directory is a copy from the time when this node was the only voter.
    #[error(
        "node {node} is using an older copy of its data directory: in this copy it is the only \
         voter, but node {reported_by} at {at} has a later membership; if that node has joined a \
         copy of this cluster, stop it and restart this node; otherwise {RECOVERY_ADVICE}"
    )]
    Outgrown {
        /// This node.
        node: NodeId,
        /// The peer that has the later membership.
        reported_by: NodeId,
        /// The address of that peer, which this node may not have on record.
        at: SocketAddr,
    },
    /// The node has been removed from the cluster.
    #[error(
        "node {node} was removed from its cluster (reported by node {reported_by}): check with \
         highwater member list, and restart this node if it is still a member; otherwise, to reuse \
         this machine, start it with an empty data directory and --join, which gives it a new \
         node id"
    )]
    Removed {
        /// This node.
        node: NodeId,
        /// The peer that reported the removal, or this node if its own log records it.
        reported_by: NodeId,
    },
    /// Another process is running as this node.
    #[error(
        "node {node} is running twice: node {reported_by} is connected to it at {running}, and \
         this process at {given} uses the same data directory or a copy of it; leave this \
         process stopped, or stop the other one and move its data directory here"
    )]
    DuplicateProcess {
        /// This node.
        node: NodeId,
        /// The peer that rejected this process.
        reported_by: NodeId,
        /// The address of the other process.
        running: SocketAddr,
        /// The address of this process, as seen by that peer.
        given: SocketAddr,
    },
}

/// The record of the peers' rejections of this process. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rejections {
    /// The peers that reject this process as a duplicate.
    duplicate_timers: Arc<Mutex<BTreeMap<NodeId, DuplicateTimer>>>,
    rejection: watch::Sender<Option<RejectedByPeer>>,
}

/// The time for which one peer is known to have rejected this process as a duplicate.
#[derive(Debug, Clone, Copy)]
struct DuplicateTimer {
    total: Duration,
    last_rejection: Instant,
}

impl Rejections {
    /// Handles the refusal that ended this node's handshake, and signals if this process must exit.
    pub(super) fn record_refusal(&self, hello: &PeerHello, refusal: PeerRefusal, limits: Limits) {
        let own = hello.from.node;
        let reported_by = hello.to.node;
        match refusal {
            // A rolled-back node exits immediately, because it could vote twice.
            PeerRefusal::RolledBack { node, promised } if node == own => {
                self.reject(RejectedByPeer::RolledBack {
                    node,
                    reported_by,
                    promised,
                    holds: hello.boot_info.position,
                });
            }
            // A copy exits, and the member continues.
            PeerRefusal::DuplicateProcess {
                node,
                running,
                given,
            } if node == own => {
                // A restarted member looks like a copy until the peer notices that the previous
                // process is gone.
                let grace_period = limits.silence * DUPLICATE_SILENCE_TIMEOUTS;
                let rejected_for = self.add_duplicate_rejection(reported_by, limits);
                if rejected_for < grace_period {
                    debug!(
                        peer = %reported_by,
                        %running,
                        ?rejected_for,
                        ?grace_period,
                        "retrying, because a peer is connected to another process of this node"
                    );
                    return;
                }
                self.reject(RejectedByPeer::DuplicateProcess {
                    node,
                    reported_by,
                    running,
                    given,
                });
            }
            // A removed node exits immediately, because its id is never used again.
            PeerRefusal::Removed { node } if node == own => {
                self.reject(RejectedByPeer::Removed { node, reported_by });
            }
            // The refusal is about the peer, is temporary, or may come from a wrong address. The
            // link keeps dialing.
            _ => {}
        }
    }

    /// Records that a peer accepted this node's handshake, so it no longer takes this process for a
    /// copy.
    pub(super) fn record_acceptance(&self, by: NodeId) {
        let timer = self.duplicate_timers().remove(&by);
        if timer.is_some() {
            debug!(peer = %by, "peer no longer takes this process for a copy");
        }
    }

    /// Signals that this process must exit.
    pub(crate) fn reject(&self, reason: RejectedByPeer) {
        debug!(%reason, "this process must exit");
        self.rejection.send_replace(Some(reason));
    }

    /// Resolves when a peer reports that this process must stop acting as this node.
    pub(crate) async fn wait_for_rejection(&self) -> RejectedByPeer {
        let mut rejections = self.rejection.subscribe();
        loop {
            if let Some(rejection) = *rejections.borrow_and_update() {
                return rejection;
            }
            // `self` holds the sender, so the channel never closes.
            drop(rejections.changed().await);
        }
    }

    /// Records a peer's rejection of this process as a duplicate, and returns the total time for
    /// which it has rejected it.
    fn add_duplicate_rejection(&self, peer: NodeId, limits: Limits) -> Duration {
        let now = Instant::now();
        let mut timers = self.duplicate_timers();
        let timer = timers.entry(peer).or_insert(DuplicateTimer {
            total: Duration::ZERO,
            last_rejection: now,
        });
        // A long interval means a partition or a paused process, during which the peer rejected
        // nothing. It still counts in part, so that a copy on a slow link exits too.
        let interval = now.duration_since(timer.last_rejection);
        timer.total += interval.min(limits.silence);
        timer.last_rejection = now;
        timer.total
    }

    fn duplicate_timers(&self) -> MutexGuard<'_, BTreeMap<NodeId, DuplicateTimer>> {
        // No code panics while holding this lock.
        self.duplicate_timers.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::config::Timing;
    use crate::consensus::peer::messages::{BootInfo, PeerIdentity, Purpose};
    use crate::consensus::tests::{fixed, id, incarnation};

    fn at(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    /// Returns a handshake from node 1 to node 2.
    fn hello() -> PeerHello {
        PeerHello {
            purpose: Purpose::Calls,
            cluster: fixed(0xc1),
            from: PeerIdentity {
                node: id(1),
                incarnation: incarnation(1),
            },
            to: PeerIdentity {
                node: id(2),
                incarnation: incarnation(2),
            },
            boot_info: BootInfo::default(),
        }
    }

    /// Rejects the process as a duplicate after each of these intervals, which are in silence
    /// timeouts. Returns the reason why it must exit, if there is one.
    async fn reject_as_duplicate(
        rejections: &Rejections,
        intervals: &[u32],
    ) -> Option<RejectedByPeer> {
        let hello = hello();
        let limits: Limits = Timing::default().into();
        let refusal = PeerRefusal::DuplicateProcess {
            node: hello.from.node,
            running: at(1000),
            given: at(2000),
        };
        for &interval in intervals {
            tokio::time::advance(limits.silence * interval).await;
            rejections.record_refusal(&hello, refusal, limits);
        }
        rejections.wait_for_rejection().now_or_never()
    }

    #[tokio::test(start_paused = true)]
    async fn partition_between_duplicate_rejections_does_not_end_the_grace_period() {
        let rejections = Rejections::default();

        assert_eq!(reject_as_duplicate(&rejections, &[0, 1, 100]).await, None);
        // A copy exits even if all its attempts are slow.
        assert!(
            reject_as_duplicate(&rejections, &[100, 100])
                .await
                .is_some()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn duplicate_rejection_is_fatal_only_after_the_grace_period() {
        let rejections = Rejections::default();

        let early = reject_as_duplicate(&rejections, &[0, 1, 1, 1]).await;
        assert_eq!(
            early, None,
            "the previous process may have only just exited"
        );
        rejections.record_acceptance(hello().to.node);
        let again = reject_as_duplicate(&rejections, &[1, 1, 1, 1]).await;
        assert_eq!(again, None, "an accepted connection must reset the timer");

        let disowned = reject_as_duplicate(&rejections, &[1]).await.unwrap();
        assert_eq!(
            disowned.to_string(),
            "node 1 is running twice: node 2 is connected to it at 127.0.0.1:1000, and this \
             process at 127.0.0.1:2000 uses the same data directory or a copy of it; leave this \
             process stopped, or stop the other one and move its data directory here"
        );
    }

    #[test]
    fn only_a_rollback_or_removal_of_this_node_is_immediately_fatal() {
        let promised = DurablePosition::default();
        let known = incarnation(5);
        let given = incarnation(1);
        let remote = fixed(0xc2);
        let local = fixed(0xc1);
        for (refusal, is_fatal) in [
            (
                PeerRefusal::RolledBack {
                    node: id(1),
                    promised,
                },
                true,
            ),
            (
                PeerRefusal::RolledBack {
                    node: id(2),
                    promised,
                },
                false,
            ),
            (PeerRefusal::Removed { node: id(1) }, true),
            (PeerRefusal::Removed { node: id(2) }, false),
            (
                PeerRefusal::OtherIncarnation {
                    node: id(1),
                    known,
                    given,
                },
                false,
            ),
            (PeerRefusal::OtherCluster { remote, local }, false),
            (PeerRefusal::SameNode { node: id(1) }, false),
        ] {
            let rejections = Rejections::default();

            rejections.record_refusal(&hello(), refusal, Timing::default().into());

            let rejection = rejections.wait_for_rejection().now_or_never();
            assert_eq!(rejection.is_some(), is_fatal, "{refusal}");
        }
    }
}
