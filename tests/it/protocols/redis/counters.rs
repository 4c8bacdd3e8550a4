//! The ways in which applications and frameworks name, start and increment a counter.

use crate::support::protocols::{Server, address, three_nodes};
use crate::support::redis::Wire;
use crate::support::timeouts::WAIT_TIMEOUT;

const DAILY: [&str; 2] = ["--auto-create-prefix", "day:* max_value=9 expire=ignore"];
const INCREMENT: &str = "return\tredis.call('incr',KEYS[1])";
/// The SHA-1 of `INCREMENT`, as Redis reports it.
const INCREMENT_HASH: &str = "e45b2f59d7292f66888cceb13202be7bb44a6eb3";
const INCREMENT_EXISTING: &str = "local\te=redis.call('exists',KEYS[1])if\te==1\tthen\treturn\t\
    redis.call('incrby',KEYS[1],ARGV[1])else\treturn\tfalse\tend";
const INCREMENT_AND_EXPIRE: &str = "local\tn=redis.call('incr',KEYS[1])if\tn==1\tthen\t\
    redis.call('expire',KEYS[1],ARGV[1])end\treturn\tn";
const ADD: &str = "return\tredis.call('exists',KEYS[1])<1\tand\t\
    redis.call('setex',KEYS[1],ARGV[2],ARGV[1])";

async fn connect(server: &Server) -> Wire {
    Wire::connect(server.address("redis")).await
}

#[tokio::test]
async fn set_accepts_a_value_less_than_one_increment_below_the_mark() {
    let server = Server::start(&[]).await;
    server.cli("sequence create s --increment 50").await;
    let mut wire = connect(&server).await;

    wire.expect(&[
        ("SET s 1001", "+OK"),
        ("SET s 952", "+OK"),
        ("SET s 951", "-ERR cannot set s to 951"),
        ("INCR s", ":1051"),
    ])
    .await;
}

#[tokio::test]
async fn counter_scripts_return_what_lua_would() {
    let server = Server::start(&DAILY).await;
    let mut wire = connect(&server).await;

    wire.expect(&[
        (&format!("EVAL {INCREMENT_EXISTING} 1 day:1 2"), "$-1"),
        (&format!("EVAL {ADD} 1 day:1 3 60"), "+OK"),
        (&format!("EVAL {ADD} 1 day:1 0 60"), "$-1"),
        (&format!("EVAL {INCREMENT_EXISTING} 1 day:1 2"), ":5"),
        (&format!("EVAL {INCREMENT_AND_EXPIRE} 1 day:2 60"), ":1"),
        (
            &format!("EVAL {INCREMENT_AND_EXPIRE} 1 day:2 0"),
            "-ERR an expiry",
        ),
        (
            &format!("EVAL {INCREMENT_AND_EXPIRE} 1 day:2"),
            "-ERR the script uses",
        ),
        ("SET total 0", "+OK"),
        (
            &format!("EVAL {INCREMENT_AND_EXPIRE} 1 total 60"),
            "-ERR sequence total cannot expire",
        ),
        ("MGET day:2 total", "*2 $1 1 $1 0"),
        (
            &format!("EVALSHA {INCREMENT_HASH} 1 total"),
            "-NOSCRIPT No matching script",
        ),
        (
            &format!("SCRIPT LOAD {INCREMENT}"),
            &format!("$40 {INCREMENT_HASH}"),
        ),
        ("SCRIPT LOAD return\t1", "-ERR this script is not supported"),
    ])
    .await;

    connect(&server)
        .await
        .expect(&[
            (&format!("SCRIPT EXISTS {INCREMENT_HASH} 00"), "*2 :1 :0"),
            (&format!("EVALSHA {INCREMENT_HASH} 1 total"), ":1"),
        ])
        .await;
}

#[tokio::test]
async fn set_fails_on_every_connection_after_a_script_on_its_key_has_failed() {
    let server = Server::start(&[]).await;
    let mut first = connect(&server).await;
    let mut second = connect(&server).await;
    first
        .expect(&[("SET a 5", "+OK"), ("SET b 5", "+OK")])
        .await;

    first.expect(&[("EVAL return\t1 1 a", "-ERR")]).await;

    second
        .expect(&[
            ("SET a 6", "-ERR a script on a has just failed"),
            ("SET b 6", "+OK"),
            ("INCR a", ":6"),
        ])
        .await;
}

/// django-redis falls back to `GET` and `SET` after any other reply.
#[tokio::test]
async fn script_without_a_quorum_gets_loading_or_no_reply() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let mut wire = Wire::connect(address(cluster.data_dir(leader).unwrap(), "redis")).await;
    wire.expect(&[("SET a 5", "+OK")]).await;

    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.freeze(id, WAIT_TIMEOUT).await.unwrap();
    }

    let reply = wire.call(&format!("EVAL {INCREMENT} 1 a")).await;
    assert!(reply.is_empty() || reply.starts_with("-LOADING"), "{reply}");
}

