//! The pool of open connections to all peers, and RPCs over them.
//!
//! A call, such as a batch forwarded to the leader, is sent on the peer's `Link` and served by that
//! peer's RPC server. A failed call is always classified as either not sent or of unknown outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, timeout_at};

use super::append::LagLimit;
use super::callers::Callers;
use super::comparison::Comparer;
use super::crashes::CrashDetector;
use super::frame::Limits;
use super::latest_members::LatestMembers;
use super::link::{Destination, Link, PeerChecks};
use super::messages::{BootInfo, Call, PeerHello, PeerIdentity, Probe, Purpose, Reply};
use super::peer_links::PeerLinks;
use super::probe::probe;
use super::raft_network::Network;
use super::rejection::Rejections;
use super::rollback_guard::RollbackGuard;
use crate::config::{Exposure, Timing};
use crate::security::PeerAuth;
use crate::tasks::Tasks;
use crate::types::{ClusterId, Incarnation, Member, NodeId};

/// How long an announced address applies. A member repeats its announcement until the leader has
/// recorded it, so an older one comes from a process that has exited.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(10);

/// This node's identity as presented to its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalNode {
    /// The cluster id.
    pub(crate) cluster: ClusterId,
    /// The node id.
    pub(crate) node: NodeId,
    /// The incarnation of the data directory.
    pub(crate) incarnation: Incarnation,
    /// The process id and the durable position at startup.
    pub(crate) boot_info: BootInfo,
    /// Whether an unsecured port of this node is exposed to untrusted clients.
    pub(crate) exposure: Exposure,
}

/// The failure of a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The call definitely did not reach the peer, so it is safe to retry at any node.
    #[error("cannot send request to node {to}: {reason}")]
    NotSent {
        /// The target node.
        to: NodeId,
        reason: String,
    },
    /// The call was sent, and the peer may or may not have executed it.
    #[error("no response from node {to}: {reason}")]
    Lost {
        /// The target node.
        to: NodeId,
        reason: String,
    },
}

/// The pool of connections to all peers, kept open in the background. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    local: LocalNode,
    limits: Limits,
    tasks: Tasks,
    peer_auth: PeerAuth,
    links: Mutex<BTreeMap<NodeId, (Member, Arc<PeerLinks>)>>,
    callers: Callers,
    address_book: Mutex<AddressBook>,
    /// Set once Raft is built.
    latest_members: OnceLock<LatestMembers>,
    checks: PeerChecks,
}

impl Peers {
    /// Creates an empty pool. The connection to a peer is opened on first use.
    pub(crate) fn new(local: LocalNode, timing: Timing, tasks: Tasks, peer_auth: PeerAuth) -> Self {
        Self {
            shared: Arc::new(Shared {
                local,
                limits: timing.into(),
                tasks,
                peer_auth,
                links: Mutex::default(),
                callers: Callers::default(),
                address_book: Mutex::default(),
                latest_members: OnceLock::new(),
                checks: PeerChecks::default(),
            }),
        }
    }

    /// Makes every link compare histories before it connects. Only the first call has an effect.
    pub(crate) fn set_comparer(&self, comparer: Weak<dyn Comparer>) {
        self.shared.checks.comparer.get_or_init(|| comparer);
    }

    /// Makes the pool look up each member before it dials. Only the first call has an effect.
    pub(crate) fn set_latest_members(&self, latest_members: LatestMembers) {
        self.shared.latest_members.get_or_init(|| latest_members);
    }

    /// Keeps connections open to exactly these members from now on, except for removed ones.
    pub(crate) fn set_members(&self, members: &BTreeMap<NodeId, Member>) {
        let members: BTreeMap<NodeId, Member> = members
            .iter()
            .filter_map(|(id, member)| Some((*id, self.latest_entry(*id, member)?)))
            .collect();
        self.address_book().set_members(&members);
        let mut links = self.links();
        links.retain(|id, _| members.contains_key(id));
        drop(links);
        self.rollback_guard().retain(|id| members.contains_key(id));
        for (id, member) in &members {
            if *id != self.shared.local.node {
                self.link(*id, member);
            }
        }
    }

