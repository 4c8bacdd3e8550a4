//! Shows that ids are ordered by lease time, not by the time their rows are written.
//!
//! A worker that holds id 1 may pause while another worker stores id 4. Highwater guarantees only
//! that a lease requested after another lease has returned gets higher ids.
//!
//! Start a new cluster with `highwater init` and `highwater serve`. In another terminal, run
//! `cargo run --example order`.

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
        "A leases {} to {} and pauses",
        grant_a.first(),
        grant_a.last()
    ));
    let grant_b = client.lease(&photos, RangeCount::constant(3)).await?;
    print_step(format!(
        "B leases {} to {}",
        grant_b.first(),
        grant_b.last()
    ));
    assert!(
        grant_a.last() < grant_b.first(),
        "B leased after A, so its ids must be higher"
    );

    stored.push(grant_b.first());
    print_step(format!("B stores {}", grant_b.first()));
    stored.push(grant_a.first());
    print_step(format!("A resumes and stores {}", grant_a.first()));

    print_step("the highest id is not the newest row: store a timestamp to order rows by time");
    assert_eq!(stored, [4, 1]);
    Ok(())
}
