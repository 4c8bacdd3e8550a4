//! In-memory checks of one sequence's grants as they arrive: no value may be granted twice
//! (uniqueness, I1), and a grant must be above every value received before its request was sent
//! (ordering, I2).
//!
//! They are cheap enough to run alongside a load. They are not part of `highwater::history`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// The values granted so far. Adjacent ranges are merged, so the size grows only with the number of
/// gaps.
#[derive(Debug, Default)]
pub struct RangeSet {
    /// Disjoint ranges, as a map from first to last value.
    ranges: BTreeMap<u64, u64>,
}

impl RangeSet {
    /// Adds a grant of a sequence whose values are `increment` apart.
    ///
    /// # Errors
    /// Returns the highest recorded range that the grant overlaps. The grant is still added.
    pub fn insert(
        &mut self,
        grant: RangeInclusive<u64>,
        increment: u64,
    ) -> Result<(), RangeInclusive<u64>> {
        let (first, last) = grant.into_inner();
        let below = first.saturating_sub(increment);
        let above = last.saturating_add(increment);
        let mut merged_first = first;
        let mut merged_last = last;
        let mut overlap = None;
        while let Some((&low, &high)) = self.ranges.range(..=above).next_back()
            && below <= high
        {
            if first <= high && low <= last {
                overlap.get_or_insert(low..=high);
            }
            self.ranges.remove(&low);
            merged_first = merged_first.min(low);
            merged_last = merged_last.max(high);
        }
        self.ranges.insert(merged_first, merged_last);
        overlap.map_or(Ok(()), Err)
    }

    /// Returns the merged ranges in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        self.ranges.iter().map(|(first, last)| *first..=*last)
    }

    /// Returns the highest value, or `None` if the set is empty.
    #[must_use]
    pub fn highest(&self) -> Option<u64> {
        self.ranges.last_key_value().map(|(_, last)| *last)
    }

    /// Returns the number of integers between 1 and the highest value that no range covers.
    #[must_use]
    pub fn missing(&self) -> u64 {
        let mut previous = 0;
        let gaps = self.ranges().map(|range| {
            let below = std::mem::replace(&mut previous, *range.end());
            (range.start() - below).saturating_sub(1)
        });
        gaps.sum()
    }
}

/// The highest value received before a request was sent, which the request's grant must exceed.
///
/// A caller that sends the request itself captures the floor at that moment. A caller that sees
/// only completed requests gets it from a [`ResponseLog`].
#[derive(Debug, Clone, Copy)]
pub struct OrderFloor(Option<u64>);

impl OrderFloor {
    /// Creates a floor. `highest` is `None` if no value was received yet.
    #[must_use]
    pub fn new(highest: Option<u64>) -> Self {
        Self(highest)
    }

    /// Checks the first value of a grant for ordering (I2).
    ///
    /// # Errors
    /// Returns the floor if `first` does not exceed it.
    pub fn check(self, first: u64) -> Result<(), u64> {
        self.0.filter(|floor| first <= *floor).map_or(Ok(()), Err)
    }
}

/// The highest received value as a function of time.
#[derive(Debug)]
pub struct ResponseLog {
    retention_ns: u64,
    /// Recent responses, sorted by receive time.
    responses: VecDeque<Response>,
}

#[derive(Debug, Clone, Copy)]
struct Response {
    received_ns: u64,
    /// The highest value in all grants received up to this time.
    high: u64,
}

impl ResponseLog {
    /// Creates a log that keeps responses for `retention_ns`. The floor of a request that takes
    /// longer may be too low, but is never too high.
    #[must_use]
    pub fn new(retention_ns: u64) -> Self {
        Self {
            retention_ns,
            responses: VecDeque::new(),
        }
    }

    /// Returns the floor of a request, given the responses recorded so far.
    #[must_use]
    pub fn floor_at(&self, sent_ns: u64) -> OrderFloor {
        let at = self
            .responses
            .partition_point(|response| response.received_ns < sent_ns);
        OrderFloor(self.high_before(at))
    }

    /// Records the last value of a grant. This is fastest in order of receive time.
    pub fn record(&mut self, received_ns: u64, last: u64) {
        let at = self
            .responses
            .partition_point(|response| response.received_ns <= received_ns);
        let high = self.high_before(at).map_or(last, |high| high.max(last));
        self.responses.insert(at, Response { received_ns, high });
        for later in self.responses.range_mut(at..) {
            later.high = later.high.max(high);
        }
        // Keep the newest expired response, because its `high` summarizes all earlier ones.
        let cutoff = received_ns.saturating_sub(self.retention_ns);
        let is_expired = |response: &Response| response.received_ns < cutoff;
        while self.responses.get(1).is_some_and(is_expired) {
            self.responses.pop_front();
        }
    }

    fn high_before(&self, index: usize) -> Option<u64> {
        Some(self.responses.get(index.checked_sub(1)?)?.high)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_of(grants: &[RangeInclusive<u64>]) -> RangeSet {
        let mut set = RangeSet::default();
        for grant in grants {
            set.insert(grant.clone(), 1).unwrap();
        }
        set
    }

    #[test]
    fn adjacent_grants_merge_in_any_order() {
        let set = set_of(&[7..=9, 1..=3, 10..=20, 4..=4, 30..=30, 5..=6]);

        assert_eq!(set.ranges().collect::<Vec<_>>(), [1..=20, 30..=30]);
    }

    #[test]
    fn counts_gaps_and_detects_duplicates() {
        let counts = |set: RangeSet| (set.highest(), set.missing());
        assert_eq!(counts(set_of(&[])), (None, 0));
        assert_eq!(counts(set_of(&[4..=20, 1..=3])), (Some(20), 0));
        assert_eq!(counts(set_of(&[3..=5, 8..=8])), (Some(8), 4));

        let insert = |grant| set_of(&[3..=5, 8..=8]).insert(grant, 1);
        for grant in [5..=5, 1..=3, 4..=4, 2..=3, 5..=7] {
            assert_eq!(insert(grant), Err(3..=5));
        }
        for grant in [1..=10, 8..=9] {
            assert_eq!(insert(grant), Err(8..=8));
        }
    }

    #[test]
    fn grant_must_exceed_values_received_before_it_was_sent() {
        let mut log = ResponseLog::new(u64::MAX);
        log.record(20, 7);
        log.record(5, 10);

        assert_eq!(log.floor_at(5).check(0), Ok(()));
        assert_eq!(log.floor_at(6).check(10), Err(10));
        assert_eq!(log.floor_at(6).check(11), Ok(()));
        assert_eq!(log.floor_at(21).check(8), Err(10));
    }

    #[test]
    fn response_log_keeps_only_one_expired_response() {
        let mut log = ResponseLog::new(100);
        for (received_ns, last) in [(2, 10), (200, 20), (201, 21), (202, 22)] {
            log.record(received_ns, last);
        }
        assert_eq!(log.responses.len(), 4);

        log.record(400, 30);

        assert_eq!(log.responses.len(), 2);
        assert_eq!(log.floor_at(400).check(15), Err(22));
    }
}
