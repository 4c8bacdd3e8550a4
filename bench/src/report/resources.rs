//! Generates the tables of resource use and of the machine's limits.

use super::data::{Limit, LimitKind, Load, Results, WORKERS, Work};
use super::figures::{Spread, count, number};
use super::markdown::{captioned, cell, row, table};

pub(super) fn memory(results: &Results) -> String {
    let mut rows = vec![row([
        "System",
        "Idle, MiB",
        "After the load, MiB",
        "Peak, MiB",
        "Grants in the load",
        "Idle wakeups/s",
    ])];
    for memory in results.memories() {
        rows.push(vec![
            memory.subject.title().to_owned(),
            number(memory.idle_mib),
            number(memory.loaded_mib),
            number(memory.peak_mib),
            count(memory.grants),
            number(memory.wakeups_per_second),
        ]);
    }
    let caption = "Resident memory and wakeups of one node, as the highest of the 3 nodes.";
    captioned(caption, &rows)
}

pub(super) fn costs(results: &Results) -> String {
    let mut rows = vec![row([
        "System, c=64",
        "Server CPU, µs",
        "Worker CPU, µs",
        "Disk flushes",
        "Bytes written",
    ])];
    for subject in results.published_subjects() {
        let loads = || results.loads(Work::plain(subject, WORKERS));
        let cell = |figure: fn(&Load) -> Option<f64>| cell(Spread::of(loads().filter_map(figure)));
        if loads().next().is_some() {
            rows.push(vec![
                subject.title().to_owned(),
                cell(|load| Some(load.server_cpu_us)),
                cell(|load| Some(load.client_cpu_us)),
                cell(|load| load.syncs),
                cell(|load| load.written_bytes),
            ]);
        }
    }
    table(&rows)
}

pub(super) fn limits(results: &Results) -> String {
    let mut rows = vec![row(["Operation", "Operations/s", "p50, ms", "p99, ms"])];
    for kind in LimitKind::ALL {
        let cell = |figure: fn(&Limit) -> f64| cell(Spread::of(results.limits(kind).map(figure)));
        if results.limits(kind).next().is_some() {
            rows.push(vec![
                kind.title().to_owned(),
                cell(|limit| limit.per_second),
                cell(|limit| limit.p50_us / 1000.0),
                cell(|limit| limit.p99_us / 1000.0),
            ]);
        }
    }
    table(&rows)
}
