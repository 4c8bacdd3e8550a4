//! Connection limits (bounded resources, I9).
//!
//! A connection holds memory and a file descriptor for as long as its client likes. At the limit, a
//! new connection therefore evicts the one that has been idle longest, starting with those that
//! never sent a complete request. Only if every connection has a request in flight is the new one
//! closed unread.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::sleep;

use crate::service::quota::ConnectionSlot;

/// Maximum open connections, if the file descriptor limit allows as many. A further connection
/// evicts the one that has been idle longest.
/// Tests: `idle_connections_are_evicted_but_busy_ones_are_not`,
/// `new_connection_is_closed_when_all_are_busy`,
/// `connection_limit_is_open_file_limit_minus_reserve`,
/// `idle_connections_do_not_block_workers_or_peers`.
pub(crate) const CONNECTIONS_MAX: usize = 8_192;
/// Pipelined HTTP requests per socket read that are served without throttling.
/// Test: `pipelined_requests_beyond_the_limit_are_throttled`.
pub(crate) const PIPELINED_MAX: u64 = 8;
/// Interval between throttled requests, across all connections. It limits them to a few percent of
/// one thread.
const PIPELINED_INTERVAL: Duration = Duration::from_millis(1);

/// A limited set of open connections. Clones share the limit.
///
/// The limit for clients takes all spare file descriptors, so every listener for clients must use a
/// clone of the same set.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    max: usize,
    /// Locked only when a connection opens or closes, never per request.
    open: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    /// A logical clock that provides connection ids and idle timestamps.
    last: AtomicU64,
    /// The queue of throttled requests, with at most one per connection.
    throttle: tokio::sync::Mutex<()>,
}

/// The part of a connection's state that eviction reads and changes.
#[derive(Debug)]
struct ConnectionState {
    /// The logical time at which the connection became idle, or `BUSY` or `EVICTED`. The time
    /// includes `SERVED` once the connection has had a response.
    idle_since: AtomicU64,
    /// Wakes the task that reads from the connection.
    reader: AtomicWaker,
}

/// A flag in `idle_since` that sorts served connections after those that never sent a complete
/// request.
const SERVED: u64 = 1 << 63;
/// The connection has a request in flight.
const BUSY: u64 = u64::MAX;
/// The connection was evicted for a new one.
const EVICTED: u64 = u64::MAX - 1;

impl Connections {
    /// Creates an empty set of at most `max` connections.
    pub(crate) fn with_limit(max: usize) -> Self {
        Self {
            shared: Arc::new(Shared {
                max,
                open: Mutex::default(),
                last: AtomicU64::new(0),
                throttle: tokio::sync::Mutex::default(),
            }),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.shared.max <= self.shared.open().len()
    }

    /// Admits a new connection, evicting an idle one at the limit. Returns `None` if all
    /// connections are busy.
    pub(super) fn open(&self) -> Option<ConnectionPermit> {
        let mut open = self.shared.open();
        if self.shared.max <= open.len() {
            let evicted = evict_longest_idle(&open)?;
            open.remove(&evicted);
        }
        let id = self.shared.next();
        let state = Arc::new(ConnectionState {
            idle_since: AtomicU64::new(id),
            reader: AtomicWaker::new(),
        });
        open.insert(id, Arc::clone(&state));
        drop(open);
        Some(ConnectionPermit {
            id,
            slot: ConnectionSlot::default(),
            pipelined: AtomicU64::new(0),
            state,
            shared: Arc::clone(&self.shared),
        })
    }
}

/// Evicts the idle connection with the lowest `idle_since` and returns its id.
fn evict_longest_idle(open: &BTreeMap<u64, Arc<ConnectionState>>) -> Option<u64> {
    loop {
        let idle = open
            .iter()
            .map(|(id, state)| (state.idle_since(), id, state));
        let idle = idle.filter(|(since, _, _)| *since < EVICTED);
        let (since, id, state) = idle.min_by_key(|(since, _, _)| *since)?;
        // The connection may have become busy since the scan. If so, keep it and scan again.
        if state.transition(since, EVICTED) {
            state.reader.wake();
            return Some(*id);
        }
    }
}

impl Shared {
    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ConnectionState>>> {
        // Nothing panics while the lock is held.
        self.open.lock().ignore_poison()
    }

