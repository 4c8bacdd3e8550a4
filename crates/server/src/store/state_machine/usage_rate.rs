//! Measures how fast each sequence is used, by comparing its high-water mark with a sample from a
//! few minutes earlier. A sequence that was created since that sample is measured over its own age.
//!
//! Advances and imports also raise marks, but they grant nothing and are excluded. A backup
//! includes the measured growth, so that the operator who restores it can estimate how many values
//! were granted afterwards.
//!
//! A sample holds only marks, and shares the names with the table.
//! Keeping a clone of the table instead would force the state
//! machine to copy every part that it changes, and both copies would stay in memory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select;
use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, sleep};

use super::TableReader;
use super::creation_times::CreationTimes;
use crate::host;
use crate::table::{NameMap, NameRange, Sequence, Table};

/// The sampling interval. Rates are measured against the second-newest sample, so they cover the
/// last 5 to 10 minutes: long enough to smooth bursts and short enough to be current.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The ratio of the current rate to the daily mean above which usage is a spike. A spike suggests a
/// broken or compromised client.
const SPIKE_FACTOR: f64 = 10.0;
/// The minimum number of values between two samples for a spike, however quiet the sequence was
/// before.
const SPIKE_VALUES_MIN: u64 = 100_000;
/// The period of the mean rate. Spikes are reported only after `MEAN_TIME_MIN` of sampling, because
/// a node started at night has not yet seen daytime load.
const MEAN_TIME: Duration = Duration::from_secs(24 * 60 * 60);
const MEAN_TIME_MIN: Duration = Duration::from_secs(6 * 60 * 60);
/// The maximum number of spikes reported per sample.
/// Test: `reported_spikes_are_limited`.
const SPIKES_MAX: usize = 16;

/// The shortest measurement window. One lease in a very short time does not give a meaningful rate.
const WINDOW_MIN: Duration = Duration::from_secs(1);

/// The growth of the high-water marks during an interval before the backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MarkGrowth {
    /// The length of the interval, or 0 if the growth is unknown.
    pub window_ms: u64,
    /// The growth of each sequence. Sequences that did not grow are omitted.
    pub by_name: BTreeMap<SequenceName, u64>,
}

/// A tracker that samples high-water marks to compute usage rates. Clones share the samples.
#[derive(Debug, Clone)]
pub(crate) struct RateTracker {
    tables: TableReader,
    samples: Arc<Mutex<Samples>>,
}

/// Up to two of the latest samples.
#[derive(Debug, Default)]
struct Samples {
    /// The number of snapshots that were installed before these samples.
    installs: u64,
    before: Option<Sample>,
    last: Option<Sample>,
}

#[derive(Debug, Clone)]
struct Sample {
    at: Instant,
    /// The time since the first sample.
    age: Duration,
    marks: NameMap<Option<Mark>>,
    spikes: Arc<[UsageSpike]>,
}

/// A sampled mark. It is packed, because there are 2 per sequence.
#[derive(Debug, Clone, Copy)]
#[repr(C, packed)]
struct Mark {
    /// The mark's growth since the sequence's start value, excluding skipped values.
    net_growth: u64,
    /// The mean values granted per second over the last day, or since sampling began if that is
    /// shorter.
    mean: f32,
}

/// The state of one sequence in a sample.
#[derive(Debug, Clone, Copy)]
enum Sampled {
    /// The sequence did not exist yet.
    Absent,
    /// The sequence had no mark, or was time-based.
    Unmarked,
    Marked(Mark),
}

impl Sampled {
    fn of(entry: Option<&Option<Mark>>) -> Self {
        entry.map_or(Self::Absent, |mark| {
            mark.map_or(Self::Unmarked, Self::Marked)
        })
    }

    fn mark(self) -> Option<Mark> {
        match self {
            Self::Marked(mark) => Some(mark),
            Self::Absent | Self::Unmarked => None,
        }
    }
}

/// The growth of a sequence's mark per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum UsageRate {
    /// A rate that includes the first grant, or covers only the node's first minutes. A worker
    /// leases a whole range for one id, so this rate does not predict the demand.
    Initial(f64),
    /// A rate over a whole interval, since a sample that already had a mark of the sequence.
    Ongoing(f64),
}

impl UsageRate {
    pub(crate) fn per_second(self) -> f64 {
        match self {
            Self::Initial(rate) | Self::Ongoing(rate) => rate,
        }
    }
}

