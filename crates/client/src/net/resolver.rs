//! Looks up host names independently of attempts, and keeps the last addresses of each name.
//!
//! Each host has at most one lookup in flight. It runs on its own thread, because a tokio runtime
//! waits for its blocking tasks at shutdown, and the system's resolver cannot be cancelled.
//!
//! A node has a resolver of its own, which cannot be copied into a forked child.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use highwater_common::connection::ConnectionFailure;
use highwater_common::dns::{LookupError, LookupFault};
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::types::node_url::NodeUrl;

/// How long the result of a lookup serves further connections. It limits the lookups of a burst of
/// attempts, and is short so that address changes are followed.
const RESULT_LIFETIME: Duration = Duration::from_secs(1);
/// The greatest age of last addresses for a client that has no cluster to name in its requests.
/// Test: `client_that_knows_no_cluster_uses_only_recent_addresses`.
pub(crate) const UNNAMED_AGE_MAX: Duration = Duration::from_secs(60);

/// A client's lookups. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolver(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    hosts: Mutex<BTreeMap<String, Host>>,
    /// The number of answers that have replaced last addresses which were in use.
    replacements: AtomicU64,
}

#[derive(Debug, Default)]
struct Host {
    /// The latest lookup.
    lookup: Option<Lookup>,
    /// The result of the latest successful lookup.
    last: Option<Found>,
    /// Whether a lookup has failed since `last`.
    has_failed: bool,
    /// Whether a connection has used `last` in place of a new answer.
    is_last_in_use: bool,
    /// Whether a call has started at this host because its name resolves.
    is_tried: bool,
    /// The time since which each port has led to another cluster, until DNS confirms the name.
    refusals: BTreeMap<u16, Instant>,
    /// The number of addresses that have failed. Each one moves another address to the front.
    rotations: usize,
}

/// The result of a lookup, and its time. It has no addresses if the lookup has failed.
#[derive(Debug, Clone)]
struct Found {
    addresses: Vec<SocketAddr>,
    at: Instant,
}

#[derive(Debug, Clone)]
pub(crate) struct Lookup {
    started: Instant,
    /// `None` while the lookup is in flight.
    result: watch::Receiver<Option<Found>>,
}

/// Where the address of a connection came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A current answer from DNS, or the URL itself.
    Answer,
    LastAddress,
}

/// The addresses for a new connection.
#[derive(Debug)]
pub(crate) struct Resolved {
    pub(crate) addresses: Vec<SocketAddr>,
    /// The lookup in whose place these are the last addresses.
    bypassed: Option<Lookup>,
}

impl Resolved {
    /// Returns once a late answer lacks one of these addresses.
    pub(crate) async fn replacement(&self) -> Vec<SocketAddr> {
        if let Some(lookup) = self.bypassed.clone()
            && let Ok(answer) = lookup.addresses().await
            && replaces(&answer, &self.addresses)
        {
            return answer;
        }
        pending().await
    }
}

fn replaces(answer: &[SocketAddr], last: &[SocketAddr]) -> bool {
    last.iter().any(|address| !answer.contains(address))
}

fn ip_address(name: &str) -> Option<IpAddr> {
    name.trim_matches(['[', ']']).parse().ok()
}

impl Found {
    fn now(addresses: Vec<SocketAddr>) -> Self {
        let at = Instant::now();
        Self { addresses, at }
    }
}

impl Lookup {
    /// Waits for the end of the lookup.
    async fn addresses(mut self) -> Result<Vec<SocketAddr>, LookupFault> {
        let result = self.result.wait_for(Option::is_some).await.ok();
        let addresses = result.and_then(|result| Some(result.as_ref()?.addresses.clone()));
        let addresses = addresses.filter(|addresses| !addresses.is_empty());
        addresses.ok_or(LookupFault::NotFound)
    }

    /// Waits for the end of the lookup, but only until `wait` after its start.
    async fn addresses_within(self, wait: Duration) -> Result<Vec<SocketAddr>, LookupFault> {
        let left = wait.saturating_sub(self.started.elapsed());
        let found = timeout(left, self.addresses()).await;
        found.unwrap_or(Err(LookupFault::Slow))
    }
}

impl Host {
    /// Returns the fault of the latest lookup, if it has failed or is in flight.
    fn fault(&self) -> Option<ConnectionFailure> {
        match &*self.lookup.as_ref()?.result.borrow() {
            None => Some(ConnectionFailure::LookupTimedOut),
            Some(found) if found.addresses.is_empty() => Some(ConnectionFailure::UnknownHost),
            Some(_) => None,
        }
    }
}

