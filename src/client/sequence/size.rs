//! How many values to lease at a time: as many as are used in ten seconds, so that few requests are made, few values are
//! lost with a worker, and an outage of seconds is not noticed.
//!
//! After Leaf's double buffer (Meituan-Dianping, "Leaf: a distributed ID generation system", 2017), whose step doubles
//! where a range lasted for less than a quarter of an hour and halves where it lasted for twice as long.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use crate::sequence::RangeCount;

/// A range is to last so long.
const RANGE_DURATION: Duration = Duration::from_secs(10);
/// The next range is fetched while the one in use lasts so long, or has the part below left, whichever is more.
const REFILL_LEAD_TIME: Duration = Duration::from_secs(2);
/// The part of a range, a fifth, with which the next is fetched.
const REFILL_DIVISOR: u32 = 5;
/// From one range to the next the size at most doubles and at most halves: a burst is no rate.
const GROWTH_FACTOR: u32 = 2;
/// The size of a first range, within the bounds.
const INITIAL_SIZE: u32 = 100;
/// How long a limit from the cluster applies. A larger lease then detects whether the limit was raised.
const LIMIT_AGE_MAX: Duration = Duration::from_secs(30);

/// Sizes of ranges, and when each is low.
#[derive(Debug)]
pub(super) struct Sizer {
    bounds: RangeInclusive<u32>,
    size: u32,
    /// The largest lease that the cluster allows, and when it reported that. Takes precedence over `bounds`.
    limit: Option<(u32, Instant)>,
    /// When the last range was fetched, and how many values had been used by then.
    last: Option<(Instant, u64)>,
    /// How many were used between the last two, and in which time.
    rate: Option<(u64, Duration)>,
}

impl Sizer {
    /// Within these bounds, whose lower end is at least 1.
    pub(super) fn new(bounds: RangeInclusive<u32>) -> Self {
        let size = INITIAL_SIZE.clamp(*bounds.start(), *bounds.end());
        Self {
            bounds,
            size,
            limit: None,
            last: None,
            rate: None,
        }
    }

    /// A range is fetched now: how many values it is to have, where so many were used in all.
    pub(super) fn next(&mut self, now: Instant, used: u64) -> RangeCount {
        self.limit
            .take_if(|(_, since)| *since + LIMIT_AGE_MAX <= now);
        if let Some((before, used_before)) = self.last.replace((now, used)) {
            let time = now
                .saturating_duration_since(before)
                .max(Duration::from_nanos(1));
            let rate = (used.saturating_sub(used_before), time);
            let min_count = self.size / GROWTH_FACTOR;
            let max_count = self.size.saturating_mul(GROWTH_FACTOR);
            self.size = used_in(RANGE_DURATION, rate).clamp(min_count, max_count);
            self.rate = Some(rate);
        }
        let count = self.current();
        self.size = count.get();
        count
    }

    /// The last range was not granted: how many values are to be asked for once more.
    pub(super) fn current(&self) -> RangeCount {
        let size = self.size.clamp(*self.bounds.start(), *self.bounds.end());
        let size = self
            .limit
            .map_or(size, |(max_count, _)| size.min(max_count));
        RangeCount::try_from(u64::from(size)).unwrap_or(RangeCount::ONE)
    }

    /// After an outage the pace is measured from now on, where so many were used in all.
    pub(super) fn restart_measurement(&mut self, now: Instant, used: u64) {
        self.last = Some((now, used));
    }

    /// Records that the cluster allows at most `most` values in one lease.
    pub(super) fn limit(&mut self, now: Instant, max_count: u32) {
        self.limit = Some((max_count, now));
    }

    /// Forgets the limit, because the sequence's settings have changed.
    pub(super) fn forget_limit(&mut self) {
        self.limit = None;
    }

    /// How many values of a range are used when the next is to be fetched.
    pub(super) fn low_at(&self, count: u32) -> u32 {
        let soon = self.rate.map_or(0, |rate| used_in(REFILL_LEAD_TIME, rate));
        count.saturating_sub(soon.max(count.div_ceil(REFILL_DIVISOR)))
    }
}

/// How many values are used in this time, at a pace of so many in such a time.
fn used_in(time: Duration, (used, within): (u64, Duration)) -> u32 {
    let used = u128::from(used).saturating_mul(time.as_nanos()) / within.as_nanos().max(1);
    u32::try_from(used).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of ranges that are each used up in this time.
    fn sizes(sizer: &mut Sizer, lasts: Duration, ranges: u32) -> Vec<u32> {
        let begin = Instant::now();
        let mut used = 0;
        let size = |range| {
            let size = sizer.next(begin + lasts * range, used).get();
            used += u64::from(size);
            size
        };
        (0..ranges).map(size).collect()
    }

    #[test]
    fn size_doubles_under_high_demand() {
        let mut sizer = Sizer::new(10..=1_000_000);

        // Each is used up within a second: what ten seconds use is out of reach.
        let fast = sizes(&mut sizer, Duration::from_secs(1), 5);

        assert_eq!(fast, [100, 200, 400, 800, 1600]);
    }

    #[test]
    fn steady_rate_yields_ten_second_ranges() {
        let mut sizer = Sizer::new(10..=1_000_000);
        let begin = Instant::now();

        let steady = (0..10).map(|second| {
            let now = begin + Duration::from_secs(second);
            sizer.next(now, second * 50).get()
        });

        assert_eq!(steady.last(), Some(500));
        // Of 500 a fifth is left, which is what two seconds use.
        assert_eq!(sizer.low_at(500), 400);
        // Of a smaller one two seconds' use is more than a fifth.
        assert_eq!(sizer.low_at(150), 50);
        assert_eq!(sizer.low_at(60), 0);
    }

    #[test]
    fn size_halves_to_the_minimum_under_low_demand() {
        let mut sizer = Sizer::new(10..=1_000_000);

        let slow = sizes(&mut sizer, Duration::from_secs(3600), 6);

        assert_eq!(slow, [100, 50, 25, 12, 10, 10]);
    }

    #[test]
    fn size_respects_bounds_and_cluster_limit() {
        let mut sizer = Sizer::new(1..=1_000);
        sizes(&mut sizer, Duration::ZERO, 10);
        let now = Instant::now();
        assert_eq!(sizer.next(now, u64::MAX).get(), 1_000);

        sizer.limit(now, 64);

        assert_eq!(sizer.next(now, u64::MAX).get(), 64);
        assert_eq!(Sizer::new(500..=1_000).next(now, 0).get(), 500);
    }

    #[test]
    fn limit_overrides_the_bounds_until_it_expires() {
        let mut sizer = Sizer::new(500..=1_000);
        let now = Instant::now();
        sizer.limit(now, 64);

        let limited = sizer.next(now + LIMIT_AGE_MAX / 2, 0).get();
        let expired = sizer.next(now + LIMIT_AGE_MAX, 64).get();

        assert_eq!((limited, expired), (64, 500));
    }
}
