//! Simulated workers, each on its own machine. They lease, retry with the same idempotency key, and
//! read.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use highwater_client::{Client, ClientError, Grant, SendError, Spread};
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{
    AlterBody, GrantBody, IdempotencyKey, Number, Problem, ProblemOutcome, SequenceBody,
};
use highwater_history::{AdvanceOutcome, LeaseOutcome, Line, Mark, Operation};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use reqwest::Method;
use tokio::time::timeout;

use super::machine;
use super::observer::{Observer, now_ns, wait_ms};
use super::transport;

const SEQUENCES: [&str; 3] = ["photos", "videos", CACHED];
/// The only cached sequence. Its cache size changes constantly. It may have gaps, and its
/// high-water mark runs ahead of its grants.
const CACHED: &str = "orders";
const CACHES: [u64; 4] = [10, 30, 100, 0];
/// The width of the range around the mark from which advance targets are drawn. Targets often fall
/// inside a window.
const ADVANCE_MAX: u64 = 40;
const DEADLINE: Duration = Duration::from_secs(2);
/// The deadline of a probe. It is short, so that a pending probe is always recent.
const PROBE_DEADLINE: Duration = Duration::from_millis(100);
const PROBE_PAUSE_MS: u64 = 30;
const COUNT_MAX: u64 = 20;
/// The number of attempts for a keyed lease that has not succeeded.
const TRIES: usize = 3;
/// The maximum pause before a key is reused. The cluster keeps keys for longer.
const KEY_REUSE_DELAY_MAX_MS: u64 = 4_000;

/// A simulated worker and its stop flag.
#[derive(Debug, Clone)]
pub(super) struct Worker {
    pub(super) name: String,
    pub(super) nodes: u64,
    pub(super) seed: u64,
    pub(super) board: Observer,
    pub(super) stop: Rc<Cell<bool>>,
    /// The number of workers still running.
    pub(super) at_work: Rc<Cell<u64>>,
}

/// Returns all sequences that workers lease from.
pub(super) fn sequences() -> impl Iterator<Item = SequenceName> {
    SEQUENCES.iter().map(|name| name.parse().unwrap())
}

/// Returns a sequence without a cache, so that each of its grants needs a commit.
pub(super) fn plain_sequence() -> SequenceName {
    SEQUENCES[0].parse().unwrap()
}

impl Worker {
    /// Returns the nodes that have not lost their store.
    pub(super) fn intact_nodes(&self) -> Vec<u64> {
        let lost = self.board.seen().lost;
        (1..=self.nodes)
            .filter(|node| Some(*node) != lost)
            .collect()
    }

    /// Leases and reads until the stop flag is set.
    pub(super) async fn run(self) -> turmoil::Result {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let client = client(1..=self.nodes);
        // Wait roughly as long as the cluster takes to bootstrap.
        wait_ms(rng.random_range(100..200)).await;
        let mut used: Vec<(SequenceName, RangeCount, IdempotencyKey)> = Vec::new();
        while !self.stop.get() {
            let name = SEQUENCES.choose(&mut rng).unwrap();
            let sequence: SequenceName = name.parse().unwrap();
            let count = RangeCount::try_from(rng.random_range(1..=COUNT_MAX)).unwrap();
            match rng.random_range(0..10) {
                0 if *name == CACHED => self.advance(&mut rng, &client, &sequence).await,
                1 if *name == CACHED => alter_cache(&mut rng, &client, &sequence).await,
                0 => self.read(&client, &sequence).await,
                1 if !used.is_empty() => {
                    let pause = rng.random_range(0..KEY_REUSE_DELAY_MAX_MS);
                    let (sequence, count, key) = used.swap_remove(0);
                    wait_ms(pause).await;
                    self.lease(&client, &sequence, count, Some(&key)).await;
                }
                2 | 3 => {
                    let node = rng.random_range(1..=self.nodes);
                    self.lease_without_retry(node, &sequence, count, DEADLINE)
                        .await;
                }
                4..7 => {
                    let key: IdempotencyKey =
                        format!("{}-{}", self.name, now_ns()).parse().unwrap();
                    for _ in 0..TRIES {
                        if self.lease(&client, &sequence, count, Some(&key)).await {
                            used.push((sequence, count, key));
                            break;
                        }
                    }
                }
                _ => {
                    self.lease(&client, &sequence, count, None).await;
                }
            }
            wait_ms(rng.random_range(0..20)).await;
        }
        self.at_work.set(self.at_work.get() - 1);
        Ok(())
    }

