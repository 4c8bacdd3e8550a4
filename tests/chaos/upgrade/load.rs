//! Authenticated workers that lease from a plain and a cached sequence. Every request must succeed.

use highwater::chaos::monotonic_ns;
use highwater::client::{Client, IdempotencyKey};
use highwater::history::{LeaseOutcome, Line, Operation};
use highwater::{RangeCount, SequenceName};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub(super) const PLAIN: &str = "plain";
pub(super) const CACHED: &str = "cached";

pub(super) struct Load {
    stop: CancellationToken,
    workers: JoinSet<Vec<Line>>,
}

impl Load {
    /// Starts two workers per sequence. One of them sends each lease twice under an idempotency
    /// key.
    pub(super) fn start(client: &Client) -> Self {
        let (stop, mut workers) = (CancellationToken::new(), JoinSet::new());
        for sequence in [PLAIN, CACHED] {
            for keyed in [false, true] {
                let (client, stop) = (client.clone(), stop.clone());
                workers.spawn(async move {
                    let sequence = sequence.parse().unwrap();
                    let mut lines = Vec::new();
                    while !stop.is_cancelled() {
                        let key = keyed.then(IdempotencyKey::random);
                        lines.push(lease(&client, &sequence, key.as_ref()).await);
                        if keyed {
                            lines.push(lease(&client, &sequence, key.as_ref()).await);
                        }
                    }
                    lines
                });
            }
        }
        Self { stop, workers }
    }

    /// Stops the workers and returns their history.
    pub(super) async fn stop(self) -> Vec<Line> {
        self.stop.cancel();
        self.workers.join_all().await.concat()
    }
}

pub(super) async fn lease(
    client: &Client,
    sequence: &SequenceName,
    key: Option<&IdempotencyKey>,
) -> Line {
    let (count, sent_ns) = (RangeCount::constant(3), monotonic_ns());
    let grant = match key {
        Some(key) => client.lease_keyed(sequence, count, key).await,
        None => client.lease(sequence, count).await,
    };
    let grant = grant.unwrap();
    Line {
        worker: "worker".to_owned(),
        node: grant.node(),
        sequence: sequence.clone(),
        sent_ns,
        received_ns: monotonic_ns(),
        operation: Operation::Lease {
            count,
            key: key.map(ToString::to_string),
            outcome: LeaseOutcome::Granted {
                first: grant.first(),
                last: grant.last(),
                increment: grant.increment(),
            },
        },
    }
}
