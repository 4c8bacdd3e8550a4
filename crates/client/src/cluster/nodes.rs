//! A client's nodes, and the order in which a call tries them.
//!
//! `Nodes` holds the configured addresses and those learned from the cluster. Each call creates a
//! `Rotation`, which tracks the backoff of each node and picks the next one to try.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use highwater_common::random;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use crate::types::error::{Setback, SetbackReason};
use crate::types::limits::NODES_MAX;
use crate::types::node_url::{AddressScope, NodeUrl};

/// The backoff after a node's first failure, unless the node sends `Retry-After`.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// The longest backoff, unless the node sends `Retry-After`. It is on the order of an election's
/// duration.
/// Test: `backoff_grows_up_to_its_limit`.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The policy for choosing the node that a call tries first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Spread {
    /// Start with the node that responded last.
    #[default]
    Sticky,
    /// Start each call at the next node in the list.
    RoundRobin,
}

/// A client's nodes, and the position at which the next call starts.
#[derive(Debug)]
pub(crate) struct Nodes {
    configured: NodeList,
    known: RwLock<Arc<NodeList>>,
    /// The cluster that last reported its members.
    learned_from: RwLock<Option<String>>,
    /// Known nodes that belong to another cluster.
    excluded: RwLock<Vec<NodeUrl>>,
    spread: Spread,
    begin: AtomicUsize,
}

/// A non-empty snapshot of the node list.
#[derive(Debug, Clone)]
pub(crate) struct NodeList {
    first: NodeUrl,
    rest: Vec<NodeUrl>,
}

impl NodeList {
    pub(crate) fn first(&self) -> &NodeUrl {
        &self.first
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &NodeUrl> {
        std::iter::once(&self.first).chain(&self.rest)
    }
}

impl Nodes {
    /// Returns `None` if `urls` is empty.
    pub(crate) fn new(urls: Vec<NodeUrl>, spread: Spread) -> Option<Self> {
        let mut urls = urls.into_iter();
        let configured = NodeList {
            first: urls.next()?,
            rest: urls.collect(),
        };
        Some(Self {
            known: RwLock::new(Arc::new(configured.clone())),
            learned_from: RwLock::default(),
            excluded: RwLock::default(),
            configured,
            spread,
            begin: AtomicUsize::new(0),
        })
    }

    /// Returns a copy for a forked child. Never blocks.
    pub(crate) fn after_fork(&self) -> Self {
        let known = match self.known.try_read() {
            Ok(known) => Arc::clone(&known),
            Err(_locked) => Arc::new(self.configured.clone()),
        };
        Self {
            configured: self.configured.clone(),
            known: RwLock::new(known),
            learned_from: RwLock::default(),
            excluded: RwLock::default(),
            spread: self.spread,
            begin: AtomicUsize::new(self.begin.load(Ordering::Relaxed)),
        }
    }

    /// Returns the nodes that a call may use: the known nodes, except those of another cluster.
    pub(crate) fn usable(&self) -> Arc<NodeList> {
        let known = self.known();
        let excluded = self.excluded.read().ignore_poison();
        if excluded.is_empty() {
            return known;
        }
        let mut usable = known.iter().filter(|url| !excluded.contains(url)).cloned();
        let Some(first) = usable.next() else {
            return Arc::clone(&known);
        };
        let rest = usable.collect();
        Arc::new(NodeList { first, rest })
    }

    /// Returns whether the user configured this node.
    pub(crate) fn is_configured(&self, node: &NodeUrl) -> bool {
        self.configured.iter().any(|configured| configured == node)
    }

    /// Replaces the set of nodes that belong to another cluster.
    pub(crate) fn exclude(&self, nodes: Vec<NodeUrl>) {
        let excluded = self.excluded.write();
        *excluded.ignore_poison() = nodes;
    }

    /// Makes sticky calls begin at this node.
    pub(crate) fn prefer(&self, node: &NodeUrl) {
        if let Some(index) = self.usable().iter().position(|url| url == node) {
            self.begin_at(index);
        }
    }