    /// Sends reads and leases to every node while `probing` is set.
    ///
    /// Workers wait out their deadline at a deposed leader, so few of their requests reach it after
    /// its successor has granted. Only such a request can expose a stale response.
    pub(super) async fn probe(self, probing: Rc<Cell<bool>>) -> turmoil::Result {
        let is_due = async || {
            loop {
                wait_ms(PROBE_PAUSE_MS).await;
                if self.stop.get() || probing.get() {
                    return !self.stop.get();
                }
            }
        };
        // Every grant of this sequence raises its mark.
        let plain = plain_sequence();
        let cached = CACHED.parse().unwrap();
        let reads = (1..=self.nodes).map(async |node| {
            while is_due().await {
                self.read_without_retry(node, &plain).await;
            }
        });
        let leases = (1..=self.nodes).map(async |node| {
            while is_due().await {
                for sequence in [&cached, &plain] {
                    self.lease_without_retry(node, sequence, RangeCount::ONE, PROBE_DEADLINE)
                        .await;
                }
            }
        });
        join(join_all(reads), join_all(leases)).await;
        self.at_work.set(self.at_work.get() - 1);
        Ok(())
    }

    /// Sends one lease through the client library and records its outcome. Returns whether it
    /// succeeded.
    pub(super) async fn lease(
        &self,
        client: &Client,
        sequence: &SequenceName,
        count: RangeCount,
        key: Option<&IdempotencyKey>,
    ) -> bool {
        let sent_ns = now_ns();
        let result = match key {
            Some(key) => client.lease_keyed(sequence, count, key).await,
            None => client.lease(sequence, count).await,
        };
        let (node, outcome) = match &result {
            Ok(grant) => (grant.node(), granted(grant)),
            Err(ClientError::Fenced { grant, .. }) => (grant.node(), granted(grant)),
            Err(error) => (
                None,
                match error.outcome() {
                    ProblemOutcome::NotApplied => LeaseOutcome::NotApplied,
                    ProblemOutcome::Unknown => LeaseOutcome::Unknown,
                },
            ),
        };
        let operation = Operation::Lease {
            count,
            key: key.map(ToString::to_string),
            outcome,
        };
        self.record(node, sequence, sent_ns, operation);
        result.is_ok()
    }

    /// Sends one plain HTTP lease to one node, without an idempotency key, and records its outcome.
    /// Returns whether it succeeded.
    pub(super) async fn lease_without_retry(
        &self,
        node: u64,
        sequence: &SequenceName,
        count: RangeCount,
        deadline: Duration,
    ) -> bool {
        let sent_ns = now_ns();
        let url = format!(
            "{}/v1/sequences/{sequence}/leases?count={count}&timeout={}ms",
            machine::url(node),
            deadline.as_millis()
        );
        let request = reqwest::Request::new(Method::POST, url.parse().unwrap());
        let outcome = match timeout(deadline * 2, transport::send(request)).await {
            Ok(Ok(answer)) => lease_outcome(answer).await,
            Ok(Err(SendError::NotConnected { .. })) => LeaseOutcome::NotApplied,
            Ok(Err(SendError::Lost { .. })) | Err(_) => LeaseOutcome::Unknown,
        };
        let is_granted = matches!(outcome, LeaseOutcome::Granted { .. });
        let operation = Operation::Lease {
            count,
            key: None,
            outcome,
        };
        self.record(Some(node), sequence, sent_ns, operation);
        is_granted
    }

    /// Reads a sequence, and records the read if it succeeds.
    async fn read(&self, client: &Client, sequence: &SequenceName) {
        self.read_as(client, sequence, Operation::Read).await;
    }

    /// Performs the final read, after all other workers have stopped. Returns whether it succeeded
    /// and was recorded.
    pub(super) async fn read_final(&self, client: &Client, sequence: &SequenceName) -> bool {
        self.read_as(client, sequence, Operation::FinalRead).await
    }

