//! A fault-injecting network between the nodes of a local cluster. A proxy in front of each peer
//! port identifies the calling node and applies the faults of that pair.
//!
//! A held link delivers its data when it is released, like a TCP retransmission, so every partition
//! includes late messages from a former leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use highwater_common::sync::IgnorePoison as _;
use tokio::task::{JoinSet, spawn_blocking};

use crate::HarnessError;
use crate::dialer::dialer_of;
use crate::flow::{Flow, FlowFault};
use crate::proxy::{Link, accept, listen};

/// The links between all nodes. Dropping it closes them.
///
/// The cluster file lists each node's proxy as its peer address. A proxy identifies the caller by
/// the process that owns the connection, so it does not need to parse the peer protocol.
#[derive(Debug)]
pub struct Network {
    flows: Flows,
    callers: Callers,
    proxies: JoinSet<()>,
}

/// The flow for each (sender, receiver) pair of nodes, regardless of which one dialed. Clones share
/// the map.
#[derive(Debug, Clone, Default)]
struct Flows(Arc<Mutex<BTreeMap<(u64, u64), Flow>>>);

impl Flows {
    /// Adds a node, with flows to and from every existing node.
    fn add(&self, node: u64) {
        let mut flows = self.lock();
        let others: BTreeSet<u64> = flows.keys().map(|(from, _)| *from).collect();
        // Also link the node to itself. The keys are the only record of which nodes exist, and the
        // first node has no other link.
        for other in others.into_iter().chain([node]) {
            flows.entry((node, other)).or_insert_with(Flow::new);
            flows.entry((other, node)).or_insert_with(Flow::new);
        }
    }

    fn link(&self, caller: u64, node: u64) -> Option<Link> {
        let flows = self.lock();
        Some(Link {
            requests: flows.get(&(caller, node))?.clone(),
            answers: flows.get(&(node, caller))?.clone(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, u64), Flow>> {
        // No code panics while holding this lock.
        self.0.lock().ignore_poison()
    }
}

/// The process id of each node.
#[derive(Debug, Clone, Default)]
struct Callers(Arc<Mutex<BTreeMap<u64, u32>>>);

impl Callers {
    fn set(&self, node: u64, pid: u32) {
        self.lock().insert(node, pid);
    }

    /// Returns the node that dialed this connection.
    async fn identify(&self, connection: (SocketAddr, SocketAddr)) -> Option<u64> {
        let pids = self.lock().clone();
        let lookup = spawn_blocking(move || dialer_of(connection, &pids));
        lookup.await.ok()?
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u32>> {
        // No code panics while holding this lock.
        self.0.lock().ignore_poison()
    }
}

/// A node's advertised peer address (its proxy) and the address on which it listens.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerPort {
    pub(crate) node: u64,
    pub(crate) advertised: SocketAddr,
    pub(crate) listen_address: SocketAddr,
}

impl Network {
    pub(crate) async fn start(ports: &[PeerPort]) -> Result<Self, HarnessError> {
        let mut network = Self {
            flows: Flows::default(),
            callers: Callers::default(),
            proxies: JoinSet::new(),
        };
        for port in ports {
            network.add(*port).await?;
        }
        Ok(network)
    }

    /// Starts the proxy for a new node. Its links start without faults.
    pub(crate) async fn add(&mut self, port: PeerPort) -> Result<(), HarnessError> {
        let listener = listen(port.advertised).await?;
        self.flows.add(port.node);
        let flows = self.flows.clone();
        let callers = self.callers.clone();
        let link_of = move |from| {
            let flows = flows.clone();
            let callers = callers.clone();
            async move {
                let caller = callers.identify((from, port.advertised)).await?;
                flows.link(caller, port.node)
            }
        };
        self.proxies
            .spawn(accept(listener, port.listen_address, link_of));
        Ok(())
    }

    /// Attributes connections dialed by process `pid` to `node`.
    pub(crate) fn register_process(&self, node: u64, pid: u32) {
        self.callers.set(node, pid);
    }

    /// Lets the process `pid`, which has no proxy, dial the nodes as `number`.
    pub(crate) fn add_caller(&self, number: u64, pid: u32) {
        self.flows.add(number);
        self.callers.set(number, pid);
    }

    /// Returns all flows between nodes.
    pub fn flows(&self) -> Vec<Flow> {
        self.flows.lock().values().cloned().collect()
    }

    /// Sets the fault on all flows.
    pub fn set_all(&self, fault: FlowFault) {
        self.set_where(fault, |_, _| true);
    }

    /// Sets the fault on all traffic from `node`.
    pub fn set_from(&self, node: u64, fault: FlowFault) {
        self.set_where(fault, |from, _| from == node);
    }

    /// Sets the fault on all traffic to `node`.
    pub fn set_to(&self, node: u64, fault: FlowFault) {
        self.set_where(fault, |_, to| to == node);
    }

    fn set_where(&self, fault: FlowFault, chosen: impl Fn(u64, u64) -> bool) {
        let flows = self.flows.lock();
        let chosen = flows.iter().filter(|((from, to), _)| chosen(*from, *to));
        chosen.for_each(|(_, flow)| flow.set(fault));
    }

    /// Partitions the network so that two nodes can communicate only if some group contains both. A
    /// node in several groups acts as a bridge.
    pub fn split(&self, groups: &[&[u64]]) {
        let together =
            |from, to| (groups.iter()).any(|group| group.contains(&from) && group.contains(&to));
        self.set_where(FlowFault::None, together);
        self.set_where(FlowFault::Hold, |from, to| !together(from, to));
    }

    /// Clears all faults.
    pub fn heal(&self) {
        self.set_all(FlowFault::None);
    }
}
