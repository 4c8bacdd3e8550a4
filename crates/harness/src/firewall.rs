//! Faults that depend on which node opened a connection, as the rules of a stateful firewall do.
//!
//! A [`FlowFault`](crate::FlowFault) from node A to node B affects the connections of both nodes,
//! because B's connections carry A's responses. A firewall rule leaves B's connections intact.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// A fault in the connections that one node opens to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionFault {
    /// Delivers nothing in either direction, and reports no error. A new connection never reaches
    /// the node, so the caller's handshake times out. Held data arrives when the fault is lifted.
    Drop,
    /// Closes established connections. New connections are refused (`ECONNREFUSED`) if the fault
    /// applies to all callers. Otherwise they are closed immediately, because the proxy must accept
    /// a connection to identify its caller.
    Reject,
}

impl fmt::Display for ConnectionFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Drop => "dropped",
            Self::Reject => "rejected",
        })
    }
}

/// The connection faults of a network. Clones share the rules and the counter.
#[derive(Debug, Clone, Default)]
pub(crate) struct Firewall {
    rules: watch::Sender<Rules>,
    hits: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Rules {
    /// The fault for all callers of a node. It takes precedence over `pairs`.
    nodes: BTreeMap<u64, ConnectionFault>,
    /// The fault for each (caller, node) pair.
    pairs: BTreeMap<(u64, u64), ConnectionFault>,
}

impl Rules {
    fn fault(&self, caller: u64, node: u64) -> Option<ConnectionFault> {
        let for_all = self.nodes.get(&node);
        for_all.or(self.pairs.get(&(caller, node))).copied()
    }

    fn rejects_all(&self, node: u64) -> bool {
        self.nodes.get(&node) == Some(&ConnectionFault::Reject)
    }
}

impl Firewall {
    pub(crate) fn block(&self, caller: u64, node: u64, fault: ConnectionFault) {
        self.rules.send_modify(|rules| {
            rules.pairs.insert((caller, node), fault);
        });
    }

    pub(crate) fn block_to(&self, node: u64, fault: ConnectionFault) {
        self.rules.send_modify(|rules| {
            rules.nodes.insert(node, fault);
        });
    }

    pub(crate) fn clear(&self) {
        self.rules.send_replace(Rules::default());
    }

    /// Returns how often a rule has stalled or closed a connection.
    pub(crate) fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    /// Waits until a rule rejects all callers of `node`.
    pub(crate) async fn wait_until_closed(&self, node: u64) {
        self.wait_until(|rules| rules.rejects_all(node)).await;
    }

    /// Waits until no rule rejects all callers of `node`.
    pub(crate) async fn wait_until_open(&self, node: u64) {
        self.wait_until(|rules| !rules.rejects_all(node)).await;
    }

    /// Runs `connection`, which forwards a connection from `caller` to `node`. Suspends it while a
    /// rule drops the connection, and cancels it if a rule rejects the connection.
    pub(crate) async fn filter(
        &self,
        caller: u64,
        node: u64,
        connection: impl Future<Output = ()>,
    ) {
        let mut connection = pin!(connection);
        loop {
            let fault = self.rules.borrow().fault(caller, node);
            let changed = self.wait_until(|rules| rules.fault(caller, node) != fault);
            let Some(fault) = fault else {
                tokio::select! {
                    // No data may pass after a rule is added.
                    biased;
                    () = changed => continue,
                    () = &mut connection => return,
                }
            };
            self.hits.fetch_add(1, Ordering::Relaxed);
            match fault {
                ConnectionFault::Drop => changed.await,
                ConnectionFault::Reject => return,
            }
        }
    }

    async fn wait_until(&self, holds: impl FnMut(&Rules) -> bool) {
        let mut rules = self.rules.subscribe();
        // Cannot fail, because `self` owns the sender.
        drop(rules.wait_for(holds).await);
    }
}