impl Resolver {
    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, Host>> {
        self.0.hosts.lock().ignore_poison()
    }

    /// Returns a forked child's resolver, which has only the last addresses. Never blocks: it is
    /// empty if another thread held the lock at the fork.
    pub(crate) fn after_fork(&self) -> Self {
        let child = Self::default();
        if let Ok(hosts) = self.0.hosts.try_lock() {
            for (name, host) in hosts.iter() {
                let last = host.last.clone();
                child.hosts().entry(name.clone()).or_default().last = last;
            }
        }
        child
    }

    /// Returns the addresses for a new connection. If the host has last addresses, this waits for
    /// the lookup only until `refresh_wait` after its start.
    pub(crate) async fn resolve(
        &self,
        name: &str,
        refresh_wait: Duration,
    ) -> Result<Resolved, LookupError> {
        if let Some(address) = ip_address(name) {
            return Ok(Resolved {
                addresses: vec![(address, 0).into()],
                bypassed: None,
            });
        }
        let lookup = self.lookup(name, None);
        let has_last = self.hosts().get(name).is_some_and(|it| it.last.is_some());
        let found = if has_last {
            lookup.clone().addresses_within(refresh_wait).await
        } else {
            lookup.clone().addresses().await
        };
        let mut hosts = self.hosts();
        let host = hosts.entry(name.to_owned()).or_default();
        let mut resolved = match (found, &host.last) {
            (Ok(addresses), _) => Resolved {
                addresses,
                bypassed: None,
            },
            (Err(_), Some(last)) => {
                host.is_last_in_use = true;
                Resolved {
                    addresses: last.addresses.clone(),
                    bypassed: Some(lookup),
                }
            }
            (Err(fault), None) => {
                let name = name.to_owned();
                return Err(LookupError { name, fault });
            }
        };
        let first = host.rotations.checked_rem(resolved.addresses.len());
        resolved.addresses.rotate_left(first.unwrap_or(0));
        Ok(resolved)
    }

    /// Looks up these hosts in the background, and forgets all others.
    pub(crate) fn refresh(&self, names: &[&str]) {
        self.hosts().retain(|name, _| names.contains(&&**name));
        for name in names.iter().filter(|name| ip_address(name).is_none()) {
            self.lookup(name, None);
        }
    }

    /// Drops the host's last addresses if they are too old for a client that knows no cluster.
    pub(crate) fn expire(&self, name: &str) {
        if let Some(host) = self.hosts().get_mut(name) {
            host.last
                .take_if(|last| last.at.elapsed() > UNNAMED_AGE_MAX);
        }
    }

    /// Returns a number that rises whenever the connections to last addresses become outdated.
    pub(crate) fn replacements(&self) -> u64 {
        self.0.replacements.load(Ordering::Relaxed)
    }

    /// Returns the source of the address for an attempt that began at these `replacements`.
    pub(crate) fn source(&self, name: &str, replacements: u64) -> Source {
        let hosts = self.hosts();
        match hosts.get(name) {
            Some(host) if host.is_last_in_use || self.replacements() != replacements => {
                Source::LastAddress
            }
            _ => Source::Answer,
        }
    }

    /// Returns whether a lookup has succeeded since the node began to refuse requests, which is now
    /// unless it has done so `earlier`. The answer may also arrive after this call.
    pub(crate) async fn confirm(
        &self,
        node: &NodeUrl,
        earlier: Option<Instant>,
        refresh_wait: Duration,
    ) -> bool {
        let lookup = self.record_refusal(node, earlier);
        if !self.has_late_confirmation(node) {
            drop(lookup.addresses_within(refresh_wait).await);
        }
        let is_confirmed = self.has_late_confirmation(node);
        if is_confirmed {
            self.take_refusal(node);
        }
        is_confirmed
    }

    /// Records when the node began to refuse requests, and returns a lookup that ends later.
    pub(crate) fn record_refusal(&self, node: &NodeUrl, earlier: Option<Instant>) -> Lookup {
        let since = earlier.unwrap_or_else(Instant::now);
        let mut hosts = self.hosts();
        let host = hosts.entry(node.host().to_owned()).or_default();
        let recorded = host.refusals.entry(node.port()).or_insert(since);
        *recorded = since.min(*recorded);
        drop(hosts);
        self.lookup(node.host(), Some(since))
    }

    /// Removes and returns the time that [`Resolver::record_refusal`] has recorded.
    pub(crate) fn take_refusal(&self, node: &NodeUrl) -> Option<Instant> {
        let mut hosts = self.hosts();
        hosts.get_mut(node.host())?.refusals.remove(&node.port())
    }

