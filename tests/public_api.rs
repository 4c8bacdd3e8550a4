//! The Rust names that the manual shows. If this file stops compiling, so do programs that follow
//! the manual. The programs in `examples/` cover their own names.

use std::error::Error;
use std::time::Duration;

use highwater::client::{
    ChangeStatus, Client, ClientBuilder, ClientError, FakeCluster, FakeFault, ReserveError, Run,
};
use highwater::wire::CreateBody;
use highwater::{RangeCount, SequenceName};

const MINUTE: Duration = Duration::from_secs(60);

#[expect(dead_code, reason = "it only has to compile")]
fn builder(builder: ClientBuilder) -> ClientBuilder {
    builder
        .nodes(["http://127.0.0.1:7101"])
        .token_file("token")
        .ca_certificate("ca.pem")
        .deadline(MINUTE)
        .cluster_id("id")
        .reserve(MINUTE)
}

#[expect(dead_code, reason = "it only has to compile")]
async fn handles(client: &Client) -> Result<(), Box<dyn Error>> {
    let albums = client.sequence("albums")?;
    let _: u64 = albums.next_id().await?;
    let _id: Option<u64> = albums.try_next_id();
    let _blocking = albums.blocking();
    let _covered = albums.remaining_time();
    albums.discard();
    let _unused = albums.close().await;

    client.sequence_sized("albums", 1..=50)?;
    client.sequence_builder("albums").max_age(MINUTE).open()?;
    let builder = client.sequence_builder("albums");
    let _reserved: Result<_, ReserveError> = builder.open_with_reserve(MINUTE);
    Ok(())
}

#[expect(dead_code, reason = "it only has to compile")]
fn errors(error: &ClientError) {
    match error {
        ClientError::Refused { .. }
        | ClientError::Unavailable { .. }
        | ClientError::Unknown { .. }
        | ClientError::Fenced { .. } => {}
    }
}

#[cfg(feature = "testing")]
#[expect(dead_code, reason = "it only has to compile")]
type LocalCluster = highwater::chaos::LocalCluster;

#[tokio::test]
async fn client_works_with_the_fake_cluster() {
    let cluster = FakeCluster::new();
    let client = cluster.client_builder().build().unwrap();
    for fault in [
        FakeFault::Unreachable,
        FakeFault::AnswersLost,
        FakeFault::NotAnswered,
        FakeFault::None,
    ] {
        cluster.set_fault(fault);
    }
    let name: SequenceName = "albums".parse().unwrap();
    let settings = CreateBody::default();

    let created = client.create_sequence(&name, &settings).await.unwrap();
    let changes = client.changes(Run::Real);
    let (change, _) = changes.create_sequence(&name, &settings).await.unwrap();
    client.advance(&name, 10).await.unwrap();
    let grant = client.lease(&name, RangeCount::ONE).await.unwrap();

    assert!(created.fresh);
    assert!(!change.is_made() && change != ChangeStatus::Uncertain);
    assert_eq!(grant.first(), 11);
}
