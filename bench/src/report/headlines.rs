//! Generates the README's table of headline figures.

use super::availability::outage;
use super::clients;
use super::data::{Caller, Failure, IdSource, Part, Run, Subject, WORKERS, Work};
use super::figures::{count, number, p50_ms, rate};
use super::markdown::{row, table};

/// Returns the table, with one row per figure that was measured.
pub(crate) fn headlines(run: &Run) -> String {
    let headlines = [
        (
            "Throughput with 64 clients, each lease fsynced on a quorum",
            throughput(run),
        ),
        ("Lease latency with 1 client", latency(run)),
        ("Redis protocol with 64 clients", redis(run)),
        (
            "Ids from the Rust client's buffer, on 1 thread",
            buffer(run, Caller::Rust),
        ),
        (
            "Ids from the Python client's buffer",
            buffer(run, Caller::Python),
        ),
        (
            "Ids from the Node client's buffer",
            buffer(run, Caller::Node),
        ),
        (
            "Ids from the Java client's buffer",
            buffer(run, Caller::Java),
        ),
        ("Ids from the Go client's buffer", buffer(run, Caller::Go)),
        (
            "Time to the next grant after the leader is killed",
            failover(run),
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
    let [own, etcd] = [Subject::Highwater, Subject::EtcdPut].map(|s| Work::plain(s, WORKERS));
    let leases = number(results.spread(own, rate)?.median);
    let ratio = number(results.ratio(own, etcd, rate)?.median);
    Some(format!("{leases} leases per second, {ratio} × etcd"))
}

fn latency(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Load)?;
    let latency = results.spread(Work::plain(Subject::Highwater, 1), p50_ms)?;
    Some(format!("{} ms", number(latency.median)))
}

fn redis(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Protocols)?;
    let [own, redis] = [Subject::RedisListener, Subject::Redis].map(|s| Work::plain(s, WORKERS));
    let ids = number(results.spread(own, rate)?.median);
    let ratio = number(results.ratio(own, redis, rate)?.median);
    Some(format!(
        "{ids} per second, {ratio} × one Redis with `appendfsync always`"
    ))
}

fn buffer(run: &Run, caller: Caller) -> Option<String> {
    let results = run.parts.get(&Part::Clients)?;
    let millions = number(clients::rate(results, caller, IdSource::Buffer)?.median / 1e6);
    let ratio = clients::ratio(results, caller, IdSource::Buffer, IdSource::Redis);
    let ratio = ratio.map_or_else(String::new, |ratio| {
        format!(", {} × one Redis `INCR` per id", number(ratio.median))
    });
    Some(format!("{millions} million per second{ratio}"))
}

fn failover(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Failover)?;
    let median = |subject| {
        let outage = outage(results, Failure::Crash, subject)?;
        Some(number(outage.median))
    };
    let (own, etcd) = (median(Subject::Highwater)?, median(Subject::EtcdPut)?);
    Some(format!("{own} ms (etcd: {etcd} ms)"))
}

fn memory(run: &Run) -> Option<String> {
    let mut all = run.parts.get(&Part::Memory)?.memories();
    let own = all.find(|node| node.subject == Subject::Highwater)?;
    let (idle, loaded) = (number(own.idle_mib), number(own.loaded_mib));
    let grants = count(own.grants);
    Some(format!(
        "{idle} MiB idle, {loaded} MiB after {grants} grants"
    ))
}
