//! Generates the table of the capacity page: a production cluster's throughput for each access
//! pattern, and the number of clusters that a target rate needs.

use super::data::Subject::{Production, ProductionCached};
use super::data::{BATCH_LEASES, Part, Run, Subject, WORKERS, Work};
use super::figures::{count, number, quotient, rate, significant};
use super::markdown::table;

/// Clusters are sized to run at 50% of capacity. The rest covers peaks and the loss of a node.
const HEADROOM: f64 = 2.0;

/// The target rates, in values per second.
const WANTED: [u32; 3] = [100_000, 1_000_000, 10_000_000];

/// The access patterns: the title, the subject, the leases per request and the ids per lease. The
/// cost of a lease does not depend on its size.
const PATTERNS: [(&str, Subject, u32, u32); 4] = [
    ("1 id per lease", Production, 1, 1),
    ("1,000 ids per lease", Production, 1, 1_000),
    (
        "100 leases of 1 id per request",
        Production,
        BATCH_LEASES,
        1,
    ),
    ("Cached sequence, 1 id per lease", ProductionCached, 1, 1),
];

/// Returns the table, with one row per measured access pattern.
pub(crate) fn scale(run: &Run) -> String {
    let Some(run) = run.parts.get(&Part::Load) else {
        return String::new();
    };
    let mut head = vec![
        "Access pattern, c=64".to_owned(),
        "Ids/s per cluster".to_owned(),
        "Relative to first row".to_owned(),
        "Server CPU per id, µs".to_owned(),
    ];
    head.extend(WANTED.map(|wanted| format!("Clusters for {}/s", count(wanted.into()))));
    let first = run.spread(Work::plain(Production, WORKERS), rate);
    let rows = PATTERNS
        .iter()
        .filter_map(|&(title, subject, leases, ids)| {
            let work = Work {
                leases,
                ..Work::plain(subject, WORKERS)
            };
            let rate = significant(run.spread(work, rate)?.median) * f64::from(ids);
            let cpu = run.spread(work, |load| load.server_cpu_us)?.median;
            let mut row = vec![
                title.to_owned(),
                number(rate),
                format!("{} ×", quotient(rate, first?.median)),
                number(cpu / f64::from(ids)),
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