    /// Returns the node at which the next call begins.
    pub(crate) fn preferred<'a>(&self, known: &'a NodeList) -> &'a NodeUrl {
        let index = self.begin.load(Ordering::Relaxed) % (known.rest.len() + 1);
        known.iter().nth(index).unwrap_or(&known.first)
    }

    /// Returns the configured nodes, followed by the learned ones.
    pub(crate) fn known(&self) -> Arc<NodeList> {
        let known = self.known.read().ignore_poison();
        Arc::clone(&known)
    }

    /// Replaces the learned addresses with those of the current members. The configured addresses
    /// always remain.
    pub(crate) fn learn(&self, members: impl IntoIterator<Item = NodeUrl>) {
        let mut known = self.configured.clone();
        for member in members {
            let is_new = !known.iter().any(|known| *known == member);
            if self.may_reach(&member) && is_new && known.rest.len() + 1 < NODES_MAX {
                known.rest.push(member);
            }
        }
        *self.known.write().ignore_poison() = Arc::new(known);
    }

    /// Records the cluster that has reported its members.
    pub(crate) fn record_cluster(&self, cluster: &str) {
        *self.learned_from.write().ignore_poison() = Some(cluster.to_owned());
    }

    /// Returns the cluster that last reported its members. A client that only reads knows no other.
    pub(crate) fn learned_from(&self) -> Option<String> {
        self.learned_from.read().ignore_poison().clone()
    }

    /// Returns whether a configured URL has a path prefix, and therefore leads to a proxy.
    pub(crate) fn has_prefix(&self) -> bool {
        self.configured.iter().any(|url| !url.prefix().is_empty())
    }

    /// Returns whether `member` is an address that `learn` accepts and that is not yet known.
    pub(crate) fn would_learn(&self, member: &NodeUrl) -> bool {
        self.may_reach(member) && !self.known().iter().any(|known| known == member)
    }

    fn may_reach(&self, member: &NodeUrl) -> bool {
        let is_loopback = |url: &NodeUrl| url.scope() == AddressScope::Loopback;
        match member.scope() {
            AddressScope::Network => true,
            // A remote node's loopback address would lead to some other process on this host.
            AddressScope::Loopback => self.configured.iter().any(is_loopback),
            AddressScope::Unspecified => false,
        }
    }

    /// Returns the node order for one call. `first` replaces the usual first node for only that call.
    pub(crate) fn rotation<'a>(
        &'a self,
        known: &'a NodeList,
        first: Option<&NodeUrl>,
    ) -> Rotation<'a> {
        let chosen = first.and_then(|first| known.iter().position(|url| url == first));
        let begin = chosen.unwrap_or_else(|| match self.spread {
            Spread::Sticky => self.begin.load(Ordering::Relaxed),
            Spread::RoundRobin => self.begin.fetch_add(1, Ordering::Relaxed),
        });
        let count = known.rest.len() + 1;
        let now = Instant::now();
        let candidate = |(index, url)| Candidate {
            index,
            rank: (index + count - begin % count) % count,
            url,
            not_before: now,
            failures: 0,
        };
        Rotation {
            nodes: self,
            head: candidate((0, &known.first)),
            others: (1..).zip(&known.rest).map(candidate).collect(),
        }
    }

    fn begin_at(&self, index: usize) {
        if self.spread == Spread::Sticky {
            self.begin.store(index, Ordering::Relaxed);
        }
    }
}

/// The node order and backoff state of one call.
#[derive(Debug)]
pub(crate) struct Rotation<'a> {
    nodes: &'a Nodes,
    head: Candidate<'a>,
    others: Vec<Candidate<'a>>,
}

/// One node's state within a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    index: usize,
    /// The node's position in this call's order.
    rank: usize,
    pub(crate) url: &'a NodeUrl,
    /// The earliest time for the next attempt, set by `Retry-After` or by backoff.
    pub(crate) not_before: Instant,
    failures: u32,
}

impl Candidate<'_> {
    /// Returns whether an attempt of this call has already failed at the node.
    pub(crate) fn is_retry(&self) -> bool {
        self.failures > 0
    }

    pub(crate) fn setback(&self, reason: SetbackReason) -> Box<Setback> {
        Box::new(Setback {
            node: self.url.clone(),
            reason,
        })
    }
}

