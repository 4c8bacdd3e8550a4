//! Detects that a peer's process has exited, without waiting for a timeout.
//!
//! When a process exits, its kernel closes its connections and refuses new ones. Neither fact is
//! enough alone: a proxy may close connections, and a firewall may refuse them in one direction.
//!
//! The result is a hint that shortens elections. No guarantee depends on it.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use tracing::debug;

use crate::types::NodeId;

/// The crash detector for all peers. Clones share its state.
#[derive(Debug, Clone, Default)]
pub(crate) struct CrashDetector(watch::Sender<Connections>);

/// The state of the connections from and to each peer.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    /// The number of open connections from each peer that has any.
    inbound: BTreeMap<NodeId, usize>,
    /// The peers whose machine refused the latest connection attempt.
    refusing: BTreeSet<NodeId>,
}

/// An open connection from a peer. The connection drops it when it closes.
#[derive(Debug)]
pub(crate) struct InboundConnection {
    detector: CrashDetector,
    peer: NodeId,
}

impl Connections {
    fn has_crashed(&self, peer: NodeId) -> bool {
        // The peer still holds a connection, so a refusal may come from a firewall.
        if self.inbound.contains_key(&peer) {
            return false;
        }
        // Closed connections alone may be the work of a proxy.
        self.refusing.contains(&peer)
    }
}

impl CrashDetector {
    /// Returns whether the peer refuses connections and has none open to this node.
    pub(crate) fn has_crashed(&self, peer: NodeId) -> bool {
        self.0.borrow().has_crashed(peer)
    }

    /// Returns a receiver that is notified when [`Self::has_crashed`] changes for any peer.
    pub(crate) fn changes(&self) -> watch::Receiver<Connections> {
        self.0.subscribe()
    }

    /// Records a connection from the peer.
    pub(crate) fn register_inbound(&self, peer: NodeId) -> InboundConnection {
        self.update(peer, |state| *state.inbound.entry(peer).or_default() += 1);
        InboundConnection {
            detector: self.clone(),
            peer,
        }
    }

    /// Records that the peer's machine refused a connection attempt.
    pub(super) fn record_refusal(&self, peer: NodeId) {
        self.update(peer, |state| state.refusing.insert(peer));
    }

    /// Records that a connection attempt had any other result, or that the attempts have stopped.
    pub(super) fn clear_refusal(&self, peer: NodeId) {
        self.update(peer, |state| state.refusing.remove(&peer));
    }

    fn update<T>(&self, peer: NodeId, change: impl FnOnce(&mut Connections) -> T) {
        self.0.send_if_modified(|state| {
            let had_crashed = state.has_crashed(peer);
            change(state);
            let has_crashed = state.has_crashed(peer);
            if has_crashed == had_crashed {
                return false;
            }
            if has_crashed {
                debug!(%peer, "peer seems to have exited: it refuses dials and has no connection");
            } else {
                debug!(
                    %peer,
                    is_refusing = state.refusing.contains(&peer),
                    is_connected = state.inbound.contains_key(&peer),
                    "peer no longer seems to have exited"
                );
            }
            true
        });
    }
}

impl Drop for InboundConnection {
    fn drop(&mut self) {
        let peer = self.peer;
        self.detector.update(peer, |state| {
            let open = state.inbound.remove(&peer).unwrap_or(0);
            debug_assert!(open > 0, "a connection is counted until it closes");
            // A peer without connections has no entry.
            if open > 1 {
                state.inbound.insert(peer, open - 1);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_has_crashed_only_while_it_refuses_connections_and_has_none_open() {
        let detector = CrashDetector::default();
        let peer = NodeId::from(2);
        let changes = detector.changes();
        assert!(!detector.has_crashed(peer));

        let first = detector.register_inbound(peer);
        let second = detector.register_inbound(peer);
        detector.record_refusal(peer);
        drop(first);
        assert!(!detector.has_crashed(peer) && !changes.has_changed().unwrap());
        drop(second);
        assert!(detector.has_crashed(peer) && changes.has_changed().unwrap());

        detector.clear_refusal(peer);
        assert!(!detector.has_crashed(peer));
    }
}
