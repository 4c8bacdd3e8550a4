//! Aggregates samples into medians with their minimum and maximum, and formats numbers.

use super::data::{
    Caller, Failover, IdSource, Limit, LimitKind, Load, Memory, Results, Sample, Subject, WORKERS,
    Work,
};

/// The median, minimum and maximum of a set of values.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// Summarizes `values`, or returns `None` if there are none.
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        // With an odd number of values, these are the same value.
        let lower_middle = values.get(values.len().checked_sub(1)? / 2)?;
        let upper_middle = values.get(values.len() / 2)?;
        Some(Self {
            median: lower_middle.midpoint(*upper_middle),
            min: *values.first()?,
            max: *values.last()?,
        })
    }

    /// Formats as `median (min..max)`, using `write` for each number.
    pub(crate) fn written(self, write: impl Fn(f64) -> String) -> String {
        let median = write(self.median);
        let min = write(self.min);
        let max = write(self.max);
        if min == max {
            median
        } else {
            format!("{median} ({min}..{max})")
        }
    }
}

impl Results {
    /// Returns the subjects of the `load` part in table order. Flickr's ticket table appears once,
    /// with the storage engine that served `WORKERS` workers faster.
    pub(crate) fn published_subjects(&self) -> [Subject; Subject::ALL.len()] {
        let median_rate = |subject| {
            let spread = self.spread(Work::plain(subject, WORKERS), rate);
            spread.map_or(0.0, |spread| spread.median)
        };
        let myisam = Subject::MariadbReplaceMyisam;
        Subject::ALL.map(|subject| match subject {
            Subject::MariadbReplace if median_rate(subject) < median_rate(myisam) => myisam,
            _ => subject,
        })
    }

    /// Returns the samples of `work` in round order.
    pub(crate) fn loads(&self, work: Work) -> impl Iterator<Item = &Load> {
        self.all_loads().filter(move |load| load.work == work)
    }

    pub(crate) fn all_loads(&self) -> impl Iterator<Item = &Load> {
        self.samples.iter().filter_map(|sample| match sample {
            Sample::Load(load) => Some(load),
            _ => None,
        })
    }

    pub(crate) fn limits(&self, kind: LimitKind) -> impl Iterator<Item = &Limit> {
        self.samples.iter().filter_map(move |sample| match sample {
            Sample::Limit(limit) if limit.limit == kind => Some(limit),
            _ => None,
        })
    }

    /// Returns the round and the ids per second of each sample of this caller and source.
    pub(crate) fn id_rates(
        &self,
        caller: Caller,
        source: IdSource,
    ) -> impl Iterator<Item = (u32, f64)> {
        self.samples.iter().filter_map(move |sample| match sample {
            Sample::IdRate(rate) if rate.caller == caller && rate.source == source => {
                Some((rate.round, rate.ids_per_second))
            }
            _ => None,
        })
    }

    pub(crate) fn failovers(&self) -> impl Iterator<Item = &Failover> {
        self.samples.iter().filter_map(|sample| match sample {
            Sample::Failover(failover) => Some(failover),
            _ => None,
        })
    }

    pub(crate) fn memories(&self) -> impl Iterator<Item = &Memory> {
        self.samples.iter().filter_map(|sample| match sample {
            Sample::Memory(memory) => Some(memory),
            _ => None,
        })
    }

    /// Summarizes one figure of `work` over all rounds.
    pub(crate) fn spread(&self, work: Work, figure: impl Fn(&Load) -> f64) -> Option<Spread> {
        Spread::of(self.loads(work).map(figure))
    }

    /// Summarizes the ratio of a figure between two loads. The ratio is taken per round, because a
    /// slow round affects both loads.
    pub(crate) fn ratio(
        &self,
        work: Work,
        other: Work,
        figure: impl Fn(&Load) -> f64,
    ) -> Option<Spread> {
        let pair = |load: &Load| {
            let other = self.loads(other).find(|other| other.round == load.round)?;
            Some(figure(load) / figure(other))
        };
        Spread::of(self.loads(work).filter_map(pair))
    }
}

pub(crate) fn rate(load: &Load) -> f64 {
    load.grants_per_second
}

pub(crate) fn p50_ms(load: &Load) -> f64 {
    load.p50_us / 1000.0
}

pub(crate) fn p99_ms(load: &Load) -> f64 {
    load.p99_us / 1000.0
}

/// Formats a number for display: `12,345`, `123`, `12.3`, `1.23`, `0.012`.
pub(crate) fn number(value: f64) -> String {
    let digits = match value.abs() {
        large if large >= 100.0 => 0,
        large if large >= 10.0 => 1,
        middle if middle >= 0.1 => 2,
        0.0 => 0,
        _ => 3,
    };
    let text = format!("{value:.digits$}");
    let (whole, rest) = text.split_once('.').unwrap_or((&text, ""));
    let point = if rest.is_empty() { "" } else { "." };
    format!("{}{point}{rest}", grouped(whole))
}

/// Formats a count with thousands separators: `12,345`.
pub(crate) fn count(count: u64) -> String {
    grouped(&count.to_string())
}

fn grouped(digits: &str) -> String {
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::report::data::About;

    fn load_sample(subject: Subject, grants_per_second: f64) -> Sample {
        Sample::Load(Load {
            round: 1,
            work: Work::plain(subject, WORKERS),
            grants: 0,
            grants_per_second,
            p50_us: 0.0,
            p99_us: 0.0,
            server_cpu_us: 0.0,
            client_cpu_us: 0.0,
            syncs: None,
            written_bytes: None,
            memory_mib: 0.0,
            others_busy: 0.0,
            faults: BTreeMap::new(),
        })
    }

    #[test]
    fn only_the_faster_engine_of_the_ticket_table_is_published() {
        let innodb = Subject::MariadbReplace;
        let myisam = Subject::MariadbReplaceMyisam;
        for (faster, slower) in [(innodb, myisam), (myisam, innodb)] {
            let results = Results {
                about: About::default(),
                seconds: 0,
                verified: 0,
                failures: Vec::new(),
                samples: vec![load_sample(slower, 16.0), load_sample(faster, 9_000.0)],
            };

            let published = results.published_subjects();

            assert!(published.contains(&faster), "{published:?}");
            assert!(!published.contains(&slower), "{published:?}");
        }
    }

    #[test]
    fn spread_formats_median_min_and_max() {
        let spread = Spread::of([3.0, 1.0, 2.0, 5.0, 4.0]).unwrap();

        assert_eq!(spread.written(number), "3.00 (1.00..5.00)");
        assert_eq!(Spread::of([]), None);
        assert_eq!(Spread::of([2.0, 2.0]).unwrap().written(number), "2.00");
    }

    #[test]
    fn median_of_even_count_is_between_the_middle_values() {
        let spread = Spread::of([9.0, 1.0, 4.0, 2.0]).unwrap();

        assert_eq!(spread.written(number), "3.00 (1.00..9.00)");
    }

    #[test]
    fn number_keeps_significant_digits() {
        let written = [1_234_567.8, 999.6, 99.94, 12.34, 1.234, 0.1234, 0.0123, 0.0].map(number);

        assert_eq!(
            written,
            [
                "1,234,568",
                "1,000",
                "99.9",
                "12.3",
                "1.23",
                "0.12",
                "0.012",
                "0"
            ]
        );
    }
}
