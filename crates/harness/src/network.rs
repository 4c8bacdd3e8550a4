//! A fault-injecting network between the nodes of a local cluster. A proxy in front of each peer
//! port identifies the calling node and applies the faults of that pair.
//!
//! A held link delivers its data when it is released, like a TCP retransmission, so every partition
//! includes late messages from a former leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use highwater_common::sync::IgnorePoison as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::HarnessError;
use crate::dialer::dialer_of;
use crate::firewall::{ConnectionFault, Firewall};
use crate::flow::{Flow, FlowFault};
use crate::node::POLL_INTERVAL;
use crate::proxy::{Link, accept, listen};

/// The links between all nodes. Dropping it closes them.
///
/// The cluster file lists each node's proxy as its peer address. A proxy identifies the caller by
/// the process that owns the connection, so it does not need to parse the peer protocol.
#[derive(Debug)]
pub struct Network {
    flows: Flows,
    callers: Callers,
    firewall: Firewall,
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

/// The proxy in front of one node's peer port.
#[derive(Debug, Clone)]
struct PeerProxy {
    port: PeerPort,
    flows: Flows,
    callers: Callers,
    firewall: Firewall,
}

impl PeerProxy {
    /// Serves connections. Stops listening while the firewall rejects all callers, so that the
    /// kernel refuses their connections.
    async fn run(self, mut listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let serve = |stream, from| self.clone().serve(stream, from);
            tokio::select! {
                () = accept(listener, &mut connections, serve) => {}
                () = self.firewall.wait_until_closed(self.port.node) => {}
            }
            self.firewall.wait_until_open(self.port.node).await;
            listener = self.listen_again().await;
        }
    }