    fn next(&self) -> u64 {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl ConnectionState {
    fn idle_since(&self) -> u64 {
        self.idle_since.load(Ordering::Acquire)
    }

    fn transition(&self, from: u64, to: u64) -> bool {
        self.idle_since
            .compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}

/// A connection's slot in the listener's limit. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    id: u64,
    slot: ConnectionSlot,
    /// Requests since the last read from the socket.
    pipelined: AtomicU64,
    state: Arc<ConnectionState>,
    shared: Arc<Shared>,
}

impl ConnectionPermit {
    /// Returns `Ready` once the connection has been evicted.
    pub(super) fn poll_evicted(&self, context: &Context<'_>) -> Poll<()> {
        self.state.reader.register(context.waker());
        if self.state.idle_since() == EVICTED {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Resets the count of pipelined requests after a read from the socket.
    pub(super) fn reset_pipelined(&self) {
        self.pipelined.store(0, Ordering::Relaxed);
    }

    /// Counts an HTTP request, and delays it if the client pipelines many (RFC 9112 §9.3.2). The
    /// rate is too low for a protocol in which pipelining is normal, such as Redis.
    pub(crate) async fn throttle_pipelined(&self) {
        if self.pipelined.fetch_add(1, Ordering::Relaxed) >= PIPELINED_MAX {
            let _head = self.shared.throttle.lock().await;
            sleep(PIPELINED_INTERVAL).await;
        }
    }

    /// Returns the connection's place in its token's connection limit.
    pub(crate) fn slot(&self) -> &ConnectionSlot {
        &self.slot
    }

    /// Marks the connection busy until the returned guard is dropped.
    pub(crate) fn mark_busy(self: Arc<Self>) -> BusyGuard {
        // Only the connection's own task switches between idle and busy, so a failed transition
        // means that it was evicted.
        let since = self.state.idle_since();
        if since != EVICTED {
            self.state.transition(since, BUSY);
        }
        BusyGuard { permit: self }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.shared.open().remove(&self.id);
    }
}

/// Keeps a connection from being evicted while it has a request in flight.
#[derive(Debug)]
pub(crate) struct BusyGuard {
    permit: Arc<ConnectionPermit>,
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let since = SERVED | self.permit.shared.next();
        self.permit.state.transition(BUSY, since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        permit.state.idle_since() == EVICTED
    }

    #[test]
    fn new_connection_evicts_the_longest_idle_one() {
        let connections = Connections::with_limit(3);
        let [first, second, third] = [(); 3].map(|()| Arc::new(connections.open().unwrap()));
        drop(Arc::clone(&first).mark_busy());
        let busy = Arc::clone(&second).mark_busy();

        let fourth = connections.open().unwrap();
        assert!(
            is_evicted(&third),
            "a connection that sent no request is evicted first"
        );
        let fifth = connections.open().unwrap();
        assert!(
            is_evicted(&fourth),
            "the next unused connection is evicted too"
        );
        assert!(!is_evicted(&first) && !is_evicted(&second));

        let fifth = Arc::new(fifth);
        let also_busy = Arc::clone(&fifth).mark_busy();
        let sixth = Arc::new(connections.open().unwrap());
        assert!(is_evicted(&first), "an idle connection is evicted");

        let all_busy = Arc::clone(&sixth).mark_busy();
        assert!(
            connections.open().is_none(),
            "connections with requests in flight are never evicted"
        );
        drop((busy, also_busy, all_busy));
        connections.open().unwrap();
        assert!(is_evicted(&second));
    }

    #[test]
    fn closed_connection_frees_its_slot() {
        let connections = Connections::with_limit(1);
        for _ in 0..3 {
            let permit = Arc::new(connections.open().unwrap());
            let busy = Arc::clone(&permit).mark_busy();
            assert!(connections.open().is_none());
            drop((busy, permit));
        }

        assert!(connections.shared.open().is_empty());
    }
}
