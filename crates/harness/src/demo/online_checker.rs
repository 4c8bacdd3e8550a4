//! A cheap online check of one sequence's grants for uniqueness (I1) and ordering (I2).
//!
//! Every violation that it counts is real, but it can miss some: a line that is recorded late is
//! not checked for ordering against every line recorded before it. The full checker runs at the
//! end.

use highwater_history::{Line, RangeSet, ResponseLog};

use crate::retries::Retries;

/// How long individual responses are kept for the ordering check. Longer than any request takes.
const RETENTION_NS: u64 = 30_000_000_000;

/// An incremental checker for one sequence with an increment of 1.
#[derive(Debug)]
pub(super) struct OnlineChecker {
    granted: RangeSet,
    responses: ResponseLog,
    retries: Retries,
    /// Number of grants, counting each idempotency key once.
    pub(super) grants: u64,
    /// Number of grants that overlap another grant.
    pub(super) duplicates: u64,
    /// Number of grants that are not above a grant received before their request was sent.
    pub(super) order_violations: u64,
}

impl Default for OnlineChecker {
    fn default() -> Self {
        Self {
            granted: RangeSet::default(),
            responses: ResponseLog::new(RETENTION_NS),
            retries: Retries::default(),
            grants: 0,
            duplicates: 0,
            order_violations: 0,
        }
    }
}

impl OnlineChecker {
    /// Returns the number of gaps below the highest grant, for a sequence that begins at `start`.
    pub(super) fn gaps(&self, start: u64) -> u64 {
        let above_gap = self.granted.ranges().filter(|range| start < *range.start());
        above_gap.count() as u64
    }

    /// Checks one history line. Returns `true` if it holds a new grant and not a replay.
    pub(super) fn observe(&mut self, line: &Line) -> bool {
        let Some(grant) = self.retries.observe(line) else {
            return false;
        };
        self.grants += 1;
        self.duplicates += u64::from(self.granted.insert(grant.first..=grant.last, 1).is_err());
        let order = self.responses.floor_at(grant.sent_ns).check(grant.first);
        self.order_violations += u64::from(order.is_err());
        self.responses.record(line.received_ns, grant.last);
        true
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::RangeCount;
    use highwater_history::{LeaseOutcome, Operation};

    use super::*;

    /// Builds a lease line. `times` holds the send and receive times.
    fn line(worker: &str, key: Option<&str>, times: (u64, u64), outcome: LeaseOutcome) -> Line {
        let (sent_ns, received_ns) = times;
        Line {
            worker: worker.to_owned(),
            node: Some(1),
            sequence: "s".parse().unwrap(),
            sent_ns,
            received_ns,
            operation: Operation::Lease {
                count: RangeCount::ONE,
                key: key.map(str::to_owned),
                outcome,
            },
        }
    }

    fn range(first: u64, last: u64) -> LeaseOutcome {
        LeaseOutcome::Granted {
            first,
            last,
            increment: 1,
        }
    }

    /// Checks the lines and returns the counts of duplicates and order violations.
    fn violations(lines: &[Line]) -> (u64, u64) {
        let mut checker = OnlineChecker::default();
        for line in lines {
            checker.observe(line);
        }
        (checker.duplicates, checker.order_violations)
    }

    #[test]
    fn detects_overlap_with_any_earlier_grant() {
        let unshared = [(5, 8), (1, 2), (3, 4), (10, 12)];
        let concurrent = |(first, last)| line("w1", None, (1, 9), range(first, last));
        let with = |more| {
            let ranges = unshared.into_iter().chain([more]);
            violations(&ranges.map(concurrent).collect::<Vec<_>>())
        };

        assert_eq!(with((9, 9)), (0, 0));
        assert_eq!(with((13, 20)), (0, 0));
        for shared in [(1, 1), (4, 5), (9, 10), (8, 9), (11, 11), (1, 20), (12, 13)] {
            assert_eq!(with(shared), (1, 0), "{shared:?}");
        }
    }

    #[test]
    fn counts_gaps_from_start_value() {
        let mut checker = OnlineChecker::default();
        let mut gaps_after = |first, last| {
            checker.observe(&line("w1", None, (1, 9), range(first, last)));
            checker.gaps(1)
        };

        assert_eq!(
            [gaps_after(3, 4), gaps_after(8, 8), gaps_after(1, 2)],
            [1, 2, 1]
        );
    }

    #[test]
    fn detects_grant_below_earlier_response() {
        let high = line("w1", None, (1, 5), range(10, 10));
        let sent_at = |sent| line("w2", None, (sent, sent + 9), range(7, 7));

        assert_eq!(violations(&[high.clone(), sent_at(6)]), (0, 1));
        // The requests were concurrent, so either order is valid.
        assert_eq!(violations(&[high.clone(), sent_at(5)]), (0, 0));
        // A higher grant received later neither causes nor hides a violation.
        let later = line("w3", None, (1, 20), range(50, 50));
        assert_eq!(
            violations(&[later.clone(), high.clone(), sent_at(6)]),
            (0, 1)
        );
        assert_eq!(violations(&[high, later, sent_at(5)]), (0, 0));
    }

    #[test]
    fn pruning_old_responses_keeps_highest_value() {
        let mut checker = OnlineChecker::default();
        checker.observe(&line("w1", None, (1, 2), range(10, 10)));
        for at in 0..3 {
            let now = RETENTION_NS * 2 + at;
            checker.observe(&line("w1", None, (now, now), range(20 + at, 20 + at)));
        }
        let now = RETENTION_NS * 4;
        checker.observe(&line("w1", None, (now, now), range(30, 30)));
        assert_eq!(checker.order_violations, 0);

        checker.observe(&line("w1", None, (now, now + 1), range(15, 15)));

        assert_eq!((checker.duplicates, checker.order_violations), (0, 1));
    }

    #[test]
    fn keyed_replay_is_not_a_violation() {
        let key = Some("k1");
        let first = line("w1", key, (1, 2), range(1, 3));
        let between = line("w2", None, (3, 4), range(4, 4));
        let again = line("w1", key, (5, 6), range(1, 3));
        assert_eq!(violations(&[first.clone(), between.clone(), again]), (0, 0));

        let other_key = line("w1", Some("k2"), (5, 6), range(1, 3));
        assert_eq!(violations(&[first, between.clone(), other_key]), (1, 1));

        // The first response was lost, so the grant is ordered by the first attempt's send time.
        let lost = line("w1", key, (1, 2), LeaseOutcome::Unknown);
        let again = line("w1", key, (5, 6), range(1, 3));
        assert_eq!(violations(&[lost, between, again]), (0, 0));
    }
}
