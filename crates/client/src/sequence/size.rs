//! Chooses the size of each range from the recent usage rate.
//!
//! A range should last 10 seconds. That keeps requests rare, limits the ids lost in a crash, and
//! hides short outages.
//!
//! The design follows Leaf's double buffer (Meituan-Dianping, "Leaf: a distributed ID generation
//! system", 2017). Leaf doubles its step if a range lasted under 15 minutes, and halves it if a
//! range lasted over 30 minutes.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use highwater_common::sequence::RangeCount;

/// How long a range should last.
const RANGE_DURATION: Duration = Duration::from_secs(10);
/// A refill starts when the current range has this much time left, or the fraction set by
/// `REFILL_DIVISOR`, whichever comes first.
const REFILL_LEAD_TIME: Duration = Duration::from_secs(2);
/// A refill starts at the latest when 1/5 of the current range is left.
const REFILL_DIVISOR: u32 = 5;
/// The largest factor by which the size grows or shrinks between ranges. It keeps a burst from
/// being mistaken for a sustained rate.
const GROWTH_FACTOR: u32 = 2;
/// The size of the first range, before it is clamped to the handle's limits.
const INITIAL_SIZE: u32 = 100;
/// How long a limit from the cluster applies. A larger lease then detects whether the limit was
/// raised.
/// Test: `limit_overrides_the_bounds_until_it_expires`.
const LIMIT_AGE_MAX: Duration = Duration::from_secs(30);

/// Chooses the size and refill threshold of each range.
#[derive(Debug)]
pub(super) struct Sizer {
    bounds: RangeInclusive<u32>,
    size: u32,
    /// The largest lease that the cluster allows, and when it reported that. Takes precedence over
    /// `bounds`.
    limit: Option<(u32, Instant)>,
    /// The time of the last refill, and the total number of ids used by then.
    last: Option<(Instant, u64)>,
    /// The number of ids used between the last two refills, and the time between them.
    rate: Option<(u64, Duration)>,
}

impl Sizer {
    /// Creates a sizer. The lower end of `bounds` must be at least 1.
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

    /// Updates the usage rate and returns the size of the next range. `used` is the total number of
    /// ids used so far.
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

    /// Returns the current size within all limits, without updating the usage rate.
    pub(super) fn current(&self) -> RangeCount {
        let size = self.size.clamp(*self.bounds.start(), *self.bounds.end());
        let size = self
            .limit
            .map_or(size, |(max_count, _)| size.min(max_count));
        RangeCount::try_from(u64::from(size)).unwrap_or(RangeCount::ONE)
    }

    /// Restarts the rate measurement after an outage. `used` is the total number of ids used so
    /// far.
    pub(super) fn restart_measurement(&mut self, now: Instant, used: u64) {
        self.last = Some((now, used));
    }

    /// Records that the cluster allows at most `max_count` ids in one lease.
    pub(super) fn limit(&mut self, now: Instant, max_count: u32) {
        self.limit = Some((max_count, now));
    }

    /// Forgets the limit, because the sequence's settings have changed.
    pub(super) fn forget_limit(&mut self) {
        self.limit = None;
    }

    /// Returns how many ids of a range may be used before the next refill starts.
    pub(super) fn low_at(&self, count: u32) -> u32 {
        let soon = self.rate.map_or(0, |rate| used_in(REFILL_LEAD_TIME, rate));
        count.saturating_sub(soon.max(count.div_ceil(REFILL_DIVISOR)))
    }
}

/// Returns how many ids are used in `time` at the given rate.
fn used_in(time: Duration, (used, within): (u64, Duration)) -> u32 {
    let used = u128::from(used).saturating_mul(time.as_nanos()) / within.as_nanos().max(1);
    u32::try_from(used).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes of successive ranges if each one is used up in `lasts`.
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

        // Each range lasts only 1 second, so the size doubles every time.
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
        // The refill starts with 100 of 500 ids left, which is both 20% and 2 seconds of use.
        assert_eq!(sizer.low_at(500), 400);
        // In a smaller range, 2 seconds of use exceed 20%.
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
