//! How fast sequences give values: their marks of some minutes ago, beside those of now. Advances and imports raise marks too, and
//! give nothing to anybody.
//!
//! Only names and marks are kept: with the map of sequences itself each place that changes meanwhile would be there
//! twice, and first be copied. A backup carries the difference, so that whoever restores it can tell how much was granted
//! afterwards.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use imbl::OrdMap;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::backup::MarkGrowth;
use super::state_machine::TableReader;
use crate::sequence::{Sequence, SequenceName, Table};
use crate::server::host;

/// How often the marks are looked at. Those of the look before the last are compared with, so rates are those of the last 5 to
/// 10 minutes: long enough to even out bursts, short enough to be of now.
pub(super) const INTERVAL: Duration = Duration::from_secs(5 * 60);

/// A sequence that rises this many times as fast as it did over the last day is leased from by something that is broken, or stolen.
const SPIKE_FACTOR: f64 = 10.0;
/// Below this many values between two looks it is not worth a word, however quiet the sequence was.
const SPIKE_VALUES_MIN: u64 = 100_000;
/// Over which time the mean is taken, and for how much of it a node must have looked: a start at night knows no day.
const MEAN_TIME: Duration = Duration::from_secs(24 * 60 * 60);
const MEAN_TIME_MIN: Duration = Duration::from_secs(6 * 60 * 60);
/// The most sequences that are told to burn.
const SPIKES_MAX: usize = 16;

/// Less is no time to measure in: one lease in a moment makes no rate.
const WINDOW_MIN: Duration = Duration::from_secs(1);

/// Remembers the marks of some minutes ago. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct RateTracker {
    tables: TableReader,
    samples: Arc<Mutex<Samples>>,
}

/// The two last looks, or fewer.
#[derive(Debug, Default)]
struct Samples {
    before: Option<Sample>,
    last: Option<Sample>,
}

#[derive(Debug, Clone)]
struct Sample {
    at: Instant,
    /// For how long marks are looked at.
    age: Duration,
    marks: Marks,
    spikes: Arc<[UsageSpike]>,
}

/// The marks of those sequences that have one, in the order of their names.
type Marks = Arc<Vec<(SequenceName, Mark)>>;

#[derive(Debug, Clone, Copy)]
struct Mark {
    /// How far it rose since the sequence began, without leaps.
    net_growth: u64,
    /// Values given a second, over the last day or as long as it is looked at.
    mean: f32,
}

/// How far advances and imports raised marks since the node began: those values were given to nobody. A clone shares structure.
#[derive(Debug, Clone, Default)]
pub(super) struct SkippedValues(OrdMap<SequenceName, u64>);

impl SkippedValues {
    /// The mark was there before such an entry.
    pub(super) fn add(&mut self, name: SequenceName, sequence: &Sequence, before: Option<u64>) {
        let distance = rise(sequence, before);
        if 0 < distance {
            let skipped = self.0.entry(name).or_default();
            *skipped = skipped.saturating_add(distance);
        }
    }

    /// How far the mark rose since the sequence began, but for these; `None` where it has none.
    fn net_growth(&self, name: &SequenceName, sequence: &Sequence) -> Option<u64> {
        sequence.high?;
        let skipped = self.0.get(name).copied().unwrap_or(0);
        Some(rise(sequence, None).saturating_sub(skipped))
    }
}

/// A sequence that rises much faster than it used to.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct UsageSpike {
    /// Which.
    pub(crate) sequence: SequenceName,
    /// Values that it gives a second.
    pub(crate) now: f64,
    /// Values that it gave a second over the last day.
    pub(crate) mean: f64,
}

impl RateTracker {
    /// Of the sequences in these tables.
    pub(crate) fn new(tables: TableReader) -> Self {
        Self {
            tables,
            samples: Arc::default(),
        }
    }

    /// Looks at the marks for ever, once they are those that were left: a node that starts applies its log anew.
    pub(crate) async fn run(self, mut recovered: watch::Receiver<bool>) {
        // Closed: the node ends.
        if recovered.wait_for(|recovered| *recovered).await.is_err() {
            return;
        }
        loop {
            // One that comes between the two is missed here, and not taken for a rise later.
            let (at, skipped, table) = (
                Instant::now(),
                self.tables.skipped_values(),
                self.tables.table(),
            );
            let last = self.lock().last.clone();
            // Elsewhere: a large table takes its time. Where there is no thread now, the next look tells of both intervals.
            let sampling = host::in_background("pace", move || sample(at, &table, &skipped, last));
            if let Ok(sample) = sampling.await {
                self.lock().push(sample);
            }
            sleep(INTERVAL).await;
        }
    }

    /// By how much the sequences of a table rose; nothing is known of it in the first second of a node.
    pub(crate) fn growth(&self, table: &Table) -> MarkGrowth {
        let Some(rates) = self.rates() else {
            return MarkGrowth::default();
        };
        let mut then = rates.baseline.marks_in_order();
        let net_growth = |(name, sequence): (&SequenceName, Sequence)| {
            let rise = rates.rise(name, &sequence, then(name));
            (0 < rise).then(|| (name.clone(), rise))
        };
        MarkGrowth {
            window_ms: u64::try_from(rates.window.as_millis()).unwrap_or(u64::MAX),
            by_name: table.iter().filter_map(net_growth).collect(),
        }
    }

