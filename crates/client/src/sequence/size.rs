//! Chooses the size of each range from the recent usage rate.
//!
//! A range should last 10 seconds. That keeps requests rare, limits the ids lost in a crash, and
//! hides short outages. With `max_age`, a range should be used up before it expires.
//!
//! The design follows Leaf's double buffer (Meituan-Dianping, "Leaf: a distributed ID generation
//! system", 2017). Leaf doubles its step if a range lasted under 15 minutes, and halves it if a
//! range lasted over 30 minutes.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use highwater_common::sequence::RangeCount;

use super::bursts::Bursts;

/// How long a range should last.
pub(super) const RANGE_DURATION: Duration = Duration::from_secs(10);
/// A refill starts when 1/5 of a range's ids, of its intended duration or of `max_age` is left,
/// whichever comes first.
pub(super) const REFILL_DIVISOR: u32 = 5;
/// The largest factor by which the size grows or shrinks between ranges. It keeps a burst from
/// being mistaken for a sustained rate.
const GROWTH_FACTOR: u32 = 2;
/// The size of the first range, before it is clamped to the handle's limits.
const INITIAL_SIZE: u32 = 100;
/// How long a limit from the cluster applies. A larger lease then detects whether the limit was
/// raised.
/// Test: `limit_overrides_the_bounds_until_it_expires`.
const LIMIT_AGE_MAX: Duration = Duration::from_secs(30);

/// When a new range expires, and when the next one is leased.
#[derive(Debug, Clone, Copy)]
pub(super) struct RangePlan {
    /// A time before the first attempt of the range's lease.
    pub(super) sent: Instant,
    /// See [`Sizer::low_at`].
    pub(super) low_at: u32,
    /// See [`Sizer::should_prefetch`].
    pub(super) should_prefetch: bool,
    /// The measured rate, if there is one.
    pub(super) ids_per_second: Option<f64>,
}

/// Chooses the size and refill threshold of each range.
#[derive(Debug)]
pub(super) struct Sizer {
    bounds: RangeInclusive<u32>,
    /// The time in which a range must be used, if ranges expire. If zero, a range serves only the
    /// waiters.
    usable_time: Option<Duration>,
    size: u32,
    /// The largest lease that the cluster allows, and when it reported that. Takes precedence over
    /// `bounds`.
    limit: Option<(u32, Instant)>,
    /// The time of the last refill, and the total number of ids used by then.
    last: Option<(Instant, u64)>,
    /// The number of ids used between the last two refills, and the time between them.
    rate: Option<(u64, Duration)>,
    /// `None` if ranges do not expire.
    bursts: Option<Bursts>,
    /// The number of ids that complete the current burst, or `None` if the rate decides.
    burst_count: Option<u32>,
}

impl Sizer {
    /// Creates a sizer. The lower end of `bounds` must be at least 1.
    pub(super) fn new(bounds: RangeInclusive<u32>, max_age: Option<Duration>) -> Self {
        Self {
            size: INITIAL_SIZE.max(*bounds.start()),
            bounds,
            usable_time: max_age.map(refill_age),
            limit: None,
            last: None,
            rate: None,
            bursts: max_age.map(|max_age| Bursts::new(max_age, refill_age(max_age))),
            burst_count: None,
        }
    }

    /// Updates the usage rate and returns the size of the next range. `used` is the total number of
    /// ids used so far.
    pub(super) fn next(&mut self, now: Instant, used: u64) -> RangeCount {
        self.expire_limit(now);
        if let Some((before, used_before)) = self.last.replace((now, used)) {
            let time = now
                .saturating_duration_since(before)
                .max(Duration::from_nanos(1));
            let rate = (used.saturating_sub(used_before), time);
            self.size = self.size_for(rate);
            self.rate = Some(rate);
        }
        let count = self.current();
        self.size = count.get();
        count
    }