/// The distance by which advances and imports have raised each mark since the node started. These
/// values were never granted. Clones share structure.
#[derive(Debug, Clone, Default)]
pub(crate) struct SkippedValues(NameMap<u64>);

impl SkippedValues {
    /// Records an entry that raised the mark from `before` without granting values.
    pub(super) fn add(&mut self, name: SequenceName, sequence: &Sequence, before: Option<u64>) {
        let distance = rise(sequence, before);
        if distance > 0 {
            match self.0.get_mut(&name) {
                Some(skipped) => *skipped = skipped.saturating_add(distance),
                None => self.0.push(name, distance),
            }
        }
    }

    /// Removes the names at the beginning of the range that `table` has purged.
    pub(super) fn forget_purged(&mut self, names: &NameRange, table: &Table) {
        let rest = self.0.iter_from(Bound::Included(&names.from));
        let rest = rest.map(|(name, _)| name.clone());
        let purged: Vec<_> = rest.take_while(|name| table.is_purged(name)).collect();
        for name in purged {
            self.0.remove(&name);
        }
    }

    /// Returns the mark's growth since the start value, excluding skipped values. Returns `None` if
    /// the sequence has no mark, or is time-based: its mark then follows the clock instead of usage.
    fn net_growth(&self, name: &SequenceName, sequence: &Sequence) -> Option<u64> {
        if sequence.high.is_none() || sequence.time.is_some() {
            return None;
        }
        let skipped = self.0.get(name).copied().unwrap_or(0);
        Some(rise(sequence, None).saturating_sub(skipped))
    }
}

/// A sequence that is being used much faster than usual.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct UsageSpike {
    pub(crate) sequence: SequenceName,
    /// The current rate, in values per second.
    pub(crate) now: f64,
    /// The mean rate over the last day, in values per second.
    pub(crate) mean: f64,
}

impl RateTracker {
    /// Creates a tracker for the sequences in `tables`.
    pub(crate) fn new(tables: TableReader) -> Self {
        Self {
            tables,
            samples: Arc::default(),
        }
    }

    /// Samples the marks forever.
    ///
    /// A node that catches up would count old grants as recent usage, and a snapshot does not show
    /// which values were skipped. Sampling therefore waits for `catch_up`, and starts over after each
    /// installed snapshot.
    pub(crate) async fn run<F: Future<Output = ()>>(self, catch_up: impl Fn() -> F) {
        let mut installs = self.tables.installs.subscribe();
        loop {
            *self.samples.lock().ignore_poison() = Samples {
                installs: *installs.borrow_and_update(),
                ..Samples::default()
            };
            let sampling = pin!(catch_up().then(|()| self.sample_forever()));
            select(pin!(installs.changed()), sampling).await;
        }
    }

