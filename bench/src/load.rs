//! A closed-loop load generator. Each worker has one connection and one request in flight.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::checker::Received;
use crate::process::WAIT_TIMEOUT;

/// The future returned by a [`Source`] or [`Connection`].
pub(crate) type LoadFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Fault>> + Send + 'a>>;

/// The number of connections opened concurrently. It is limited because a database may start a
/// process for each.
pub(crate) const CONCURRENT_CONNECTS: usize = 16;
/// The pause after a failed request, so that a worker does not spin on a server that rejects
/// immediately.
const FAULT_PAUSE: Duration = Duration::from_millis(2);

/// A service that hands out numbers.
pub(crate) trait Source: Send + Sync {
    /// Opens a connection for `worker`. `attempt` increases by 1 with each reconnect.
    fn connect(&self, worker: usize, attempt: usize) -> LoadFuture<'_, Box<dyn Connection>>;

    /// Returns how long a worker waits before its next request.
    fn think_time(&self) -> Duration {
        Duration::ZERO
    }
}

/// A source whose workers wait a random time up to this limit before each request. Without it,
/// workers that receive their responses together would also send their next requests together.
pub(crate) struct Staggered(pub(crate) Arc<dyn Source>, pub(crate) Duration);

impl Source for Staggered {
    fn connect(&self, worker: usize, attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        self.0.connect(worker, attempt)
    }

    fn think_time(&self) -> Duration {
        self.1.mul_f64(rand::random())
    }
}

/// One worker's connection to a [`Source`].
pub(crate) trait Connection: Send {
    /// Sends one request and appends its grants to `granted`.
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()>;
}

/// A grant as the server reported it: an inclusive range of one sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) sequence: u32,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Grant {
    /// Adds the times of the request and its response, for the checker.
    pub(crate) const fn timed(self, sent_ns: u64, received_ns: u64) -> Received {
        Received {
            sequence: self.sequence,
            first: self.first,
            last: self.last,
            sent_ns,
            received_ns,
        }
    }

    /// Returns a grant of a single value of sequence 0.
    pub(crate) const fn one(value: u64) -> Self {
        Self {
            sequence: 0,
            first: value,
            last: value,
        }
    }
}

/// Appends one id of a batch. Consecutive ids form one grant, which saves the checker's memory.
pub(crate) fn push_id(granted: &mut Vec<Grant>, id: u64) {
    match granted.last_mut() {
        Some(grant) if grant.last.checked_add(1) == Some(id) => grant.last = id,
        _ => granted.push(Grant::one(id)),
    }
}

/// The reason a request returned no grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The error from the server or the OS, short enough to serve as a counter key.
    pub(crate) message: String,
    pub(crate) connection: ConnectionState,
}

/// The state of a connection after a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    /// The connection is still usable.
    Kept,
    /// The worker must reconnect.
    Lost,
}

impl Fault {
    pub(crate) fn kept(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            connection: ConnectionState::Kept,
        }
    }

    pub(crate) fn lost(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            connection: ConnectionState::Lost,
        }
    }
}

impl From<std::io::Error> for Fault {
    fn from(error: std::io::Error) -> Self {
        Self::lost(error.kind().to_string())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// The grants and faults that workers observed.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) received: Vec<Received>,
    /// The number of occurrences of each fault.
    pub(crate) faults: BTreeMap<String, u64>,
    /// The duration of each request that failed.
    pub(crate) failed_ns: Vec<u64>,
    /// The send times of the requests that were in flight when the workers stopped.
    pub(crate) in_flight_ns: Vec<u64>,
}

/// A set of workers that send requests until stopped.
pub(crate) struct Workers {
    source: Arc<dyn Source>,
    begun: Instant,
    latest_sent_ns: Arc<AtomicU64>,
    draining: Arc<AtomicBool>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<Observations>,
}

impl Workers {
    /// Connects all workers, then starts them together. Fails on the first connection error.
    pub(crate) async fn start(source: Arc<dyn Source>, workers: usize) -> Result<Self, Fault> {
        let mut connections = Vec::with_capacity(workers);
        let mut next = 0..workers;
        loop {
            let mut connecting = JoinSet::new();
            for worker in next.by_ref().take(CONCURRENT_CONNECTS) {
                let source = Arc::clone(&source);
                connecting.spawn(async move { (worker, source.connect(worker, 0).await) });
            }
            if connecting.is_empty() {
                break;
            }
            for (worker, connection) in connecting.join_all().await {
                connections.push((worker, connection?));
            }
        }
        let mut workers = Self {
            source,
            begun: Instant::now(),
            latest_sent_ns: Arc::default(),
            draining: Arc::default(),
            stop: watch::Sender::new(false),
            tasks: JoinSet::new(),
        };
        for (number, connection) in connections {
            workers.spawn(number, Some(connection));
        }
        Ok(workers)
    }

    /// Adds a worker, which connects in the background as after a lost connection.
    pub(crate) fn add(&mut self) {
        self.spawn(self.tasks.len(), None);
    }