    /// Uses the new addresses that a member has announced, before the membership records them.
    ///
    /// Waiting for the membership could deadlock. This node may hold entries that all other nodes
    /// lack, including the member that moved. No leader can then be elected, and the membership
    /// cannot change, until the two connect.
    pub(crate) fn record_address(&self, id: NodeId, member: &Member) {
        self.address_book().record_announcement(id, member);
    }

    /// Uses the addresses `listed` for a member, if it has left its current peer address and
    /// replies at the listed one. If all members have moved, none can announce its addresses.
    pub(crate) async fn try_address(&self, id: NodeId, recorded: &Member, listed: &Member) {
        let is_in_use = self.current_member(id, recorded).peer == listed.peer;
        let is_vacant = || self.link(id, recorded).is_some_and(|link| link.is_vacant());
        if listed.peer == recorded.peer || !(is_in_use || is_vacant()) {
            return;
        }
        let request = Probe {
            from: self.node(),
            to: id,
            incarnation: self.incarnation(),
            file_hash: [0; 32],
        };
        let within = self.limits().handshake;
        let reply = probe(self.peer_auth(), &listed.peer, request, within).await;
        if reply.is_ok_and(|reply| reply.incarnation == recorded.incarnation) {
            self.record_address(id, listed);
        }
    }