    async fn sample_forever(&self) {
        loop {
            // Read the skipped values before the table. An advance between the two reads is missed
            // in this sample, but is not counted as usage later.
            let at = Instant::now();
            let skipped = self.tables.skipped_values();
            let table = self.tables.table();
            let last = self.samples.lock().ignore_poison().last.clone();
            // Sample in the background, because a large table is slow to scan.
            let sampling = host::in_background("pace", move || sample(at, &table, &skipped, last));
            if let Ok(sample) = sampling.await {
                let oldest_at = self.samples.lock().ignore_poison().push(sample);
                let times = &self.tables.creation_times;
                times.lock().ignore_poison().forget_before(oldest_at);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Returns the recent growth of each sequence in `table`. The result is empty during the first
    /// second of sampling.
    pub(crate) fn growth(&self, table: &Table) -> MarkGrowth {
        let Some(rates) = self.rates() else {
            return MarkGrowth::default();
        };
        let mut then = rates.baseline.marks_in_order();
        let net_growth = |(name, sequence): (&SequenceName, Sequence)| {
            let rise = rates.rise(name, &sequence, then(name));
            (rise > 0).then(|| (name.clone(), rise))
        };
        MarkGrowth {
            window_ms: u64::try_from(rates.window.as_millis()).unwrap_or(u64::MAX),
            by_name: table.iter().filter_map(net_growth).collect(),
        }
    }

    /// Returns the current rates, or `None` during the first second of sampling.
    ///
    /// Call this after reading the table that the rates will be applied to, so that they account
    /// for every advance in that table.
    pub(crate) fn rates(&self) -> Option<Rates> {
        let installs = *self.tables.installs.borrow();
        let then = self.samples.lock().ignore_poison().oldest(installs)?;
        let window = then.at.elapsed();
        (window >= WINDOW_MIN).then(|| Rates {
            baseline: then,
            skipped: self.tables.skipped_values(),
            created: self.tables.creation_times.lock().ignore_poison().clone(),
            window,
        })
    }

    /// Returns the usage spikes found by the latest sample.
    pub(crate) fn spikes(&self) -> Arc<[UsageSpike]> {
        let last = self.samples.lock().ignore_poison().last.clone();
        last.map_or_else(Arc::default, |last| last.spikes)
    }
}

impl Samples {
    /// Adds a sample, and returns the time of the oldest sample that remains.
    fn push(&mut self, sample: Sample) -> Instant {
        let oldest_at = self.last.as_ref().unwrap_or(&sample).at;
        self.before = self.last.replace(sample);
        oldest_at
    }

    /// Returns the oldest sample, unless a snapshot has replaced the table since.
    fn oldest(&self, installs: u64) -> Option<Sample> {
        if self.installs != installs {
            return None;
        }
        self.before.as_ref().or(self.last.as_ref()).cloned()
    }
}

impl Sample {
    fn get(&self, name: &SequenceName) -> Sampled {
        Sampled::of(self.marks.get(name))
    }

    /// Returns a lookup function that scans forward instead of searching. The caller must pass
    /// names in ascending order.
    fn marks_in_order(&self) -> impl FnMut(&SequenceName) -> Sampled {
        let mut rest = self.marks.iter_from(Bound::Unbounded).peekable();
        move |name| {
            while rest.next_if(|(then, _)| *then < name).is_some() {}
            let entry = rest.next_if(|(then, _)| *then == name);
            Sampled::of(entry.map(|(_, mark)| mark))
        }
    }
}

/// The growth rates of the high-water marks over the last few minutes.
#[derive(Debug)]
pub(crate) struct Rates {
    baseline: Sample,
    skipped: SkippedValues,
    created: CreationTimes,
    window: Duration,
}

impl Rates {
    /// Returns whether the node has measured for long enough to have [`UsageRate::Ongoing`] rates.
    pub(crate) fn covers_interval(&self) -> bool {
        self.window >= INTERVAL
    }

    /// Returns the rate of one sequence, or `None` if it is new and its age is unknown.
    pub(crate) fn rate(&self, name: &SequenceName, sequence: &Sequence) -> Option<UsageRate> {
        self.rate_since(name, sequence, self.baseline.get(name))
    }

    /// Returns a faster rate lookup for a caller that iterates over a table in name order.
    pub(crate) fn in_order(&self) -> impl FnMut(&SequenceName, &Sequence) -> Option<UsageRate> {
        let mut then = self.baseline.marks_in_order();
        move |name, sequence| self.rate_since(name, sequence, then(name))
    }

    fn rise(&self, name: &SequenceName, sequence: &Sequence, then: Sampled) -> u64 {
        let now = self.skipped.net_growth(name, sequence).unwrap_or(0);
        now.saturating_sub(then.mark().map_or(0, |then| then.net_growth))
    }

    fn rate_since(
        &self,
        name: &SequenceName,
        sequence: &Sequence,
        then: Sampled,
    ) -> Option<UsageRate> {
        let rise = self.rise(name, sequence, then);
        let over = |window: Duration| float(rise) / window.as_secs_f64();
        Some(match then {
            Sampled::Marked(_) if self.covers_interval() => UsageRate::Ongoing(over(self.window)),
            Sampled::Marked(_) | Sampled::Unmarked => UsageRate::Initial(over(self.window)),
            // After a large import, most sequences are new and idle. Their age does not matter.
            Sampled::Absent if rise == 0 => UsageRate::Initial(0.0),
            Sampled::Absent => UsageRate::Initial(over(self.window_since_creation(name)?)),
        })
    }

    /// Returns the part of the window in which the sequence has existed, but at least `WINDOW_MIN`.
    fn window_since_creation(&self, name: &SequenceName) -> Option<Duration> {
        let created = self.created.get(name)?;
        let absent = created.saturating_duration_since(self.baseline.at);
        Some(self.window.saturating_sub(absent).max(WINDOW_MIN))
    }
}

/// Samples the current marks, and compares them with the previous sample to update means and detect
/// spikes.
fn sample(at: Instant, table: &Table, skipped: &SkippedValues, last: Option<Sample>) -> Sample {
    let elapsed = last.as_ref().map_or(Duration::ZERO, |last| at - last.at);
    let age = last
        .as_ref()
        .map_or(Duration::ZERO, |last| last.age + elapsed);
    // Use an arithmetic mean for the first day, then an exponentially weighted one.
    let weight = elapsed.as_secs_f64() / age.clamp(Duration::from_secs(1), MEAN_TIME).as_secs_f64();
    let mut before = last.as_ref().map(Sample::marks_in_order);
    let mut spikes = Vec::new();
    let marks = table.map(|name, sequence| {
        let net_growth = skipped.net_growth(name, &sequence)?;
        let Some(then) = before.as_mut().and_then(|sampled| sampled(name).mark()) else {
            return Some(Mark {
                net_growth,
                mean: 0.0,
            });
        };
        let granted = net_growth.saturating_sub(then.net_growth) / sequence.settings.increment();
        let now = float(granted) / elapsed.as_secs_f64();
        let mean = f64::from(then.mean);
        if age >= MEAN_TIME_MIN
            && granted >= SPIKE_VALUES_MIN
            && mean * SPIKE_FACTOR < now
            && spikes.len() < SPIKES_MAX
        {
            let sequence = name.clone();
            spikes.push(UsageSpike {
                sequence,
                now,
                mean,
            });
        }
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the mean is only compared by order of magnitude"
        )]
        let mean = (mean + (now - mean) * weight) as f32;
        Some(Mark { net_growth, mean })
    });
    Sample {
        at,
        age,
        marks,
        spikes: spikes.into(),
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "53 bits are precise enough for a rate"
)]
fn float(number: u64) -> f64 {
    number as f64
}

/// Returns the mark's growth since `before`, or since just below the start value if `before` is
/// `None`.
fn rise(sequence: &Sequence, before: Option<u64>) -> u64 {
    let Some(high) = sequence.high else {
        return 0;
    };
    let below_first = sequence.settings.start().saturating_sub(1);
    high.saturating_sub(before.unwrap_or(below_first))
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::Settings;

    use super::*;

    fn table(high: u64) -> Table {
        let mut table = Table::default();
        let sequence = Sequence {
            settings: Settings::default(),
            high: Some(high),
            last_grant_index: None,
            retired: false,
            time: None,
        };
        table.restore("s".parse().unwrap(), sequence);
        table
    }

    #[test]
    fn rate_above_ten_times_daily_mean_is_a_spike() {
        let mut last = None;
        let mut high = 0;
        let start = Instant::now();
        let mut samples = 0;
        let mut rise = |by| {
            high += by;
            samples += 1;
            let new = sample(
                start + INTERVAL * samples,
                &table(high),
                &SkippedValues::default(),
                last.take(),
            );
            last = Some(new.clone());
            new.spikes.to_vec()
        };

        for _ in 0..12 {
            assert_eq!(rise(10_000), []);
        }
        assert_eq!(rise(200_000), [], "no daily rate has been measured yet");
        for _ in 0..85 {
            assert_eq!(rise(10_000), []);
        }
        assert_eq!(rise(90_000), []);
        let spikes = rise(200_000);

        let [
            UsageSpike {
                sequence,
                now,
                mean,
            },
        ] = &spikes[..]
        else {
            panic!("{spikes:?}");
        };
        assert_eq!(sequence.as_str(), "s");
        assert!((666.0..667.0).contains(now), "{now}");
        assert!((33.0..50.0).contains(mean), "{mean}");
        assert_eq!(rise(10_000), []);
    }

    #[test]
    fn reported_spikes_are_limited() {
        let names = (0..2 * SPIKES_MAX).map(|number| format!("s{number}"));
        let names: Vec<SequenceName> = names.map(|name| name.parse().unwrap()).collect();
        let all = |high| {
            let mut all = table(0);
            let one = table(high);
            let (_, one) = one.iter().next().unwrap();
            for name in &names {
                all.restore(name.clone(), one.clone());
            }
            all
        };
        let start = Instant::now();
        let skipped = SkippedValues::default();
        let quiet = sample(start, &all(1), &skipped, None);
        let quiet = sample(start + MEAN_TIME, &all(2), &skipped, Some(quiet));

        let loud = sample(
            start + MEAN_TIME * 2,
            &all(1_000_000),
            &skipped,
            Some(quiet),
        );
        let spikes = loud.spikes;

        assert_eq!(spikes.len(), SPIKES_MAX);
    }
}
