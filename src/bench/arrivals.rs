//! Arrival schedules for open-loop load: the times at which requests are due.

use std::time::Duration;

use rand::Rng as _;
use serde::{Deserialize, Serialize};

/// The highest rate in requests per second. It is more than one process can send.
const RATE_MAX: u32 = 1_000_000;

/// A request rate of 1 to 1,000,000 per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Rate(u32);

impl Rate {
    pub(crate) fn new(per_second: u32) -> Option<Self> {
        (1..=RATE_MAX)
            .contains(&per_second)
            .then_some(Self(per_second))
    }

    fn gap(self) -> Duration {
        Duration::from_secs(1) / self.0
    }
}

/// The distribution of the intervals between requests: constant, or exponential as from many
/// independent clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ArrivalKind {
    Constant,
    Poisson,
}

/// An endless iterator of due times, as non-decreasing offsets from the start of the run.
#[derive(Debug)]
pub(crate) struct Arrivals {
    rate: Rate,
    kind: ArrivalKind,
    next: Duration,
}

impl Arrivals {
    pub(crate) fn new(rate: Rate, kind: ArrivalKind) -> Self {
        let next = Duration::ZERO;
        Self { rate, kind, next }
    }
}

impl Iterator for Arrivals {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let due = self.next;
        let gap = match self.kind {
            ArrivalKind::Constant => self.rate.gap(),
            ArrivalKind::Poisson => {
                let mut rng = rand::rng();
                // This is in (0, 1], so its logarithm is finite.
                let uniform = 1.0 - rng.random::<f64>();
                self.rate.gap().mul_f64(-uniform.ln())
            }
        };
        self.next += gap;
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_arrivals_are_evenly_spaced() {
        let arrivals = Arrivals::new(Rate::new(250).unwrap(), ArrivalKind::Constant);

        let due: Vec<u128> = arrivals.take(4).map(|due| due.as_millis()).collect();

        assert_eq!(due, [0, 4, 8, 12]);
    }

    #[test]
    fn poisson_arrivals_match_rate_with_exponential_gaps() {
        const COUNT: usize = 100_000;
        let arrivals = Arrivals::new(Rate::new(1_000).unwrap(), ArrivalKind::Poisson);

        let due: Vec<Duration> = arrivals.take(COUNT).collect();

        assert!(due.is_sorted());
        // The tolerance is 10 standard deviations.
        let seconds = due.last().unwrap().as_secs_f64();
        assert!((96.8..103.2).contains(&seconds), "{seconds}");
        // In an exponential distribution, a fraction of 1 - 1/e of the gaps is below the mean.
        let gaps = due.windows(2).map(|pair| pair[1] - pair[0]);
        let short = gaps.filter(|gap| *gap < Duration::from_millis(1)).count();
        assert!((61_500..64_900).contains(&short), "{short}");
    }

    #[test]
    fn rate_is_limited_to_1_through_1_million() {
        assert_eq!(Rate::new(0), None);
        assert!(Rate::new(1).is_some());
        assert!(Rate::new(RATE_MAX).is_some());
        assert_eq!(Rate::new(RATE_MAX + 1), None);
    }
}
