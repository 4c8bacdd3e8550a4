//! Predicts the size of a burst of calls from earlier bursts. `docs/internals/clients.md` explains
//! the rules.

use std::time::{Duration, Instant};

/// How many bursts a handle remembers.
/// Test: `refills_match_the_shared_record`.
const BURSTS_MAX: usize = 16;

/// The recent bursts of a handle. A burst begins with a refill after all ranges have expired.
#[derive(Debug)]
pub(super) struct Bursts {
    max_age: Duration,
    usable_time: Duration,
    sizes: Vec<u64>,
    start: Option<Start>,
    last_refill: Option<Instant>,
}

/// The start of a burst.
#[derive(Debug, Clone, Copy)]
struct Start {
    time: Instant,
    /// The total number of ids that precede the burst.
    used: u64,
}

impl Bursts {
    pub(super) fn new(max_age: Duration, usable_time: Duration) -> Self {
        Self {
            max_age,
            usable_time,
            sizes: Vec::new(),
            start: None,
            last_refill: None,
        }
    }

    /// `used` is the total number of ids taken so far. `awaited` is the number that waiting callers
    /// lack.
    pub(super) fn record_refill(&mut self, now: Instant, used: u64, awaited: u32) {
        if self.has_expired(now) {
            if let Some(start) = self.start
                && used > start.used
            {
                self.sizes.push(used - start.used);
            }
            if self.sizes.len() > BURSTS_MAX {
                self.sizes.remove(0);
            }
            // The waiting callers count as 1 id, because their demand needs no prediction.
            let used = used.saturating_add(awaited.saturating_sub(1).into());
            self.start = Some(Start { time: now, used });
        } else if let Some(start) = self.start
            && now.saturating_duration_since(start.time) >= self.usable_time
        {
            // The demand is sustained, so the rate describes it.
            self.forget();
        }
        self.last_refill = Some(now);
    }

    /// Records that a range has arrived. If it has expired already, it cannot serve a burst.
    pub(super) fn record_grant(&mut self, now: Instant) {
        if self.has_expired(now) {
            self.forget();
        }
    }

    /// Returns how many more ids the current burst will probably take.
    pub(super) fn expected(&self, used: u64) -> u32 {
        let Some(start) = self.start else {
            return 0;
        };
        let size = if used > start.used {
            self.large_size()
        } else {
            self.usual_size()
        };
        // A single call is not a burst.
        let Some(size @ 2..) = size else {
            return 0;
        };
        let rest = start.used.saturating_add(size).saturating_sub(used);
        u32::try_from(rest).unwrap_or(u32::MAX)
    }

    fn has_expired(&self, now: Instant) -> bool {
        self.last_refill
            .is_none_or(|sent| now.saturating_duration_since(sent) >= self.max_age)
    }

    fn forget(&mut self) {
        self.start = None;
        self.sizes.clear();
    }

    /// Returns the largest size that is at most twice each of the last 2.
    fn usual_size(&self) -> Option<u64> {
        let limit = smaller_of_last_two(&self.sizes)?.saturating_mul(2);
        let similar = self.sizes.iter().filter(|size| **size <= limit);
        similar.max().copied()
    }

    /// Returns the second largest size, which ignores a single spike.
    fn large_size(&self) -> Option<u64> {
        let mut ascending = self.sizes.clone();
        ascending.sort_unstable();
        smaller_of_last_two(&ascending)
    }
}

/// Returns `None` for fewer than 2 sizes, because one burst may be a spike.
fn smaller_of_last_two(sizes: &[u64]) -> Option<u64> {
    let [before_last, last] = sizes.last_chunk()?;
    Some(*before_last.min(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_that_arrives_expired_is_not_counted_as_a_burst() {
        let max_age = Duration::from_secs(1);
        for (lease_time, expected) in [(max_age / 2, 50), (max_age, 0)] {
            let mut bursts = Bursts::new(max_age, max_age);
            let begin = Instant::now();
            for (began, used) in [(begin, 0), (begin + max_age, 50)] {
                bursts.record_refill(began, used, 1);
                bursts.record_grant(began + lease_time);
            }

            bursts.record_refill(begin + 2 * max_age, 100, 1);

            assert_eq!(bursts.expected(100), expected);
        }
    }
}
