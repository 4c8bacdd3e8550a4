//! Generates the tables that compare loads with each other.

use super::data::{
    LimitKind, PIPELINE, ROUND_TRIP_MS, ROUND_TRIP_WORKERS, Results, Subject, WORKERS, Work,
};
use super::figures::{Spread, p50_ms, rate};
use super::markdown::{captioned, cell, row, table};

/// Formats a two-column table of the figures that were measured.
fn figures(head: [&str; 2], figures: &[(String, Option<Spread>)]) -> String {
    let mut rows = vec![row(head)];
    let measured = figures.iter().filter(|(_, spread)| spread.is_some());
    rows.extend(measured.map(|(name, spread)| row([name, &cell(*spread)])));
    table(&rows)
}

/// Compares Highwater with other systems and with the machine's limits.
pub(super) fn comparison(results: &Results) -> String {
    use Subject::{EtcdPut, Handler, Highwater, Tsoracle};

    let mut rows = Vec::new();
    for (other, name) in [
        (EtcdPut, "etcd put"),
        (Tsoracle, "tsoracle"),
        (Handler, "baseline"),
    ] {
        for workers in [1, WORKERS] {
            let (own, other) = (Work::plain(Highwater, workers), Work::plain(other, workers));
            let name = format!("Throughput vs. {name}, c={workers}");
            rows.push((name, results.ratio(own, other, rate)));
        }
    }
    let append = Spread::of(
        results
            .limits(LimitKind::SyncAppend)
            .map(|limit| limit.p50_us),
    );
    let latency = append.and_then(|sync| {
        results.spread(Work::plain(Highwater, 1), |load| load.p50_us / sync.median)
    });
    rows.push(("p50 latency vs. one fdatasync, c=1".to_owned(), latency));
    figures(["Comparison", "Ratio"], &rows)
}

/// Compares the Redis and PostgreSQL listeners with Redis and PostgreSQL.
pub(super) fn protocols(results: &Results) -> String {
    use Subject::{PostgresListener, PostgresListenerCached, PostgresNextval};
    use Subject::{Redis, RedisListener, RedisListenerCached};

    let redis = [Redis, RedisListener, RedisListenerCached];
    let postgres = [PostgresNextval, PostgresListener, PostgresListenerCached];
    let mut rows = vec![row([
        "System",
        "c",
        "Commands per pipeline",
        "Grants/s",
        "Ratio",
    ])];
    for (subjects @ [original, ..], workers, leases) in [
        (redis, 1, 1),
        (redis, WORKERS, 1),
        (redis, WORKERS, PIPELINE),
        (postgres, WORKERS, 1),
    ] {
        let work = |subject| Work {
            leases,
            ..Work::plain(subject, workers)
        };
        for system in subjects.map(work) {
            if let rates @ Some(_) = results.spread(system, rate) {
                rows.push(vec![
                    system.subject.title().to_owned(),
                    workers.to_string(),
                    leases.to_string(),
                    cell(rates),
                    cell(results.ratio(system, work(original), rate)),
                ]);
            }
        }
    }
    let caption = "The same workers use Highwater's [listeners](../guide/protocols.md) and the original systems. The ratio is\n\
        relative to Redis or PostgreSQL, each a single server without replication.";
    captioned(caption, &rows)
}

/// Compares the latency of concurrent workers with that of one worker, between delayed nodes.
pub(super) fn round_trip(results: &Results) -> String {
    let mut rows = vec![row([
        "System",
        "Workers connect to",
        "p50 at c=1, ms",
        "p50 at c=16, ms",
        "c=16 relative to c=1",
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
                    cell(results.ratio(many, one, p50_ms)),
                ]);
            }
        }
    }
    let caption = format!(
        "The round trip between nodes is {ROUND_TRIP_MS} ms. Workers reach their node without a delay."
    );
    captioned(&caption, &rows)
}
