//! Measures how fast one caller takes ids one at a time: from each client library, from the agent,
//! and from Redis in the same language. The callers in other languages are in `bench/clients`.

mod rust;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::measurement::rounded;
use crate::peers::{self, Durability, Highwater, Peer as _, Redis, SEQUENCE, Setup};
use crate::process::{self, User};
use crate::report::data::{
    AGENT_BATCH, CALLER_FACTOR, Caller, IdRate, IdSource, STRICT_CALLERS, Sample, Subject,
};

/// The measurements of a round. Each is close to the one that it is compared with.
const MEASUREMENTS: [(Caller, IdSource); 18] = [
    (Caller::Rust, IdSource::SharedLeases),
    (Caller::Rust, IdSource::ConcurrentLeases),
    (Caller::Rust, IdSource::MaxAge),
    (Caller::Rust, IdSource::Leases),
    (Caller::Rust, IdSource::Buffer),
    (Caller::Rust, IdSource::Redis),
    (Caller::Python, IdSource::Buffer),
    (Caller::Python, IdSource::Redis),
    (Caller::Python, IdSource::AgentBatch),
    (Caller::Python, IdSource::Agent),
    (Caller::Asyncio, IdSource::Buffer),
    (Caller::Asyncio, IdSource::Redis),
    (Caller::Node, IdSource::Buffer),
    (Caller::Node, IdSource::Redis),
    (Caller::Go, IdSource::Buffer),
    (Caller::Go, IdSource::Redis),
    (Caller::Java, IdSource::Buffer),
    (Caller::Java, IdSource::Redis),
];

/// The directory into which `scripts/bench` compiles the Go and Java callers.
const CALLERS: &str = "target/bench-callers";

/// Ranges double from 100 ids, so they reach their limit of 1,000,000 within this many ids.
const WARM_IDS: u64 = 2_000_000;
/// The ranges of a slower caller stop growing when they last this long.
const WARM_TIME: Duration = Duration::from_secs(10);
/// A caller without ranges must still connect, and Node and Java must compile their hot code.
const SHORT_WARM_TIME: Duration = Duration::from_secs(1);

/// The durations of one measurement.
#[derive(Debug, Clone, Copy)]
struct Timing {
    /// The warm-up ends after this time or after [`WARM_IDS`], whichever comes first.
    warm: Duration,
    measured: Duration,
}

/// The output of a program in `bench/clients`.
#[derive(Deserialize)]
struct Report {
    ids_per_second: f64,
    /// The versions of the language and of the library, by name.
    versions: BTreeMap<String, String>,
}

/// Runs all measurements in every round. One that fails is left out of later rounds.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = peers::highwater(bench, Setup::Http)?;
    let mut redis = peers::redis(bench, Durability::Default)?;
    let nodes = peers::start(&mut cluster).await?;
    let redis_server = peers::start(&mut redis).await?;
    let mut measurements = MEASUREMENTS.to_vec();
    for round in 1..=bench.plan.rounds {
        for (caller, source) in std::mem::take(&mut measurements) {
            let measured = measure(bench, caller, source, &cluster, &redis).await;
            let Some(ids_per_second) = bench.record_failure(measured) else {
                continue;
            };
            log_progress(&format!(
                "round {round} · {} · {source:?} · {ids_per_second:.0} ids/s",
                caller.title()
            ));
            bench.record(Sample::IdRate(IdRate {
                round,
                caller,
                source,
                ids_per_second: rounded(ids_per_second),
            }));
            measurements.push((caller, source));
        }
        measurements.reverse();
    }
    peers::stop(&redis, redis_server).await?;
    peers::stop(&cluster, nodes).await
}

/// Returns the ids per second of a new caller.
async fn measure(
    bench: &mut Bench<'_>,
    caller: Caller,
    source: IdSource,
    cluster: &Highwater,
    redis: &Redis,
) -> Result<f64, BenchError> {
    let (subject, warm) = match source {
        IdSource::Redis => (Subject::Redis, SHORT_WARM_TIME),
        IdSource::Leases | IdSource::SharedLeases | IdSource::ConcurrentLeases => {
            (Subject::Highwater, SHORT_WARM_TIME)
        }
        _ => (Subject::Highwater, WARM_TIME),
    };
    let measured = match (caller, source) {
        (Caller::Rust | Caller::Python, IdSource::Buffer) => bench.plan.headline(),
        _ => bench.plan.measured() * CALLER_FACTOR,
    };
    let timing = Timing { warm, measured };
    let urls = cluster.urls_from(peers::leader(cluster).await?);
    let mut command = match caller {
        Caller::Python => python("blocking"),
        Caller::Asyncio => python("asyncio"),
        Caller::Node => node(),
        Caller::Go => process::command(format!("{CALLERS}/take_ids"), User::Own),
        Caller::Java => java(),
        Caller::Rust => {
            let rate = match source {
                IdSource::Redis => rust::from_server(&redis.main_offer(0), timing).await,
                IdSource::MaxAge => {
                    rust::ordered(urls, Some(Duration::from_secs(1)), 1, timing).await
                }
                IdSource::Leases => rust::ordered(urls, None, 1, timing).await,
                IdSource::SharedLeases => {
                    rust::ordered(urls, Some(Duration::ZERO), STRICT_CALLERS, timing).await
                }
                IdSource::ConcurrentLeases => {
                    rust::ordered(urls, None, STRICT_CALLERS, timing).await
                }
                _ => rust::from_buffer(urls, timing).await,
            };
            return rate.map_err(|fault| BenchError::Worker { subject, fault });
        }
    };
    let mut agent = None;
    match source {
        IdSource::Redis => command.args(["redis", &format!("redis://{}", redis.address)]),
        IdSource::Agent | IdSource::AgentBatch => {
            let address = process::free_address()?;
            agent = Some(cluster.start_agent(address, &urls).await?);
            let count = if source == IdSource::Agent {
                1
            } else {
                AGENT_BATCH
            };
            let url = format!("http://{address}/v1/sequences/{SEQUENCE}/next?count={count}");
            command.args(["agent", &url])
        }
        _ => command.args(["buffer", &urls.join(",")]),
    };
    command.args([SEQUENCE, &WARM_IDS.to_string()]);
    command.args([warm, measured].map(|time| time.as_secs_f64().to_string()));
    let output = process::run(caller.title(), &mut command)?;
    drop(agent);
    let report = serde_json::from_str::<Report>(&output);
    let report = report.map_err(|source| BenchError::InvalidReport { caller, source })?;
    for (name, version) in &report.versions {
        bench.record_version(name, version);
    }
    Ok(report.ids_per_second)
}

/// Returns the command of the Python caller. `scripts/bench` installs its interpreter.
fn python(style: &str) -> Command {
    let mut command = process::command("target/tools/python/bin/python", User::Own);
    command.args(["-B", "bench/clients/take_ids.py", style]);
    command.env("PYTHONPATH", "clients/python");
    command
}

/// Returns the command of the Node caller. `scripts/bench` installs its packages.
fn node() -> Command {
    let mut command = process::command("node", User::Own);
    command.arg("bench/clients/take_ids.cjs");
    command.env("NODE_PATH", "target/tools/node/node_modules");
    command
}

/// Returns the command of the Java caller.
fn java() -> Command {
    let mut command = process::command("java", User::Own);
    command.args(["-classpath", CALLERS, "TakeIds"]);
    command
}
