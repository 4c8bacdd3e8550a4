//! The login, limits and invalid input, tested with raw messages.

use crate::support::postgres::{
    VERSION_3, Wire, bind, execute, message, parse, query, sized, startup, synced,
};
use crate::support::protocols::Server;

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;

#[tokio::test]
async fn node_without_tls_declines_encryption_and_negotiates_the_version() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::open(&server).await;

    assert_eq!(wire.negotiate(GSSENC_REQUEST).await, 'N');
    assert_eq!(wire.negotiate(SSL_REQUEST).await, 'N');
    let reply = wire.ask(&startup(VERSION_3 + 2, "_pq_.x\0y\0")).await;

    assert_eq!(reply, "v(3.0,_pq_.x) R(0) K Z(I)");
}

#[tokio::test]
async fn connection_without_a_valid_startup_message_is_closed() {
    let server = Server::start(&[]).await;
    let cancel = sized(&[CANCEL_REQUEST, 1, 2].map(u32::to_be_bytes).concat());

    for (opening, expected) in [
        (cancel, "closed"),
        (startup(2 << 16, ""), "E(FATAL,0A000) closed"),
        (startup(VERSION_3, "name\0"), "E(FATAL,08P01) closed"),
        (vec![0; 4], "E(FATAL,08P01) closed"),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "E(FATAL,54000) closed"),
        (
            startup(VERSION_3, "options\0-c search_path=shop\0"),
            "R(0) E(FATAL,0A000) closed",
        ),
    ] {
        assert_eq!(Wire::open(&server).await.ask(&opening).await, expected);
    }
}

#[tokio::test]
async fn node_with_tls_rejects_plain_text_without_requesting_the_token() {
    let server = Server::start_secure(&[]).await;
    let opening = startup(VERSION_3, "");

    let mut direct = Wire::open(&server).await;
    assert_eq!(direct.ask(&opening).await, "E(FATAL,28000) closed");

    let mut after_request = Wire::open(&server).await;
    assert_eq!(after_request.negotiate(GSSENC_REQUEST).await, 'N');
    assert_eq!(after_request.negotiate(SSL_REQUEST).await, 'S');
    assert_eq!(after_request.ask(&opening).await, "E(FATAL,28000) closed");
}

#[tokio::test]
async fn invalid_or_oversized_message_closes_the_connection() {
    let server = Server::start(&[]).await;

    for (bytes, state) in [
        (b"Q\x7f\xff\xff\xff".to_vec(), "54000"),
        (query(&" ".repeat(16 * 1024 - 5)), "54000"),
        (b"Q\0\0\0\x03".to_vec(), "08P01"),
        (message(b'Q', "SELECT 1"), "08P01"),
        (message(b'Q', "SELECT 1\0 + 1\0"), "08P01"),
        (message(b'B', b"\0\0\0\0\xff\xff\x7f\xff\xff\xff"), "08P01"),
        (message(b'F', ""), "08P01"),
        (message(b'p', "secret\0"), "08P01"),
    ] {
        let reply = Wire::highwater(&server).await.ask(&bytes).await;
        assert_eq!(reply, format!("E(FATAL,{state}) closed"));
    }
    let largest = query(&" ".repeat(16 * 1024 - 6));
    assert_eq!(Wire::highwater(&server).await.ask(&largest).await, "I Z(I)");
}

#[tokio::test]
async fn rejected_query_leases_nothing() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::highwater(&server).await;
    wire.ask(&query(
        "CREATE SEQUENCE s; CREATE SEQUENCE c CACHE 100; SELECT nextval('c')",
    ))
    .await;

    for (sql, state) in [
        ("SELECT setval('c', 0)", "22003"),
        ("SELECT nextval('s'); DELETE FROM t", "0A000"),
        ("SELECT nextval('s'), nextval('missing')", "42P01"),
        ("SELECT currval('s'), nextval('s')", "55000"),
        ("SELECT nextval(NULL) FROM generate_series(1, 2)", "0A000"),
        (
            "SELECT nextval('s') FROM generate_series(0, 1000000)",
            "54000",
        ),
    ] {
        assert_eq!(wire.ask(&query(sql)).await, format!("E({state}) Z(I)"));
    }

    let reply = wire.ask(&query("SELECT nextval('s'), nextval('c')")).await;
    assert!(reply.contains("D(1,2)"), "{reply}");
}

#[tokio::test]
async fn lastval_does_not_repeat_the_previous_id_after_a_quota_error() {
    let server = Server::start(&["--quota", "s lease_max=1"]).await;
    let mut wire = Wire::highwater(&server).await;
    wire.ask(&query("CREATE SEQUENCE s; SELECT nextval('s')"))
        .await;

    let rejected = wire.ask(&query("SELECT nextval('s'), nextval('s')")).await;

    assert!(rejected.contains("E(53400)"), "{rejected}");
    let reply = wire.ask(&query("SELECT lastval()")).await;
    assert!(reply.contains("E(55000)"), "{reply}");
}

#[tokio::test]
async fn portal_leases_its_whole_series_once() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::highwater(&server).await;
    wire.ask(&query("CREATE SEQUENCE s")).await;
    let series = "SELECT nextval('s') FROM generate_series(1, 1000000)";

    let start = [parse("", series, &[]), bind("", "", 0, &[]), execute("", 1)];
    wire.send(&[start.concat(), message(b'H', "")].concat())
        .await;
    assert_eq!(wire.read_until('s').await, "1 2 D(1) s");
    let mut other = Wire::highwater(&server).await;
    let reply = other.ask(&query("SELECT nextval('s')")).await;

    assert!(reply.contains("D(1000001)"), "{reply}");
    assert_eq!(
        wire.ask(&synced(&[execute("", 2)])).await,
        "D(2) D(3) s Z(I)"
    );
}

#[tokio::test]
async fn prepared_statements_and_portals_of_a_connection_are_limited() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::highwater(&server).await;
    let rejected_after = |count, reply: &str| format!("{}E(54000) Z(I)", reply.repeat(count));
    let prepare = |count: usize, sql: &str| {
        let messages = (0..count).map(|number| parse(&number.to_string(), sql, &[]));
        synced(&messages.collect::<Vec<_>>())
    };

    let reply = wire.ask(&prepare(1_025, "SELECT 1")).await;
    assert_eq!(reply, rejected_after(1_024, "1 "));

    let portals = (0..17).map(|number| bind(&number.to_string(), "0", 0, &[]));
    let reply = wire.ask(&synced(&portals.collect::<Vec<_>>())).await;
    assert_eq!(reply, rejected_after(16, "2 "));

    wire.ask(&query("DEALLOCATE ALL")).await;
    let long = format!("SELECT '{}'", "x".repeat(16_000));
    assert_eq!(
        wire.ask(&prepare(17, &long)).await,
        rejected_after(16, "1 ")
    );
}

#[tokio::test]
async fn idle_connection_receives_57p01_at_shutdown() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::highwater(&server).await;

    assert!(server.node.terminate().await.success());

    assert_eq!(wire.read_until('Z').await, "E(FATAL,57P01) closed");
}
