//! Looks up host names in the background, and keeps the last addresses of each name.
//!
//! Each request starts a lookup, unless one is in flight for the name. A name server that responds
//! promptly therefore decides every request, and nothing is looked up without a request. If the
//! lookup fails or is slow, the caller gets the last addresses, however old they are.
//!
//! The system's resolver blocks and cannot be cancelled, so each lookup has its own thread. A tokio
//! runtime would wait for its blocking threads at shutdown, and a node needs them for its disk.

mod error;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Mutex;
use std::time::Duration;
use std::{fmt, io, thread};

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub use self::error::{LookupError, LookupFault};
use crate::sync::IgnorePoison as _;

/// The time from the start of a lookup after which a caller uses the last addresses.
/// Test: `slow_lookup_delays_only_the_requests_at_its_start`.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(50);
/// The time from the start of a lookup after which it counts as slow. A caller that cannot use the
/// last addresses then fails, and the lookup continues for a later request.
/// Test: `slow_first_lookup_serves_a_later_request`.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of names, which also limits the threads. A further name replaces the idle one
/// that was requested least recently. Its lookup fails if no name is idle.
/// Test: `names_and_lookups_in_flight_are_bounded`.
const NAMES_MAX: usize = 256;

/// The lookups and the last addresses of host names.
pub struct Resolver {
    names: Mutex<BTreeMap<String, watch::Sender<Record>>>,
    /// Starts a lookup without waiting for it.
    start: Box<dyn Fn(Lookup) -> io::Result<()> + Send + Sync>,
}

/// The last addresses of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// At least one address, in the order of the system's resolver.
    pub addresses: Vec<SocketAddr>,
    /// The reason why the addresses may be outdated, and may belong to another host by now.
    pub doubt: Option<LookupError>,
}

/// The state of a name whose lookups fail or are slow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// The result of the latest lookup.
    pub error: LookupError,
    /// Whether any lookup has found addresses, which remain in use.
    pub has_addresses: bool,
}

/// What the lookups of one name have found. Its receivers are notified when a lookup ends.
#[derive(Debug)]
struct Record {
    /// The result of the last successful lookup, with port 0.
    addresses: Vec<SocketAddr>,
    /// The latest lookup that has ended.
    latest: Option<Outcome>,
    /// The start of the lookup in flight.
    in_flight_since: Option<Instant>,
    requested_at: Instant,
}

#[derive(Debug)]
struct Outcome {
    result: Result<(), LookupFault>,
    ended_at: Instant,
    was_slow: bool,
}

/// A lookup in flight.
#[derive(Debug, Clone)]
struct Lookup {
    name: String,
    record: watch::Sender<Record>,
}

/// One caller's view of a lookup.
struct Request {
    record: watch::Receiver<Record>,
    started_at: Instant,
}

