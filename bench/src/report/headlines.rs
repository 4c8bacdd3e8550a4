//! Generates the README's table of headline figures.

use super::availability::outage;
use super::data::{Caller, Failure, IdSource, Part, Run, Subject, WORKERS, Work};
use super::figures::{count, number, p50_ms, rate};
use super::markdown::{row, table};
use super::{clients, ratios, shards};

/// Returns the table, with one row per figure that was measured.
pub(crate) fn headlines(run: &Run) -> String {
    let headlines = [
        (
            "Throughput with 64 clients, each lease fsynced on a quorum",
            throughput(run),
        ),
        (
            "The same with TLS, authentication and the grant log",
            production(run),
        ),
        ("Lease latency with 1 client", latency(run)),
        ("Redis protocol with 64 clients", redis(run)),
        ("Ids from a client's buffer, on 1 thread", buffer(run)),
        (
            "PostgreSQL inserts with the column default",
            run.parts.get(&Part::Shards).and_then(shards::headline),
        ),
        (
            "Failover after the leader crashes",
            failover(run, Failure::Crash),
        ),
        (
            "Failover after a silent loss of the leader",
            failover(run, Failure::Silence),
        ),
        ("Memory of a node", memory(run)),
    ];
    let mut rows = vec![row(["Measurement", "Result"])];
    for (name, figure) in headlines {
        rows.extend(figure.map(|figure| row([name, &figure])));
    }
    format!("{}\n", table(&rows))
}

fn throughput(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Load)?;
    let own = Work::plain(Subject::Highwater, WORKERS);
    let etcd = Work::plain(Subject::EtcdPut, WORKERS);
    let leases = number(results.spread(own, rate)?.median);
    let ratio = number(results.ratio(own, etcd, rate)?.median);
    let mut versions = results.about.versions.iter();
    let etcd = versions.find(|version| version.starts_with("etcd "))?;
    Some(format!("{leases} leases per second, {ratio} × {etcd}"))
}

fn production(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Configurations)?;
    let own = Work::plain(Subject::Production, WORKERS);
    let plain = Work::plain(Subject::Highwater, WORKERS);
    let ratio = number(results.ratio(own, plain, rate)?.median);
    Some(format!("{ratio} × the throughput without them"))
}

fn latency(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Load)?;
    let latency = results.spread(Work::plain(Subject::Highwater, 1), p50_ms)?;
    Some(format!("{} ms", number(latency.median)))
}

fn redis(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Protocols)?;
    let own = Work::plain(Subject::RedisListener, WORKERS);
    let redis = Work::plain(Subject::Redis, WORKERS);
    let ids = number(results.spread(own, rate)?.median);
    let ratio = number(results.ratio(own, redis, rate)?.median);
    let replicated = number(ratios::to_replicated_redis(results, own)?.median);
    Some(format!(
        "{ids} per second, {replicated} × Redis that also fsyncs on 2 of 3 nodes, {ratio} × Redis that fsyncs on 1"
    ))
}

fn buffer(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Clients)?;
    let rate = |caller| clients::rate(results, caller, IdSource::Buffer);
    let python = number(rate(Caller::Python)?.median / 1e6);
    let rust = number(rate(Caller::Rust)?.median / 1e6);
    Some(format!(
        "{python} million per second in Python, {rust} million in Rust"
    ))
}

fn failover(run: &Run, failure: Failure) -> Option<String> {
    let results = run.parts.get(&Part::Failover)?;
    let median = |subject| {
        let outage = outage(results, failure, subject)?;
        Some(number(outage.median))
    };
    let own = median(Subject::Highwater)?;
    let etcd = median(Subject::EtcdPut)?;
    Some(format!("{own} ms (etcd: {etcd} ms)"))
}

fn memory(run: &Run) -> Option<String> {
    let mut all = run.parts.get(&Part::Memory)?.memories();
    let own = all.find(|node| node.subject == Subject::Highwater)?;
    let idle = number(own.idle_mib);
    let loaded = number(own.loaded_mib);
    let grants = count(own.grants);
    Some(format!(
        "{idle} MiB idle, {loaded} MiB after {grants} grants"
    ))
}
