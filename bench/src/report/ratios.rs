//! Generates the tables that compare loads with each other.

use super::availability::outage;
use super::data::{
    Failure, PIPELINE, ROUND_TRIP_MS, ROUND_TRIP_WORKERS, Results, SIMULATED_FACTOR,
    SIMULATED_FSYNC, Sample, Subject, WORKERS, Work,
};
use super::figures::{Spread, number, p50_ms, rate, ratio};
use super::markdown::{captioned, cell, row, table};

/// Compares Highwater with the other replicated systems, and its two configurations.
pub(super) fn comparison(results: &Results) -> String {
    let mut rows = vec![row([
        "System",
        "Other system",
        "c",
        "Grants/s",
        "Other's grants/s",
        "Ratio",
    ])];
    for [subject, other] in Subject::HEADLINE_PAIRS {
        for workers in [1, WORKERS] {
            let rates = |subject| results.spread(Work::plain(subject, workers), rate);
            if let Some(ratio) = ratio(rates(subject), rates(other)) {
                rows.push(vec![
                    subject.title().to_owned(),
                    other.title().to_owned(),
                    workers.to_string(),
                    cell(rates(subject)),
                    cell(rates(other)),
                    ratio,
                ]);
            }
        }
    }
    let seconds = results.about.headline_secs;
    captioned(
        &format!("These loads last {seconds} s in each round."),
        &rows,
    )
}

/// Compares the previous release with this one.
pub(super) fn releases(results: &Results) -> String {
    let current = Work::plain(Subject::Highwater, WORKERS);
    let mut rows = vec![row([
        "System",
        "Grants/s, c=64",
        "Relative to this release",
        "Outage after a crash, ms",
        "Idle memory, MiB",
    ])];
    for sample in &results.samples {
        if let Sample::Idle { subject, mib } = *sample {
            let rates = results.spread(Work { subject, ..current }, rate);
            rows.push(vec![
                subject.title().to_owned(),
                cell(rates),
                ratio(rates, results.spread(current, rate)).unwrap_or_default(),
                cell(outage(results, Failure::Crash, subject)),
                number(mib),
            ]);
        }
    }
    table(&rows)
}

/// Summarizes the throughput of `work` with the faster way to use replicated Redis.
fn replicated_redis(results: &Results, work: Work) -> Option<Spread> {
    let ways = Subject::REPLICATED_REDIS.into_iter();
    let rates = ways.filter_map(|subject| results.spread(Work { subject, ..work }, rate));
    rates.max_by(|one, other| one.median.total_cmp(&other.median))
}

/// Compares the Redis and PostgreSQL listeners with Redis and PostgreSQL.
pub(super) fn protocols(results: &Results) -> String {
    use Subject::{PostgresListener, PostgresListenerCached, PostgresNextval};
    use Subject::{Redis, RedisListener, RedisListenerCached};

    let mut subjects = results.all_loads().map(|load| load.work.subject);
    if !subjects.any(|subject| subject == RedisListener) {
        return String::new();
    }
    let [pipelined, separate] = Subject::REPLICATED_REDIS;
    let redis = &[
        Redis,
        pipelined,
        separate,
        RedisListener,
        RedisListenerCached,
    ][..];
    let postgres = &[PostgresNextval, PostgresListener, PostgresListenerCached];
    let mut rows = vec![row([
        "System",
        "c",
        "Commands per pipeline",
        "Grants/s",
        "Relative to one server",
        "Relative to replicated Redis",
    ])];
    for (original, subjects, workers, leases) in [
        (Redis, redis, 1, 1),
        (Redis, redis, WORKERS, 1),
        (Redis, redis, WORKERS, PIPELINE),
        (PostgresNextval, postgres, WORKERS, 1),
    ] {
        let work = |subject| Work {
            leases,
            ..Work::plain(subject, workers)
        };
        let single = results.spread(work(original), rate);
        let replicated = replicated_redis(results, work(original)).filter(|_| original == Redis);
        for system in subjects.iter().copied().map(work) {
            if let rates @ Some(_) = results.spread(system, rate) {
                rows.push(vec![
                    system.subject.title().to_owned(),
                    workers.to_string(),
                    leases.to_string(),
                    cell(rates),
                    ratio(rates, single).unwrap_or_default(),
                    ratio(rates, replicated).unwrap_or_default(),
                ]);
            }
        }
    }
    let caption = "The same workers use Highwater's [listeners](../guide/protocols.md) and the original systems. One server\n\
        stores a grant on 1 disk. Highwater and [replicated Redis](#replicated-redis) store it on 2 of 3.";
    captioned(caption, &rows)
}

/// Compares Highwater with Redis while each node has its own simulated disk.
pub(super) fn simulated_disks(results: &Results) -> String {
    let mut rows = vec![row([
        "System",
        "c",
        "Grants/s",
        "Relative to one server",
        "Relative to replicated Redis",
    ])];
    for workers in [1, WORKERS] {
        let redis = Work::plain(Subject::Redis, workers);
        for subject in Subject::ON_SIMULATED_DISKS {
            if let rates @ Some(_) = results.spread(Work { subject, ..redis }, rate) {
                rows.push(vec![
                    subject.title().to_owned(),
                    workers.to_string(),
                    cell(rates),
                    ratio(rates, results.spread(redis, rate)).unwrap_or_default(),
                    ratio(rates, replicated_redis(results, redis)).unwrap_or_default(),
                ]);
            }
        }
    }
    let caption = format!(
        "These results are simulated. Each node keeps its files in memory, and each fsync takes {} ms, so that no node\n\
        waits for the fsync of another. A load lasts {} s.",
        SIMULATED_FSYNC.as_millis(),
        results.about.seconds(SIMULATED_FACTOR),
    );
    captioned(&caption, &rows)
}

/// Compares the latency of concurrent workers with that of one worker, between delayed nodes.
pub(super) fn round_trip(results: &Results) -> String {
    let mut rows = vec![row([
        "System",
        "Workers connect to",
        "p50 at c=1, ms",
        "p50 at c=16, ms",
    ])];
    for subject in [Subject::Highwater, Subject::HighwaterCached] {
        for (follower, node) in [(false, "the leader"), (true, "a follower")] {
            let [one, many] = ROUND_TRIP_WORKERS.map(|workers| Work {
                follower,
                ..Work::plain(subject, workers)
            });
            if let alone @ Some(_) = results.spread(one, p50_ms) {
                rows.push(vec![
                    subject.title().to_owned(),
                    node.to_owned(),
                    cell(alone),
                    cell(results.spread(many, p50_ms)),
                ]);
            }
        }
    }
    let caption = format!(
        "The round trip between nodes is {ROUND_TRIP_MS} ms. Workers reach their node without a delay."
    );
    captioned(&caption, &rows)
}
