//! Generates the tables of derived figures: Highwater relative to other systems, and the client
//! library's scaling.

use super::data::{LimitKind, Load, Run, Subject, Work};
use super::figures::{Spread, number};
use super::tables::table;

/// Formats a two-column table of the figures that were measured.
fn figures(head: [&str; 2], figures: &[(&str, Option<Spread>)]) -> String {
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for (name, spread) in figures {
        if let Some(spread) = spread {
            rows.push(vec![(*name).to_owned(), spread.written(number)]);
        }
    }
    table(&rows)
}

fn rate(load: &Load) -> f64 {
    load.grants_per_second
}

/// Returns the table that compares Highwater with other systems and with the machine's limits.
pub(super) fn comparison(run: &Run) -> String {
    use Subject::{EtcdPut, Handler, Highwater, HighwaterCached, Tsoracle};

    let throughput = |subject: Subject, other: Subject, workers: usize| {
        let works = (Work::plain(subject, workers), Work::plain(other, workers));
        run.ratio(works, rate)
    };
    let pair = (Work::back_to_back(Highwater), Work::back_to_back(EtcdPut));
    let append = Spread::of(run.limits(LimitKind::SyncAppend).map(|limit| limit.p50_us));
    let latency = append
        .and_then(|sync| run.spread(Work::plain(Highwater, 1), |load| load.p50_us / sync.median));
    let costs = (Work::plain(Highwater, 64), Work::plain(Tsoracle, 64));
    let cpu = run.ratio(costs, |load| load.server_cpu_us);
    let rows = [
        (
            "Throughput vs. etcd put, c=1",
            throughput(Highwater, EtcdPut, 1),
        ),
        (
            "Throughput vs. etcd put, c=64",
            throughput(Highwater, EtcdPut, 64),
        ),
        (
            "Throughput vs. etcd put, c=64, back to back",
            run.ratio(pair, rate),
        ),
        (
            "Throughput vs. tsoracle, c=1",
            throughput(Highwater, Tsoracle, 1),
        ),
        (
            "Throughput vs. tsoracle, c=64",
            throughput(Highwater, Tsoracle, 64),
        ),
        (
            "Throughput vs. tsoracle, c=256",
            throughput(Highwater, Tsoracle, 256),
        ),
        (
            "Throughput vs. baseline, c=256",
            throughput(Highwater, Handler, 256),
        ),
        (
            "Cached throughput vs. baseline, c=64",
            throughput(HighwaterCached, Handler, 64),
        ),
        ("p50 latency vs. one fdatasync, c=1", latency),
        ("Server CPU per grant vs. tsoracle, c=64", cpu),
    ];
    figures(["Comparison", "Ratio"], &rows)
}

/// Returns the table for the client library serving ids from its buffer.
pub(super) fn library(run: &Run) -> String {
    let one = Spread::of(run.library(1).map(|(_, rate)| rate / 1e6));
    let two = run.library(2).filter_map(|(round, two)| {
        let (_, one) = run.library(1).find(|(one, _)| *one == round)?;
        Some(two / one)
    });
    let rows = [
        ("`next_id()` on 1 thread, million ids/s", one),
        ("Speedup with 2 handles on 2 threads", Spread::of(two)),
    ];
    figures(["Measurement", "Result"], &rows)
}