    /// Listens on the proxy's port, which is still claimed. Retries, because a child process holds
    /// the previous listener between its fork and its exec.
    async fn listen_again(&self) -> TcpListener {
        loop {
            if let Ok(listener) = listen(self.port.advertised).await {
                return listener;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Forwards a connection with the faults of its caller. Closes it if the caller is unknown.
    async fn serve(self, stream: TcpStream, from: SocketAddr) {
        let Some(caller) = self.callers.identify((from, self.port.advertised)).await else {
            return;
        };
        let Some(link) = self.flows.link(caller, self.port.node) else {
            return;
        };
        let connection = link.serve(stream, self.port.listen_address);
        self.firewall
            .filter(caller, self.port.node, connection)
            .await;
    }
}

impl Network {
    pub(crate) async fn start(ports: &[PeerPort]) -> Result<Self, HarnessError> {
        let mut network = Self {
            flows: Flows::default(),
            callers: Callers::default(),
            firewall: Firewall::default(),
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
        let proxy = PeerProxy {
            port,
            flows: self.flows.clone(),
            callers: self.callers.clone(),
            firewall: self.firewall.clone(),
        };
        self.proxies.spawn(proxy.run(listener));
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

    /// Sets the fault on the new and established connections that `caller` opens to `node`. The
    /// connections that `node` opens to `caller` keep working.
    pub fn block(&self, caller: u64, node: u64, fault: ConnectionFault) {
        self.firewall.block(caller, node, fault);
    }

    /// Sets the fault on all new and established connections to `node`, and takes precedence over
    /// [`Self::block`]. The connections that `node` opens keep working.
    pub fn block_to(&self, node: u64, fault: ConnectionFault) {
        self.firewall.block_to(node, fault);
    }

    /// Returns how often a fault of a flow or a connection has taken effect.
    pub(crate) fn hits(&self) -> u64 {
        self.flows().iter().map(Flow::hits).sum::<u64>() + self.firewall.hits()
    }

    /// Clears all faults.
    pub fn heal(&self) {
        self.set_all(FlowFault::None);
        self.firewall.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    use super::*;
    use crate::ClaimedPort;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

    /// A network of nodes 1 to 3, all of which this process plays.
    struct Fixture {
        network: Network,
        proxies: BTreeMap<u64, ClaimedPort>,
        listeners: BTreeMap<u64, TcpListener>,
    }

    /// The two ends of a connection through a proxy.
    struct Ends {
        caller: TcpStream,
        node: TcpStream,
    }

    impl Fixture {
        async fn new() -> Self {
            let proxies: BTreeMap<_, _> = (1..).zip(ClaimedPort::claim(3).unwrap()).collect();
            let mut network = Network::start(&[]).await.unwrap();
            let mut listeners = BTreeMap::new();
            for (&node, proxy) in &proxies {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let port = PeerPort {
                    node,
                    advertised: proxy.address(),
                    listen_address: listener.local_addr().unwrap(),
                };
                network.add(port).await.unwrap();
                listeners.insert(node, listener);
            }
            Self {
                network,
                proxies,
                listeners,
            }
        }

        async fn dial(&self, caller: u64, node: u64) -> io::Result<TcpStream> {
            self.network.callers.lock().clear();
            self.network.register_process(caller, std::process::id());
            TcpStream::connect(self.proxies[&node].address()).await
        }

        async fn accept(&self, node: u64) -> TcpStream {
            let accepted = timeout(WAIT_TIMEOUT, self.listeners[&node].accept()).await;
            accepted.unwrap().unwrap().0
        }

        /// Opens a connection, and checks that it carries data in both directions.
        async fn connect(&self, caller: u64, node: u64) -> Ends {
            let mut ends = Ends {
                caller: self.dial(caller, node).await.unwrap(),
                node: self.accept(node).await,
            };
            ends.send().await;
            ends.receive().await;
            ends
        }
    }

    impl Ends {
        async fn send(&mut self) {
            self.caller.write_u8(1).await.unwrap();
            self.node.write_u8(2).await.unwrap();
        }

        async fn receive(&mut self) {
            assert_eq!(read(&mut self.node).await.unwrap(), 1);
            assert_eq!(read(&mut self.caller).await.unwrap(), 2);
        }
    }

    async fn read(stream: &mut TcpStream) -> io::Result<u8> {
        timeout(WAIT_TIMEOUT, stream.read_u8()).await.unwrap()
    }

    async fn wait_until(mut holds: impl AsyncFnMut() -> bool) {
        let poll = async {
            while !holds().await {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(WAIT_TIMEOUT, poll).await.unwrap();
    }

    #[tokio::test]
    async fn drop_stalls_only_the_connections_of_one_ordered_pair() {
        let fixture = Fixture::new().await;
        let mut established = fixture.connect(1, 2).await;
        let mut reverse = fixture.connect(2, 1).await;

        fixture.network.block(1, 2, ConnectionFault::Drop);

        established.send().await;
        let _new = fixture.dial(1, 2).await.unwrap();
        wait_until(async || fixture.network.hits() == 2).await;
        reverse.send().await;
        reverse.receive().await;
        fixture.connect(1, 3).await;
        assert!(established.node.read_u8().now_or_never().is_none());
        assert!(established.caller.read_u8().now_or_never().is_none());
        assert!(fixture.listeners[&2].accept().now_or_never().is_none());
        fixture.connect(3, 2).await;
        fixture.network.heal();
        established.receive().await;
        fixture.accept(2).await;
    }

    #[tokio::test]
    async fn reject_closes_only_the_connections_of_one_ordered_pair() {
        let fixture = Fixture::new().await;
        let mut established = fixture.connect(1, 2).await;

        fixture.network.block(1, 2, ConnectionFault::Reject);

        read(&mut established.caller).await.unwrap_err();
        let mut new = fixture.dial(1, 2).await.unwrap();
        read(&mut new).await.unwrap_err();
        assert_eq!(fixture.network.hits(), 2);
        fixture.connect(2, 1).await;
        fixture.connect(3, 2).await;
        fixture.network.heal();
        fixture.connect(1, 2).await;
    }

    #[tokio::test]
    async fn reject_of_all_callers_refuses_connections_until_healed() {
        let fixture = Fixture::new().await;
        let mut established = fixture.connect(1, 2).await;

        fixture.network.block_to(2, ConnectionFault::Reject);

        read(&mut established.caller).await.unwrap_err();
        assert_eq!(fixture.network.hits(), 1);
        fixture.connect(2, 1).await;
        let is_refusal = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        wait_until(async || fixture.dial(3, 2).await.is_err_and(is_refusal)).await;
        fixture.network.heal();
        wait_until(async || fixture.dial(3, 2).await.is_ok()).await;
    }
}