impl Default for Resolver {
    /// Returns a resolver that uses the system's.
    fn default() -> Self {
        Self::new(|lookup| {
            let thread = thread::Builder::new().name("highwater-dns".to_owned());
            let spawned = thread.spawn(move || {
                let found = (lookup.name.as_str(), 0).to_socket_addrs();
                lookup.finish(found.map(Vec::from_iter).map_err(LookupFault::from));
            });
            spawned.map(drop)
        })
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    fn new(start: impl Fn(Lookup) -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self {
            names: Mutex::default(),
            start: Box::new(start),
        }
    }

    /// Returns the last addresses of a host. They are in doubt if the latest lookup has failed, or
    /// ended more than `max_age` ago.
    ///
    /// # Errors
    /// [`LookupError`] if no lookup has found an address yet.
    pub async fn last_known(
        &self,
        host: &str,
        port: u16,
        max_age: Duration,
    ) -> Result<Answer, LookupError> {
        if let Some(address) = parse_ip(host, port) {
            return Ok(Answer {
                addresses: vec![address],
                doubt: None,
            });
        }
        let mut request = self.request(host)?;
        request.wait(|record| !record.addresses.is_empty()).await;
        let record = request.record.borrow();
        match record.check(max_age).map_err(|fault| fault.of(host)) {
            Err(error) if record.addresses.is_empty() => Err(error),
            checked => Ok(Answer {
                addresses: record.addresses_with(port),
                doubt: checked.err(),
            }),
        }
    }

    /// Returns the addresses of a host, for a caller that must not reach another host.
    ///
    /// # Errors
    /// [`LookupError`] if the latest lookup has failed, or ended more than `max_age` ago.
    pub async fn current(
        &self,
        host: &str,
        port: u16,
        max_age: Duration,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        if let Some(address) = parse_ip(host, port) {
            return Ok(vec![address]);
        }
        let mut request = self.request(host)?;
        request.wait(|record| record.check(max_age).is_ok()).await;
        let record = request.record.borrow();
        record.check(max_age).map_err(|fault| fault.of(host))?;
        Ok(record.addresses_with(port))
    }

    /// Looks up a host, and waits for as long as the system's resolver takes.
    ///
    /// # Errors
    /// [`LookupError`] if the lookup fails.
    pub async fn look_up(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
        if let Some(address) = parse_ip(host, port) {
            return Ok(vec![address]);
        }
        let mut request = self.request(host)?;
        // The lookup holds a sender until it ends.
        request.record.changed().await.ok();
        let record = request.record.borrow();
        let checked = record.check(Duration::MAX);
        checked.map_err(|fault| fault.of(host))?;
        Ok(record.addresses_with(port))
    }

    /// Waits until a lookup finds that the host has lost one of the addresses `known`, and returns
    /// its new addresses. Starts no lookup.
    pub async fn wait_for_move(
        &self,
        host: &str,
        port: u16,
        known: &[SocketAddr],
    ) -> Vec<SocketAddr> {
        let has_moved = |record: &Record| {
            let addresses = record.addresses_with(port);
            !addresses.is_empty() && known.iter().any(|old| !addresses.contains(old))
        };
        if let Some(mut record) = self.subscribe(host)
            && let Ok(record) = record.wait_for(has_moved).await
        {
            return record.addresses_with(port);
        }
        std::future::pending().await
    }

    /// Returns the state of a host if its latest lookup has failed or is slow. Starts no lookup.
    pub fn trouble(&self, host: &str) -> Option<Trouble> {
        let record = self.subscribe(host)?;
        let record = record.borrow();
        Some(Trouble {
            error: record.fault()?.of(host),
            has_addresses: !record.addresses.is_empty(),
        })
    }

    /// Starts a lookup of a host name, unless one is in flight or the host is an IP address.
    pub fn refresh(&self, name: &str) {
        if parse_ip(name, 0).is_some() {
            return;
        }
        // A name for which there is no room has no record to refresh.
        drop(self.request(name));
    }

    fn subscribe(&self, name: &str) -> Option<watch::Receiver<Record>> {
        let names = self.names.lock().ignore_poison();
        names.get(name).map(watch::Sender::subscribe)
    }

    /// Joins the name's lookup in flight, or else starts one.
    fn request(&self, name: &str) -> Result<Request, LookupError> {
        let now = Instant::now();
        let mut names = self.names.lock().ignore_poison();
        if !names.contains_key(name) && names.len() >= NAMES_MAX {
            let too_many = || LookupFault::Failed("too many lookups in flight".to_owned()).of(name);
            let unused = least_recently_requested(&names).ok_or_else(too_many)?;
            names.remove(&unused);
        }
        let record = names.entry(name.to_owned());
        let record = record.or_insert_with(|| watch::Sender::new(Record::new(now)));
        let record = record.clone();
        // Subscribe first, so that the end of the lookup cannot be missed.
        let receiver = record.subscribe();
        let mut in_flight_since = None;
        record.send_if_modified(|record| {
            in_flight_since = record.in_flight_since;
            record.in_flight_since.get_or_insert(now);
            record.requested_at = now;
            false
        });
        drop(names);
        if in_flight_since.is_none() {
            let name = name.to_owned();
            let lookup = Lookup { name, record };
            if (self.start)(lookup.clone()).is_err() {
                lookup.finish(Err(LookupFault::NoThread));
            }
        }
        Ok(Request {
            record: receiver,
            started_at: in_flight_since.unwrap_or(now),
        })
    }
}

impl Request {
    /// Waits for the end of the lookup, and only briefly if the record is usable without it.
    async fn wait(&mut self, is_usable: impl Fn(&Record) -> bool) {
        let limit = if is_usable(&self.record.borrow()) {
            REFRESH_TIMEOUT
        } else {
            LOOKUP_TIMEOUT
        };
        drop(timeout_at(self.started_at + limit, self.record.changed()).await);
    }
}

impl Lookup {
    fn finish(self, found: Result<Vec<SocketAddr>, LookupFault>) {
        self.record.send_modify(|record| {
            let result = match found {
                Ok(addresses) if addresses.is_empty() => Err(LookupFault::NotFound),
                Ok(addresses) => {
                    record.addresses = addresses;
                    Ok(())
                }
                Err(fault) => Err(fault),
            };
            record.latest = Some(Outcome {
                result,
                ended_at: Instant::now(),
                was_slow: record.is_overdue(),
            });
            record.in_flight_since = None;
        });
    }
}

impl Record {
    fn new(requested_at: Instant) -> Self {
        Self {
            addresses: Vec::new(),
            latest: None,
            in_flight_since: None,
            requested_at,
        }
    }

    fn addresses_with(&self, port: u16) -> Vec<SocketAddr> {
        let mut addresses = self.addresses.clone();
        for address in &mut addresses {
            address.set_port(port);
        }
        addresses
    }

    /// Checks that the latest lookup has found the addresses, at most `max_age` ago.
    fn check(&self, max_age: Duration) -> Result<(), LookupFault> {
        let latest = self.latest.as_ref().ok_or(LookupFault::Slow)?;
        latest.result.clone()?;
        if latest.ended_at.elapsed() > max_age {
            return Err(LookupFault::Slow);
        }
        Ok(())
    }

    fn fault(&self) -> Option<LookupFault> {
        let Some(latest) = &self.latest else {
            return self.is_overdue().then_some(LookupFault::Slow);
        };
        if let Err(fault @ (LookupFault::Failed(_) | LookupFault::NoThread)) = &latest.result {
            return Some(fault.clone());
        }
        // A missing name may be normal, but a slow name server is not.
        if latest.was_slow || self.is_overdue() {
            return Some(LookupFault::Slow);
        }
        latest.result.clone().err()
    }

    fn is_overdue(&self) -> bool {
        self.in_flight_since
            .is_some_and(|since| since.elapsed() >= LOOKUP_TIMEOUT)
    }
}

/// Returns the name that was requested least recently, among those without a lookup in flight.
fn least_recently_requested(names: &BTreeMap<String, watch::Sender<Record>>) -> Option<String> {
    let idle = names
        .iter()
        .filter(|(_, record)| record.borrow().in_flight_since.is_none());
    let (name, _) = idle.min_by_key(|(_, record)| record.borrow().requested_at)?;
    Some(name.clone())
}

/// Returns the address of a host that needs no lookup. An IPv6 address may have brackets.
fn parse_ip(host: &str, port: u16) -> Option<SocketAddr> {
    match host.parse() {
        Ok(ip) => Some(SocketAddr::new(ip, port)),
        Err(_) => format!("{host}:{port}").parse().ok(),
    }
}
