//! Divides a call's deadline among its attempts.
//!
//! A call with one URL retries too, because that URL may lead to several nodes through a proxy or a
//! host name.

use std::time::Duration;

/// The time budget of the first attempt. A failover takes less than that, so a node that has not
/// responded may be partitioned. The budget doubles with each attempt, because all nodes may be
/// busy.
pub(crate) const FIRST_ATTEMPT_BUDGET: Duration = Duration::from_secs(1);
/// The least time with which any attempt starts.
pub(crate) const BUDGET_MIN: Duration = Duration::from_millis(20);
/// A budget that is enough for a healthy node, however long the deadline is.
const AMPLE_BUDGET: Duration = Duration::from_millis(500);

/// The time for one attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) time: Duration,
    /// Whether the attempt may fail only because the deadline is near. A node then has too little
    /// time for its peers, and may report a healthy one as unreachable.
    pub(crate) is_near_deadline: bool,
}

impl Budget {
    /// Returns the budget of the attempt after `failures` others. It leaves half of the time for
    /// retries, unless both halves would be too short to succeed.
    pub(crate) fn new(failures: u32, left: Duration, deadline: Duration) -> Self {
        let doubled = FIRST_ATTEMPT_BUDGET.saturating_mul(2_u32.saturating_pow(failures));
        let share = doubled.min(left / 2);
        let is_near_deadline = share < shortest_share(deadline);
        let time = if is_near_deadline { left } else { share };
        Self {
            time,
            is_near_deadline,
        }
    }

    /// Returns the budget if there is no other URL to try. The last second is not divided, so that
    /// a short deadline needs to cover only one round trip.
    pub(crate) fn for_single_url(failures: u32, left: Duration, deadline: Duration) -> Self {
        let mut budget = Self::new(failures, left, deadline);
        if left < FIRST_ATTEMPT_BUDGET {
            budget.time = left;
        }
        budget
    }
}

/// Returns the least time with which a retry starts.
pub(crate) fn shortest_retry(deadline: Duration) -> Duration {
    BUDGET_MIN.max(shortest_share(deadline) / 5)
}

fn shortest_share(deadline: Duration) -> Duration {
    (deadline / 10).clamp(BUDGET_MIN, AMPLE_BUDGET)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_url_gets_the_whole_last_second() {
        let deadlines = [200, 999, 1_200].map(Duration::from_millis);

        let budgets = deadlines.map(|left| Budget::for_single_url(0, left, left).time.as_millis());

        assert_eq!(budgets, [200, 999, 600]);
    }

    #[test]
    fn last_attempt_gets_all_the_remaining_time() {
        for (deadline_ms, expected) in [
            (5_000, vec![1_000, 2_000, 1_000, 500, 500]),
            (1_000, vec![500, 250, 125, 125]),
            (50, vec![25, 25]),
        ] {
            let deadline = Duration::from_millis(deadline_ms);
            let mut left = deadline;

            let budgets = (0..).map_while(|failures| {
                (shortest_retry(deadline) <= left).then(|| {
                    let time = Budget::new(failures, left, deadline).time;
                    left -= time;
                    time.as_millis()
                })
            });

            assert_eq!(budgets.collect::<Vec<_>>(), expected);
        }
    }
}
