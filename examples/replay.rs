//! Shows which failures leave gaps.
//!
//! A worker that crashes leaves a gap: the unused ids of its range. A lost response leaves no gap
//! if the worker retries the lease with the same idempotency key.
//!
//! Start a new cluster with `highwater init` and `highwater serve`. In another terminal, run
//! `cargo run --example replay`.

mod common;

use std::collections::BTreeSet;

use common::{ExampleResult, new_sequence, nodes, print_step};
use highwater::RangeCount;
use highwater::client::{Client, Grant, IdempotencyKey};
use highwater::wire::CreateBody;

const THREE: RangeCount = RangeCount::constant(3);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExampleResult {
    let client = Client::builder().nodes(nodes()).build()?;
    let photos = new_sequence(&client, "replay", CreateBody::default()).await?;
    let mut used = BTreeSet::new();

    let grant_a = client.lease(&photos, THREE).await?;
    used.insert(grant_a.first());
    print_step(format!(
        "A gets {}, uses {} and crashes",
        format_range(&grant_a),
        grant_a.first()
    ));
    let grant_b = client.lease(&photos, THREE).await?;
    used.insert(grant_b.first());
    print_step(format!(
        "B gets {} and uses {}",
        format_range(&grant_b),
        grant_b.first()
    ));
    let grant_next = client.lease(&photos, THREE).await?;
    used.extend(grant_next.first()..=grant_next.last());
    print_step(format!(
        "A's replacement gets {} and uses them",
        format_range(&grant_next)
    ));
    used.extend(grant_b.first() + 1..=grant_b.last());
    assert_eq!(
        [grant_a.first(), grant_b.first(), grant_next.first()],
        [1, 4, 7]
    );

    // The worker saves the key before it sends the request, so that it can retry after any failure.
    let key = IdempotencyKey::random();
    let lost = client.lease_keyed(&photos, THREE, &key).await?;
    let retried = client.lease_keyed(&photos, THREE, &key).await?;
    assert_eq!(
        retried.range(),
        lost.range(),
        "a retry must return the same range"
    );
    used.extend(retried.first()..=retried.last());
    print_step(format!(
        "a response is lost, and a retry with the same key returns {}",
        format_range(&retried)
    ));

    let gaps: Vec<u64> = (1..=retried.last())
        .filter(|id| !used.contains(id))
        .collect();
    assert_eq!(gaps, [2, 3], "only A's unused ids may be gaps");
    print_step(format!("gaps: {gaps:?}"));
    Ok(())
}

fn format_range(grant: &Grant) -> String {
    format!("{} to {}", grant.first(), grant.last())
}
