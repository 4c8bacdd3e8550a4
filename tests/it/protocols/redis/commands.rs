//! Pipelines, transactions, tokens, limits and hostile input.

use crate::support::protocols::Server;
use crate::support::redis::{Wire, assert_reply, encode};

async fn start(arguments: &[&str]) -> (Server, Wire) {
    let server = Server::start(arguments).await;
    let wire = Wire::connect(server.address("redis")).await;
    (server, wire)
}

#[tokio::test]
async fn long_pipeline_returns_ids_in_order() {
    let (_server, mut wire) = start(&["--auto-create"]).await;

    // These commands are so short that one read holds more than one batch.
    wire.send("INCR a\nINCR b\n".repeat(1_000)).await;

    for id in 1..=1_000 {
        assert_eq!(wire.reply().await, format!(":{id}"));
        assert_eq!(wire.reply().await, format!(":{id}"));
    }
}

#[tokio::test]
async fn pipelined_commands_fail_individually_and_see_earlier_leases() {
    let (_server, mut wire) = start(&[]).await;

    wire.expect(&[
        ("SET a 10", "+OK"),
        ("INCR a", ":11"),
        ("INCR missing", "-ERR"),
        ("INCRBY a 1000001", "-ERR"),
        ("INCRBY a 4", ":15"),
        ("GET a", "$2 15"),
        ("INCR a", ":16"),
        ("SET a 20", "+OK"),
        ("INCR a", ":21"),
    ])
    .await;
}

#[tokio::test]
async fn daily_counter_ignores_expiry_and_fails_once_purged() {
    let rules = "order:* expire=ignore,order:eu:* start=5";
    let (server, mut wire) = start(&["--auto-create-prefix", rules]).await;

    wire.expect(&[
        ("INCR order:20251231", ":1"),
        ("EXPIRE order:20251231 86400", ":1"),
        ("INCR order:20251231", ":2"),
        ("MULTI", "+OK"),
        ("INCR order:20260101", "+QUEUED"),
        ("EXPIRE order:20260101 86400", "+QUEUED"),
        ("EXEC", "*2 :1 :1"),
        ("INCR order:eu:20260101", ":5"),
        ("EXPIRE order:eu:20260101 86400", "-ERR"),
        ("INCR other", "-ERR"),
    ])
    .await;
    let purge = "sequence purge --prefix order: --before order:20260101 --yes";
    server.cli(purge).await;

    wire.expect(&[
        ("INCR order:20251231", "-REFUSED"),
        ("GET order:20251231", "$-1"),
        ("SET order:20251231 0", "-REFUSED"),
        ("SETNX order:20251231 0", "-REFUSED"),
        ("INCR order:20260101", ":2"),
    ])
    .await;
}

#[tokio::test]
async fn block_is_rejected_unless_its_ids_are_adjacent() {
    let (server, mut wire) = start(&[]).await;
    server.cli("sequence create odd --increment 2").await;

    wire.expect(&[
        ("INCR odd", ":1"),
        ("INCRBY odd 2", "-ERR sequence odd has increment 2"),
        ("INCR odd", ":3"),
    ])
    .await;
}

#[tokio::test]
async fn set_rejects_a_value_below_the_start_and_does_not_revive_a_retired_sequence() {
    let (server, mut wire) = start(&[]).await;
    wire.expect(&[
        ("SET a 100", "+OK"),
        ("SET a 99", "-ERR cannot set a to 99, because it is at 100"),
        (
            "SET huge 9007199254740991",
            "-ERR the sequence would have no id",
        ),
    ])
    .await;

    server.cli("sequence retire a").await;

    wire.expect(&[
        ("SETNX a 0", ":0"),
        ("SET a 200", "-REFUSED"),
        ("INCR a", "-REFUSED"),
    ])
    .await;
}

#[tokio::test]
async fn concurrent_setnx_succeeds_once() {
    let (server, _) = start(&[]).await;
    let mut wires = Vec::new();
    for _ in 0..8 {
        wires.push(Wire::connect(server.address("redis")).await);
    }

    for (index, wire) in wires.iter_mut().enumerate() {
        wire.send(encode(&format!("SETNX a {}", index % 2))).await;
    }

    let mut replies = Vec::new();
    for wire in &mut wires {
        replies.push(wire.reply().await);
    }
    replies.sort();
    assert_eq!(replies.concat(), ":0:0:0:0:0:0:0:1");
}

#[tokio::test]
async fn transaction_beyond_its_limits_grants_nothing() {
    let (_server, mut wire) = start(&["--auto-create-prefix=a* expire=ignore"]).await;
    let mut full = vec![("MULTI", "+OK")];
    full.extend([("INCR a", "+QUEUED"); 256]);

    wire.expect(&full).await;
    wire.expect(&[
        ("INCR a", "-ERR a transaction can have at most 256 leases"),
        ("EXEC", "-EXECABORT"),
    ])
    .await;
    wire.expect(&full).await;
    wire.expect(&[("EXPIRE a 1", "+QUEUED"); 256]).await;
    wire.expect(&[
        ("EXPIRE a 1", "-ERR a transaction can have at most"),
        ("EXEC", "-EXECABORT"),
        ("EXISTS a", ":0"),
    ])
    .await;

    wire.expect(&full).await;
    let ids = wire.call("EXEC").await;
    assert!(
        ids.starts_with("*256 :1 :2 ") && ids.ends_with(" :256"),
        "{ids}"
    );
}

