//! Authenticated workers that lease from a plain and a cached sequence. Every request must succeed.

use highwater::chaos::monotonic_ns;
use highwater::client::{Client, IdempotencyKey};
use highwater::history::{LeaseOutcome, Line, Operation};
use highwater::{RangeCount, SequenceName};
use highwater_harness::RecordedRun;

pub(super) const PLAIN: &str = "plain";
pub(super) const CACHED: &str = "cached";

/// Starts two workers per sequence. One of them sends each lease twice under an idempotency key.
pub(super) fn start_workers(run: &RecordedRun, client: &Client) {
    for sequence in [PLAIN, CACHED] {
        for (keyed, attempts) in [(false, 1), (true, 2)] {
            let client = client.clone();
            let stop = run.stop_token();
            let lines = run.lines.clone();
            run.spawn(async move {
                let sequence = sequence.parse().unwrap();
                while !stop.is_cancelled() {
                    let key = keyed.then(IdempotencyKey::random);
                    for _ in 0..attempts {
                        let line = lease(&client, &sequence, key.as_ref()).await;
                        lines.send(line).await.unwrap();
                    }
                }
                Ok(())
            });
        }
    }
}

pub(super) async fn lease(
    client: &Client,
    sequence: &SequenceName,
    key: Option<&IdempotencyKey>,
) -> Line {
    let count = RangeCount::constant(3);
    let sent_ns = monotonic_ns();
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
