//! Checks grants as they arrive. No value may be granted twice (uniqueness, I1), and a grant must
//! be above every value received before its request was sent (ordering, I2).
//!
//! The check is exact, and cheap enough to run alongside the load. Adjacent ranges are merged, so a
//! sequence without gaps needs only a few entries however long the run is.

use highwater_common::sequence::Range;
use highwater_history::{OrderFloor, RangeSet};

/// An online checker that remembers all values granted so far.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    granted: RangeSet,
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

impl Verifier {
    /// Returns the floor for a lease. Call it before sending the lease.
    pub(super) fn order_floor(&self) -> OrderFloor {
        OrderFloor::new(self.granted.highest())
    }

    /// Checks and records a grant, given the floor captured before its request was sent.
    pub(super) fn record(&mut self, range: Range, sent: OrderFloor) {
        let (first, last) = (range.first(), range.last());
        if let Err(floor) = sent.check(first) {
            self.violations.order_violations += 1;
            self.violations.describe_first(|| {
                format!("I2: {first} to {last} is not above {floor}, which was received before this request was sent")
            });
        }
        if let Err(other) = self.granted.insert(first..=last, range.increment().get()) {
            let (other_first, other_last) = other.into_inner();
            self.violations.duplicates += 1;
            self.violations.describe_first(|| {
                format!(
                    "I1: {first} to {last} overlaps the earlier grant {other_first} to {other_last}"
                )
            });
        }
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
    fn adjacency_respects_increment() {
        let mut verifier = Verifier::default();
        let sent = verifier.order_floor();

        verifier.record(range(2, 8, 2), sent);
        verifier.record(range(10, 10, 2), sent);
        verifier.record(range(20, 22, 2), sent);

        assert_eq!(counts(&verifier), (0, 0));
        assert!(verifier.granted.ranges().eq([2..=10, 20..=22]));
        assert_eq!(verifier.violations().first, None);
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
                format!("I1: {first} to {last} overlaps the earlier grant 3 to 9")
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
        assert!(verifier.granted.ranges().eq(std::iter::once(1..=22)));
    }

    #[test]
    fn grant_below_earlier_response_is_order_violation() {
        let mut verifier = Verifier::default();
        let early = verifier.order_floor();
        verifier.record(range(10, 12, 1), early);
        let late = verifier.order_floor();

        verifier.record(range(4, 6, 1), early);
        assert_eq!(
            counts(&verifier),
            (0, 0),
            "concurrent requests may complete in any order"
        );
        verifier.record(range(7, 9, 1), late);

        assert_eq!(counts(&verifier), (0, 1));
        assert_eq!(
            verifier.violations().first.clone().unwrap(),
            "I2: 7 to 9 is not above 12, which was received before this request was sent"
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