    /// Calls a peer and waits for its reply until the deadline. The error states whether the peer
    /// may have executed the call.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        member: &Member,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        let not_sent = |reason: String| CallError::NotSent { to, reason };
        let lost = |reason: String| CallError::Lost { to, reason };
        let Some(link) = self.link(to, member) else {
            return Err(not_sent("it is not a member".to_owned()));
        };
        let sent = timeout_at(deadline, async {
            let channel = link
                .channel()
                .await
                .map_err(|error| not_sent(error.to_string()))?;
            channel
                .send(&call)
                .await
                .map_err(|error| not_sent(error.to_string()))
        });
        let pending = sent
            .await
            .map_err(|_elapsed| not_sent("deadline exceeded".to_owned()))??;
        timeout_at(deadline, pending.receive::<Reply>())
            .await
            .map_err(|_elapsed| lost("deadline exceeded".to_owned()))?
            .map_err(|error| lost(error.to_string()))
    }

    /// Returns the group of tasks that stops with this node's connections.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.shared.tasks
    }

    /// Returns openraft's network over this pool. It aborts an append stream whose follower exceeds
    /// `lag`.
    pub(crate) fn network(&self, lag: Option<LagLimit>) -> Network {
        Network::new(self.clone(), lag)
    }

    /// Returns the link for calls to this peer, or `None` if the peer was removed.
    pub(crate) fn link(&self, to: NodeId, member: &Member) -> Option<Arc<Link>> {
        Some(Arc::clone(&self.links_to(to, member)?.calls))
    }

    /// Returns the links to this peer. Opens new ones if there are none, or if the peer has another
    /// address or incarnation. Returns `None` if the peer was removed.
    pub(super) fn links_to(&self, to: NodeId, member: &Member) -> Option<Arc<PeerLinks>> {
        let member = self.destination(to, member)?;
        let mut all = self.links();
        if let Some((known, links)) = all.get(&to)
            && known.peer == member.peer
            && known.incarnation == member.incarnation
        {
            return Some(Arc::clone(links));
        }
        let destination = self.destination_at(to, &member, Purpose::Calls);
        let links = Arc::new(PeerLinks::start(&destination, self.tasks()));
        all.insert(to, (member, Arc::clone(&links)));
        Some(links)
    }

    /// Returns whether each peer is reachable by a call. Omits peers whose first connection attempt
    /// is in progress.
    pub(crate) fn reachability(&self) -> Vec<(NodeId, bool)> {
        let all = self.links();
        let known = all.iter();
        let known = known.filter_map(|(id, (_, links))| Some((*id, links.calls.is_up()?)));
        known.collect()
    }

    /// Returns the peers to which this node has an open connection for calls.
    pub(crate) fn reachable(&self) -> BTreeSet<NodeId> {
        self.select(|links| links.calls.is_up() == Some(true))
    }

    /// Returns the peers to which all links are open, so that this node could replicate to them.
    pub(crate) fn linked(&self) -> BTreeSet<NodeId> {
        self.select(PeerLinks::are_open)
    }

    /// Returns the peers to which any link is not open.
    pub(crate) fn unlinked(&self) -> BTreeSet<NodeId> {
        self.select(|links| !links.are_open())
    }

    /// Returns the peers whose path carries only small packets.
    pub(crate) fn losing_large_packets(&self) -> BTreeSet<NodeId> {
        self.select(PeerLinks::lose_large_packets)
    }

    /// Makes the next path check to each peer run soon.
    pub(crate) fn request_path_checks(&self) {
        for (_, links) in self.links().values() {
            links.request_path_check();
        }
    }

    /// Returns the peers that are receiving a snapshot from this node.
    pub(crate) fn receiving_snapshot(&self) -> BTreeSet<NodeId> {
        self.select(PeerLinks::is_sending_snapshot)
    }

    fn select(&self, condition: impl Fn(&PeerLinks) -> bool) -> BTreeSet<NodeId> {
        let all = self.links();
        let selected = all.iter().filter(|(_, (_, links))| condition(links));
        selected.map(|(id, _)| *id).collect()
    }

    /// Returns the time for which every attempt to connect to a peer has failed, or `None` unless
    /// the last one did.
    pub(crate) fn down_for(&self, id: NodeId) -> Option<Duration> {
        let all = self.links();
        let (_, links) = all.get(&id)?;
        links.calls.down_for()
    }

    /// Returns the destination of a connection to `member`'s peer address.
    pub(crate) fn destination_at(
        &self,
        to: NodeId,
        member: &Member,
        purpose: Purpose,
    ) -> Destination {
        Destination {
            address: member.peer.clone(),
            hello: self.hello(to, member, purpose),
            peer_auth: self.peer_auth().clone(),
            limits: self.limits(),
            checks: self.shared.checks.clone(),
        }
    }

    /// Returns the count of the snapshot transfers to this peer, if it has links.
    pub(super) fn snapshot_transfers(&self, to: NodeId) -> Weak<()> {
        let all = self.links();
        let transfers = all.get(&to).map(|(_, links)| &links.snapshot_transfers);
        transfers.map(Arc::downgrade).unwrap_or_default()
    }

    /// Returns `member` with the addresses to dial, or `None` if it was removed.
    pub(crate) fn destination(&self, to: NodeId, member: &Member) -> Option<Member> {
        Some(self.current_member(to, &self.latest_entry(to, member)?))
    }

    fn latest_entry(&self, id: NodeId, member: &Member) -> Option<Member> {
        match self.shared.latest_members.get() {
            Some(latest_members) => latest_members.get(id, member),
            None => Some(member.clone()),
        }
    }

    /// Returns `member` as the address book lists it, provided that the incarnation is the same.
    pub(super) fn current_member(&self, to: NodeId, member: &Member) -> Member {
        let address_book = self.address_book();
        let current_member = address_book.get(to);
        let same = current_member
            .filter(|current_member| current_member.incarnation == member.incarnation);
        same.unwrap_or(member).clone()
    }

    /// Builds the handshake request for this peer.
    pub(crate) fn hello(&self, to: NodeId, member: &Member, purpose: Purpose) -> PeerHello {
        let local = self.shared.local;
        PeerHello {
            purpose,
            cluster: local.cluster,
            from: PeerIdentity {
                node: local.node,
                incarnation: local.incarnation,
            },
            to: PeerIdentity {
                node: to,
                incarnation: member.incarnation,
            },
            boot_info: local.boot_info,
        }
    }

    /// Returns the authentication that every peer connection must pass first.
    pub(crate) fn peer_auth(&self) -> &PeerAuth {
        &self.shared.peer_auth
    }

    /// Returns the record of what each peer has acknowledged.
    pub(crate) fn rollback_guard(&self) -> &RollbackGuard {
        &self.shared.checks.rollback_guard
    }

    /// Returns the record of the peers' rejections of this process.
    pub(crate) fn rejections(&self) -> &Rejections {
        &self.shared.checks.rejections
    }

    /// Returns the record of the peers whose process has exited.
    pub(crate) fn crashes(&self) -> &CrashDetector {
        &self.shared.checks.crashes
    }

    /// Returns the record of the peers that can call this node.
    pub(crate) fn callers(&self) -> &Callers {
        &self.shared.callers
    }

    /// Returns this node's id.
    pub(crate) fn node(&self) -> NodeId {
        self.shared.local.node
    }

    /// Returns the incarnation of this node's data directory.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.shared.local.incarnation
    }

    /// Returns this process's id and its durable position at startup.
    pub(crate) fn boot_info(&self) -> BootInfo {
        self.shared.local.boot_info
    }

    /// Returns whether an unsecured port of this node is exposed to untrusted clients.
    pub(crate) fn exposure(&self) -> Exposure {
        self.shared.local.exposure
    }

    /// Returns the timeouts that all connections use.
    pub(crate) fn limits(&self) -> Limits {
        self.shared.limits
    }

    fn address_book(&self) -> MutexGuard<'_, AddressBook> {
        // No code panics while holding this lock.
        self.shared.address_book.lock().ignore_poison()
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Member, Arc<PeerLinks>)>> {
        // No operation under this lock can leave the map inconsistent.
        self.shared.links.lock().ignore_poison()
    }
}

