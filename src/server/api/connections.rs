//! Who is connected, and who makes room where there are too many (I9).
//!
//! A connection costs memory and an open file for as long as its client likes. So a new one is not turned away for the
//! sake of one that does nothing: it takes the place of the one that has done nothing for longest, first of those that
//! never sent a whole request. Only where every connection waits for an answer the new one is closed, unread.
//!
//! A client that sends requests by the hundred without waiting for answers (pipelining, RFC 9112 §9.3.2) never has to wait for its
//! socket, and would have the node for itself. All such clients take turns, at a pace that leaves the others their time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tower_service::Service;

use super::quota::{Quota, QuotaError, TokenConnectionPermit};

/// Requests of one connection that came together and are served at once.
pub(super) const PIPELINED_MAX: u64 = 8;
/// Between two further ones, of whichever connections: some hundredths of one thread's time go to them.
const PIPELINED_INTERVAL: Duration = Duration::from_millis(1);

/// All connections of one listener. Clones are of the same listener.
#[derive(Debug, Clone)]
pub(super) struct Connections {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    max: usize,
    /// Asked for when a connection comes and when it goes, never by a request.
    open: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    /// Numbers connections, and moments at which one became quiet.
    last: AtomicU64,
    /// One permit, for which pipelined requests stand in line: at most one of each connection.
    throttle_queue: Semaphore,
}

/// What is known of the client at the other end.
#[derive(Debug)]
struct ConnectionState {
    /// The moment since which it waits for no answer, which is later for any that was answered than for those that never
    /// sent a whole request; or one of the two below.
    idle_since: AtomicU64,
    /// Wakes whoever reads from it.
    reader: AtomicWaker,
}

/// Added to the moment of a client that was answered.
const SERVED: u64 = 1 << 63;
/// It waits for an answer.
const BUSY: u64 = u64::MAX;
/// Another has its place.
const EVICTED: u64 = u64::MAX - 1;

impl Connections {
    /// None yet, and at most so many.
    pub(super) fn with_limit(max: usize) -> Self {
        Self {
            shared: Arc::new(Shared {
                max,
                open: Mutex::default(),
                last: AtomicU64::new(0),
                throttle_queue: Semaphore::new(1),
            }),
        }
    }

    /// A place for one more, for which a quiet one may have to go; none where all are busy.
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
            token_permit: Mutex::default(),
            pipelined: AtomicU64::new(0),
            state,
            shared: Arc::clone(&self.shared),
        })
    }
}

/// Ends the connection that has to go first.
fn evict_longest_idle(open: &BTreeMap<u64, Arc<ConnectionState>>) -> Option<u64> {
    loop {
        let idle = open
            .iter()
            .map(|(id, state)| (state.idle_since(), id, state));
        let idle = idle.filter(|(since, _, _)| *since < EVICTED);
        let (since, id, state) = idle.min_by_key(|(since, _, _)| *since)?;
        // It may have begun to work meanwhile: then it stays.
        if state.transition(since, EVICTED) {
            state.reader.wake();
            return Some(*id);
        }
    }
}

impl Shared {
    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ConnectionState>>> {
        // Nothing panics while it is changed.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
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

/// A connection's place. Dropped, it is free.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    id: u64,
    /// Among the connections of the token that was shown last, where those are limited.
    token_permit: Mutex<Option<TokenConnectionPermit>>,
    /// Requests since something was last read from the socket.
    pipelined: AtomicU64,
    state: Arc<ConnectionState>,
    shared: Arc<Shared>,
}

impl ConnectionPermit {
    /// Ready when the connection has to go.
    pub(super) fn poll_evicted(&self, context: &Context<'_>) -> Poll<()> {
        self.state.reader.register(context.waker());
        if self.state.idle_since() == EVICTED {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Something was read from the socket.
    pub(super) fn reset_pipelined(&self) {
        self.pipelined.store(0, Ordering::Relaxed);
    }

    /// Counts a request; whether it came together with too many before it.
    fn exceeds_pipeline_limit(&self) -> bool {
        PIPELINED_MAX <= self.pipelined.fetch_add(1, Ordering::Relaxed)
    }

    async fn throttle(&self) {
        // It is never closed.
        let _permit = self.shared.throttle_queue.acquire().await;
        sleep(PIPELINED_INTERVAL).await;
    }

    /// Counts this connection among those of a token.
    ///
    /// # Errors
    /// [`QuotaError::Connections`] where it is one too many.
    pub(super) fn charge_token(&self, quota: &Arc<Quota>) -> Result<(), QuotaError> {
        if quota.limits().connections.is_none() {
            return Ok(());
        }
        // Nothing panics while it is held, and only this connection asks for it.
        let mut token_permit = self
            .token_permit
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if !token_permit
            .as_ref()
            .is_some_and(|token_permit| token_permit.belongs_to(quota))
        {
            *token_permit = Some(quota.connect()?);
        }
        Ok(())
    }

    /// The connection waits for an answer as long as the guard lives.
    fn mark_busy(self: Arc<Self>) -> BusyGuard {
        // Only this connection's own task makes it work and rest: where the turn fails, it was ended.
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

struct BusyGuard {
    permit: Arc<ConnectionPermit>,
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let since = SERVED | self.permit.shared.next();
        self.permit.state.transition(BUSY, since);
    }
}

/// A connection's service, which says when it works.
#[derive(Debug, Clone)]
pub(super) struct TrackedService<S> {
    pub(super) service: S,
    pub(super) permit: Arc<ConnectionPermit>,
}

impl<S, B> Service<Request<B>> for TrackedService<S>
where
    S: Service<Request<B>, Response = Response>,
    S::Future: Send + 'static,
{
    type Response = Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let busy = Arc::clone(&self.permit).mark_busy();
        if request.headers().contains_key(AUTHORIZATION) {
            request.extensions_mut().insert(Arc::clone(&self.permit));
        }
        let response = self.service.call(request);
        if self.permit.exceeds_pipeline_limit() {
            return Box::pin(async move {
                busy.permit.throttle().await;
                response.await
            });
        }
        response.inspect(move |_| drop(busy)).boxed()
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
        assert!(is_evicted(&third), "it never asked anything");
        let fifth = connections.open().unwrap();
        assert!(is_evicted(&fourth), "nor did this one");
        assert!(!is_evicted(&first) && !is_evicted(&second));

        let fifth = Arc::new(fifth);
        let also_busy = Arc::clone(&fifth).mark_busy();
        let sixth = Arc::new(connections.open().unwrap());
        assert!(
            is_evicted(&first),
            "it was answered, and asked nothing since"
        );

        let all_busy = Arc::clone(&sixth).mark_busy();
        assert!(
            connections.open().is_none(),
            "all of them wait for an answer"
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
