//! What frameworks, pools and dumps send.

use std::fs;

use tokio::net::TcpStream;

use crate::support::cluster::wait_for_readyz;
use crate::support::postgres::{
    VERSION_3, Wire, bind, execute, message, parse, query, startup, synced,
};
use crate::support::protocols::{
    Server, address, three_nodes_with_fast_elections, transcript_clients,
};

/// Runs queries, and checks that the reply to each contains the given text.
async fn expect(wire: &mut Wire<TcpStream>, exchanges: &[(&str, &str)]) {
    for (sql, expected) in exchanges {
        let reply = wire.ask(&query(sql)).await;
        assert!(reply.contains(expected), "{sql}: {reply}");
    }
}

#[tokio::test]
async fn replayed_statements_of_each_client_succeed_and_take_the_next_id() {
    let server = Server::start(&[]).await;
    server.cli("sequence create ids").await;

    for ((client, statements), id) in transcript_clients(include_str!("clients.txt")).zip(1..) {
        let mut wire = Wire::highwater(&server).await;
        let mut reply = String::new();
        for sql in statements {
            let request = if sql.contains("$1") {
                synced(&[
                    parse("", sql, &[]),
                    bind("", "", 0, &[b"hstore"]),
                    execute("", 0),
                ])
            } else {
                query(sql)
            };
            reply = wire.ask(&request).await;
            assert!(!reply.contains("E("), "{client}: {sql}: {reply}");
        }
        assert!(reply.contains(&format!("D({id})")), "{client}: {reply}");
    }
}

#[tokio::test]
async fn catalog_query_gets_a_fixed_reply_only_if_that_has_its_columns() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::highwater(&server).await;

    for sql in [
        "SELECT t.oid, t.typname, t.typlen FROM pg_type AS t",
        "SELECT t.oid, t.typname AS name FROM pg_type AS t",
        "SELECT typname AS name, oid, typarray AS array_oid, typlen FROM pg_type t",
        "SELECT enumlabel FROM pg_enum",
        "WITH ranges AS (SELECT pg_range.rngtypid FROM pg_range) SELECT count(*) FROM ranges",
    ] {
        assert_eq!(wire.ask(&query(sql)).await, "E(0A000) Z(I)", "{sql}");
    }
    let other_condition = "SELECT t.oid, t.typname FROM pg_type AS t WHERE t.oid < 9999";
    expect(&mut wire, &[(other_condition, "D(20,int8)")]).await;
}

#[tokio::test]
async fn next_value_is_a_whole_increment_above_every_value_that_was_in_use() {
    let server = Server::start(&["--auto-create-prefix", "pooled* increment=50"]).await;

    expect(
        &mut Wire::highwater(&server).await,
        &[
            (
                "CREATE SEQUENCE s INCREMENT 50; SELECT setval('s', 1000)",
                "D(1000)",
            ),
            ("SELECT setval('s', 1000); SELECT nextval('s')", "D(1051)"),
            ("SELECT setval('s', 1051); SELECT nextval('s')", "D(1101)"),
            (
                "SELECT setval('s', 1151, false); SELECT nextval('s')",
                "D(1151)",
            ),
            (
                "DROP SEQUENCE s; CREATE SEQUENCE s; SELECT nextval('s')",
                "D(1201)",
            ),
            ("SELECT nextval('s')", "D(1202)"),
            (
                "DROP SEQUENCE s; CREATE SEQUENCE s INCREMENT 100; SELECT nextval('s')",
                "D(1401)",
            ),
            (
                "SELECT setval('pooled', 1000); SELECT nextval('pooled')",
                "D(1051)",
            ),
        ],
    )
    .await;
}

#[tokio::test]
async fn only_an_explicit_create_continues_a_retired_sequence() {
    let server = Server::start(&[]).await;
    let create = "CREATE SEQUENCE IF NOT EXISTS s";

    expect(
        &mut Wire::highwater(&server).await,
        &[
            (&format!("{create}; SELECT nextval('s')"), "D(1)"),
            (&format!("{create}; SELECT nextval('s')"), "D(2)"),
            (&format!("DROP SEQUENCE s; {create}"), "N(42P07)"),
            (&format!("{create} INCREMENT 50"), "N(42P07)"),
            ("CREATE SEQUENCE IF NOT EXISTS public.s", "N(42P07)"),
            ("SELECT nextval('s')", "E(42P01)"),
            ("CREATE SEQUENCE s; SELECT nextval('s')", "D(3)"),
        ],
    )
    .await;
}