    async fn read_as(
        &self,
        client: &Client,
        sequence: &SequenceName,
        to: fn(Mark) -> Operation,
    ) -> bool {
        let sent_ns = now_ns();
        let Ok(body) = client.show_sequence(sequence).await else {
            return false;
        };
        self.record(None, sequence, sent_ns, to(mark(sequence, &body)));
        true
    }

    /// Reads at one node without retrying, and records the read if it succeeds.
    async fn read_without_retry(&self, node: u64, sequence: &SequenceName) {
        let sent_ns = now_ns();
        let url = format!(
            "{}/v1/sequences/{sequence}?timeout={}ms",
            machine::url(node),
            PROBE_DEADLINE.as_millis()
        );
        let request = reqwest::Request::new(Method::GET, url.parse().unwrap());
        if let Ok(Ok(response)) = timeout(PROBE_DEADLINE * 2, transport::send(request)).await
            && let Ok(body) = response.json::<SequenceBody>().await
        {
            let read = Operation::Read(mark(sequence, &body));
            self.record(Some(node), sequence, sent_ns, read);
        }
    }

    /// Advances the sequence to a random value near its high-water mark, and records the outcome.
    async fn advance(&self, rng: &mut StdRng, client: &Client, sequence: &SequenceName) {
        let Ok(body) = client.show_sequence(sequence).await else {
            return;
        };
        let mark = body.high.and_then(Number::get).unwrap_or_default();
        let to = (mark + rng.random_range(0..ADVANCE_MAX)).saturating_sub(ADVANCE_MAX / 2);
        let sent_ns = now_ns();
        let number = |number: Number| number.get().unwrap();
        let outcome = match client.advance(sequence, to).await {
            Ok(advanced) => AdvanceOutcome::Advanced {
                previous: advanced.previous.map(number),
                high: advanced.high.map(number).unwrap(),
            },
            Err(error) if error.outcome() == ProblemOutcome::NotApplied => {
                AdvanceOutcome::NotApplied
            }
            Err(_) => AdvanceOutcome::Unknown,
        };
        self.record(None, sequence, sent_ns, Operation::Advance { to, outcome });
    }

    fn record(
        &self,
        node: Option<u64>,
        sequence: &SequenceName,
        sent_ns: u64,
        operation: Operation,
    ) {
        self.board.record_line(Line {
            worker: self.name.clone(),
            node,
            sequence: sequence.clone(),
            sent_ns,
            received_ns: now_ns(),
            operation,
        });
    }
}

fn mark(sequence: &SequenceName, body: &SequenceBody) -> Mark {
    Mark {
        high: body.high.and_then(Number::get),
        start: body.start.get(),
        cached: sequence.as_str() == CACHED,
    }
}

/// Sets a random cache size and ignores the outcome.
async fn alter_cache(rng: &mut StdRng, client: &Client, sequence: &SequenceName) {
    let cache = *CACHES.choose(rng).unwrap();
    let body = AlterBody {
        cache: Some(Number::from(cache)),
        ..AlterBody::default()
    };
    drop(client.alter_sequence(sequence, &body).await);
}

/// Returns a client for these nodes.
pub(super) fn client(nodes: impl Iterator<Item = u64>) -> Client {
    let client = Client::builder()
        .nodes(nodes.map(machine::url))
        .deadline(DEADLINE)
        .spread(Spread::RoundRobin)
        .for_verifier()
        .transport(|request| Box::pin(transport::send(request)));
    client.build().unwrap()
}

/// Converts a lease response into its outcome.
async fn lease_outcome(answer: reqwest::Response) -> LeaseOutcome {
    let body = answer.bytes().await.unwrap();
    if let Ok(grant) = serde_json::from_slice::<GrantBody>(&body) {
        let number = |number: Number| number.get().unwrap();
        return LeaseOutcome::Granted {
            first: number(grant.first),
            last: number(grant.last),
            increment: number(grant.increment),
        };
    }
    let problem: Problem = serde_json::from_slice(&body).unwrap();
    match problem.outcome {
        ProblemOutcome::NotApplied => LeaseOutcome::NotApplied,
        ProblemOutcome::Unknown => LeaseOutcome::Unknown,
    }
}

fn granted(grant: &Grant) -> LeaseOutcome {
    LeaseOutcome::Granted {
        first: grant.first(),
        last: grant.last(),
        increment: grant.increment(),
    }
}
