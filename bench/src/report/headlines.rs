//! Generates the README's table of headline figures.

use super::availability::outage;
use super::data::{Caller, Failure, IdSource, Part, Run, Subject, WORKERS, Work};
use super::figures::{number, rate, ratio};
use super::markdown::{row, table};
use super::{clients, shards};

/// Returns the table, with one row per figure that was measured.
pub(crate) fn headlines(run: &Run) -> String {
    let headlines = [
        (
            "Throughput with 64 clients, each lease fsynced on a quorum",
            throughput(run),
        ),
        ("Ids from a client's buffer, on 1 thread", buffer(run)),
        (
            "Time of a PostgreSQL insert, relative to a local sequence",
            run.parts.get(&Part::Shards).and_then(shards::headline),
        ),
        (
            "Failover after the leader's process crashes",
            failover(
                run,
                Failure::Crash,
                Subject::EtcdPut,
                "etcd with its default timeouts",
            ),
        ),
        (
            "Failover after the silent loss of the leader",
            failover(
                run,
                Failure::Silence,
                Subject::EtcdTuned,
                "etcd with the same timeouts",
            ),
        ),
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
    let ratio = ratio(results.spread(own, rate), results.spread(etcd, rate))?;
    let mut versions = results.about.versions.iter();
    let etcd = versions.find(|version| version.starts_with("etcd "))?;
    Some(format!("{leases} leases per second, {ratio} × {etcd}"))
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

fn failover(run: &Run, failure: Failure, other: Subject, name: &str) -> Option<String> {
    let results = run.parts.get(&Part::Failover)?;
    let median = |subject| {
        let outage = outage(results, failure, subject)?;
        Some(number(outage.median))
    };
    let own = median(Subject::Highwater)?;
    let others = median(other)?;
    Some(format!("{own} ms ({name}: {others} ms)"))
}
