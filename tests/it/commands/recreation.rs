//! Creating a retired sequence again keeps its blocks apart, and resets no setting silently.

use serde_json::{Value, json};

use super::imports::Fixture;
use crate::support::cli::highwater;
use crate::support::cluster::send;
use crate::support::postgres::{self, query};
use crate::support::protocols::{Server, suggested_commands};
use crate::support::redis::Wire;

const SETTINGS: [&str; 6] = [
    "start",
    "increment",
    "max_value",
    "cache",
    "max_lease",
    "time",
];

fn sequence(node: &Fixture, words: &str) -> Value {
    let output = node.run(&format!("sequence {words} --json"), "", 0);
    serde_json::from_str(&output.out).unwrap()
}

#[tokio::test]
async fn first_block_is_above_the_last_one() {
    let node = Fixture::start().await;
    // The old start and increment, the mark, the new start and increment, and the next value.
    let cases = [
        // The next block is already above the last one.
        [1, 1, 1_000, 1, 1, 1_001],
        [1, 50, 1_001, 1, 50, 1_051],
        [1, 1, 1_000, 2_000, 50, 2_000],
        [1, 1, 0, 1, 50, 1],
        // The blocks would overlap.
        [1, 1, 1_000, 1, 50, 1_051],
        [1_000, 50, 1_100, 1, 50, 1_151],
        [1, 1, 1_000, 1_001, 50, 1_051],
        [1, 50, 1_001, 1, 1, 1_051],
        [0, 50, 0, 0, 1, 50],
    ];

    for (case, [start, increment, mark, new_start, new_increment, next]) in (0..).zip(cases) {
        sequence(
            &node,
            &format!("create s{case} --start {start} --increment {increment}"),
        );
        sequence(&node, &format!("advance s{case} {mark}"));
        sequence(&node, &format!("retire s{case}"));
        let create = format!("create s{case} --start {new_start} --increment {new_increment}");

        let planned = sequence(&node, &format!("{create} --dry-run"));
        let created = sequence(&node, &create);
        let repeated = sequence(&node, &create);

        for result in [planned, created, repeated] {
            assert_eq!(
                [&result["start"], &result["next"]],
                [new_start, next],
                "case {case}"
            );
        }
        assert_eq!(node.next(&format!("s{case}")), next, "case {case}");
    }
}

#[tokio::test]
async fn value_that_a_listener_creates_a_counter_with_stays_used() {
    let server = Server::start(&["--auto-create-prefix=day:*"]).await;
    let mut redis = Wire::connect(server.address("redis")).await;
    let mut sql = postgres::Wire::highwater(&server).await;
    // The statement that creates the counter, and the first id after `DROP` and `CREATE`.
    let cases = [
        // No id is used.
        ("SET day:N 0", 1),
        ("SELECT setval('\"day:N\"', 1, false)", 1),
        ("CREATE SEQUENCE \"day:N\" START 1001", 1),
        // The ids up to 1000 are used.
        ("SET day:N 1000", 1_001),
        ("SETNX day:N 1000", 1_001),
        ("SELECT setval('\"day:N\"', 1000)", 1_001),
    ];

    for (case, (statement, next)) in cases.into_iter().enumerate() {
        let name = format!("day:{case}");
        let statement = statement.replace("day:N", &name);
        if statement.starts_with("SET") {
            redis.call(&statement).await;
        } else {
            sql.ask(&query(&statement)).await;
        }

        server.cli(&format!("sequence retire {name}")).await;
        sql.ask(&query(&format!("CREATE SEQUENCE \"{name}\"")))
            .await;

        let first = redis.call(&format!("INCR {name}")).await;
        assert_eq!(first, format!(":{next}"), "{statement}");
    }
}

#[tokio::test]
async fn rejected_create_keeps_the_mark() {
    let node = Fixture::start().await;
    for words in ["create p", "advance p 1000", "retire p"] {
        sequence(&node, words);
    }

    node.run(
        "sequence create p --increment 50 --time js --cache 9",
        "",
        2,
    );

    assert_eq!(sequence(&node, "show p")["high"], 1_000);
}

