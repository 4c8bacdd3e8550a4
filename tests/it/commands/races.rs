//! A change agrees with the read that it was computed from, even if another change is in flight.

use serde_json::{Value, json};

use crate::support::cluster::{HttpResponse, last_index, send};
use crate::support::postgres::{self, query};
use crate::support::protocols::Server;
use crate::support::redis::Wire;

/// The rounds of each race. The requests overlap in most rounds.
const ROUNDS: usize = 10;
const RULE: &str = "--auto-create-prefix=day:*";

/// The requests that state that the ids up to 1000 are in use.
#[derive(Debug, Clone, Copy)]
enum Mark {
    Advance,
    KeyedAdvance,
    Import,
    Set,
    SetIfAbsent,
    Setval,
}

impl Mark {
    /// Sends the request, and returns whether it has succeeded.
    async fn send(self, server: &Server, name: &str) -> bool {
        let advance = format!("{}/{name}/advance", sequences(server));
        let to = r#"{"to":1000}"#;
        let redis = async |command| {
            let mut wire = Wire::connect(server.address("redis")).await;
            wire.call(&format!("{command} {name} 1000")).await
        };
        match self {
            Self::Advance => send("POST", &advance, to, &[]).await.status == 200,
            Self::KeyedAdvance => {
                let key = ["Idempotency-Key: k"];
                send("POST", &advance, to, &key).await.status == 200
            }
            Self::Import => {
                let entries = json!([{"sequence": name, "at_least": 1_000}]);
                import(server, entries).await != ["refused"]
            }
            Self::Set => redis("SET").await == "+OK",
            Self::SetIfAbsent => redis("SETNX").await == ":1",
            Self::Setval => {
                let mut wire = postgres::Wire::highwater(server).await;
                let setval = query(&format!("SELECT setval('\"{name}\"', 1000)"));
                wire.ask(&setval).await.contains("D(1000)")
            }
        }
    }
}

fn url(server: &Server) -> String {
    format!("http://{}", server.address("api"))
}

fn sequences(server: &Server) -> String {
    format!("{}/v1/sequences", url(server))
}

async fn request(server: &Server, method: &str, path: &str, body: &str) -> HttpResponse {
    send(method, &format!("{}/{path}", sequences(server)), body, &[]).await
}

/// Returns the `result` of each entry.
async fn import(server: &Server, entries: Value) -> Vec<Value> {
    let response = send("POST", &sequences(server), &entries.to_string(), &[]).await;
    let results = response.json()["sequences"].as_array().unwrap().clone();
    results.iter().map(|it| it["result"].clone()).collect()
}

async fn next(server: &Server, name: &str) -> u64 {
    let grant = request(server, "POST", &format!("{name}/leases"), "").await;
    grant.json()["first"].as_u64().expect(&grant.text)
}

async fn log_length(server: &Server) -> u64 {
    let line = last_index(&url(server)).await;
    let index = line.split([' ', '.']).nth(1).unwrap();
    index.parse().unwrap()
}

