//! Sequence headroom: how many values remain and when they will run out. It feeds sequence
//! responses, metrics and the leader's warnings.
//!
//! Usage rates come from the store's `RateTracker`. The scan of all sequences runs on demand and its
//! selection is cached, because scanning a million sequences takes a large fraction of a second.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use highwater_common::exhaustion::{Level, Outlook};
use highwater_common::sequence::{SequenceName, TimeLayout};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::consensus::{CLOCK_WARNING_MS, Consensus};
use crate::host;
use crate::store::{RateTracker, Rates, UsageRate};
use crate::table::{Sequence, Table};
use crate::telemetry::events::{Event, Events};

/// How many sequences of each kind in [`Scan::selected`] get their own metrics. The rest are
/// aggregated.
/// Test: `overview_reports_the_fullest_sequences_and_counts_the_rest`.
const REPORTED_MAX: usize = 25;
/// A scan is cached for this multiple of its duration, so scans use at most 2% of one CPU.
pub(super) const SCAN_CACHE_FACTOR: u32 = 50;
/// How often the leader checks whether a warning is due.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
/// Percentages of used values at which the leader warns, highest first.
const WARN_AT: [u8; 3] = [95, 90, 80];

/// How close one sequence is to exhaustion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Headroom {
    /// The high-water mark.
    pub(crate) high: Option<u64>,
    /// The lowest value that a grant could have now.
    pub(crate) next: Option<u64>,
    /// The milliseconds by which the mark of a time-based sequence leads the clock.
    pub(crate) ahead_ms: Option<u64>,
    /// The number of values left.
    pub(crate) remaining: u128,
    /// The fraction of all values that is used, from 0 to 1.
    pub(crate) used_ratio: f64,
    /// The usage rate over the last few minutes. `None` if it is unknown, and for a time-based
    /// sequence.
    pub(crate) ids_per_second: Option<f64>,
    /// Time until exhaustion at the current rate. `None` if the rate is zero, unknown or initial.
    pub(crate) exhausted_in_seconds: Option<u64>,
}

impl Headroom {
    pub(crate) fn of(
        name: &SequenceName,
        sequence: &Sequence,
        rates: Option<&Rates>,
        now_ms: u64,
    ) -> Self {
        Self::with_rate(
            sequence,
            rates.and_then(|rates| rates.rate(name, sequence)),
            now_ms,
        )
    }

    /// Computes the headroom at the time `now_ms` of a sequence whose high-water mark rises at `rate`.
    /// The clock determines the rate of a time-based sequence.
    pub(crate) fn with_rate(sequence: &Sequence, rate: Option<UsageRate>, now_ms: u64) -> Self {
        let Sequence {
            settings,
            high,
            time,
            ..
        } = sequence;
        let position = sequence.position(now_ms);
        let remaining = settings.remaining_above(position);
        let increment = float(settings.increment().get().into());
        let rate = rate.filter(|_| time.is_none());
        let ids_per_second = rate.map(|rate| rate.per_second() / increment);
        let is_ongoing = matches!(rate, Some(UsageRate::Ongoing(_)));
        let moving = ids_per_second.filter(|rate| is_ongoing && *rate > 0.0);
        Self {
            high: *high,
            next: settings.next_above(position),
            ahead_ms: time.map(|layout| layout.lead_ms(*high, now_ms)),
            remaining,
            used_ratio: used_ratio(remaining, settings.remaining_above(None)),
            ids_per_second,
            exhausted_in_seconds: match time {
                Some(layout) => Some(layout.lead_ms(Some(settings.max_value()), now_ms) / 1_000),
                None => moving.map(|rate| whole(float(remaining) / rate)),
            },
        }
    }

    pub(super) fn outlook(&self) -> Outlook {
        Outlook {
            is_exhausted: self.next.is_none(),
            used_ratio: self.used_ratio,
            exhausted_in_seconds: self.exhausted_in_seconds,
            ahead_ms: self.ahead_ms,
        }
    }

    /// Returns true if the sequence needs an operator's attention.
    pub(crate) fn is_near_exhaustion(&self) -> bool {
        self.outlook().level() >= Level::Near
    }

    /// Returns the highest percentage in `WARN_AT` that the sequence has reached.
    fn warning(&self) -> Option<u8> {
        let reached = |at: &u8| f64::from(*at) / 100.0 <= self.outlook().risk_ratio();
        WARN_AT.into_iter().find(reached)
    }
}