    fn spawn(&mut self, number: usize, connection: Option<Box<dyn Connection>>) {
        let worker = Worker {
            number,
            source: Arc::clone(&self.source),
            begun: self.begun,
            latest_sent_ns: Arc::clone(&self.latest_sent_ns),
            draining: Arc::clone(&self.draining),
            seen: Observations::default(),
        };
        self.tasks
            .spawn(worker.run(connection, self.stop.subscribe()));
    }

    /// Returns the nanoseconds since the workers started, on the same clock as [`Received`].
    pub(crate) fn now_ns(&self) -> u64 {
        nanoseconds_since(self.begun)
    }

    /// Returns the latest send time of any successful request.
    pub(crate) fn latest_sent_ns(&self) -> u64 {
        self.latest_sent_ns.load(Ordering::Relaxed)
    }

    /// Lets the workers run for `time`.
    pub(crate) async fn run_for(&self, time: Duration) {
        sleep_until(Instant::now() + time).await;
    }

    /// Stops the workers once their in-flight requests have finished, or after [`WAIT_TIMEOUT`].
    pub(crate) async fn drain(self) -> Observations {
        self.draining.store(true, Ordering::Relaxed);
        // Each worker drops its receiver when it exits.
        let _timed_out = timeout(WAIT_TIMEOUT, self.stop.closed()).await;
        self.stop().await
    }

    /// Stops the workers without waiting for in-flight requests.
    pub(crate) async fn stop(self) -> Observations {
        // Sending fails only if all workers have already exited.
        let _sent = self.stop.send(true);
        let mut all = Observations::default();
        for mut seen in self.tasks.join_all().await {
            all.received.append(&mut seen.received);
            all.failed_ns.append(&mut seen.failed_ns);
            all.in_flight_ns.append(&mut seen.in_flight_ns);
            for (message, times) in seen.faults {
                *all.faults.entry(message).or_default() += times;
            }
        }
        all
    }
}

pub(crate) fn nanoseconds_since(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

struct Worker {
    number: usize,
    source: Arc<dyn Source>,
    begun: Instant,
    latest_sent_ns: Arc<AtomicU64>,
    draining: Arc<AtomicBool>,
    seen: Observations,
}

impl Worker {
    async fn run(
        mut self,
        first: Option<Box<dyn Connection>>,
        mut stopped: watch::Receiver<bool>,
    ) -> Observations {
        {
            let stop = pin!(stopped.wait_for(|stop| *stop));
            let requests = pin!(self.request_until_drained(first));
            tokio::select! {
                // The sender outlives all workers. If it is dropped anyway, stop as well.
                _stop = stop => {}
                () = requests => {}
            }
        }
        self.seen
    }

    async fn request_until_drained(&mut self, first: Option<Box<dyn Connection>>) {
        let mut granted = Vec::new();
        if let Some(mut connection) = first {
            self.request_until_disconnected(&mut *connection, &mut granted)
                .await;
        }
        for attempt in 1.. {
            if self.draining.load(Ordering::Relaxed) {
                return;
            }
            match self.source.connect(self.number, attempt).await {
                Ok(mut connection) => {
                    self.request_until_disconnected(&mut *connection, &mut granted)
                        .await;
                }
                Err(fault) => self.record_fault(fault).await,
            }
        }
    }

    async fn request_until_disconnected(
        &mut self,
        connection: &mut dyn Connection,
        granted: &mut Vec<Grant>,
    ) {
        while !self.draining.load(Ordering::Relaxed) {
            granted.clear();
            let think_time = self.source.think_time();
            if !think_time.is_zero() {
                sleep(think_time).await;
            }
            let sent_ns = nanoseconds_since(self.begun);
            self.seen.in_flight_ns.push(sent_ns);
            let response = connection.send_request(granted).await;
            self.seen.in_flight_ns.clear();
            let received_ns = nanoseconds_since(self.begun);
            // A pipeline that fails in part still has grants.
            self.seen.received.extend(
                granted
                    .iter()
                    .map(|grant| grant.timed(sent_ns, received_ns)),
            );
            match response {
                Ok(()) => {
                    self.latest_sent_ns.fetch_max(sent_ns, Ordering::Relaxed);
                }
                Err(fault) => {
                    self.seen.failed_ns.push(received_ns - sent_ns);
                    let after = fault.connection;
                    self.record_fault(fault).await;
                    if after == ConnectionState::Lost {
                        return;
                    }
                }
            }
        }
    }

    async fn record_fault(&mut self, fault: Fault) {
        *self.seen.faults.entry(fault.message).or_default() += 1;
        sleep(FAULT_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_ids_keeps_duplicates_and_gaps() {
        let mut granted = Vec::new();
        for id in [1, 2, 2, 3, 5] {
            push_id(&mut granted, id);
        }

        let ranges: Vec<_> = granted
            .iter()
            .map(|grant| grant.first..=grant.last)
            .collect();
        assert_eq!(ranges, [1..=2, 2..=3, 5..=5]);
    }
}