#[tokio::test]
async fn mark_that_was_imported_with_the_default_schema_protects_every_spelling() {
    let server = Server::start(&[]).await;
    fs::write(
        server.path("marks.csv"),
        "sequence,at_least\npublic.carts,5000\n",
    )
    .unwrap();
    server.cli("sequence import marks.csv").await;

    expect(
        &mut Wire::highwater(&server).await,
        &[
            ("CREATE SEQUENCE IF NOT EXISTS public.carts", "N(42P07)"),
            (
                "SELECT nextval('public.carts'), nextval('Carts')",
                "D(5001,5002)",
            ),
        ],
    )
    .await;

    assert_eq!(server.cli("lease public.carts").await, "5003 5003");
}

#[tokio::test]
async fn lease_token_creates_and_lists_only_the_sequences_of_its_rule() {
    let rule = [
        "--auto-create",
        "--auto-create-prefix",
        "shop_* max_value=9",
    ];
    let server = Server::start_with_tokens(&rule).await;
    server.cli("sequence create hidden").await;
    let token = server.create_token("app", "--scope lease:shop*").await;
    let mut wire = Wire::open(&server).await;
    wire.send(&startup(VERSION_3, "")).await;
    wire.ask(&message(b'p', format!("{token}\0"))).await;

    expect(
        &mut wire,
        &[
            ("SELECT nextval('shop_a')", "D(1)"),
            (
                "CREATE SEQUENCE shop_b START 5; SELECT nextval('shop_b')",
                "D(5)",
            ),
            ("CREATE SEQUENCE shop_c MAXVALUE 10", "E(42501)"),
            ("CREATE SEQUENCE shop_c MAXVALUE 2", "E(42501)"),
            ("CREATE SEQUENCE shop_c INCREMENT 2", "E(42501)"),
            ("CREATE SEQUENCE shopping", "E(42501)"),
            ("SELECT nextval('shopping')", "E(42P01)"),
            (
                "SELECT * FROM information_schema.sequences",
                "D(null,null,shop_a,1,1,9,1) D(null,null,shop_b,5,5,9,1) C(SELECT 2)",
            ),
        ],
    )
    .await;
}

#[tokio::test]
async fn node_without_a_quorum_rejects_logins_and_closes_connections_that_check_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    let open = async || Wire::open_at(address(&data_dir, "postgres")).await;
    let checks = ["", "SELECT 1", "SHOW transaction_read_only"];
    let mut connections = Vec::new();
    for _ in checks {
        connections.push(open().await.log_in().await);
    }

    cluster.kill(&[2, 3]).await.unwrap();
    let api = format!("http://{}", address(&data_dir, "api"));
    wait_for_readyz(&api, 503, "no leader\n").await;

    for (wire, check) in connections.iter_mut().zip(checks) {
        wire.send(&query(check)).await;
    }
    let login = open().await.ask(&startup(VERSION_3, "")).await;
    assert_eq!(login, "E(FATAL,57P03) closed");
    for mut wire in connections {
        assert_eq!(wire.read_until('Z').await, "E(FATAL,57P03) closed");
    }
}

/// Knex binds the limit of `first()`.
#[tokio::test]
async fn limit_can_be_a_parameter_if_it_keeps_the_row() {
    let server = Server::start(&[]).await;
    server.cli("sequence create ids").await;
    let mut wire = Wire::highwater(&server).await;

    for (limit, expected) in [("1", "D(1)"), ("0", "0A000"), ("10", "D(2)")] {
        let messages = [
            parse("", "select nextval('ids') limit $1", &[]),
            bind("", "", 0, &[limit.as_bytes()]),
            execute("", 0),
        ];
        let reply = wire.ask(&synced(&messages)).await;
        assert!(reply.contains(expected), "{limit}: {reply}");
    }
}