#[tokio::test]
async fn change_that_its_read_rejects_is_not_proposed() {
    let server = Server::start(&[]).await;
    request(&server, "PUT", "small", r#"{"max_value":500}"#).await;
    request(&server, "PUT", "retired", "").await;
    request(&server, "DELETE", "retired", "").await;
    let before = log_length(&server).await;

    for mark in [Mark::Advance, Mark::KeyedAdvance, Mark::Setval] {
        for name in ["missing", "retired", "small"] {
            assert!(!mark.send(&server, name).await, "{mark:?} of {name}");
        }
    }
    for name in ["retired", "small"] {
        assert!(!Mark::Set.send(&server, name).await, "{name}");
    }
    for (name, code) in [("missing", "unknown_sequence"), ("retired", "retired")] {
        let altered = request(&server, "PATCH", name, r#"{"max_value":2000}"#).await;
        assert_eq!(altered.field("code"), code);
    }

    assert_eq!(log_length(&server).await, before);
}

#[tokio::test]
async fn mark_during_a_create_or_a_widening_leaves_room_for_a_block() {
    let server = Server::start(&[]).await;
    let blocks = r#"{"increment":50}"#;
    let narrow = r#"{"increment":50,"max_value":500}"#;
    let changes = [
        (&[][..], ("PUT", blocks)),
        (&[("PUT", ""), ("DELETE", "")], ("PUT", blocks)),
        (&[("PUT", narrow)], ("PATCH", r#"{"max_value":9000}"#)),
    ];

    for (case, (setup, (method, body))) in changes.into_iter().enumerate() {
        for mark in [Mark::Advance, Mark::Import, Mark::Set, Mark::Setval] {
            for round in 0..ROUNDS {
                let name = format!("s{case}_{mark:?}_{round}").to_lowercase();
                for (method, body) in setup {
                    request(&server, method, &name, body).await;
                }

                let (changed, is_marked) = tokio::join!(
                    request(&server, method, &name, body),
                    mark.send(&server, &name)
                );

                if is_marked {
                    // The mark may have created the sequence with the increment 1.
                    let expected = if changed.status == 409 { 1_001 } else { 1_051 };
                    assert_eq!(next(&server, &name).await, expected, "{name}");
                }
            }
        }
    }
}

#[tokio::test]
async fn import_of_a_name_that_appears_meanwhile_succeeds_with_its_settings() {
    let server = Server::start(&[]).await;

    for round in 0..2 * ROUNDS {
        let name = format!("s{round}");
        let other = format!("other{round}");
        let entries = json!([
            {"sequence": name, "at_least": 1_000},
            {"sequence": other, "at_least": 7},
        ]);

        let (created, results) = tokio::join!(
            request(&server, "PUT", &name, r#"{"start":25,"increment":50}"#),
            import(&server, entries)
        );

        let (result, expected) = match created.status {
            201 => ("advanced", 1_075),
            _ => ("created", 1_001),
        };
        assert_eq!(results, [result, "created"]);
        assert_eq!(next(&server, &name).await, expected);
        assert_eq!(next(&server, &other).await, 8);
    }
}

#[tokio::test]
async fn first_valid_entry_of_a_new_name_provides_its_settings() {
    let server = Server::start(&[]).await;
    let entries = json!([
        {"sequence": "p", "at_least": 900, "max_value": 500},
        {"sequence": "p", "at_least": 1, "increment": 50},
        {"sequence": "p", "at_least": 5_000, "increment": 2},
        {"sequence": "p", "at_least": 1_000},
    ]);

    let results = import(&server, entries).await;

    assert_eq!(results, ["refused", "created", "refused", "advanced"]);
    assert_eq!(next(&server, "p").await, 1_051);
}

#[tokio::test]
async fn retry_of_a_keyed_advance_gets_its_reply_although_the_read_would_reject_it() {
    let server = Server::start(&[]).await;
    request(&server, "PUT", "p", r#"{"increment":50}"#).await;
    let url = format!("{}/p/advance", sequences(&server));
    let advance = async |body| send("POST", &url, body, &["Idempotency-Key: k"]).await;
    let first = advance(r#"{"to":1000}"#).await;
    request(&server, "DELETE", "p", "").await;

    let retry = advance(r#"{"to":1000}"#).await;
    let other = advance(r#"{"to":2000}"#).await;

    assert_eq!(first.field("high"), "1001");
    assert_eq!((retry.status, retry.text), (200, first.text));
    assert_eq!(other.field("code"), "key_reused");
}

#[tokio::test]
async fn listener_creates_a_counter_and_its_mark_in_one_commit() {
    let server = Server::start(&[RULE]).await;

    for (mark, name) in [
        (Mark::Set, "a"),
        (Mark::SetIfAbsent, "b"),
        (Mark::SetIfAbsent, "day:1"),
        (Mark::Setval, "day:2"),
    ] {
        let before = log_length(&server).await;

        assert!(mark.send(&server, name).await);

        assert_eq!(log_length(&server).await, before + 1, "{name}");
        let found = request(&server, "GET", name, "").await.json();
        assert_eq!([&found["start"], &found["high"]], [1_001, 1_000]);
    }
}

#[tokio::test]
async fn one_of_concurrent_setnx_commands_succeeds_and_the_others_skip_no_id() {
    let server = Server::start(&[]).await;
    let setnx = async |name: &str, value: u64| {
        let mut wire = Wire::connect(server.address("redis")).await;
        (wire.call(&format!("SETNX {name} {value}")).await, value)
    };

    for round in 0..ROUNDS {
        let name = format!("s{round}");

        let replies = tokio::join!(setnx(&name, 100), setnx(&name, 100), setnx(&name, 900));

        let mut replies = <[_; 3]>::from(replies);
        replies.sort();
        assert_eq!(replies.each_ref().map(|(it, _)| it), [":0", ":0", ":1"]);
        assert_eq!(next(&server, &name).await, replies[2].1 + 1);
    }
}

#[tokio::test]
async fn listener_creates_a_counter_without_raising_feature_level_1() {
    let server = Server::start_upgraded().await;

    assert!(Mark::SetIfAbsent.send(&server, "p").await);

    assert_eq!(request(&server, "GET", "p", "").await.json()["high"], 1_000);
    let cluster = send("GET", &format!("{}/v1/cluster", url(&server)), "", &[]).await;
    assert_eq!(cluster.json()["feature_level"], 1);
}