/// Returns whether the sequence is a used counter whose time left the node cannot estimate yet,
/// because it has only recently begun to measure.
pub(super) fn is_estimate_pending(sequence: &Sequence, rates: Option<&Rates>) -> bool {
    let is_used_counter = !sequence.retired && sequence.time.is_none() && sequence.high.is_some();
    is_used_counter && !rates.is_some_and(Rates::covers_interval)
}

/// The current headroom of the sequences that a scan has selected, and the totals of the others.
#[derive(Debug, Default)]
pub(crate) struct Overview {
    pub(crate) reported: BTreeMap<SequenceName, Headroom>,
    /// The number of other sequences.
    pub(crate) others: usize,
    /// The combined usage rate of the other sequences.
    pub(crate) others_ids_per_second: f64,
}

/// The result of one scan of all sequences that are not retired. It has no marks, because a cached
/// mark would look like a rollback after a restart, when the scan can precede the last log entries.
#[derive(Debug, Default)]
struct Scan {
    /// The sequences that are closest to exhaustion, the fullest, the busiest, and the time-based
    /// ones that lead the clock most.
    selected: BTreeSet<SequenceName>,
    /// The number of all sequences.
    count: usize,
    /// The combined usage rate of all sequences.
    ids_per_second: f64,
}

impl Scan {
    fn of(table: &Table, rates: Option<&Rates>, now_ms: u64) -> Self {
        let mut closest = Top::new(REPORTED_MAX);
        let mut fullest = Top::new(REPORTED_MAX);
        let mut busiest = Top::new(REPORTED_MAX);
        let mut furthest_ahead = Top::new(REPORTED_MAX);
        let mut count = 0;
        let mut ids_per_second = 0.0;
        let mut in_order = rates.map(Rates::in_order);
        for (name, sequence) in table.iter().filter(|(_, sequence)| !sequence.retired) {
            let rise = in_order.as_mut().and_then(|rate| rate(name, &sequence));
            let headroom = Headroom::with_rate(&sequence, rise, now_ms);
            let rate = headroom.ids_per_second.unwrap_or(0.0);
            count += 1;
            ids_per_second += rate;
            // Idle sequences at the critical level are among the fullest. They must not take these
            // places too, because a sequence with few days left would lose its alert.
            closest.add(headroom.outlook().urgency().capped_at(Level::Near), name);
            fullest.add(whole(headroom.used_ratio * 1e15), name);
            busiest.add(whole(rate * 1e3), name);
            if let Some(ahead_ms) = headroom.ahead_ms {
                furthest_ahead.add(ahead_ms, name);
            }
        }
        let names = [fullest, busiest, furthest_ahead]
            .into_iter()
            .flat_map(Top::names)
            .chain(closest.names());
        Self {
            selected: names.collect(),
            count,
            ids_per_second,
        }
    }

    /// Reads the selected sequences that are still active in `table`.
    fn overview(&self, table: &Table, rates: Option<&Rates>, now_ms: u64) -> Overview {
        let active = self.selected.iter().filter_map(|name| {
            let sequence = table.get(name).filter(|sequence| !sequence.retired)?;
            Some((name.clone(), Headroom::of(name, &sequence, rates, now_ms)))
        });
        let reported: BTreeMap<_, _> = active.collect();
        let reported_rates = reported
            .values()
            .filter_map(|headroom| headroom.ids_per_second);
        Overview {
            others: self.count - self.selected.len(),
            others_ids_per_second: (self.ids_per_second - reported_rates.sum::<f64>()).max(0.0),
            reported,
        }
    }
}

/// The names with the highest scores. Of equal scores, the earlier one stays.
pub(super) struct Top<S> {
    capacity: usize,
    lowest_first: BinaryHeap<Reverse<(S, SequenceName)>>,
}

impl<S: Ord> Top<S> {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            lowest_first: BinaryHeap::new(),
        }
    }

    pub(super) fn add(&mut self, score: S, name: &SequenceName) {
        let heap = &mut self.lowest_first;
        if heap.len() < self.capacity {
            heap.push(Reverse((score, name.clone())));
        } else if let Some(mut lowest) = heap.peek_mut()
            && lowest.0.0 < score
        {
            *lowest = Reverse((score, name.clone()));
        }
    }

    /// Returns the names in no particular order.
    pub(super) fn names(self) -> impl Iterator<Item = SequenceName> {
        self.lowest_first.into_iter().map(|Reverse((_, name))| name)
    }
}

