//! Counter rows that have more than one possible sequence.

use std::fs;

use futures::future::join_all;

use super::packets::Client;
use crate::support::protocols::{Server, suggested_commands};

async fn start(options: &[&str], marks: &str) -> (Server, Client) {
    let server = Server::start(&[&["--auto-create-prefix", "t:*"], options].concat()).await;
    let list = format!("sequence,at_least {marks}").replace(' ', "\n");
    fs::write(server.path("marks.csv"), list).unwrap();
    server.cli("sequence import marks.csv").await;
    let client = Client::login(&server).await;
    (server, client)
}

#[tokio::test]
async fn row_works_with_one_sequence_or_if_its_own_is_not_behind() {
    let marks = "t:high,20 high,3 t:Zed,30 Bare,40 t:007,50 t:8,60";
    let (_server, mut client) = start(&[], marks).await;

    for (key, id) in [
        ("'high'", 21),
        ("'zed '", 31),
        ("'BARE'", 41),
        ("'007'", 51),
        ("'08'", 61),
    ] {
        assert_eq!(client.increment(key).await, Ok(id), "{key}");
    }
}

#[tokio::test]
async fn row_behind_another_of_its_names_fails_until_the_suggested_commands_run() {
    let marks = "t:low,3 low,10 Two,20 TWO,5 t,30 t:1,17 t:8,9 cached,50";
    let (server, mut client) = start(&[], marks).await;
    server.cli("sequence create t:cached --cache 100").await;
    server.cli("lease t:cached").await;

    for (key, id) in [
        ("'low'", 11),
        ("'two'", 21),
        ("1", 31),
        ("'08'", 31),
        ("'cached'", 51),
    ] {
        let error = client.increment(key).await.unwrap_err();
        for command in suggested_commands(&error) {
            server.cli(command).await;
        }
        let next = client.increment(key).await.unwrap();
        assert!(
            next == id || key == "'cached'" && id < next,
            "{next}: {error}"
        );
    }
}

#[tokio::test]
async fn exact_rows_ignore_the_sequences_of_the_table_and_the_key() {
    let marks = "t,40 t:1,17 acme,50 t:7,60 t:Zed,70";
    let (_server, mut client) = start(&["--mysql-exact-rows", "other,t"], marks).await;

    for (key, id) in [
        ("1", 18),
        ("2", 1),
        ("'acme'", 1),
        ("'007'", 1),
        ("'zed'", 71),
    ] {
        assert_eq!(client.increment(key).await, Ok(id), "{key}");
    }
}

#[tokio::test]
async fn padded_key_and_its_number_do_not_use_two_sequences() {
    let (server, mut client) = start(&[], "t:007,50 t:7,50").await;

    let error = client.increment("'007'").await.unwrap_err();
    for command in suggested_commands(&error) {
        server.cli(command).await;
    }

    assert_eq!(client.increment("'007'").await, Ok(51));
    client.increment("7").await.unwrap_err();
}

#[tokio::test]
async fn row_that_was_purged_in_another_letter_case_does_not_restart() {
    let (server, mut client) = start(&[], "t:A20200101,5 t:A20210101,7").await;

    server
        .cli("sequence purge --prefix t:A --before t:A20210101 --yes")
        .await;

    let error = client.increment("'a20200101'").await.unwrap_err();
    assert!(error.contains("purged"), "{error}");
    assert_eq!(client.increment("'a20210101'").await, Ok(8));
}

#[tokio::test]
async fn concurrent_first_updates_of_a_row_all_succeed() {
    let (server, _client) = start(&[], "other,1").await;
    let mut clients = join_all((0..8).map(|_| Client::login(&server))).await;

    let mut ids = join_all(clients.iter_mut().map(|client| client.increment("'new'"))).await;

    ids.sort();
    assert_eq!(ids, (1..=8).map(Ok).collect::<Vec<_>>());
}
