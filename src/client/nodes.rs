//! The addresses of a cluster's nodes, and in which order a call asks them.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rand::Rng;
use reqwest::Url;
use tokio::time::Instant;

use super::{NODES_MAX, Setback, SetbackReason, Spread};

/// After a first setback a node is left alone for about this long, if it names no time itself.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// The longest that a node is left alone, if it names no time itself: some elections.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Where a node's API is reached: `http://host:port` or `https://host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUrl(Url);

impl NodeUrl {
    /// Whether it is called over TLS.
    pub(super) fn is_secure(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// A node of the same cluster, which is called in the same way.
    pub(super) fn at(&self, address: &str) -> Option<Self> {
        format!("{}://{address}", self.0.scheme()).parse().ok()
    }

    pub(super) fn join(&self, path: &str) -> Url {
        let mut url = self.0.clone();
        url.set_path(path);
        url
    }
}

/// Where an address leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// To whichever machine asks.
    Loopback,
    /// Anywhere.
    Network,
    /// A node that listens on all its machine's addresses says none of them.
    Nowhere,
}

impl NodeUrl {
    fn place(&self) -> Place {
        let host = self.0.host_str().unwrap_or_default();
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => Place::Nowhere,
            Ok(address) if address.is_loopback() => Place::Loopback,
            Err(_) if host == "localhost" => Place::Loopback,
            Ok(_) | Err(_) => Place::Network,
        }
    }
}

impl FromStr for NodeUrl {
    type Err = NodeUrlError;

    fn from_str(text: &str) -> Result<Self, NodeUrlError> {
        let refuse = |reason| NodeUrlError {
            text: text.to_owned(),
            reason,
        };
        let full = if text.contains("://") {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        let url = Url::parse(&full).map_err(|_reason| refuse(NodeUrlFault::Syntax))?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(refuse(NodeUrlFault::Scheme));
        }
        let bare = url.path() == "/"
            && url.query().is_none()
            && url.fragment().is_none()
            && url.username().is_empty()
            && url.password().is_none();
        if !bare || !url.has_host() {
            return Err(refuse(NodeUrlFault::Parts));
        }
        Ok(Self(url))
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str().trim_end_matches('/'))
    }
}

/// A text that is no node's address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a node's address: {reason}")]
pub struct NodeUrlError {
    text: String,
    reason: NodeUrlFault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum NodeUrlFault {
    #[error("write http://host:port, for example http://127.0.0.1:7101")]
    Syntax,
    #[error("only http:// and https:// are spoken")]
    Scheme,
    #[error("write http://host:port without a path, a query or a user")]
    Parts,
}

/// All nodes, and where the next call begins.
#[derive(Debug)]
pub(super) struct Nodes {
    given: Known,
    known: RwLock<Arc<Known>>,
    /// Known nodes that belong to another cluster.
    excluded: RwLock<Vec<NodeUrl>>,
    spread: Spread,
    begin: AtomicUsize,
}

/// The nodes of one moment, at least one.
#[derive(Debug, Clone)]
pub(super) struct Known {
    first: NodeUrl,
    rest: Vec<NodeUrl>,
}

impl Known {
    pub(super) fn first(&self) -> &NodeUrl {
        &self.first
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &NodeUrl> {
        std::iter::once(&self.first).chain(&self.rest)
    }
}

impl Nodes {
    /// `None` without an address.
    pub(super) fn new(urls: Vec<NodeUrl>, spread: Spread) -> Option<Self> {
        let mut urls = urls.into_iter();
        let given = Known {
            first: urls.next()?,
            rest: urls.collect(),
        };
        Some(Self {
            known: RwLock::new(Arc::new(given.clone())),
            excluded: RwLock::default(),
            given,
            spread,
            begin: AtomicUsize::new(0),
        })
    }

    /// Returns a copy for a forked child. Never blocks.
    pub(super) fn after_fork(&self) -> Self {
        let known = match self.known.try_read() {
            Ok(known) => Arc::clone(&known),
            Err(_locked) => Arc::new(self.given.clone()),
        };
        Self {
            given: self.given.clone(),
            known: RwLock::new(known),
            excluded: RwLock::default(),
            spread: self.spread,
            begin: AtomicUsize::new(self.begin.load(Ordering::Relaxed)),
        }
    }