#[tokio::test]
async fn every_way_to_start_a_counter_needs_the_lease_scope_and_gets_the_settings_of_the_rule() {
    let server = Server::start_with_tokens(&DAILY).await;
    let token = server
        .create_token(
            "app",
            "--scope lease:day:* --scope lease:total --lease-max 7",
        )
        .await;
    let reader = server.create_token("reader", "--scope read").await;
    let mut wire = connect(&server).await;
    wire.expect(&[
        (&format!("AUTH {reader}"), "+OK"),
        ("SETNX day:0 0", "-NOPERM"),
        (&format!("AUTH {token}"), "+OK"),
        ("SETNX total 0", "-NOPERM"),
        ("SETNX day:0 8", "-REFUSED"),
        ("SET day:0 9", "-ERR the sequence would have no id"),
    ])
    .await;

    for (day, (start, reply)) in (1..).zip([
        ("INCRBY KEY 2", ":2"),
        ("SETNX KEY 2", ":1"),
        ("SET KEY 2", "+OK"),
        ("SET KEY 2 NX", "+OK"),
        ("SET KEY 2 EX 86400 NX", "+OK"),
        ("SET KEY 2 NX PX 1000", "+OK"),
        ("SETEX KEY 86400 2", "+OK"),
    ]) {
        let key = format!("day:{day}");
        wire.expect(&[
            (&start.replace("KEY", &key), reply),
            (&format!("SETNX {key} 0"), ":0"),
            (&format!("SET {key} 5"), "-NOPERM"),
            (&format!("INCRBY {key} 7"), ":9"),
            (&format!("INCR {key}"), "-REFUSED"),
        ])
        .await;
    }
    for replies in ["*2 +OK :1", "*2 $-1 :2"] {
        wire.expect(&[
            ("MULTI", "+OK"),
            ("SET day:9 0 EX 86400 NX", "+QUEUED"),
            ("INCR day:9", "+QUEUED"),
            ("EXEC", replies),
        ])
        .await;
    }
}

#[tokio::test]
async fn all_spellings_of_a_key_reach_one_sequence_and_fail_if_there_are_two() {
    let server = Server::start(&["--auto-create"]).await;
    let mut wire = connect(&server).await;
    for command in ["create public.carts --start 500", "create carts"] {
        server.cli(&format!("sequence {command}")).await;
    }

    for (error, fix) in [
        ("both exist", "retire public.carts"),
        ("up to 499, which is ahead of carts", "advance carts 499"),
    ] {
        wire.send("INCR carts\r\n").await;
        let reply = wire.reply().await;
        assert!(reply.contains(error), "{reply}");
        server.cli(&format!("sequence {fix}")).await;
    }

    wire.expect(&[
        ("INCR carts", ":500"),
        ("SETNX carts 0", ":0"),
        ("INCR public.carts", ":501"),
        ("GET carts", "$3 501"),
        ("INCR :1:orders", ":1"),
        ("GET 1:orders", "$1 1"),
        ("INCR {orders}:id", ":1"),
        ("GET public.orders:id", "$1 1"),
    ])
    .await;

    server.cli("lease carts").await;
    wire.expect(&[("INCR carts", ":503")]).await;
}

#[tokio::test]
async fn transaction_that_creates_both_spellings_returns_no_id() {
    let server = Server::start(&["--auto-create"]).await;
    let mut wire = connect(&server).await;

    wire.expect(&[
        ("MULTI", "+OK"),
        ("INCR x", "+QUEUED"),
        ("INCR public.x", "+QUEUED"),
        ("EXEC", "-"),
    ])
    .await;
}

#[tokio::test]
async fn name_conflict_shows_a_mark_only_to_a_token_that_may_read_it() {
    let server = Server::start_with_tokens(&[]).await;
    for command in ["create public.x --start 500", "retire public.x", "create x"] {
        server.cli(&format!("sequence {command}")).await;
    }
    let mut wire = connect(&server).await;

    for (name, scope, text) in [
        ("a", "lease:y", "(denied,"),
        ("b", "lease:x", "used public.x, which"),
        ("c", "read", "used public.x up to 499, which"),
    ] {
        let token = server.create_token(name, &format!("--scope {scope}")).await;
        wire.expect(&[(&format!("AUTH {token}"), "+OK")]).await;
        wire.send("GET x\r\n").await;
        let error = wire.reply().await;
        assert!(error.contains(text), "{error}");
    }
}

#[tokio::test]
async fn keys_that_a_database_could_confuse_are_separate_counters() {
    let server = Server::start(&["--auto-create"]).await;
    let mut wire = connect(&server).await;
    let long = "k".repeat(63);

    for key in ["t:7", "t:007", "T:7", &long, &format!("{long}2")] {
        wire.expect(&[(&format!("INCR {key}"), ":1")]).await;
    }
}
