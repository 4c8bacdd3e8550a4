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
    /// Returns the subjects of the throughput table in order. Flickr's ticket table appears once,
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

    /// Returns the ids per second of each sample of this caller and source.
    pub(crate) fn id_rates(&self, caller: Caller, source: IdSource) -> impl Iterator<Item = f64> {
        self.samples.iter().filter_map(move |sample| match sample {
            Sample::IdRate(rate) if rate.caller == caller && rate.source == source => {
                Some(rate.ids_per_second)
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

/// Rounds a measured figure to 2 significant digits. Rounds of one load typically differ in the
/// second digit, so a third would be noise.
pub(super) fn significant(value: f64) -> f64 {
    // Round a tie up, as a reader would. Formatting alone rounds 1.25 to 1.2.
    let nudged = value * (1.0 + 1e-12);
    format!("{nudged:.1e}").parse().unwrap_or(value)
}

/// Formats the quotient of two figures as they are printed, so that a reader gets the same result.
pub(super) fn quotient(dividend: f64, divisor: f64) -> String {
    number(significant(dividend) / significant(divisor))
}

/// Formats the [`quotient`] of two medians, or returns `None` unless both were measured.
pub(super) fn ratio(dividend: Option<Spread>, divisor: Option<Spread>) -> Option<String> {
    Some(quotient(dividend?.median, divisor?.median))
}

/// Formats a measured figure with its [`significant`] digits: `12,000`, `12`, `1.0`, `0.012`.
pub(crate) fn number(value: f64) -> String {
    let value = significant(value);
    let mut text = value.to_string();
    // A second digit of 0 is significant too.
    if text.trim_start_matches(['-', '0', '.']).len() == 1 {
        text.push_str(if text.contains('.') { "0" } else { ".0" });
    }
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

        assert_eq!(spread.written(number), "3.0 (1.0..5.0)");
        assert_eq!(Spread::of([]), None);
        assert_eq!(Spread::of([2.0, 2.0]).unwrap().written(number), "2.0");
    }

    #[test]
    fn median_of_even_count_is_between_the_middle_values() {
        let spread = Spread::of([9.0, 1.0, 4.0, 2.0]).unwrap();

        assert_eq!(spread.written(number), "3.0 (1.0..9.0)");
    }

    #[test]
    fn number_has_two_significant_digits() {
        for (value, written) in [
            (1_234_567.8, "1,200,000"),
            (999.6, "1,000"),
            (9.96, "10"),
            (1.25, "1.3"),
            (0.999, "1.0"),
            (0.101, "0.10"),
            (0.0123, "0.012"),
            (0.0, "0"),
        ] {
            assert_eq!(number(value), written);
        }
    }
}
