//! Generates the tables that compare the client libraries and the agent with Redis.

use super::data::{AGENT_BATCH, CALLER_FACTOR, Caller, IdSource, Results, STRICT_CALLERS};
use super::figures::{Spread, count, ratio};
use super::markdown::{captioned, cell, row};

pub(super) fn clients(results: &Results) -> String {
    let mut paragraphs = vec![libraries(results), max_age(results), agent(results)];
    paragraphs.retain(|paragraph| !paragraph.is_empty());
    paragraphs.join("\n")
}

/// Summarizes the ids per second of one measurement over all rounds.
pub(super) fn rate(results: &Results, caller: Caller, source: IdSource) -> Option<Spread> {
    Spread::of(results.id_rates(caller, source))
}

fn libraries(results: &Results) -> String {
    let mut rows = vec![row([
        "Client",
        "Ids/s from the buffer",
        "Redis client",
        "Ids/s from Redis",
        "Ratio",
    ])];
    for (caller, redis) in [
        (Caller::Rust, "The benchmark's own"),
        (Caller::Python, "redis-py"),
        (Caller::Asyncio, "`redis.asyncio`"),
        (Caller::Node, "ioredis"),
        (Caller::Go, "Redigo"),
        (Caller::Java, "The benchmark's own"),
    ] {
        if let rates @ Some(_) = rate(results, caller, IdSource::Buffer) {
            let from_redis = rate(results, caller, IdSource::Redis);
            rows.push(vec![
                caller.title().to_owned(),
                cell(rates),
                redis.to_owned(),
                cell(from_redis),
                ratio(rates, from_redis).unwrap_or_default(),
            ]);
        }
    }
    let seconds = results.about.seconds(CALLER_FACTOR);
    let longer = results.about.headline_secs;
    let caption = format!(
        "One caller takes one id at a time from a [client library](../guide/clients.md), including the time for\n\
        refills. It is compared with a caller in the same language that sends one `INCR` per id to a Redis\n\
        server on loopback, which neither fsyncs each increment nor replicates it.\n\
        A measurement lasts {seconds} s, or {longer} s for the Rust and Python buffers."
    );
    captioned(&caption, &rows)
}

fn max_age(results: &Results) -> String {
    let mut rows = vec![row([
        "`max_age`",
        "Callers",
        "Ids/s",
        "Ids/s with one `lease` call per id",
        "Ratio",
    ])];
    for (age, callers, source, other) in [
        ("1 s", 1, IdSource::MaxAge, IdSource::Leases),
        (
            "0",
            STRICT_CALLERS,
            IdSource::SharedLeases,
            IdSource::ConcurrentLeases,
        ),
    ] {
        if let rates @ Some(_) = rate(results, Caller::Rust, source) {
            let leases = rate(results, Caller::Rust, other);
            rows.push(vec![
                age.to_owned(),
                callers.to_string(),
                cell(rates),
                cell(leases),
                ratio(rates, leases).unwrap_or_default(),
            ]);
        }
    }
    let caption = "Rust callers on one thread share a handle that [limits the age of its ids](../guide/clients.md#limit-the-age-of-ids).";
    captioned(caption, &rows)
}

fn agent(results: &Results) -> String {
    let mut rows = vec![row([
        "Ids per request to the agent",
        "Ids/s",
        "Ids/s from redis-py",
        "Ratio",
    ])];
    let from_redis = rate(results, Caller::Python, IdSource::Redis);
    for (source, ids) in [(IdSource::Agent, 1), (IdSource::AgentBatch, AGENT_BATCH)] {
        if let rates @ Some(_) = rate(results, Caller::Python, source) {
            rows.push(vec![
                count(ids),
                cell(rates),
                cell(from_redis),
                ratio(rates, from_redis).unwrap_or_default(),
            ]);
        }
    }
    let caption = "The agent's buffer is in another process, so each request costs a local round trip, as `INCR` does.\n\
        Only a batch avoids that cost, and Redis can also return a batch, with `INCRBY`. The caller is\n\
        Python's `http.client` on one persistent connection.";
    captioned(caption, &rows)
}