/// A monitor that scans sequences for approaching exhaustion. Clones share the cached scan.
#[derive(Debug, Clone)]
pub(crate) struct HeadroomMonitor {
    consensus: Consensus,
    rate_tracker: RateTracker,
    last: Arc<Mutex<Option<CachedScan>>>,
}

#[derive(Debug, Clone)]
struct CachedScan {
    scan: Arc<Scan>,
    until: Instant,
}

impl HeadroomMonitor {
    /// Creates a monitor for this node's table.
    pub(crate) fn new(consensus: Consensus, rate_tracker: RateTracker) -> Self {
        Self {
            consensus,
            rate_tracker,
            last: Arc::default(),
        }
    }

    /// Returns the rates at which high-water marks rise.
    pub(crate) fn rates(&self) -> Option<Rates> {
        self.rate_tracker.rates()
    }

    /// Returns the current headroom of the sequences that the last scan selected.
    pub(crate) async fn overview(&self) -> Overview {
        let scan = self.scan().await;
        let table = self.consensus.tables().table();
        let now_ms = self.consensus.clock.estimate();
        scan.overview(&table, self.rates().as_ref(), now_ms)
    }

    /// Returns the cached scan if it is still valid, and otherwise scans all sequences.
    async fn scan(&self) -> Arc<Scan> {
        let requested = Instant::now();
        // Concurrent callers wait here, and share one scan.
        let mut last = self.last.lock().await;
        if let Some(last) = last.clone().filter(|last| requested < last.until) {
            return last.scan;
        }
        let table = self.consensus.tables().table();
        let rates = self.rates();
        let started = Instant::now();
        let now_ms = self.consensus.clock.estimate();
        let scan = host::blocking(move || Scan::of(&table, rates.as_ref(), now_ms)).await;
        // The scan fails only during shutdown.
        let scan = Arc::new(scan.unwrap_or_default());
        let cached = CachedScan {
            scan: Arc::clone(&scan),
            until: Instant::now() + started.elapsed() * SCAN_CACHE_FACTOR,
        };
        *last = Some(cached);
        scan
    }

    /// Warns of sequences that near exhaustion, have a usage spike or are ahead of cluster time.
    /// Runs until the node stops, but warns only while it is the leader.
    pub(crate) async fn run_warnings(self, events: Events) {
        let mut warned = BTreeMap::new();
        let mut spikes = Vec::new();
        let mut ahead = BTreeSet::new();
        loop {
            sleep(WARN_INTERVAL).await;
            if self.consensus.leadership().is_none() {
                continue;
            }
            let overview = self.overview().await;
            warned = warn_of_exhaustion(&overview, &warned, &events);
            spikes = self.warn_of_spikes(&spikes, &events);
            self.warn_of_leads(&overview, &mut ahead);
        }
    }

    /// Logs at most one line, because a wrong clock puts many sequences ahead together.
    fn warn_of_leads(&self, overview: &Overview, warned: &mut BTreeSet<SequenceName>) {
        // The table is read before the time, so a pause between the two cannot look like a lead.
        let table = self.consensus.tables().table();
        if let Some(now_ms) = self.consensus.clock.now()
            && let Some((ahead_ms, name)) = largest_new_lead(overview, &table, now_ms, warned)
        {
            tracing::warn!(
                sequence = %name,
                ahead_ms,
                "time-based sequence is ahead of cluster time, so its ids contain no valid time; \
                 check the clocks and the other time-based sequences"
            );
        }
    }

    fn warn_of_spikes(&self, warned: &[SequenceName], events: &Events) -> Vec<SequenceName> {
        let spikes = self.rate_tracker.spikes();
        for one in spikes.iter().filter(|one| !warned.contains(&one.sequence)) {
            tracing::warn!(
                sequence = %one.sequence,
                ids_per_second = whole(one.now),
                mean_of_a_day = one.mean,
                "sequence usage is more than 10 times its daily average; check for a client that \
                 leases more ids than it needs"
            );
            events.publish(Event::BurnRate {
                sequence: one.sequence.clone(),
                ids_per_second: whole(one.now),
            });
        }
        spikes.iter().map(|one| one.sequence.clone()).collect()
    }
}

