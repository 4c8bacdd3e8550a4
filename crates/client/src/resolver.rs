//! Looks up host names independently of attempts, and keeps the last addresses of each name.
//!
//! Each host has at most one lookup in flight. It runs on its own thread, because a tokio runtime
//! waits for its blocking tasks at shutdown, and the system's resolver cannot be cancelled.
//!
//! If a lookup fails or is slow, a connection gets the last addresses only after `last_address` has
//! approved them. A node's resolver has no such step, and cannot be copied into a forked child.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, thread};

use highwater_common::connection::ConnectionFailure;
use highwater_common::dns::{LookupError, LookupFault};
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long the result of a lookup or a probe serves further connections. It limits the requests of
/// a burst of attempts, and is short so that address changes are followed.
const RESULT_LIFETIME: Duration = Duration::from_secs(1);

/// A client's lookups. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolver(Arc<Mutex<BTreeMap<String, Host>>>);

/// Addresses, and the time at which they were found or approved.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) at: Instant,
}

#[derive(Debug, Default)]
struct Host {
    /// The latest lookup.
    lookup: Option<Lookup>,
    /// The result of the latest successful lookup.
    last: Option<Found>,
    /// The last addresses that connections may use, by port. Each port can lead to another cluster.
    approved: BTreeMap<u16, Found>,
    /// The start of the latest probe, by port, if it has found a node that may be of another cluster.
    disputes: BTreeMap<u16, Instant>,
    /// The number of attempts that got no response in time. Each one moves another address to the front.
    timeouts: usize,
}

#[derive(Debug, Clone)]
struct Lookup {
    started: Instant,
    /// `None` while the lookup is in flight. It has no addresses if the lookup has failed.
    result: watch::Receiver<Option<Found>>,
}

impl Found {
    fn now(addresses: Vec<SocketAddr>) -> Self {
        let at = Instant::now();
        Self { addresses, at }
    }

    fn is_recent(&self) -> bool {
        self.at.elapsed() < RESULT_LIFETIME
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
}

impl Resolver {
    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, Host>> {
        self.0.lock().ignore_poison()
    }

    /// Returns a forked child's resolver, which has only the last addresses. Never blocks: it is
    /// empty if another thread held the lock at the fork.
    pub(crate) fn after_fork(&self) -> Self {
        let child = Self::default();
        if let Ok(hosts) = self.0.try_lock() {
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
        port: u16,
        refresh_wait: Duration,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        let lookup = self.lookup(name);
        let found = if self.last_addresses(name).is_some() {
            let wait = refresh_wait.saturating_sub(lookup.started.elapsed());
            let found = timeout(wait, lookup.addresses()).await;
            found.unwrap_or(Err(LookupFault::Slow))
        } else {
            lookup.addresses().await
        };
        let mut hosts = self.hosts();
        let host = hosts.entry(name.to_owned()).or_default();
        let approved = host.approved.get(&port).filter(|found| found.is_recent());
        let mut addresses = match (found, approved) {
            (Ok(addresses), _) => {
                host.disputes.remove(&port);
                addresses
            }
            (Err(_), Some(approved)) => approved.addresses.clone(),
            (Err(fault), None) => {
                let name = name.to_owned();
                return Err(LookupError { name, fault });
            }
        };
        let first = host.timeouts.checked_rem(addresses.len());
        addresses.rotate_left(first.unwrap_or(0));
        Ok(addresses)
    }

    /// Waits until the host's lookup has ended.
    pub(crate) async fn wait_for_lookup(&self, name: &str) {
        drop(self.lookup(name).addresses().await);
    }

    /// Looks up these hosts in the background, and forgets all others.
    pub(crate) fn refresh(&self, names: &[&str]) {
        self.hosts().retain(|name, _| names.contains(&&**name));
        for name in names {
            if name.trim_matches(['[', ']']).parse::<IpAddr>().is_err() {
                self.lookup(name);
            }
        }
    }

    pub(crate) fn last_addresses(&self, name: &str) -> Option<Found> {
        self.hosts().get(name)?.last.clone()
    }

    /// Lets the next connections to this port use `addresses` if the lookup fails or is slow.
    pub(crate) fn approve(&self, name: &str, port: u16, addresses: Vec<SocketAddr>) {
        if let Some(host) = self.hosts().get_mut(name) {
            host.approved.insert(port, Found::now(addresses));
        }
    }

    pub(crate) fn disputed_at(&self, name: &str, port: u16) -> Option<Instant> {
        self.hosts().get(name)?.disputes.get(&port).copied()
    }

    pub(crate) fn set_dispute(&self, name: &str, port: u16, at: Option<Instant>) {
        if let Some(host) = self.hosts().get_mut(name) {
            host.disputes.remove(&port);
            host.disputes.extend(at.map(|at| (port, at)));
        }
    }

    /// Returns the cause to report for a host that has not responded, if its latest lookup has
    /// failed or is in flight.
    pub(crate) fn failure(&self, name: &str) -> Option<ConnectionFailure> {
        let hosts = self.hosts();
        let host = hosts.get(name)?;
        let failure = match &*host.lookup.as_ref()?.result.borrow() {
            None => ConnectionFailure::LookupTimedOut,
            Some(found) if found.addresses.is_empty() => ConnectionFailure::UnknownHost,
            Some(_) => return None,
        };
        if host.last.is_some() {
            return Some(ConnectionFailure::NotAtLastAddress);
        }
        Some(failure)
    }

    /// Makes new connections to the host start with its next address.
    pub(crate) fn rotate(&self, name: &str) {
        if let Some(host) = self.hosts().get_mut(name) {
            host.timeouts = host.timeouts.wrapping_add(1);
        }
    }

    /// Returns the host's lookup that is in flight or has just ended, or else starts one.
    fn lookup(&self, name: &str) -> Lookup {
        let mut hosts = self.hosts();
        let host = hosts.entry(name.to_owned()).or_default();
        if let Some(lookup) = &host.lookup
            && (lookup.result.borrow().as_ref()).is_none_or(Found::is_recent)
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
        if !found.addresses.is_empty()
            && let Some(host) = self.hosts().get_mut(name)
        {
            host.last = Some(found.clone());
            host.approved.clear();
        }
        result.send_replace(Some(found));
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