#[tokio::test]
async fn expiry_is_ignored_only_under_a_prefix_that_allows_it() {
    let (_server, mut wire) = start(&[
        "--auto-create-prefix=order:* expire=ignore",
        "--auto-create-prefix=user:*",
    ])
    .await;

    wire.expect(&[
        ("INCR order:1", ":1"),
        ("PEXPIRE order:1 1", ":1"),
        ("TTL order:1", ":-1"),
        ("EXPIRE order:1 0", "-ERR an expiry that is not positive"),
        ("MULTI", "+OK"),
        ("INCR order:1", "+QUEUED"),
        ("EXPIRE order:1 60 NX", "+QUEUED"),
        ("INCR order:1", "+QUEUED"),
        ("EXEC", "*3 :2 :1 :3"),
        ("EXPIRE user:1 60", "-ERR sequence user:1 cannot expire"),
        ("MULTI", "+OK"),
        ("INCR user:1", "+QUEUED"),
        ("EXPIRE user:1 60", "-ERR sequence user:1 cannot expire"),
        ("EXEC", "-EXECABORT"),
        ("INCR user:1", ":1"),
    ])
    .await;
}

#[tokio::test]
async fn every_command_needs_a_valid_token_with_its_scope() {
    let server = Server::start_with_tokens(&[]).await;
    let mut wire = Wire::connect(server.address("redis")).await;
    server.cli("sequence create a").await;
    let token = server.create_token("app", "--scope lease:a*").await;
    let commands = [
        "PING",
        "INFO",
        "HELLO 3",
        "MULTI",
        "INCR a",
        "INCR {",
        "GET a",
        "GET {",
        "SETNX a 0",
        "EXPIRE a 1",
        "DEL a",
    ];
    let rejected = commands.map(|command| (command, "-NOAUTH"));

    wire.expect(&rejected).await;
    wire.expect(&[
        ("AUTH wrong", "-WRONGPASS"),
        ("HELLO 3 AUTH default wrong", "-WRONGPASS"),
        (&format!("AUTH anyone {token}"), "+OK"),
        // Spring's RedisAtomicLong sends this when it is constructed.
        ("SET a 0 NX", "$-1"),
        ("INCR a", ":1"),
        ("INCR b", "-NOPERM"),
        ("GET b", "-NOPERM"),
        ("SET a 5", "-NOPERM"),
        ("SETNX a2 0", "-NOPERM"),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
    ])
    .await;

    server.cli("token revoke app").await;

    wire.expect(&[("EXEC", "-NOAUTH")]).await;
    wire.expect(&rejected).await;
}

#[tokio::test]
async fn repeated_leases_in_a_pipeline_each_need_the_scope_and_the_request_quota() {
    let server = Server::start_with_tokens(&[]).await;
    let mut wire = Wire::connect(server.address("redis")).await;
    server.cli("sequence create a").await;
    let options = "--scope lease:a --requests-per-second 10";
    let token = server.create_token("app", options).await;
    wire.expect(&[(&format!("AUTH {token}"), "+OK")]).await;

    wire.expect(&[("INCR b", "-NOPERM"); 2]).await;
    wire.send("INCR a\n".repeat(100)).await;

    let mut granted = 0;
    for _ in 0..100 {
        let reply = wire.reply().await;
        if !reply.ends_with("(quota, not applied)") {
            granted += 1;
            assert_eq!(reply, format!(":{granted}"));
        }
    }
    assert!((2..100).contains(&granted), "{granted} were granted");
}

#[tokio::test]
async fn http_request_closes_the_connection_before_its_body_runs() {
    let (server, mut wire) = start(&["--auto-create"]).await;

    for head in ["POST / HTTP/1.1\r\n", "host: localhost\r\n"] {
        let mut browser = Wire::connect(server.address("redis")).await;
        browser.send(format!("{head}\r\nINCR a\r\n")).await;
        assert_eq!(browser.reply().await, "");
    }

    wire.expect(&[("EXISTS a", ":0")]).await;
}

#[tokio::test]
async fn malformed_or_oversized_request_gets_an_error_and_closes_the_connection() {
    let (server, _) = start(&["--auto-create"]).await;
    let long_line = "a".repeat(20_000);
    let many_words = format!("*2000000000\r\n{}", "$0\r\n\r\n".repeat(3_000));
    let requests = [
        "*1\r\n$9223372036854775807\r\n",
        "*1\r\n$16384\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n:1\r\n",
        "*1\r\n$1\r\nabc\r\n",
        "*11111111111111111111111111",
        "ECHO \"a\r\n",
        &long_line,
        &many_words,
    ];

    for (earlier, request) in (1..).zip(requests) {
        let mut wire = Wire::connect(server.address("redis")).await;
        wire.send(format!("INCR a\r\n{request}")).await;

        assert_eq!(wire.reply().await, format!(":{earlier}"));
        assert_reply(request, &wire.reply().await, "-ERR Protocol error");
        assert_eq!(wire.reply().await, "");
    }
}

#[tokio::test]
async fn rejected_command_gets_one_reply_and_keeps_the_connection_open() {
    let (_server, mut wire) = start(&[]).await;

    wire.expect(&[
        ("INCR a\r\n:1\r\n", "-ERR \"a  :1  \" is not a valid"),
        ("x\r\n:1\r\n", "-ERR unknown command \"x  :1  \""),
        (&format!("EXISTS{}", " a".repeat(31)), ":0"),
        (
            &format!("EXISTS{}", " a".repeat(32)),
            "-ERR a command can have at most 32 words",
        ),
        ("SENTINEL MASTERS", "-ERR unknown command"),
        ("PING", "+PONG"),
    ])
    .await;
}