    fn size_for(&self, rate: (u64, Duration)) -> u32 {
        let wanted = used_in(RANGE_DURATION, rate);
        let largest = self.size.saturating_mul(GROWTH_FACTOR);
        let Some(usable_time) = self.usable_time else {
            return wanted.clamp(self.size / GROWTH_FACTOR, largest);
        };
        // Ids that expire become a gap, so their expected use limits even the minimum size.
        let usable = used_in(usable_time, rate);
        wanted.max(*self.bounds.start()).min(usable).min(largest)
    }

    /// Returns the current size within all limits, without updating the usage rate.
    fn current(&self) -> RangeCount {
        if self.usable_time.is_some() {
            return self.capped(self.size);
        }
        self.capped(self.size.max(*self.bounds.start()))
    }

    /// Returns the number of ids to lease. It covers the current size, the `awaited` ids that
    /// callers lack, and the rest of a burst.
    pub(super) fn cover(&mut self, now: Instant, used: u64, awaited: u32) -> RangeCount {
        if self.usable_time == Some(Duration::ZERO) {
            return self.capped(awaited);
        }
        if let Some(bursts) = &mut self.bursts {
            bursts.record_refill(now, used, awaited);
            let expected = bursts.expected(used);
            self.cover_burst(expected);
        }
        let planned = self.burst_count.unwrap_or_else(|| self.current().get());
        self.capped(planned.max(awaited))
    }

    fn cover_burst(&mut self, expected: u32) {
        // Only a longer burst takes the spare id, which starts a refill.
        let spare = u32::from(self.should_prefetch());
        let exceeds_size = expected > self.size.saturating_add(spare);
        self.burst_count = exceeds_size.then(|| expected.saturating_add(spare));
        self.size = self.size.max(expected / GROWTH_FACTOR);
    }

    /// Records that the range of the last refill has arrived.
    pub(super) fn record_grant(&mut self, now: Instant) {
        if let Some(bursts) = &mut self.bursts {
            bursts.record_grant(now);
        }
    }

    /// Returns the number of ids to lease for a top-up of `wanted` ids.
    pub(super) fn top_up(&mut self, now: Instant, wanted: u64) -> RangeCount {
        self.expire_limit(now);
        self.capped(wanted.try_into().unwrap_or(u32::MAX))
    }

    fn expire_limit(&mut self, now: Instant) {
        self.limit
            .take_if(|(_, since)| *since + LIMIT_AGE_MAX <= now);
    }

    fn capped(&self, size: u32) -> RangeCount {
        let size = size.min(*self.bounds.end());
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

    /// Returns the plan of a range of `count` ids, whose lease was first `sent` at that time.
    pub(super) fn plan(&self, sent: Instant, count: u32) -> RangePlan {
        let per_second = |(used, time): (u64, Duration)| used as f64 / time.as_secs_f64();
        RangePlan {
            sent,
            low_at: self.low_at(count),
            should_prefetch: self.should_prefetch(),
            ids_per_second: self.rate.map(per_second),
        }
    }

    /// Returns how many ids of a range may be used before the next refill starts.
    pub(super) fn low_at(&self, count: u32) -> u32 {
        if self.burst_count.is_some_and(|burst| count >= burst) {
            return count;
        }
        let duration = self.usable_time.unwrap_or(RANGE_DURATION);
        let lead_time = duration.min(RANGE_DURATION) / REFILL_DIVISOR;
        let soon = self.rate.map_or(0, |rate| used_in(lead_time, rate));
        count.saturating_sub(soon.max(count.div_ceil(REFILL_DIVISOR)))
    }

    /// Returns false if a range that no caller waits for would probably expire unused.
    pub(super) fn should_prefetch(&self) -> bool {
        match self.usable_time.zip(self.rate) {
            Some((usable_time, rate)) => used_in(usable_time, rate) > 0,
            None => true,
        }
    }
}

/// Returns the age of the newest range at which a call starts a refill.
pub(super) fn refill_age(max_age: Duration) -> Duration {
    max_age - max_age / REFILL_DIVISOR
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
        let mut sizer = Sizer::new(10..=1_000_000, None);

        // Each range lasts only 1 second, so the size doubles every time.
        let fast = sizes(&mut sizer, Duration::from_secs(1), 5);

        assert_eq!(fast, [100, 200, 400, 800, 1600]);
    }

