//! The conformance driver of the Rust client. It is part of the `system` test binary.

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::time::Duration;
use std::{env, io, process, thread};

use fork::Fork;
use highwater::RangeCount;
use highwater::client::{Client, ClientError, IdempotencyKey, NextError, Sequence};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Builder;

#[derive(Deserialize)]
struct Open {
    urls: Vec<String>,
    sequence: String,
    deadline_ms: u64,
    token_file: Option<String>,
    cluster_id: Option<String>,
    max_age_ms: Option<u64>,
    reserve_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Request {
    Next {
        calls: u32,
        batch: u32,
        callers: u32,
        sequence: Option<String>,
    },
    Fork {
        calls: u32,
    },
    Lease {
        count: u64,
        key: Option<String>,
    },
    Advance {
        to: String,
    },
    Retire,
    Discard,
}

/// Serves requests until standard input is closed.
pub(super) fn serve() {
    let mut lines = io::stdin().lines().map(Result::unwrap);
    let open: Open = serde_json::from_str(&lines.next().unwrap()).unwrap();
    let mut builder = Client::builder()
        .nodes(open.urls)
        .deadline(Duration::from_millis(open.deadline_ms));
    if let Some(file) = open.token_file {
        builder = builder.token_file(file);
    } else if let Some(file) = env::var_os("HIGHWATER_CA_CERT") {
        // With a token, the scenarios cover the platform's trust store instead.
        builder = builder.ca_certificate(file);
    }
    if let Some(id) = open.cluster_id {
        builder = builder.cluster_id(id);
    }
    let client = builder.build().unwrap();
    let (max_age_ms, reserve_ms) = (open.max_age_ms, open.reserve_ms);
    let handle = open_handle(&client, &open.sequence, max_age_ms, reserve_ms);
    let mut others: BTreeMap<String, Sequence> = BTreeMap::new();
    // The worker thread drives the client's connections between requests.
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
    println!("{}", json!({}));
    for line in lines {
        let name = handle.name();
        let reply = match serde_json::from_str(&line).unwrap() {
            Request::Next {
                calls,
                batch,
                callers,
                sequence: None,
            } => Ok(next(&handle, calls, batch, callers)),
            Request::Next {
                calls,
                batch,
                callers,
                sequence: Some(sequence),
            } => {
                let other = others
                    .entry(sequence)
                    .or_insert_with_key(|key| open_handle(&client, key, max_age_ms, reserve_ms));
                Ok(next(other, calls, batch, callers))
            }
            Request::Fork { calls } => {
                reply_from_child(|| next(&handle, calls, 1, 1));
                continue;
            }
            Request::Lease { count, key } => {
                let count = RangeCount::try_from(count).unwrap();
                let key = key.map(|key| IdempotencyKey::from_header(&key).unwrap());
                let grant = match key {
                    Some(key) => runtime.block_on(client.lease_keyed(name, count, &key)),
                    None => runtime.block_on(client.lease(name, count)),
                };
                grant.map(|grant| {
                    let (first, last) = (grant.first().to_string(), grant.last().to_string());
                    json!({"first": first, "last": last})
                })
            }
            Request::Advance { to } => {
                let advanced = runtime.block_on(client.advance(name, to.parse().unwrap()));
                advanced.map(|advanced| json!({"changed": advanced.changed}))
            }
            Request::Retire => runtime
                .block_on(client.retire_sequence(name))
                .map(|_| json!({})),
            Request::Discard => {
                handle.discard();
                Ok(json!({}))
            }
        };
        let reply = reply.unwrap_or_else(|error| json!({"error": describe(&error)}));
        println!("{reply}");
    }
}

fn open_handle(
    client: &Client,
    name: &str,
    max_age_ms: Option<u64>,
    reserve_ms: Option<u64>,
) -> Sequence {
    let mut handle = client.sequence_builder(name);
    if let Some(max_age) = max_age_ms {
        handle = handle.max_age(Duration::from_millis(max_age));
    }
    match reserve_ms {
        Some(reserve) => handle
            .open_with_reserve(Duration::from_millis(reserve))
            .unwrap(),
        None => handle.open().unwrap(),
    }
}

fn next(handle: &Sequence, calls: u32, batch: u32, callers: u32) -> Value {
    let (ids, errors): (Vec<_>, Vec<_>) = thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..callers {
            threads.push(scope.spawn(|| take(handle, calls, batch)));
        }
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .unzip()
    });
    json!({"ids": ids, "error": errors.into_iter().flatten().next()})
}

/// Returns one caller's ids, and the error that stopped it.
fn take(handle: &Sequence, calls: u32, batch: u32) -> (Vec<String>, Option<Value>) {
    let mut ids = Vec::new();
    for _ in 0..calls {
        let taken = match batch {
            1 => handle.blocking().next_id().map(|id| vec![id]),
            _ => handle.blocking().next_ids(batch),
        };
        match taken {
            Ok(taken) => ids.extend(taken.iter().map(u64::to_string)),
            Err(NextError::Client(error)) => return (ids, Some(describe(&error))),
            Err(error) => panic!("{error}"),
        }
    }
    (ids, None)
}

/// Prints the reply that `work` produces in a forked child.
#[expect(clippy::exit, reason = "the child must not return to the request loop")]
fn reply_from_child(work: impl FnOnce() -> Value) {
    if let Fork::Parent(child) = fork::fork().unwrap() {
        assert_eq!(fork::waitpid(child).unwrap(), 0, "the child failed");
        return;
    }
    let replied = panic::catch_unwind(AssertUnwindSafe(|| println!("{}", work())));
    process::exit(i32::from(replied.is_err()))
}

fn describe(error: &ClientError) -> Value {
    let kind = match error {
        ClientError::Refused { .. } => "refused",
        ClientError::Unavailable { .. } => "unavailable",
        ClientError::Unknown { .. } => "unknown",
        ClientError::Fenced { .. } => "fenced",
    };
    let code = error.problem().map(|problem| &problem.code);
    let text = format!("{}; {}", error.why(), error.way_out());
    json!({"kind": kind, "outcome": error.outcome(), "code": code, "text": text})
}
