//! Node addresses, and the order in which a call tries them.
//!
//! `Nodes` holds the configured addresses and those learned from the cluster. Each call creates a
//! `Rotation`, which tracks the backoff of each node and picks the next one to try.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use reqwest::Url;
use tokio::time::Instant;

use crate::retries::with_jitter;
use crate::{NODES_MAX, Setback, SetbackReason, Spread};

/// The backoff after a node's first failure, unless the node sends `Retry-After`.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// The longest backoff, unless the node sends `Retry-After`. It is on the order of an election's
/// duration.
/// Test: `backoff_grows_up_to_its_limit`.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The address of a node's HTTP API: `http://host:port` or `https://host:port`. The address of a
/// reverse proxy may have a path prefix, as in `https://host/ids`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUrl(Url);

impl NodeUrl {
    /// Returns whether the address uses TLS.
    pub(crate) fn is_secure(&self) -> bool {
        self.0.scheme() == "https"
    }

    pub(crate) fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    pub(crate) fn port(&self) -> u16 {
        self.0.port_or_known_default().unwrap_or_default()
    }

    /// Returns whether the address has the default port of its scheme and no path prefix.
    pub(crate) fn is_bare_host(&self) -> bool {
        self.0.port().is_none() && self.prefix().is_empty()
    }

    /// Returns the URL of another node at `address`, with the same scheme.
    pub(crate) fn with_address(&self, address: &str) -> Option<Self> {
        format!("{}://{address}", self.0.scheme()).parse().ok()
    }

    pub(crate) fn join(&self, path: &str) -> Url {
        let mut url = self.0.clone();
        url.set_path(&format!("{}{path}", self.prefix()));
        url
    }

    /// Returns the path prefix without a trailing slash. It is empty for a node's own address.
    fn prefix(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }
}

/// The hosts from which an address is reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressScope {
    /// Only the node's own host.
    Loopback,
    /// Any host.
    Network,
    /// A wildcard address such as `0.0.0.0`, which identifies no host.
    Unspecified,
}

impl NodeUrl {
    fn scope(&self) -> AddressScope {
        let host = self.host();
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => AddressScope::Unspecified,
            Ok(address) if address.is_loopback() => AddressScope::Loopback,
            Err(_) if host == "localhost" => AddressScope::Loopback,
            Ok(_) | Err(_) => AddressScope::Network,
        }
    }
}

impl FromStr for NodeUrl {
    type Err = NodeUrlError;

    fn from_str(text: &str) -> Result<Self, NodeUrlError> {
        let invalid = |reason| NodeUrlError {
            text: text.to_owned(),
            reason,
        };
        let full = if text.contains("://") {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        let mut url = Url::parse(&full).map_err(|_reason| invalid(NodeUrlFault::Syntax))?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(invalid(NodeUrlFault::Scheme));
        }
        let bare = url.query().is_none()
            && url.fragment().is_none()
            && url.username().is_empty()
            && url.password().is_none();
        if !bare || !url.has_host() {
            return Err(invalid(NodeUrlFault::Parts));
        }
        let prefix = url.path().trim_end_matches('/').to_owned();
        // These paths are mistakes: a file name or a mistyped scheme, two URLs, or an API path.
        let is_mistake = !text.contains("://")
            || prefix.contains("//")
            || prefix.split('/').nth(1) == Some("v1");
        if !prefix.is_empty() && is_mistake {
            return Err(invalid(NodeUrlFault::Path));
        }
        url.set_path(&prefix);
        Ok(Self(url))
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str().trim_end_matches('/'))
    }
}

/// An error for a string that is not a valid node address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid node address {text:?}: {reason}")]
pub struct NodeUrlError {
    text: String,
    reason: NodeUrlFault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum NodeUrlFault {
    #[error("expected http://HOST:PORT, for example http://127.0.0.1:7101")]
    Syntax,
    #[error("the scheme must be http:// or https://")]
    Scheme,
    #[error("expected http://HOST:PORT with no query or user name")]
    Parts,
    #[error("expected http://HOST:PORT, or http://HOST:PORT/PREFIX for a proxy, without /v1")]
    Path,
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
    fn address_parses_with_or_without_scheme() {
        for (text, expected) in [
            ("http://127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("http://127.0.0.1:7101/", "http://127.0.0.1:7101"),
            ("127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("localhost:7101", "http://localhost:7101"),
            ("http://[::1]:7101", "http://[::1]:7101"),
            ("https://a.example:7101/", "https://a.example:7101"),
            ("https://a.example/api/v1/", "https://a.example/api/v1"),
        ] {
            assert_eq!(text.parse::<NodeUrl>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn invalid_address_is_rejected_with_a_hint() {
        for (text, reason) in [
            (
                "",
                "expected http://HOST:PORT, for example http://127.0.0.1:7101",
            ),
            (
                "http://",
                "expected http://HOST:PORT, for example http://127.0.0.1:7101",
            ),
            (
                "ftp://127.0.0.1:7101",
                "the scheme must be http:// or https://",
            ),
            (
                "http://127.0.0.1:7101/v1",
                "expected http://HOST:PORT, or http://HOST:PORT/PREFIX for a proxy, without /v1",
            ),
            (
                "http://me@127.0.0.1:7101",
                "expected http://HOST:PORT with no query or user name",
            ),
        ] {
            let error = text.parse::<NodeUrl>().unwrap_err();

            assert_eq!(
                error.to_string(),
                format!("invalid node address {text:?}: {reason}")
            );
        }
    }
}