    #[test]
    fn steady_rate_yields_ten_second_ranges() {
        let mut sizer = Sizer::new(10..=1_000_000, None);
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
    fn max_age_shortens_ranges_and_lead_time() {
        let mut sizer = Sizer::new(10..=1_000, Some(Duration::from_secs(1)));
        let begin = Instant::now();
        sizer.next(begin, 0);

        let now = begin + Duration::from_millis(500);
        let planned = sizer.next(now, 50);

        assert_eq!((planned.get(), sizer.low_at(40)), (80, 24));
        let covering = [1, 500, 5_000].map(|awaited| sizer.cover(now, 50, awaited).get());
        assert_eq!(covering, [80, 500, 1_000]);
    }

    /// Returns the sizes of the ranges that a worker leases once per `interval`, using `ids` of each.
    fn steady_sizes(sizer: &mut Sizer, interval: Duration, ids: u64, ranges: u32) -> Vec<u32> {
        let begin = Instant::now();
        let size = |range| sizer.next(begin + interval * range, ids * u64::from(range));
        (0..ranges).map(size).map(RangeCount::get).collect()
    }

    #[test]
    fn quiet_worker_with_max_age_leases_single_ids_on_demand() {
        let mut sizer = Sizer::new(10..=1_000, Some(Duration::from_secs(1)));

        let quiet = steady_sizes(&mut sizer, Duration::from_secs(2), 1, 3);

        assert_eq!(quiet, [100, 1, 1]);
        assert!(!sizer.should_prefetch());
        let burst = sizes(&mut sizer, Duration::from_millis(1), 5);
        assert_eq!(burst, [1, 2, 4, 8, 16]);
        assert!(sizer.should_prefetch());
    }

    #[test]
    fn minimum_size_applies_until_its_ids_would_expire() {
        for (max_age_s, expected) in [(1, 80), (3_600, 30_000)] {
            let max_age = Some(Duration::from_secs(max_age_s));
            let mut sizer = Sizer::new(30_000..=1_000_000, max_age);

            let sizes = steady_sizes(&mut sizer, Duration::from_secs(1), 100, 12);

            assert_eq!((sizes[0], sizes[11]), (30_000, expected), "{max_age_s} s");
        }
    }

    #[test]
    fn size_halves_to_the_minimum_under_low_demand() {
        let mut sizer = Sizer::new(10..=1_000_000, None);

        let slow = sizes(&mut sizer, Duration::from_secs(3600), 6);

        assert_eq!(slow, [100, 50, 25, 12, 10, 10]);
    }

    #[test]
    fn size_respects_bounds_and_cluster_limit() {
        let mut sizer = Sizer::new(1..=1_000, None);
        sizes(&mut sizer, Duration::ZERO, 10);
        let now = Instant::now();
        assert_eq!(sizer.next(now, u64::MAX).get(), 1_000);

        sizer.limit(now, 64);

        assert_eq!(sizer.next(now, u64::MAX).get(), 64);
        assert_eq!(Sizer::new(500..=1_000, None).next(now, 0).get(), 500);
    }

    #[test]
    fn limit_overrides_the_bounds_until_it_expires() {
        let mut sizer = Sizer::new(500..=1_000, None);
        let now = Instant::now();
        sizer.limit(now, 64);

        let limited = sizer.next(now + LIMIT_AGE_MAX / 2, 0).get();
        let expired = sizer.next(now + LIMIT_AGE_MAX, 64).get();

        assert_eq!((limited, expired), (64, 500));
    }
}
