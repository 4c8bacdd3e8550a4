//! Checks grants as they arrive. No value may be granted twice (uniqueness, I1), and a grant must
//! be above every value received before its request was sent (ordering, I2).
//!
//! The check is exact, and cheap enough to run alongside the load. Adjacent ranges are merged, so a
//! sequence without gaps needs only a few entries however long the run is.

use std::collections::BTreeMap;

use highwater_common::sequence::Range;

/// An online checker that remembers all values granted so far.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// Disjoint granted ranges, as a map from first to last value.
    granted: BTreeMap<u64, u64>,
    /// The highest value received so far.
    highest: Option<u64>,
    violations: Violations,
}

/// The violations found so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Violations {
    /// Grants that contain a previously granted value.
    pub(super) duplicates: u64,
    /// Grants that are not above every value received before their request was sent.
    pub(super) order_violations: u64,
    /// A description of the first violation.
    pub(super) first: Option<String>,
}

/// The value that a grant must exceed, captured when its request is sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct OrderFloor {
    floor: Option<u64>,
}

impl OrderFloor {
    pub(super) fn new(floor: Option<u64>) -> Self {
        Self { floor }
    }
}

impl Verifier {
    /// Returns the floor for a lease. Call it before sending the lease.
    pub(super) fn order_floor(&self) -> OrderFloor {
        OrderFloor::new(self.highest)
    }

    /// Checks and records a grant, given the floor captured before its request was sent.
    pub(super) fn record(&mut self, range: Range, sent: OrderFloor) {
        let (first, last) = (range.first(), range.last());
        if let Some(floor) = sent.floor.filter(|floor| first <= *floor) {
            self.violations.order_violations += 1;
            self.violations.describe_first(|| {
                format!("I2: {first} to {last} is not above {floor}, which was answered before it was asked for")
            });
        }
        let (mut merged, mut is_duplicate) = ((first, last), false);
        while let Some((other_first, other_last)) = self.find_mergeable(range) {
            if first <= other_last && other_first <= last {
                is_duplicate = true;
                self.violations.describe_first(|| {
                    format!("I1: {first} to {last} has values of {other_first} to {other_last}, which was granted before")
                });
            }
            self.granted.remove(&other_first);
            merged = (merged.0.min(other_first), merged.1.max(other_last));
        }
        self.violations.duplicates += u64::from(is_duplicate);
        self.granted.insert(merged.0, merged.1);
        self.highest = self.highest.max(Some(last));
    }

    /// Returns a recorded range that overlaps or is adjacent to `range`.
    fn find_mergeable(&self, range: Range) -> Option<(u64, u64)> {
        let step = range.increment().get();
        let (low, high) = (
            range.first().saturating_sub(step),
            range.last().saturating_add(step),
        );
        let (first, last) = self.granted.range(..=high).next_back()?;
        (low <= *last).then_some((*first, *last))
    }

    pub(super) fn violations(&self) -> &Violations {
        &self.violations
    }
}

impl Violations {
    fn describe_first(&mut self, text: impl FnOnce() -> String) {
        if self.first.is_none() {
            self.first = Some(text());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    fn range(first: u64, last: u64, increment: u64) -> Range {
        Range::from_bounds(first, last, NonZeroU64::new(increment).unwrap()).unwrap()
    }

    fn counts(verifier: &Verifier) -> (u64, u64) {
        let violations = verifier.violations();
        (violations.duplicates, violations.order_violations)
    }

    #[test]
    fn adjacent_grants_merge_in_any_order() {
        let mut verifier = Verifier::default();
        let sent = verifier.order_floor();

        for [first, last] in [[7, 9], [1, 3], [13, 15], [4, 6], [10, 12]] {
            verifier.record(range(first, last, 1), sent);
        }

        assert_eq!(counts(&verifier), (0, 0));
        assert_eq!(verifier.granted, BTreeMap::from([(1, 15)]));
        assert_eq!(verifier.violations().first, None);
    }

    #[test]
    fn adjacency_respects_increment() {
        let mut verifier = Verifier::default();
        let sent = verifier.order_floor();

        verifier.record(range(2, 8, 2), sent);
        verifier.record(range(10, 10, 2), sent);
        verifier.record(range(20, 22, 2), sent);

        assert_eq!(counts(&verifier), (0, 0));
        assert_eq!(verifier.granted, BTreeMap::from([(2, 10), (20, 22)]));
    }

    #[test]
    fn overlapping_grant_is_reported_as_duplicate() {
        for (first, last) in [(1, 3), (3, 4), (5, 5), (4, 6), (6, 9), (1, 20), (9, 9)] {
            let mut verifier = Verifier::default();
            let sent = verifier.order_floor();
            verifier.record(range(3, 9, 1), sent);

            verifier.record(range(first, last, 1), sent);

            assert_eq!(counts(&verifier), (1, 0), "{first} to {last}");
            assert_eq!(
                verifier.violations().first.clone().unwrap(),
                format!("I1: {first} to {last} has values of 3 to 9, which was granted before")
            );
        }
    }

    #[test]
    fn duplicate_spanning_several_ranges_counts_once() {
        let mut verifier = Verifier::default();
        let sent = verifier.order_floor();
        for [first, last] in [[1, 5], [10, 12], [20, 22]] {
            verifier.record(range(first, last, 1), sent);
        }

        verifier.record(range(4, 9, 1), sent);
        assert_eq!(counts(&verifier), (1, 0));
        verifier.record(range(11, 21, 1), sent);

        assert_eq!(counts(&verifier), (2, 0));
        assert_eq!(verifier.granted, BTreeMap::from([(1, 22)]));
    }

    #[test]
    fn grant_below_earlier_response_is_order_violation() {
        let mut verifier = Verifier::default();
        let early = verifier.order_floor();
        verifier.record(range(10, 12, 1), early);
        let late = verifier.order_floor();

        verifier.record(range(4, 6, 1), early);
        assert_eq!(counts(&verifier), (0, 0), "they were on their way together");
        verifier.record(range(7, 9, 1), late);

        assert_eq!(counts(&verifier), (0, 1));
        assert_eq!(
            verifier.violations().first.clone().unwrap(),
            "I2: 7 to 9 is not above 12, which was answered before it was asked for"
        );
    }

    #[test]
    fn ranges_at_u64_max_do_not_overflow() {
        let mut verifier = Verifier::default();
        let sent = verifier.order_floor();
        verifier.record(range(u64::MAX - 1, u64::MAX - 1, 1), sent);

        verifier.record(range(u64::MAX, u64::MAX, 1), sent);

        assert_eq!(counts(&verifier), (0, 0));
        verifier.record(range(u64::MAX, u64::MAX, 1), sent);
        assert_eq!(counts(&verifier), (1, 0));
    }
}
