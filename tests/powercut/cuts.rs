//! Chooses the points in a trace at which to cut the power. Any point is possible, but startup,
//! fsyncs and directory changes are favored.

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::disk::Moment;
use crate::trace::{Event, Trace};

/// The number of records after a process starts that count as its startup.
const START_RECORDS: usize = 80;
/// The maximum distance of a cut from the event it targets.
const NEAR_RECORDS: usize = 12;

/// Returns `wanted` record indexes in order. The power is cut just before each record. An index may
/// repeat, since the lost writes are chosen separately.
pub(crate) fn cuts(trace: &Trace, wanted: usize, random: &mut StdRng) -> Vec<Moment> {
    let end = trace.records.len();
    let starts = moments(trace, |event| matches!(event, Event::Start));
    let syncs = moments(trace, |event| matches!(event, Event::SyncEnd { .. }));
    let names = moments(trace, |event| {
        matches!(
            event,
            Event::Create { .. }
                | Event::MakeDirectory { .. }
                | Event::Rename { .. }
                | Event::Remove { .. }
                | Event::Truncate { .. }
        )
    });
    let mut found = Vec::new();
    for number in 0..wanted {
        let mut near = |moments: &[Moment], within| {
            let at = moments.choose(random).copied().unwrap_or_default();
            at + random.random_range(0..=within)
        };
        let at = match number % 4 {
            0 => near(&starts, START_RECORDS),
            // Just before or just after an fsync completes.
            1 => near(&syncs, 1),
            2 => near(&names, NEAR_RECORDS),
            _ => random.random_range(0..=end),
        };
        found.push(at.min(end));
    }
    found.sort_unstable();
    found
}

fn moments(trace: &Trace, wanted: impl Fn(&Event) -> bool) -> Vec<Moment> {
    let records = trace.records.iter().enumerate();
    let found = records.filter(|(_, record)| wanted(&record.event));
    found.map(|(moment, _)| moment).collect()
}
