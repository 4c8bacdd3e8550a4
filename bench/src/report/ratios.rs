//! Generates the tables that compare loads with each other.

use super::availability::outage;
use super::data::{
    Failure, LimitKind, PIPELINE, ROUND_TRIP_MS, ROUND_TRIP_WORKERS, Results, Sample, Subject,
    WORKERS, Work,
};
use super::figures::{Spread, number, p50_ms, rate};
use super::markdown::{captioned, cell, row, table};

/// Compares Highwater with other systems and with the machine's limits.
pub(super) fn comparison(results: &Results) -> String {
    use Subject::{EtcdPut, Handler, Highwater, Tsoracle};

    let mut ratios = Vec::new();
    for (other, name) in [
        (EtcdPut, "etcd put"),
        (Tsoracle, "tsoracle"),
        (Handler, "baseline"),
    ] {
        for workers in [1, WORKERS] {
            let own = Work::plain(Highwater, workers);
            let other = Work::plain(other, workers);
            let name = format!("Throughput vs. {name}, c={workers}");
            ratios.push((name, results.ratio(own, other, rate)));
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
    ratios.push(("p50 latency vs. one fdatasync, c=1".to_owned(), latency));
    let mut rows = vec![row(["Comparison", "Ratio"])];
    ratios.retain(|(_, ratio)| ratio.is_some());
    rows.extend(
        ratios
            .iter()
            .map(|(name, ratio)| row([name, &cell(*ratio)])),
    );
    table(&rows)
}

/// Compares the production configuration with the plain one. It gives only ratios, because the
/// `load` part has the absolute figures.
pub(super) fn production(results: &Results) -> String {
    let plain = Work::plain(Subject::Highwater, WORKERS);
    let mut rows = vec![row([
        "System, c=64",
        "Throughput",
        "Server CPU per grant",
        "Worker CPU per grant",
    ])];
    for subject in [Subject::Secured, Subject::Production] {
        let work = Work { subject, ..plain };
        rows.push(vec![
            subject.title().to_owned(),
            cell(results.ratio(work, plain, rate)),
            cell(results.ratio(work, plain, |load| load.server_cpu_us)),
            cell(results.ratio(work, plain, |load| load.client_cpu_us)),
        ]);
    }
    let caption = "Each cell is relative to a plain cluster that alternates with this one every 100 ms.\n\
        [Throughput](#throughput) and [Cost per grant](#cost-per-grant) have the absolute figures, from separate loads.";
    captioned(caption, &rows)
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
    let previous = results.loads(Work::plain(Subject::Previous, WORKERS));
    let rounds = Vec::from_iter(previous.map(|load| load.round));
    for sample in &results.samples {
        if let Sample::Idle { subject, mib } = *sample {
            let work = Work { subject, ..current };
            let loads = results.loads(work);
            let paired = loads.filter(|load| rounds.contains(&load.round));
            rows.push(vec![
                subject.title().to_owned(),
                cell(Spread::of(paired.map(rate))),
                cell(results.ratio(work, current, rate)),
                cell(outage(results, Failure::Crash, subject)),
                number(mib),
            ]);
        }
    }
    table(&rows)
}

/// Summarizes the throughput of `work` relative to the faster way to use replicated Redis.
fn to_replicated_redis(results: &Results, work: Work) -> Option<Spread> {
    let ways = Subject::REPLICATED_REDIS.into_iter();
    let ratios = ways.filter_map(|subject| results.ratio(work, Work { subject, ..work }, rate));
    ratios.min_by(|one, other| one.median.total_cmp(&other.median))
}

/// Compares the Redis and PostgreSQL listeners with Redis and PostgreSQL.
pub(super) fn protocols(results: &Results) -> String {
    use Subject::{PostgresListener, PostgresListenerCached, PostgresNextval};
    use Subject::{Redis, RedisListener, RedisListenerCached};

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
        for system in subjects.iter().copied().map(work) {
            // The table of throughput already has this rate.
            if system.subject == original && leases == 1 {
                continue;
            }
            if let rates @ Some(_) = results.spread(system, rate) {
                rows.push(vec![
                    system.subject.title().to_owned(),
                    workers.to_string(),
                    leases.to_string(),
                    cell(rates),
                    cell(results.ratio(system, work(original), rate)),
                    cell(to_replicated_redis(results, system).filter(|_| original == Redis)),
                ]);
            }
        }
    }
    let caption = "The same workers use Highwater's [listeners](../guide/protocols.md) and the original systems. One server\n\
        stores a grant on 1 disk. Highwater and [replicated Redis](#replicated-redis) store it on 2 of 3.\n\
        The ratios are from loads in the same round. [Throughput](#throughput) has the rates of one server without pipelines.";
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