    /// Returns the nodes that a call may use: the known nodes, except those of another cluster.
    pub(super) fn usable(&self) -> Arc<Known> {
        let known = self.known();
        let excluded = self.excluded.read().unwrap_or_else(PoisonError::into_inner);
        if excluded.is_empty() {
            return known;
        }
        let mut usable = known.iter().filter(|url| !excluded.contains(url)).cloned();
        let Some(first) = usable.next() else {
            return Arc::clone(&known);
        };
        let rest = usable.collect();
        Arc::new(Known { first, rest })
    }

    /// Whether the user listed this node.
    pub(super) fn is_given(&self, node: &NodeUrl) -> bool {
        self.given.iter().any(|given| given == node)
    }

    /// Replaces the set of nodes that belong to another cluster.
    pub(super) fn exclude(&self, nodes: Vec<NodeUrl>) {
        let excluded = self.excluded.write();
        *excluded.unwrap_or_else(PoisonError::into_inner) = nodes;
    }

    /// Makes sticky calls begin at this node.
    pub(super) fn prefer(&self, node: &NodeUrl) {
        if let Some(place) = self.usable().iter().position(|url| url == node) {
            self.begin_at(place);
        }
    }

    /// Returns the given nodes, followed by the learned ones.
    pub(super) fn known(&self) -> Arc<Known> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&known)
    }

    /// The addresses of the cluster's members, which are asked beside those that were given; those of former members are not.
    pub(super) fn learn(&self, members: impl IntoIterator<Item = NodeUrl>) {
        let mut known = self.given.clone();
        let is_local = self
            .given
            .iter()
            .any(|given| given.place() == Place::Loopback);
        for member in members {
            let can_be_called = match member.place() {
                Place::Network => true,
                // On another machine that is somebody else.
                Place::Loopback => is_local,
                Place::Nowhere => false,
            };
            let is_new = !known.iter().any(|known| *known == member);
            if can_be_called && is_new && known.rest.len() + 1 < NODES_MAX {
                known.rest.push(member);
            }
        }
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(known);
    }

    /// The order of one call.
    pub(super) fn tour<'a>(&'a self, known: &'a Known) -> Tour<'a> {
        let begin = match self.spread {
            Spread::Sticky => self.begin.load(Ordering::Relaxed),
            Spread::RoundRobin => self.begin.fetch_add(1, Ordering::Relaxed),
        };
        let count = known.rest.len() + 1;
        let now = Instant::now();
        let stop = |(place, url)| Stop {
            place,
            rank: (place + count - begin % count) % count,
            url,
            not_before: now,
            setbacks: 0,
        };
        Tour {
            nodes: self,
            head: stop((0, &known.first)),
            others: (1..).zip(&known.rest).map(stop).collect(),
        }
    }

    fn begin_at(&self, place: usize) {
        if self.spread == Spread::Sticky {
            self.begin.store(place, Ordering::Relaxed);
        }
    }
}

/// One call's way over the nodes.
#[derive(Debug)]
pub(super) struct Tour<'a> {
    nodes: &'a Nodes,
    head: Stop<'a>,
    others: Vec<Stop<'a>>,
}

/// Whether a call has another node to ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Others {
    /// It has not.
    None,
    /// It has: a part of its time is theirs.
    Waiting,
}

/// A node as one call sees it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stop<'a> {
    place: usize,
    /// Where it stands in this call's order.
    rank: usize,
    pub(super) url: &'a NodeUrl,
    /// It asked to be left alone until then, or had a setback.
    pub(super) not_before: Instant,
    setbacks: u32,
}

impl Stop<'_> {
    /// Whether this call has already tried the node.
    pub(super) fn is_retry(&self) -> bool {
        0 < self.setbacks
    }

    pub(super) fn setback(&self, reason: SetbackReason) -> Box<Setback> {
        Box::new(Setback {
            node: self.url.clone(),
            reason,
        })
    }
}