/// Adds the reported sequences that are far ahead of `now_ms` to `warned`, and returns the largest
/// lead among the added ones. A sequence stays in `warned` until it follows the clock again.
fn largest_new_lead<'a>(
    overview: &'a Overview,
    table: &Table,
    now_ms: u64,
    warned: &mut BTreeSet<SequenceName>,
) -> Option<(u64, &'a SequenceName)> {
    // The overview's own leads may be relative to this node's clock.
    let lead = |name: &SequenceName| {
        let sequence = table.get(name).filter(|sequence| !sequence.retired)?;
        Some(sequence.time?.lead_ms(sequence.high, now_ms))
    };
    warned.retain(|name| lead(name).is_some_and(|lead_ms| lead_ms >= TimeLayout::AHEAD_MS));
    let added = overview.reported.keys().filter_map(|name| {
        let lead_ms = lead(name).filter(|lead_ms| *lead_ms >= CLOCK_WARNING_MS)?;
        warned.insert(name.clone()).then_some((lead_ms, name))
    });
    added.max()
}

/// Warns of each threshold newly reached since `warned`. Returns the threshold that each sequence
/// has now reached.
fn warn_of_exhaustion(
    overview: &Overview,
    warned: &BTreeMap<SequenceName, u8>,
    events: &Events,
) -> BTreeMap<SequenceName, u8> {
    let due = overview.reported.iter().filter_map(|(name, headroom)| {
        let at = headroom.warning()?;
        if warned.get(name).is_none_or(|warned_at| *warned_at < at) {
            tracing::warn!(
                sequence = %name,
                used_percent = at,
                remaining = %headroom.remaining,
                exhausted_in_seconds = headroom.exhausted_in_seconds,
                "sequence is nearly exhausted; see docs/operate/alerts.md#highwatersequencenearend"
            );
            events.publish(Event::NearExhaustion {
                sequence: name.clone(),
                used_percent: at,
                exhausted_in_seconds: headroom.exhausted_in_seconds,
            });
        }
        Some((name.clone(), at))
    });
    due.collect()
}

