//! Generates the table of the scaling-out page: one cluster's throughput for each access pattern,
//! and the number of clusters that a target rate needs.

use super::data::{BATCH_LEASES, Part, Run, Subject, Work};
use super::figures::{count, number};
use super::markdown::table;

/// Clusters are sized to run at 50% of capacity. The rest covers peaks and the loss of a node.
const HEADROOM: f64 = 2.0;

/// The target rates, in values per second.
const WANTED: [u32; 3] = [100_000, 1_000_000, 10_000_000];

/// An access pattern.
struct Way {
    title: &'static str,
    work: Work,
    /// Values per lease. The cost of a lease does not depend on it.
    values: u32,
}

const fn way(title: &'static str, work: Work, values: u32) -> Way {
    Way {
        title,
        work,
        values,
    }
}

const WAYS: [Way; 6] = [
    way(
        "1 id per lease, c=64",
        Work::plain(Subject::Highwater, 64),
        1,
    ),
    way(
        "1 id per lease, c=256",
        Work::plain(Subject::Highwater, 256),
        1,
    ),
    way(
        "1,000 ids per lease, c=64",
        Work::plain(Subject::Highwater, 64),
        1_000,
    ),
    way(
        "100 leases of 1 id per request, c=64",
        Work {
            leases: BATCH_LEASES,
            ..Work::plain(Subject::Highwater, 64)
        },
        1,
    ),
    way(
        "Cached sequence, 1 id per lease, c=64",
        Work::plain(Subject::HighwaterCached, 64),
        1,
    ),
    way(
        "Cached sequence, 1 id per lease, c=256",
        Work::plain(Subject::HighwaterCached, 256),
        1,
    ),
];

/// Returns the table, with one row per measured access pattern.
pub(crate) fn scale(run: &Run) -> String {
    let Some(run) = run.parts.get(&Part::Load) else {
        return String::new();
    };
    let mut head = vec![
        "Access pattern".to_owned(),
        "Ids/s per cluster".to_owned(),
        "Relative to first row".to_owned(),
        "Server CPU per id, µs".to_owned(),
    ];
    head.extend(WANTED.map(|wanted| format!("Clusters for {}/s", count(wanted.into()))));
    let rate = |way: &Way| {
        let grants = run.spread(way.work, |load| load.grants_per_second)?.median;
        Some(grants * f64::from(way.values))
    };
    let first = WAYS.first().and_then(rate);
    let rows = WAYS.iter().filter_map(|way| {
        let (first, rate) = (first?, rate(way)?);
        let cpu = run.spread(way.work, |load| load.server_cpu_us)?.median;
        let mut row = vec![
            way.title.to_owned(),
            number(rate),
            format!("{} ×", number(rate / first)),
            number(cpu / f64::from(way.values)),
        ];
        row.extend(WANTED.map(|wanted| {
            let clusters = (f64::from(wanted) * HEADROOM / rate).ceil();
            format!("{clusters:.0}")
        }));
        Some(row)
    });
    let table = table(&std::iter::once(head).chain(rows).collect::<Vec<_>>());
    if table.is_empty() {
        return table;
    }
    format!("{table}\n")
}