/// The current addresses of the members. openraft's clients keep the addresses with which they were
/// created.
#[derive(Debug, Default)]
struct AddressBook {
    members: BTreeMap<NodeId, Member>,
    /// Addresses that members have announced, and when they expire. Until then, each overrides the
    /// membership, unless that member's entry in the membership changes.
    announced: BTreeMap<NodeId, (Member, Instant)>,
}

impl AddressBook {
    fn get(&self, id: NodeId) -> Option<&Member> {
        match self.announced.get(&id) {
            Some((member, expires)) if Instant::now() < *expires => Some(member),
            _ => self.members.get(&id),
        }
    }

    fn set_members(&mut self, members: &BTreeMap<NodeId, Member>) {
        let known = &self.members;
        self.announced
            .retain(|id, _| members.contains_key(id) && members.get(id) == known.get(id));
        members.clone_into(&mut self.members);
    }

    fn record_announcement(&mut self, id: NodeId, member: &Member) {
        let known = self.members.get(&id);
        if known.is_some_and(|known| known.incarnation == member.incarnation) {
            let expires = Instant::now() + ANNOUNCEMENT_LIFETIME;
            self.announced.insert(id, (member.clone(), expires));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Member {
        Member {
            api: format!("127.0.0.1:{port}").parse().unwrap(),
            peer: format!("127.0.0.1:{}", port + 100).parse().unwrap(),
            incarnation: Incarnation::from_bits(7),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn announced_address_expires_unless_it_is_repeated() {
        let two = NodeId::from(2);
        let mut address_book = AddressBook::default();
        address_book.set_members(&[(two, at(1))].into());

        for _ in 0..3 {
            address_book.record_announcement(two, &at(2));
            tokio::time::advance(ANNOUNCEMENT_LIFETIME / 2).await;
            assert_eq!(address_book.get(two), Some(&at(2)));
        }
        tokio::time::advance(ANNOUNCEMENT_LIFETIME / 2).await;

        assert_eq!(address_book.get(two), Some(&at(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn announced_address_applies_until_the_membership_changes() {
        let two = NodeId::from(2);
        let mut address_book = AddressBook::default();
        address_book.set_members(&[(two, at(1))].into());

        address_book.record_announcement(two, &at(2));
        address_book.set_members(&[(two, at(1))].into());
        assert_eq!(address_book.get(two), Some(&at(2)));
        address_book.set_members(&[(two, at(3))].into());
        assert_eq!(address_book.get(two), Some(&at(3)));

        let other = Member {
            incarnation: Incarnation::from_bits(8),
            ..at(4)
        };
        address_book.record_announcement(two, &other);
        assert_eq!(
            address_book.get(two),
            Some(&at(3)),
            "a different incarnation must not change the address"
        );
        address_book.set_members(&BTreeMap::new());
        assert_eq!(address_book.get(two), None);
    }
}