fn used_ratio(remaining: u128, all: u128) -> f64 {
    if all == 0 {
        1.0
    } else {
        float(all - remaining) / float(all)
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "53 bits of precision are enough for a displayed ratio or rate"
)]
pub(crate) fn float(number: u128) -> f64 {
    number as f64
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is not negative, and the cast saturates on overflow"
)]
fn whole(number: f64) -> u64 {
    number as u64
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, Settings};

    use super::*;

    /// A sequence of a hundred values, of which so many are used up.
    fn used(high: u64) -> Sequence {
        Sequence {
            settings: Settings::new(1, 1, 100, RangeCount::ONE).unwrap(),
            high: Some(high),
            last_grant_index: None,
            retired: false,
            time: None,
        }
    }

    #[test]
    fn time_based_sequence_is_near_exhaustion_by_its_end_date_unless_it_is_ahead() {
        const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
        let layout = TimeLayout::new(0, 12).unwrap();
        let id = |day| layout.floor(day * DAY_MS);
        for (mark_day, today, expected) in [
            (900, 900, (false, None)),
            (900, 980, (true, None)),
            (910, 900, (true, Some(90))),
        ] {
            let sequence = Sequence {
                settings: Settings::new(1, 1, id(1_000), RangeCount::ONE).unwrap(),
                time: Some(layout),
                ..used(id(mark_day))
            };
            let headroom = Headroom::with_rate(&sequence, None, today * DAY_MS);

            assert_eq!(
                (headroom.is_near_exhaustion(), headroom.warning()),
                expected
            );
        }
    }

    #[test]
    fn only_an_ongoing_rate_gives_a_time_left() {
        for (rate, high, seconds_left, level) in [
            (None, 20, None, Level::Normal),
            (Some(UsageRate::Initial(10.0)), 20, None, Level::Normal),
            (Some(UsageRate::Ongoing(0.0)), 20, None, Level::Normal),
            (Some(UsageRate::Ongoing(10.0)), 20, Some(8), Level::Critical),
            (Some(UsageRate::Initial(10.0)), 96, None, Level::Critical),
        ] {
            let headroom = Headroom::with_rate(&used(high), rate, 0);

            assert_eq!(headroom.ids_per_second, rate.map(UsageRate::per_second));
            assert_eq!(headroom.exhausted_in_seconds, seconds_left, "{rate:?}");
            assert_eq!(headroom.outlook().level(), level, "{rate:?}");
        }
    }

    #[test]
    fn large_lead_is_reported_once_until_the_clock_catches_up() {
        let layout = TimeLayout::new(0, 12).unwrap();
        let mut table = Table::default();
        table.restore("counter".parse().unwrap(), used(50));
        for (name, mark_ms) in [("far", 100_000), ("near", 90_000)] {
            let sequence = Sequence {
                settings: Settings::new(1, 1, 1 << 50, RangeCount::ONE).unwrap(),
                time: Some(layout),
                ..used(layout.floor(mark_ms))
            };
            table.restore(name.parse().unwrap(), sequence);
        }
        let overview = Scan::of(&table, None, 0).overview(&table, None, 0);
        let mut warned = BTreeSet::new();

        for (event, now_ms, expected) in [
            ("idle period", 900_000, None),
            ("burst and a small step", 96_000, None),
            ("large step", 10_000, Some("far")),
            ("still ahead", 20_000, None),
            ("one has caught up", 96_000, None),
            ("another large step", 10_000, Some("near")),
        ] {
            let lead = largest_new_lead(&overview, &table, now_ms, &mut warned);
            assert_eq!(lead.map(|(_, name)| name.as_str()), expected, "{event}");
        }
    }

    #[test]
    fn overview_reports_the_fullest_sequences_and_counts_the_rest() {
        let mut table = Table::default();
        for high in 1..=100 {
            table.restore(format!("s{high}").parse().unwrap(), used(high));
        }
        let retired = Sequence {
            retired: true,
            ..used(100)
        };
        table.restore("retired".parse().unwrap(), retired);

        let overview = Scan::of(&table, None, 0).overview(&table, None, 0);

        let reported = overview
            .reported
            .values()
            .filter_map(|headroom| headroom.high);
        let reported: BTreeSet<u64> = reported.collect();
        let fullest = 101 - u64::try_from(REPORTED_MAX).unwrap()..=100;
        assert!(fullest.into_iter().all(|high| reported.contains(&high)));
        assert!(overview.reported.len() <= 2 * REPORTED_MAX);
        assert_eq!(overview.reported.len() + overview.others, 100);
    }

    #[test]
    fn cached_scan_reports_current_marks_and_omits_a_sequence_retired_since() {
        let name = |name: &str| name.parse::<SequenceName>().unwrap();
        let mut table = Table::default();
        table.restore(name("granting"), used(29));
        table.restore(name("retired"), used(50));
        let scan = Scan::of(&table, None, 0);
        let mut later = Table::default();
        later.restore(name("granting"), used(30));
        let retired = Sequence {
            retired: true,
            ..used(50)
        };
        later.restore(name("retired"), retired);

        let reported = scan.overview(&later, None, 0).reported;

        let marks = reported.iter().map(|(name, one)| (name.as_str(), one.high));
        assert_eq!(marks.collect::<Vec<_>>(), [("granting", Some(30))]);
    }

    #[test]
    fn overview_reports_a_sequence_that_ends_soon_although_others_are_fuller() {
        let mut table = Table::default();
        for number in 0..2 * REPORTED_MAX {
            table.restore(format!("idle{number}").parse().unwrap(), used(99));
            let ahead = Sequence {
                settings: Settings::new(1, 1, 1 << 53, RangeCount::ONE).unwrap(),
                time: Some(TimeLayout::TSO),
                ..used(1 << 30)
            };
            table.restore(format!("ahead{number}").parse().unwrap(), ahead);
        }
        let in_20_days = TimeLayout::TSO.floor(20 * 86_400_000);
        let ending = Sequence {
            settings: Settings::new(1, 1, in_20_days, RangeCount::ONE).unwrap(),
            time: Some(TimeLayout::TSO),
            ..used(1)
        };
        let name: SequenceName = "soon".parse().unwrap();
        table.restore(name.clone(), ending);

        let overview = Scan::of(&table, None, 0).overview(&table, None, 0);

        assert!(overview.reported.contains_key(&name));
    }

    #[test]
    fn highest_reached_warning_threshold_is_remembered() {
        let name: SequenceName = "s".parse().unwrap();
        let overview = |high| Overview {
            reported: [(name.clone(), Headroom::of(&name, &used(high), None, 0))].into(),
            ..Overview::default()
        };

        let mut warned = warn_of_exhaustion(&overview(79), &BTreeMap::new(), &Events::default());
        assert_eq!(warned, BTreeMap::new());
        for (high, at) in [(80, 80), (89, 80), (90, 90), (95, 95), (100, 95)] {
            warned = warn_of_exhaustion(&overview(high), &warned, &Events::default());
            assert_eq!(warned, BTreeMap::from([(name.clone(), at)]), "{high}");
        }
    }
}
