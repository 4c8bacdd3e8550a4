//! Replaces a pair of Flickr-style ticket servers with one sequence.
//!
//! One ticket server issues odd ids and the other even ids, so ids are unique and either server may
//! fail. The two are not ordered, however: if one receives more requests, the other issues smaller
//! ids later. A single sequence that starts above both restores the order.
//!
//! Two independent clusters act as the ticket servers: `cargo run --example odd_even
//! http://127.0.0.1:7101 http://127.0.0.1:7111`.

mod common;

use std::collections::BTreeSet;
use std::error::Error;

use common::{ExampleResult, new_sequence, nodes, print_step};
use highwater::client::Client;
use highwater::wire::CreateBody;
use highwater::{RangeCount, SequenceName};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExampleResult {
    let [odd, even] = pair().await?;
    let mut ids = Vec::new();
    for server in [&odd, &odd, &odd, &even, &odd, &even] {
        ids.push(server.ticket().await?);
    }
    print_step(format!("tickets in request order: {ids:?}"));
    assert_eq!(ids, [1, 3, 5, 2, 7, 4]);
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
    assert!(!ids.is_sorted());
    print_step("the tickets are unique but not ordered");

    // Retire both sequences first, so that neither can issue an id above the maximum computed next.
    for server in [&odd, &even] {
        server.client.retire_sequence(&server.tickets).await?;
    }
    let highest = ids.iter().copied().max().unwrap_or_default();
    let client = odd.client;
    let photos = new_sequence(&client, "tickets", CreateBody::default()).await?;
    client.advance(&photos, highest).await?;
    print_step(format!(
        "both servers are retired, and a single sequence starts above {highest}"
    ));

    let mut later = Vec::new();
    for _ in 0..4 {
        later.push(client.lease(&photos, RangeCount::ONE).await?.first());
    }
    print_step(format!("ids from the new sequence: {later:?}"));
    assert_eq!(
        later,
        [8, 9, 10, 11],
        "ids must ascend from the highest ticket"
    );
    Ok(())
}

/// One of the two ticket servers.
struct TicketServer {
    client: Client,
    tickets: SequenceName,
}

impl TicketServer {
    /// Creates a ticket server that issues every second id, beginning with `start`.
    async fn new(url: String, start: u64) -> Result<Self, Box<dyn Error>> {
        let client = Client::builder().nodes([url]).build()?;
        let settings = CreateBody {
            start: Some(start.into()),
            increment: Some(2.into()),
            ..CreateBody::default()
        };
        let tickets = new_sequence(&client, "tickets", settings).await?;
        Ok(Self { client, tickets })
    }

    async fn ticket(&self) -> Result<u64, Box<dyn Error>> {
        let grant = self.client.lease(&self.tickets, RangeCount::ONE).await?;
        Ok(grant.first())
    }
}

async fn pair() -> Result<[TicketServer; 2], Box<dyn Error>> {
    let two = <[String; 2]>::try_from(nodes());
    let [odd, even] =
        two.map_err(|_other| "expected two node URLs, each from a different cluster")?;
    Ok([
        TicketServer::new(odd, 1).await?,
        TicketServer::new(even, 2).await?,
    ])
}
