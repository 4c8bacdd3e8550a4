//! Generates the tables of throughput and latency.

use std::collections::BTreeSet;

use super::data::{Load, Part, Results, Run, Sample, Subject, WORKERS, Work};
use super::figures::{Spread, count, number, p50_ms, p99_ms, rate, ratio};
use super::markdown::{captioned, cell, row, table};
use crate::measurement::u64_to_f64;

/// Returns rows with one subject each: its labels, and then one column per concurrency.
fn by_concurrency<const N: usize>(
    results: &Results,
    head: [&str; N],
    labels: fn(Subject) -> [&'static str; N],
    cell: impl Fn(Work) -> Option<String>,
) -> Vec<Vec<String>> {
    let concurrencies: BTreeSet<usize> =
        results.all_loads().map(|load| load.work.workers).collect();
    let mut head = row(head);
    head.extend(concurrencies.iter().map(|workers| format!("c={workers}")));
    let mut rows = vec![head];
    for subject in results.published_subjects() {
        let cells: Vec<_> = concurrencies
            .iter()
            .map(|workers| cell(Work::plain(subject, *workers)))
            .collect();
        if cells.iter().any(Option::is_some) {
            let mut row = row(labels(subject));
            row.extend(cells.into_iter().map(Option::unwrap_or_default));
            rows.push(row);
        }
    }
    rows
}

pub(super) fn rates(results: &Results) -> String {
    let labels = |subject: Subject| [subject.title(), subject.storage()];
    let rows = by_concurrency(results, ["System", "Stored on"], labels, |work| {
        Some(results.spread(work, rate)?.written(number))
    });
    let caption = format!("Each cell is in grants per second.\n{}", durations(results));
    let table = captioned(&caption, &rows);
    format!("{table}\n![Grants per second by concurrency](../benchmarks.svg)\n")
}

pub(super) fn latencies(results: &Results) -> String {
    let rows = by_concurrency(
        results,
        ["System"],
        |subject| [subject.title()],
        |work| {
            let p50 = results.spread(work, p50_ms)?.median;
            let p99 = results.spread(work, p99_ms)?.median;
            Some(format!("{} / {}", number(p50), number(p99)))
        },
    );
    let durations = durations(results);
    let caption = format!("Each cell is p50 / p99 in milliseconds.\n{durations}");
    captioned(&caption, &rows)
}

/// States how long the load of each row lasts.
fn durations(results: &Results) -> String {
    let is_long = |subject: &Subject| Subject::HEADLINE_PAIRS.as_flattened().contains(subject);
    let subjects = results.published_subjects().into_iter().filter(is_long);
    let titles: Vec<_> = subjects
        .map(|subject| format!("\"{}\"", subject.title()))
        .collect();
    format!(
        "A load lasts {} s in these rows: {}.\nIn the other rows, it lasts {} s.",
        results.about.headline_secs,
        titles.join(", "),
        results.about.seconds(1),
    )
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

/// Compares many sequences with the single sequence of the `load` part.
pub(super) fn sequences(run: &Run) -> Option<String> {
    let results = run.parts.get(&Part::Sequences)?;
    let mut rows = vec![row([
        "Sequences",
        "Background work",
        "Duration, s",
        "Grants/s, c=64",
        "Relative to 1 sequence",
        "p50, ms",
        "p99, ms",
    ])];
    let one = Work::plain(Subject::Highwater, WORKERS);
    let load = run.parts.get(&Part::Load);
    let single = load.and_then(|load| load.spread(one, rate));
    let mut loads = Vec::from_iter(load.map(|load| (load, one)));
    let many = works(results, |work| work.sequences > 1);
    loads.extend(many.into_iter().map(|work| (results, work)));
    let seconds = |load: &Load| u64_to_f64(load.grants) / load.grants_per_second;
    for (results, work) in loads {
        let Some(duration) = results.spread(work, seconds) else {
            continue;
        };
        let background = if work.saving {
            "all nodes build a snapshot"
        } else {
            ""
        };
        rows.push(vec![
            count(work.sequences.into()),
            background.to_owned(),
            number(duration.median),
            cell(results.spread(work, rate)),
            ratio(results.spread(work, rate), single).unwrap_or_default(),
            cell(results.spread(work, p50_ms)),
            cell(results.spread(work, p99_ms)),
        ]);
    }
    Some(format!("{}\n{}", table(&rows), restarts(results)))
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