    /// Returns whether DNS has confirmed the node's name since its last attempt was refused.
    pub(crate) fn has_late_confirmation(&self, node: &NodeUrl) -> bool {
        self.hosts().get(node.host()).is_some_and(|host| {
            let times = host.refusals.get(&node.port()).zip(host.last.as_ref());
            times.is_some_and(|(since, last)| last.at > *since)
        })
    }

    /// Returns whether the latest lookup that has ended has failed.
    pub(crate) fn has_failed(&self, name: &str) -> bool {
        self.hosts().get(name).is_some_and(|host| host.has_failed)
    }

    /// Returns whether a call may start at this host because its latest lookup has succeeded. That
    /// holds for one call, until [`Resolver::retry_resolving_names`].
    pub(crate) fn take_turn(&self, name: &str) -> bool {
        self.hosts().get_mut(name).is_some_and(|host| {
            let is_answered = host.lookup.is_some() && host.fault().is_none();
            is_answered && !mem::replace(&mut host.is_tried, true)
        })
    }

    pub(crate) fn retry_resolving_names(&self) {
        for host in self.hosts().values_mut() {
            host.is_tried = false;
        }
    }

    /// Returns the cause to report for a host that has not responded, if its latest lookup has
    /// failed or is in flight.
    pub(crate) fn failure(&self, name: &str) -> Option<ConnectionFailure> {
        let hosts = self.hosts();
        let host = hosts.get(name)?;
        let fault = host.fault()?;
        if host.last.is_some() {
            return Some(ConnectionFailure::NotAtLastAddress);
        }
        Some(fault)
    }

    /// Makes new connections to the host start with its next address.
    pub(crate) fn rotate(&self, name: &str) {
        if let Some(host) = self.hosts().get_mut(name) {
            host.rotations = host.rotations.wrapping_add(1);
        }
    }

    /// Returns the host's lookup that is in flight, or has just ended and not before `after`.
    /// Otherwise starts one.
    fn lookup(&self, name: &str, after: Option<Instant>) -> Lookup {
        let mut hosts = self.hosts();
        let host = hosts.entry(name.to_owned()).or_default();
        let is_usable = |found: &Found| {
            found.at.elapsed() < RESULT_LIFETIME && after.is_none_or(|after| found.at > after)
        };
        if let Some(lookup) = &host.lookup
            && (lookup.result.borrow().as_ref()).is_none_or(is_usable)
        {
            return lookup.clone();
        }
        let (sender, result) = watch::channel(None);
        if self.spawn_lookup(name.to_owned(), sender.clone()).is_err() {
            sender.send_replace(Some(Found::now(Vec::new())));
        }
        let started = Instant::now();
        host.lookup.insert(Lookup { started, result }).clone()
    }

    fn spawn_lookup(&self, name: String, result: watch::Sender<Option<Found>>) -> io::Result<()> {
        let resolver = self.clone();
        let thread = thread::Builder::new().name("highwater-dns".to_owned());
        let spawned = thread.spawn(move || {
            let addresses = (&*name, 0).to_socket_addrs().unwrap_or_default();
            resolver.finish_lookup(&name, &result, Found::now(addresses.collect()));
        });
        spawned.map(drop)
    }

    fn finish_lookup(&self, name: &str, result: &watch::Sender<Option<Found>>, found: Found) {
        if let Some(host) = self.hosts().get_mut(name) {
            host.has_failed = found.addresses.is_empty();
            if !host.has_failed {
                self.record_answer(host, found.clone());
            }
        }
        result.send_replace(Some(found));
    }

    fn record_answer(&self, host: &mut Host, answer: Found) {
        // Other connections stay, because DNS may return another subset of the addresses each time.
        let last = host.last.as_ref().filter(|_| host.is_last_in_use);
        if last.is_some_and(|last| replaces(&answer.addresses, &last.addresses)) {
            self.0.replacements.fetch_add(1, Ordering::Relaxed);
        }
        host.is_last_in_use = false;
        host.last = Some(answer);
    }
}

#[cfg(test)]
impl Resolver {
    /// Registers a lookup in flight. Returns the function that completes it with addresses, which
    /// were found at the given time.
    pub(crate) fn start_for_test(&self, name: &str) -> impl Fn(&[SocketAddr], Instant) + use<> {
        let (sender, result) = watch::channel(None);
        let started = Instant::now();
        let name = name.to_owned();
        self.hosts().entry(name.clone()).or_default().lookup = Some(Lookup { started, result });
        let resolver = self.clone();
        move |addresses, at| {
            let addresses = addresses.to_vec();
            resolver.finish_lookup(&name, &sender, Found { addresses, at });
        }
    }
}
