//! Ids are ordered by lease, not by when their rows are written: a worker that holds 1 may pause while another stores its 4.
//! What is certain: who leases after another's answer gets more.
//!
//! `highwater serve` in one terminal, `cargo run --example order` in another.

mod common;

use common::{ExampleResult, new_sequence, nodes, print_step};
use highwater::RangeCount;
use highwater::client::Client;
use highwater::wire::CreateBody;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExampleResult {
    let client = Client::builder().nodes(nodes()).build()?;
    let photos = new_sequence(&client, "order", CreateBody::default()).await?;
    let mut stored = Vec::new();

    let grant_a = client.lease(&photos, RangeCount::constant(3)).await?;
    print_step(format!(
        "A leases {} to {}, and pauses",
        grant_a.first(),
        grant_a.last()
    ));
    let grant_b = client.lease(&photos, RangeCount::constant(3)).await?;
    print_step(format!(
        "B leases {} to {}",
        grant_b.first(),
        grant_b.last()
    ));
    assert!(grant_a.last() < grant_b.first(), "B asked after A's answer");

    stored.push(grant_b.first());
    print_step(format!("B stores {}", grant_b.first()));
    stored.push(grant_a.first());
    print_step(format!("A goes on, and stores {}", grant_a.first()));

    print_step("the newest id is not the newest row: for that, store a time");
    assert_eq!(stored, [4, 1]);
    Ok(())
}
