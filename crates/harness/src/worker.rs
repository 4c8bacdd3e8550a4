//! A test client that leases in a loop, round-robin across nodes, and occasionally reads the
//! high-water mark. It records each operation in the history.

use std::time::Duration;

use highwater_client::{
    Client, ClientBuilder, ClientError, Consistency, Grant, IdempotencyKey, SetbackReason, Spread,
};
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{Number, ProblemOutcome};
use highwater_history::{LeaseOutcome, Line, Mark, Operation};
use rand::Rng;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::HarnessError;
use crate::clock::monotonic_ns;

/// Longer than any election, but short enough that a lost response does not idle a worker for most
/// of a run.
const LEASE_DEADLINE: Duration = Duration::from_secs(3);
/// Maximum count of a lease. Half of the leases ask for 1 id, and the rest for a random count up to
/// this.
const COUNT_MAX: u64 = 20;
/// On average, one request in this many is a read.
const READ_EVERY: u32 = 16;
/// On average, one lease in this many has an explicit idempotency key.
const KEY_EVERY: u32 = 8;

/// A client that leases from one sequence and records the results.
#[derive(Debug)]
pub struct Worker {
    name: String,
    client: Client,
    /// The id of the client's first node. The other nodes have consecutive ids.
    first_node: u64,
    sequence: SequenceName,
    lines: mpsc::Sender<Line>,
}

impl Worker {
    /// Creates a worker for the nodes at `urls`, whose ids are consecutive from `first_node`.
    ///
    /// # Errors
    /// Returns [`HarnessError::Client`] if the client cannot be built from the URLs.
    pub fn new(
        name: String,
        (first_node, urls): (u64, &[String]),
        sequence: &SequenceName,
        lines: &mpsc::Sender<Line>,
    ) -> Result<Self, HarnessError> {
        let client = Client::builder().nodes(urls);
        Self::with_client(name, (first_node, client), sequence, lines)
    }

    /// Creates a worker from a configured client builder, for nodes that require a token or TLS.
    ///
    /// # Errors
    /// Returns [`HarnessError::Client`] if the client cannot be built.
    pub fn with_client(
        name: String,
        (first_node, client): (u64, ClientBuilder),
        sequence: &SequenceName,
        lines: &mpsc::Sender<Line>,
    ) -> Result<Self, HarnessError> {
        let client = client.deadline(LEASE_DEADLINE);
        Self::with_own_deadline(name, (first_node, client), sequence, lines)
    }

    /// Creates a worker that keeps the deadline of the client builder.
    pub(crate) fn with_own_deadline(
        name: String,
        (first_node, client): (u64, ClientBuilder),
        sequence: &SequenceName,
        lines: &mpsc::Sender<Line>,
    ) -> Result<Self, HarnessError> {
        let client = client.spread(Spread::RoundRobin).for_verifier().build()?;
        Ok(Self {
            name,
            client,
            first_node,
            sequence: sequence.clone(),
            lines: lines.clone(),
        })
    }

    /// Leases and reads until `stop` is cancelled. Finishes the request in flight first.
    ///
    /// # Errors
    /// Returns [`HarnessError::Call`] if a request is rejected or a response is malformed.
    pub async fn run(self, stop: CancellationToken) -> Result<(), HarnessError> {
        while !stop.is_cancelled() {
            let asked = if rand::rng().random_ratio(1, READ_EVERY) {
                self.read().await.map(drop)
            } else if rand::rng().random_ratio(1, KEY_EVERY) {
                self.lease_twice(random_count()).await.map(drop)
            } else {
                self.lease(random_count()).await.map(drop)
            };
            match asked {
                Err(source @ ClientError::Refused { .. }) => {
                    let step = "a node rejected a worker's request";
                    return Err(HarnessError::Call { step, source });
                }
                // A Highwater node never sends a malformed response, and the gap it leaves would be
                // unexplained.
                Err(source) if is_malformed_response(&source) => {
                    let step = "a node sent a malformed response";
                    return Err(HarnessError::Call { step, source });
                }
                // The checker decides whether a grant that the client fenced is a violation.
                Ok(())
                | Err(
                    ClientError::Unavailable { .. }
                    | ClientError::Unknown { .. }
                    | ClientError::Fenced { .. },
                ) => {}
            }
        }
        Ok(())
    }

