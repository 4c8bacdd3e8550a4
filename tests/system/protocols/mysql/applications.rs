//! What frameworks, pools and dumps send.

use std::fs;

use tokio::process::Command;

use super::{CREATE_TICKETS, Console, arguments};
use crate::support::cluster::wait_for_readyz;
use crate::support::databases::maria_db;
use crate::support::protocols::{
    Server, address, run, three_nodes_with_fast_elections, transcript_clients,
};

/// Runs queries, and checks the end of each result.
async fn expect(console: &mut Console, exchanges: &[(&str, &str)]) {
    for (sql, expected) in exchanges {
        let result = console.run(sql).await;
        assert!(result.ends_with(expected), "{sql}: {result}");
    }
}

#[tokio::test]
async fn replayed_statements_of_each_client_succeed_and_take_the_next_id() {
    let server = Server::start(&[]).await;
    server.cli("sequence create ids").await;
    let mut console = Console::open(&arguments(&server, None));

    for ((client, statements), id) in transcript_clients(include_str!("clients.txt")).zip(1..) {
        for sql in statements {
            let result = console.run(sql).await;
            assert!(!result.contains("error "), "{client}: {sql}: {result}");
        }
        let taken = console.run("SELECT LAST_INSERT_ID()").await;
        assert!(taken.ends_with(&format!("[[{id}]]")), "{client}: {taken}");
    }
}

#[tokio::test]
async fn client_with_safe_updates_connects_and_takes_an_id() {
    let server = Server::start(&[]).await;
    server.cli("sequence create ids --start 7").await;
    let port = server.address("mysql").port().to_string();

    let mut client = Command::new("mariadb");
    client.args(["--no-defaults", "--safe-updates", "-h", "127.0.0.1"]);
    client.args(["-P", &port, "-BNe", "SELECT NEXTVAL(ids)"]);

    assert_eq!(run(&mut client).await.trim(), "7");
}

#[tokio::test]
async fn connection_that_has_taken_no_id_has_no_last_insert_id() {
    let server = Server::start(&[]).await;

    for query in ["SELECT LAST_INSERT_ID()", "SELECT @@identity"] {
        let mut console = Console::open(&arguments(&server, None));
        assert_eq!(console.run(query).await, "error 1235");
    }
}

#[tokio::test]
async fn counter_row_has_one_sequence_per_table_and_key() {
    let server = Server::start(&["--auto-create-prefix", "invoices:*,orders:* start=100"]).await;
    server.cli("sequence create older --start 7").await;
    let mut console = Console::open(&arguments(&server, None));
    let update = |table, row| format!("UPDATE {table} SET n = LAST_INSERT_ID(n + 1) WHERE {row}");
    let upsert = |initial| {
        format!(
            "INSERT INTO invoices (shop, n) VALUES ('acme', {initial}) \
             ON DUPLICATE KEY UPDATE n = LAST_INSERT_ID(n + 1)"
        )
    };

    expect(
        &mut console,
        &[
            (&update("invoices", "shop = 'acme'"), "1 rows, id 1"),
            (&update("orders", "shop = 'acme'"), "id 100"),
            (&update("invoices", "shop = 'ACME '"), "id 2"),
            (&upsert("1"), "2 rows, id 3"),
            (&upsert("LAST_INSERT_ID(1000)"), "error 1235"),
            (&update("invoices", "shop_id = 7"), "id 1"),
            (&update("invoices", "shop_id = '007'"), "id 2"),
            (&update("invoices", "version = 7"), "error 1235"),
            (&update("invoices", "shop = 'older'"), "error 1103"),
            (&update("refunds", "shop = 'older'"), "error 1103"),
            (&update("refunds", "shop = 'acme'"), "error 1146"),
        ],
    )
    .await;
}

#[tokio::test]
async fn node_without_a_quorum_rejects_logins_and_closes_connections_that_check_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    let port = address(&data_dir, "mysql").port().to_string();
    let mut console = Console::open(&["127.0.0.1".to_owned(), port.clone()]);
    expect(&mut console, &[("SELECT 1", "[[1]]")]).await;

    cluster.kill(&[2, 3]).await.unwrap();
    let api = format!("http://{}", address(&data_dir, "api"));
    wait_for_readyz(&api, 503, "no leader\n").await;

    assert_eq!(console.run("SELECT 1").await, "error 1297");
    // PyMySQL reports a closed connection with one of these numbers.
    let closed = console.run("SELECT 1").await;
    assert!(["error 2006", "error 2013"].contains(&&*closed), "{closed}");
    let mut client = Command::new("mariadb");
    client.args(["-h", "127.0.0.1", "-P", &port, "-e", "BEGIN"]);
    let login = String::from_utf8(client.output().await.unwrap().stderr).unwrap();
    assert!(login.starts_with("ERROR 1297 (HY000): "), "{login}");
}

#[tokio::test]
async fn replayed_dump_sets_the_position_of_a_sequence_and_a_ticket_table() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server) = tokio::join!(maria_db(directory.path(), "real"), Server::start(&[]));
    let schema = format!(
        "{CREATE_TICKETS} AUTO_INCREMENT=500; CREATE SEQUENCE s INCREMENT 50; DO NEXTVAL(s)"
    );
    database.recreate("app", &schema).await;
    let mut dump = Command::new("mariadb-dump");
    dump.args(["-uroot", "--ignore-table-data=app.Tickets64", "app", "-S"])
        .arg(&database.socket);
    fs::write(server.path("dump.sql"), run(&mut dump).await).unwrap();
    let port = server.address("mysql").port().to_string();

    let mut client = Command::new("mariadb");
    client.args(["-h", "127.0.0.1", "-P", &port, "-e", "source dump.sql"]);
    run(client
        .arg("--abort-source-on-error")
        .current_dir(server.path("")))
    .await;

    expect(
        &mut Console::open(&arguments(&server, None)),
        &[
            ("REPLACE INTO Tickets64 (stub) VALUES ('a')", "id 500"),
            ("SELECT NEXTVAL(s)", "[[50001]]"),
            ("DROP TABLE IF EXISTS Tickets64", "error 1064"),
        ],
    )
    .await;
}