#[tokio::test]
async fn create_during_a_retirement_resets_no_setting() {
    let node = Fixture::start().await;

    for round in 0..20 {
        let url = format!("{}/v1/sequences/s{round}", node.url);
        send("PUT", &url, r#"{"increment":50}"#, &[]).await;

        let (_, created) = tokio::join!(send("DELETE", &url, "", &[]), send("PUT", &url, "", &[]));

        let found = send("GET", &url, "", &[]).await.json();
        assert_eq!(found["retired"], json!(true), "{}", created.json());
    }
}

#[tokio::test]
async fn create_that_loses_a_race_is_rejected_only_if_it_has_changed_nothing() {
    let node = Fixture::start().await;

    for round in 0..20 {
        let url = format!("{}/v1/sequences/s{round}", node.url);
        send("PUT", &url, "", &[]).await;
        send("POST", &format!("{url}/advance"), r#"{"to":1000}"#, &[]).await;
        send("DELETE", &url, "", &[]).await;
        let create = || send("PUT", &url, r#"{"increment":1000000}"#, &[]);

        let (other, created) = tokio::join!(send("PUT", &url, "", &[]), create());

        if created.status == 409 {
            assert_eq!(send("GET", &url, "", &[]).await.json()["high"], 1_000);
        }
        if created.status == 504 {
            let problem = created.json();
            assert_eq!(problem["code"], "partly_applied");
            assert_eq!(problem["outcome"], "unknown");
            let cause = "another request created the sequence first";
            assert!(created.text.contains(cause), "{problem}");
        }
        if other.status == 201 {
            assert_eq!(create().await.status, 409);
        }
    }
}

#[tokio::test]
async fn create_succeeds_if_it_omits_only_defaults() {
    let node = Fixture::start().await;
    let cases = [
        ("", ""),
        ("", " --increment 50 --time snowflake"),
        (" --increment 50", " --increment 1"),
        (" --max-value 100", " --column integer"),
        (
            " --time tso --increment 1000",
            " --time tso --increment 1000",
        ),
        (
            " --time js",
            " --start 1 --increment 1 --column js --cache 0 --max-lease 9",
        ),
    ];

    for (case, (old, new)) in (0..).zip(cases) {
        sequence(&node, &format!("create s{case}{old}"));
        sequence(&node, &format!("retire s{case}"));

        let created = sequence(&node, &format!("create s{case}{new}"));

        assert_eq!(created["time"].is_object(), new.contains("--time"), "{new}");
    }
}

#[tokio::test]
async fn create_that_omits_a_setting_fails_and_its_hint_keeps_the_setting() {
    let node = Fixture::start().await;
    let cases = [
        "--start 1000",
        "--increment 50",
        "--column integer",
        "--cache 100",
        "--max-lease 9",
        "--time snowflake --increment 3",
    ];

    for (case, options) in (0..).zip(cases) {
        let before = sequence(&node, &format!("create s{case} {options}"));
        let assert_kept = |after: Value| {
            assert_eq!(
                SETTINGS.map(|it| &after[it]),
                SETTINGS.map(|it| &before[it])
            );
        };

        sequence(&node, &format!("retire s{case}"));
        let error = node.run(&format!("sequence create s{case}"), "", 4).err;
        let command = suggested_commands(&error).next().unwrap();
        assert_eq!(
            highwater(&Vec::from_iter(command.split(' '))).exit,
            0,
            "{command}"
        );
        assert_kept(sequence(&node, &format!("show s{case}")));

        sequence(&node, &format!("retire s{case}"));
        let rejected = send(
            "PUT",
            &format!("{}/v1/sequences/s{case}", node.url),
            "",
            &[],
        )
        .await;
        assert_eq!(rejected.field("code"), "retired");
        let hint = rejected.field("hint");
        let (_, request) = hint.split_once("PUT ").unwrap();
        let (path, body) = request.split_once(" with the body ").unwrap();
        assert_kept(
            send("PUT", &format!("{}{path}", node.url), body, &[])
                .await
                .json(),
        );
    }
}

#[tokio::test]
async fn hint_keeps_the_settings_that_the_request_changes() {
    let node = Fixture::start().await;
    sequence(&node, "create p --increment 50 --max-value 1000");
    sequence(&node, "retire p");

    let error = node.run("sequence create p --max-value 2000", "", 4).err;

    let command = "`highwater sequence create p --increment 50 --max-value 2000 --url ";
    assert!(error.contains(command), "{error}");
    assert_eq!(sequence(&node, "show p")["retired"], json!(true));
}