    /// Sends one lease request and records its outcome, whether or not it succeeds.
    ///
    /// # Errors
    /// Returns the [`ClientError`], which tells whether the lease may have been granted.
    pub async fn lease(&self, count: RangeCount) -> Result<Grant, ClientError> {
        let sent_ns = monotonic_ns();
        let result = self.client.lease(&self.sequence, count).await;
        self.record_lease(sent_ns, count, None, &result).await;
        result
    }

    /// Sends the same keyed lease twice, regardless of the first result. Both attempts must get the
    /// same range (I4, idempotency).
    async fn lease_twice(&self, count: RangeCount) -> Result<Grant, ClientError> {
        let key = IdempotencyKey::random();
        drop(self.lease_keyed(count, &key).await);
        self.lease_keyed(count, &key).await
    }

    async fn lease_keyed(
        &self,
        count: RangeCount,
        key: &IdempotencyKey,
    ) -> Result<Grant, ClientError> {
        let sent_ns = monotonic_ns();
        let result = self.client.lease_keyed(&self.sequence, count, key).await;
        self.record_lease(sent_ns, count, Some(key), &result).await;
        result
    }

    async fn record_lease(
        &self,
        sent_ns: u64,
        count: RangeCount,
        key: Option<&IdempotencyKey>,
        result: &Result<Grant, ClientError>,
    ) {
        let (node, outcome) = match result {
            Ok(grant) => (grant.node(), granted(grant)),
            // The cluster did grant this range. Record it, so that the checker can decide whether
            // it was valid.
            Err(ClientError::Fenced { grant, .. }) => (grant.node(), granted(grant)),
            Err(error) => {
                let outcome = match error.outcome() {
                    ProblemOutcome::NotApplied => LeaseOutcome::NotApplied,
                    ProblemOutcome::Unknown => LeaseOutcome::Unknown,
                };
                (self.last_node_tried(error), outcome)
            }
        };
        let operation = Operation::Lease {
            count,
            key: key.map(|key| key.as_str().to_owned()),
            outcome,
        };
        self.record(node, sent_ns, operation).await;
    }

    /// Performs a linearizable read of the high-water mark and records it.
    ///
    /// # Errors
    /// Returns the [`ClientError`] if the read fails. Nothing is recorded.
    pub async fn read(&self) -> Result<Mark, ClientError> {
        let sent_ns = monotonic_ns();
        let mark = self.mark().await?;
        self.record(None, sent_ns, Operation::Read(mark)).await;
        Ok(mark)
    }

    /// Reads the high-water mark and records it as the history's final read. Call this only after
    /// all other requests have completed.
    ///
    /// # Errors
    /// Returns the [`ClientError`] if the read fails. Nothing is recorded.
    pub async fn read_finally(&self) -> Result<Mark, ClientError> {
        let sent_ns = monotonic_ns();
        let mark = self.mark().await?;
        self.record(None, sent_ns, Operation::FinalRead(mark)).await;
        Ok(mark)
    }

    async fn mark(&self) -> Result<Mark, ClientError> {
        let reads = self.client.reads(Consistency::Linearizable);
        let body = reads.sequence(&self.sequence).await?;
        Ok(Mark {
            high: body.high.and_then(Number::get),
            start: body.start.get(),
            cached: body.cache > 0 || body.time.is_some(),
        })
    }

    async fn record(&self, node: Option<u64>, sent_ns: u64, operation: Operation) {
        let line = Line {
            worker: self.name.clone(),
            node,
            sequence: self.sequence.clone(),
            sent_ns,
            received_ns: monotonic_ns(),
            operation,
        };
        // The recorder stops before its workers only if it has failed, which fails the run anyway.
        drop(self.lines.send(line).await);
    }

    fn last_node_tried(&self, error: &ClientError) -> Option<u64> {
        let asked = error.node()?;
        let mut nodes = (self.first_node..).zip(self.client.nodes());
        nodes.find(|(_, url)| *url == *asked).map(|(id, _)| id)
    }
}

/// Chooses the count of a lease.
pub(crate) fn random_count() -> RangeCount {
    if rand::rng().random_bool(0.5) {
        return RangeCount::ONE;
    }
    // Cannot fail: both bounds are valid counts.
    let count = rand::rng().random_range(2..=COUNT_MAX);
    RangeCount::try_from(count).unwrap_or(RangeCount::ONE)
}

fn is_malformed_response(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown { last, .. } if matches!(last.reason, SetbackReason::Foreign { .. }))
}

pub(crate) fn granted(grant: &Grant) -> LeaseOutcome {
    LeaseOutcome::Granted {
        first: grant.first(),
        last: grant.last(),
        increment: grant.increment(),
    }
}