impl<'a> Rotation<'a> {
    /// Returns the node that can be tried soonest. A node that has not failed yet can be tried
    /// immediately.
    pub(crate) fn next(&self) -> Candidate<'a> {
        self.next_by(|node| node.not_before)
    }

    /// Returns the node with the lowest key. In a tie, the one that has waited longest comes first.
    pub(crate) fn next_by<K: Ord>(&self, key: impl Fn(&Candidate<'a>) -> K) -> Candidate<'a> {
        let order = |node: &Candidate<'a>| (key(node), node.not_before, node.rank);
        let first = |one: Candidate<'a>, other: &Candidate<'a>| {
            if order(other) < order(&one) {
                *other
            } else {
                one
            }
        };
        self.others.iter().fold(self.head, first)
    }

    pub(crate) fn candidates(&self) -> impl Iterator<Item = &Candidate<'a>> {
        std::iter::once(&self.head).chain(&self.others)
    }

    /// Returns whether there is another node to try.
    pub(crate) fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    /// Records that an attempt has started, so that a hedge goes to another node if there is one.
    pub(crate) fn record_start(&mut self, candidate: Candidate<'a>) {
        self.update(candidate, |node| {
            node.not_before = Instant::now() + BACKOFF_FIRST;
        });
    }

    /// Makes later sticky calls start with this node.
    pub(crate) fn prefer(&self, candidate: Candidate<'a>) {
        self.nodes.begin_at(candidate.index);
    }

    /// Records a failed attempt. The node is tried again only after `retry_after` or its backoff.
    pub(crate) fn record_failure(
        &mut self,
        candidate: Candidate<'a>,
        retry_after: Option<Duration>,
    ) {
        self.update(candidate, |node| {
            let wait = backoff(node.failures).max(retry_after.unwrap_or_default());
            // The failure of an older attempt must not shorten a `Retry-After`.
            node.not_before = node.not_before.max(Instant::now() + with_jitter(wait));
            node.failures += 1;
        });
        self.prefer(self.next());
    }

    fn update(&mut self, candidate: Candidate<'a>, change: impl FnOnce(&mut Candidate<'a>)) {
        let mut nodes = std::iter::once(&mut self.head).chain(&mut self.others);
        if let Some(node) = nodes.find(|node| node.index == candidate.index) {
            change(node);
        }
    }
}

/// Returns the backoff for a node that has failed `failures` times before.
pub(crate) fn backoff(failures: u32) -> Duration {
    let doubled = BACKOFF_FIRST.saturating_mul(1 << failures.min(10));
    doubled.min(BACKOFF_MAX)
}

/// Lengthens `delay` by a random amount of up to 25%, so that workers that failed together do not
/// retry together.
pub(crate) fn with_jitter(delay: Duration) -> Duration {
    let fraction = f64::from(u32::from_le_bytes(random::bytes())) / f64::from(u32::MAX);
    delay.mul_f64(1.0 + 0.25 * fraction)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_up_to_its_limit() {
        let waits: Vec<_> = (0..20).map(backoff).collect();

        assert_eq!(waits[0], BACKOFF_FIRST);
        assert!(waits.is_sorted());
        assert_eq!(waits[19], BACKOFF_MAX);
    }

    fn urls(texts: &[&str]) -> Vec<NodeUrl> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Returns the known addresses of a client that has learned each member list in turn.
    fn known(configured: &[&str], learned: &[&[&str]]) -> Vec<String> {
        let nodes = Nodes::new(urls(configured), Spread::Sticky).unwrap();
        for members in learned {
            nodes.learn(urls(members));
        }
        nodes.known().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn first_node_of_one_call_does_not_move_the_others() {
        let listed = urls(&["a:1", "b:1"]);
        let nodes = Nodes::new(listed.clone(), Spread::Sticky).unwrap();
        let known = nodes.known();

        assert_eq!(nodes.rotation(&known, listed.last()).next().url, &listed[1]);
        assert_eq!(nodes.rotation(&known, None).next().url, &listed[0]);
    }

    #[test]
    fn learned_members_extend_configured_addresses() {
        let all = known(&["a:1", "b:1"], &[&["b:1", "c:1", "d:1"]]);
        assert_eq!(
            all,
            ["http://a:1", "http://b:1", "http://c:1", "http://d:1"]
        );

        // A former member is dropped unless it was configured.
        let later = known(&["a:1"], &[&["b:1", "c:1"], &["c:1"], &[]]);
        assert_eq!(later, ["http://a:1"]);
    }

    #[test]
    fn wildcard_and_remote_loopback_addresses_are_not_learned() {
        let members: &[&str] = &["127.0.0.1:2", "[::1]:2", "localhost:2", "0.0.0.0:2", "c:2"];

        assert_eq!(known(&["a:1"], &[members]), ["http://a:1", "http://c:2"]);
        assert_eq!(known(&["localhost:1"], &[members]).len(), 5);
    }

    #[test]
    fn learned_members_are_capped_at_nodes_max() {
        let members: Vec<String> = (1..=100).map(|port| format!("a:{port}")).collect();
        let members: Vec<&str> = members.iter().map(String::as_str).collect();

        assert_eq!(known(&["b:1"], &[&members]).len(), NODES_MAX);
    }

    #[test]
    fn jitter_spreads_delays_over_an_extra_quarter() {
        let millis = |_| with_jitter(Duration::from_secs(1)).as_millis();

        let delays: Vec<u128> = (0..1_000).map(millis).collect();

        assert!((1_000..1_025).contains(delays.iter().min().unwrap()));
        assert!((1_225..=1_250).contains(delays.iter().max().unwrap()));
    }
}
