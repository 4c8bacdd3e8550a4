//! Generates the tables of throughput and latency.

use std::collections::BTreeSet;

use super::data::{Results, Sample, Subject, WORKERS, Work};
use super::figures::{Spread, count, number, p50_ms, p99_ms, rate};
use super::markdown::{captioned, cell, row, table};

/// Returns rows with one subject each, and one column per concurrency.
fn by_concurrency(results: &Results, cell: impl Fn(Work) -> Option<String>) -> Vec<Vec<String>> {
    let concurrencies: BTreeSet<usize> =
        results.all_loads().map(|load| load.work.workers).collect();
    let mut head = row(["System", "Stored on"]);
    head.extend(concurrencies.iter().map(|workers| format!("c={workers}")));
    let mut rows = vec![head];
    for subject in results.published_subjects() {
        let cells: Vec<_> = concurrencies
            .iter()
            .map(|workers| cell(Work::plain(subject, *workers)))
            .collect();
        if cells.iter().any(Option::is_some) {
            let mut row = row([subject.title(), subject.storage()]);
            row.extend(cells.into_iter().map(Option::unwrap_or_default));
            rows.push(row);
        }
    }
    rows
}

pub(super) fn rates(results: &Results) -> String {
    let rows = by_concurrency(results, |work| {
        Some(results.spread(work, rate)?.written(number))
    });
    let table = captioned("Each cell is in grants per second.", &rows);
    format!("{table}\n![Grants per second by concurrency](../benchmarks.svg)\n")
}

pub(super) fn latencies(results: &Results) -> String {
    let rows = by_concurrency(results, |work| {
        let p50 = results.spread(work, p50_ms)?.median;
        let p99 = results.spread(work, p99_ms)?.median;
        Some(format!("{} / {}", number(p50), number(p99)))
    });
    let caption = "Each cell is p50 / p99 in milliseconds, as the median of all rounds.";
    captioned(caption, &rows)
}

/// Returns the distinct loads that match `kind`, in sample order.
fn works(results: &Results, kind: impl Fn(Work) -> bool) -> Vec<Work> {
    let mut found = Vec::new();
    for load in results.all_loads().filter(|load| kind(load.work)) {
        if !found.contains(&load.work) {
            found.push(load.work);
        }
    }
    found
}

pub(super) fn sequences(results: &Results) -> String {
    let mut rows = vec![row([
        "Sequences",
        "Background work",
        "Grants/s, c=64",
        "Relative to 1 sequence",
        "p50, ms",
        "p99, ms",
        "Memory of all 3 nodes, MiB",
    ])];
    let one = Work::plain(Subject::Highwater, WORKERS);
    for work in works(results, |work| work.sequences > 1) {
        let background = if work.saving {
            "all nodes build a snapshot"
        } else {
            ""
        };
        rows.push(vec![
            count(work.sequences.into()),
            background.to_owned(),
            cell(results.spread(work, rate)),
            cell(results.ratio(work, one, rate)),
            cell(results.spread(work, p50_ms)),
            cell(results.spread(work, p99_ms)),
            cell(results.spread(work, |load| load.memory_mib)),
        ]);
    }
    format!("{}\n{}", table(&rows), restarts(results))
}

fn restarts(results: &Results) -> String {
    let starts = || {
        results.samples.iter().filter_map(|sample| match sample {
            Sample::Start { existing, seconds } => Some((*existing, *seconds)),
            _ => None,
        })
    };
    let mut rows = vec![row([
        "Sequences",
        "Time to restart all 3 nodes and serve, s",
    ])];
    for size in starts().map(|(size, _)| size).collect::<BTreeSet<_>>() {
        let times = starts().filter_map(|(existing, time)| (existing == size).then_some(time));
        rows.push(vec![count(size.into()), cell(Spread::of(times))]);
    }
    table(&rows)
}
