//! Resolves host names independently of attempts, so that a slow lookup serves a later attempt.
//!
//! Each host has at most one lookup in flight. It runs on its own thread, because a tokio runtime
//! waits for its blocking tasks at shutdown, and the system's resolver cannot be cancelled.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{io, thread, vec};

use futures_core::future::BoxFuture;
use highwater_common::sync::IgnorePoison as _;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::sync::watch;
use tower_service::Service;

/// How long a lookup's result remains valid, in addition to the time that the lookup took. It
/// covers the backoff before the next attempt, and is short so that address changes are followed.
const RESULT_LIFETIME: Duration = Duration::from_secs(1);

/// A client's lookups. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolver(Arc<Mutex<BTreeMap<String, Host>>>);

#[derive(Debug, Default)]
struct Host {
    lookup: Option<Lookup>,
    /// The number of attempts that got no response in time. Each one moves another address to the front.
    timeouts: usize,
}

/// The result of a lookup, which is `None` while the lookup is in flight.
type Lookup = watch::Receiver<Option<LookupResult>>;

#[derive(Debug)]
struct LookupResult {
    /// Empty if the name does not resolve.
    addresses: Vec<SocketAddr>,
    expires: Instant,
}

impl Resolver {
    /// Returns whether a lookup of the host is in flight.
    pub(crate) fn is_pending(&self, name: &str) -> bool {
        let hosts = self.0.lock().ignore_poison();
        let lookup = hosts.get(name).and_then(|host| host.lookup.as_ref());
        lookup.is_some_and(|lookup| lookup.borrow().is_none())
    }

    /// Makes new connections to the host start with its next address.
    pub(crate) fn rotate(&self, name: &str) {
        if let Some(host) = self.0.lock().ignore_poison().get_mut(name) {
            host.timeouts = host.timeouts.wrapping_add(1);
        }
    }

    /// Returns the host's current lookup and its number of timeouts. Starts a lookup if necessary.
    fn lookup(&self, name: &str) -> io::Result<(Lookup, usize)> {
        let mut hosts = self.0.lock().ignore_poison();
        let host = hosts.entry(name.to_owned()).or_default();
        let is_valid = |result: &LookupResult| Instant::now() < result.expires;
        let lookup = match host.lookup.take() {
            Some(lookup) if lookup.borrow().as_ref().is_none_or(is_valid) => lookup,
            _ => start_lookup(name.to_owned())?,
        };
        Ok((host.lookup.insert(lookup).clone(), host.timeouts))
    }
}

fn start_lookup(name: String) -> io::Result<Lookup> {
    let (sender, lookup) = watch::channel(None);
    let thread = thread::Builder::new().name("highwater-dns".to_owned());
    thread.spawn(move || {
        let started = Instant::now();
        let addresses = (name, 0).to_socket_addrs().unwrap_or_default().collect();
        let expires = Instant::now() + started.elapsed() + RESULT_LIFETIME;
        sender.send_replace(Some(LookupResult { addresses, expires }));
    })?;
    Ok(lookup)
}

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let lookup = self.lookup(name.as_str());
        Box::pin(async move {
            let (mut lookup, timeouts) = lookup?;
            let result = lookup.wait_for(Option::is_some).await.ok();
            let addresses = result.and_then(|result| Some(result.as_ref()?.addresses.clone()));
            let mut addresses = addresses.unwrap_or_default();
            let first = timeouts.checked_rem(addresses.len());
            addresses.rotate_left(first.ok_or(io::ErrorKind::NotFound)?);
            Ok(addresses.into_iter())
        })
    }
}

#[cfg(test)]
impl Resolver {
    /// Registers a lookup in flight. Returns the function that completes it with addresses and
    /// their lifetime.
    pub(crate) fn start_for_test(&self, name: &str) -> impl Fn(&[SocketAddr], Duration) + use<> {
        let (sender, lookup) = watch::channel(None);
        let mut hosts = self.0.lock().ignore_poison();
        hosts.entry(name.to_owned()).or_default().lookup = Some(lookup);
        move |addresses, lifetime| {
            let addresses = addresses.to_vec();
            let expires = Instant::now() + lifetime;
            sender.send_replace(Some(LookupResult { addresses, expires }));
        }
    }
}