    /// By how much marks rise a second; nothing is known of it in the first second of a node. Asked for after the table that it is
    /// about, so that each leap which is in there is known.
    pub(crate) fn rates(&self) -> Option<Rates> {
        let then = self.lock().oldest()?;
        let window = then.at.elapsed();
        (WINDOW_MIN <= window).then(|| Rates {
            baseline: then,
            skipped: self.tables.skipped_values(),
            window,
        })
    }

    /// Which sequences rise much faster than they used to.
    pub(crate) fn spikes(&self) -> Arc<[UsageSpike]> {
        let last = self.lock().last.clone();
        last.map_or_else(Arc::default, |last| last.spikes)
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        // Nothing panics while it is changed.
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Samples {
    fn push(&mut self, sample: Sample) {
        self.before = self.last.replace(sample);
    }

    fn oldest(&self) -> Option<Sample> {
        self.before.as_ref().or(self.last.as_ref()).cloned()
    }
}

impl Sample {
    fn mark(&self, name: &SequenceName) -> Option<Mark> {
        let place = self.marks.binary_search_by(|(then, _)| then.cmp(name));
        self.marks.get(place.ok()?).map(|(_, mark)| *mark)
    }

    /// The same for names that rise from call to call, without a search.
    fn marks_in_order(&self) -> impl FnMut(&SequenceName) -> Option<Mark> {
        let mut rest = self.marks.iter().peekable();
        move |name| {
            while rest.next_if(|(then, _)| then < name).is_some() {}
            rest.next_if(|(then, _)| then == name)
                .map(|(_, mark)| *mark)
        }
    }
}

/// By how much marks rise, over the last minutes.
#[derive(Debug)]
pub(crate) struct Rates {
    baseline: Sample,
    skipped: SkippedValues,
    window: Duration,
}

impl Rates {
    /// By how much the mark of this sequence rises a second.
    pub(crate) fn rate(&self, name: &SequenceName, sequence: &Sequence) -> f64 {
        self.per_second(self.rise(name, sequence, self.baseline.mark(name)))
    }

    /// The same for who goes through a table, in the order of its names.
    pub(crate) fn in_order(&self) -> impl FnMut(&SequenceName, &Sequence) -> f64 {
        let mut then = self.baseline.marks_in_order();
        move |name, sequence| self.per_second(self.rise(name, sequence, then(name)))
    }

    fn rise(&self, name: &SequenceName, sequence: &Sequence, then: Option<Mark>) -> u64 {
        let now = self.skipped.net_growth(name, sequence).unwrap_or(0);
        now.saturating_sub(then.map_or(0, |then| then.net_growth))
    }

    fn per_second(&self, rise: u64) -> f64 {
        float(rise) / self.window.as_secs_f64()
    }
}

/// The marks by now, beside those of the last look.
fn sample(at: Instant, table: &Table, skipped: &SkippedValues, last: Option<Sample>) -> Sample {
    let elapsed = last.as_ref().map_or(Duration::ZERO, |last| at - last.at);
    let age = last
        .as_ref()
        .map_or(Duration::ZERO, |last| last.age + elapsed);
    // A plain mean until it is a day's; then the older a rate is, the less it counts.
    let weight = elapsed.as_secs_f64() / age.clamp(Duration::from_secs(1), MEAN_TIME).as_secs_f64();
    let mut before = last.as_ref().map(Sample::marks_in_order);
    let mut spikes = Vec::new();
    let marked = table.iter().filter_map(|(name, sequence)| {
        let net_growth = skipped.net_growth(name, &sequence)?;
        let Some(then) = before.as_mut().and_then(|mark| mark(name)) else {
            return Some((
                name.clone(),
                Mark {
                    net_growth,
                    mean: 0.0,
                },
            ));
        };
        let granted = net_growth.saturating_sub(then.net_growth) / sequence.settings.increment();
        let (now, mean) = (float(granted) / elapsed.as_secs_f64(), f64::from(then.mean));
        if MEAN_TIME_MIN <= age
            && SPIKE_VALUES_MIN <= granted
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
            reason = "a mean for a comparison by ten"
        )]
        let mean = (mean + (now - mean) * weight) as f32;
        Some((name.clone(), Mark { net_growth, mean }))
    });
    // Tens of megabytes, which are not to be copied as they grow.
    let mut marks = Vec::with_capacity(table.len());
    marks.extend(marked);
    Sample {
        at,
        age,
        marks: Arc::new(marks),
        spikes: spikes.into(),
    }
}

#[expect(clippy::cast_precision_loss, reason = "a rate: 53 bits are plenty")]
fn float(number: u64) -> f64 {
    number as f64
}

/// From where the mark was, or from below the first value.
fn rise(sequence: &Sequence, before: Option<u64>) -> u64 {
    let Some(high) = sequence.high else {
        return 0;
    };
    let below_first = sequence.settings.start().saturating_sub(1);
    high.saturating_sub(before.unwrap_or(below_first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sequence::Settings;

    fn table(high: u64) -> Table {
        let mut table = Table::default();
        let sequence = Sequence {
            settings: Settings::default(),
            high: Some(high),
            last_grant_index: None,
            retired: false,
        };
        table.restore("s".parse().unwrap(), sequence);
        table
    }

    #[test]
    fn rate_above_ten_times_daily_mean_is_a_spike() {
        let (mut last, mut high) = (None, 0);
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
        assert_eq!(rise(200_000), [], "no day is known yet");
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
        let (start, skipped) = (Instant::now(), SkippedValues::default());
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