impl<'a> Tour<'a> {
    /// The node to ask next, and from when on: another one at once, as long as there is one without a setback.
    pub(super) fn next(&self) -> Stop<'a> {
        let first = |one: Stop<'a>, other: &Stop<'a>| {
            if (other.not_before, other.rank) < (one.not_before, one.rank) {
                *other
            } else {
                one
            }
        };
        self.others.iter().fold(self.head, first)
    }

    /// Whether there is another node to ask.
    pub(super) fn others(&self) -> Others {
        if self.others.is_empty() {
            Others::None
        } else {
            Others::Waiting
        }
    }

    /// The node answered: later calls begin here.
    pub(super) fn arrived(&self, stop: Stop<'a>) {
        self.nodes.begin_at(stop.place);
    }

    /// The node did not serve this call: it is asked again last, and not before the time it named.
    pub(super) fn leave(&mut self, stop: Stop<'a>, retry_after: Option<Duration>) {
        let wait = retry_after.unwrap_or_else(|| backoff(stop.setbacks));
        // Workers that failed together shall not come back together.
        let wait = wait.mul_f64(rand::rng().random_range(1.0..1.25));
        let left = Stop {
            not_before: Instant::now() + wait,
            setbacks: stop.setbacks + 1,
            ..stop
        };
        let known = std::iter::once(&mut self.head).chain(&mut self.others);
        for known in known.filter(|known| known.place == stop.place) {
            *known = left;
        }
        self.nodes.begin_at(self.next().place);
    }
}

/// How long a node is left alone after so many setbacks.
pub(super) fn backoff(setbacks: u32) -> Duration {
    let doubled = BACKOFF_FIRST.saturating_mul(1 << setbacks.min(10));
    doubled.min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_left_alone_for_longer_each_time_up_to_a_bound() {
        let waits: Vec<_> = (0..20).map(backoff).collect();

        assert_eq!(waits[0], BACKOFF_FIRST);
        assert!(waits.is_sorted());
        assert_eq!(waits[19], BACKOFF_MAX);
    }

    fn urls(texts: &[&str]) -> Vec<NodeUrl> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Who is called where these were given, and then these were learned.
    fn known(given: &[&str], learned: &[&[&str]]) -> Vec<String> {
        let nodes = Nodes::new(urls(given), Spread::Sticky).unwrap();
        for members in learned {
            nodes.learn(urls(members));
        }
        nodes.known().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn members_are_called_beside_the_addresses_that_were_given() {
        let all = known(&["a:1", "b:1"], &[&["b:1", "c:1", "d:1"]]);
        assert_eq!(
            all,
            ["http://a:1", "http://b:1", "http://c:1", "http://d:1"]
        );

        // One that left is called no more, unless it was given.
        let later = known(&["a:1"], &[&["b:1", "c:1"], &["c:1"], &[]]);
        assert_eq!(later, ["http://a:1"]);
    }

    #[test]
    fn an_address_that_is_another_machine_to_this_one_is_not_learned() {
        let members: &[&str] = &["127.0.0.1:2", "[::1]:2", "localhost:2", "0.0.0.0:2", "c:2"];

        assert_eq!(known(&["a:1"], &[members]), ["http://a:1", "http://c:2"]);
        assert_eq!(known(&["localhost:1"], &[members]).len(), 5);
    }

    #[test]
    fn no_more_members_are_learned_than_a_client_may_have() {
        let members: Vec<String> = (1..=100).map(|port| format!("a:{port}")).collect();
        let members: Vec<&str> = members.iter().map(String::as_str).collect();

        assert_eq!(known(&["b:1"], &[&members]).len(), NODES_MAX);
    }

    #[test]
    fn an_address_is_a_host_and_a_port_with_or_without_a_scheme() {
        for (text, shown) in [
            ("http://127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("http://127.0.0.1:7101/", "http://127.0.0.1:7101"),
            ("127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("localhost:7101", "http://localhost:7101"),
            ("http://[::1]:7101", "http://[::1]:7101"),
            ("https://a.example:7101/", "https://a.example:7101"),
        ] {
            assert_eq!(text.parse::<NodeUrl>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn what_is_no_address_is_refused_with_the_way_out() {
        for (text, reason) in [
            (
                "",
                "write http://host:port, for example http://127.0.0.1:7101",
            ),
            (
                "http://",
                "write http://host:port, for example http://127.0.0.1:7101",
            ),
            (
                "ftp://127.0.0.1:7101",
                "only http:// and https:// are spoken",
            ),
            (
                "http://127.0.0.1:7101/v1",
                "write http://host:port without a path, a query or a user",
            ),
            (
                "http://me@127.0.0.1:7101",
                "write http://host:port without a path, a query or a user",
            ),
        ] {
            let error = text.parse::<NodeUrl>().unwrap_err();

            assert_eq!(
                error.to_string(),
                format!("{text:?} is not a node's address: {reason}")
            );
        }
    }
}
