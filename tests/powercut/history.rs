//! Records the workers' requests and responses, and derives the state that must survive a power
//! cut.
//!
//! Each worker has its own sequence and one request in flight, so it knows the possible range of
//! the high-water mark. For a cached sequence the mark may exceed the granted values by the
//! reserved windows, but is never lower. Times are `CLOCK_MONOTONIC`, which the recorder uses too.

use std::collections::BTreeMap;

use rustix::time::{ClockId, clock_gettime};

use crate::support::expected_state::ExpectedState;

/// Returns `CLOCK_MONOTONIC` in nanoseconds.
pub(crate) fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(now.tv_sec).unwrap();
    seconds * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}

/// One request.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) sent_ns: u64,
    /// The highest mark that this request and all earlier ones can produce, or 0 before the first
    /// grant.
    pub(crate) high_max: u64,
    /// The response, or `None` if the request was not acknowledged.
    pub(crate) answer: Option<Response>,
}

/// A successful response.
#[derive(Debug, Clone)]
pub(crate) struct Response {
    pub(crate) received_ns: u64,
    /// The last value or high-water mark in the response.
    pub(crate) high: u64,
    /// The term and log index of the grant, if the response has them.
    pub(crate) term: Option<u64>,
    pub(crate) index: Option<u64>,
}

/// The requests on each sequence, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    pub(crate) steps: BTreeMap<String, Vec<Step>>,
}

impl History {
    /// Returns the state that must survive a power cut at `at_ns`.
    ///
    /// A cut lies just before a trace record, and `at_ns` is that record's timestamp, taken before
    /// the operation ran. A response received earlier can depend only on operations before the cut,
    /// so everything it acknowledged must be recoverable. A request sent later cannot be on the
    /// disk.
    pub(crate) fn expected_at(&self, at_ns: u64) -> ExpectedState {
        let mut owed = ExpectedState::default();
        for (sequence, steps) in &self.steps {
            let mut acknowledged = None;
            let mut asked = 0;
            for step in steps.iter().filter(|step| step.sent_ns < at_ns) {
                asked = asked.max(step.high_max);
                if let Some(answer) = &step.answer
                    && answer.received_ns < at_ns
                {
                    acknowledged = acknowledged.max(Some(answer.high));
                    owed.term = owed.term.max(answer.term.unwrap_or_default());
                    owed.index = owed.index.max(answer.index.unwrap_or_default());
                }
            }
            if let Some(acknowledged) = acknowledged {
                owed.marks.insert(sequence.clone(), acknowledged..=asked);
            }
        }
        owed
    }

    /// Returns the history as of `at_ns`. Requests in flight at that time never get a response.
    pub(crate) fn known_at(&self, at_ns: u64) -> Self {
        let mut known = self.clone();
        for steps in known.steps.values_mut() {
            steps.retain(|step| step.sent_ns < at_ns);
            for step in steps {
                step.answer.take_if(|answer| at_ns <= answer.received_ns);
            }
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(sent_ns: u64, high: u64, received_ns: Option<u64>) -> Step {
        let answer = received_ns.map(|received_ns| Response {
            received_ns,
            high,
            term: Some(received_ns / 10),
            index: Some(received_ns),
        });
        Step {
            sent_ns,
            high_max: high,
            answer,
        }
    }

    #[test]
    fn expected_mark_ranges_from_acknowledged_to_requested() {
        let steps = vec![
            step(10, 0, Some(20)),
            step(30, 7, Some(40)),
            step(50, 9, None),
            step(70, 8, Some(80)),
        ];
        let history = History {
            steps: BTreeMap::from([("s".to_owned(), steps)]),
        };

        for (at_ns, mark, term) in [
            (20, None, 0),
            (21, Some(0..=0), 2),
            (40, Some(0..=7), 2),
            (41, Some(7..=7), 4),
            (60, Some(7..=9), 4),
            (90, Some(8..=9), 8),
        ] {
            let owed = history.expected_at(at_ns);

            assert_eq!(owed.marks.get("s").cloned(), mark, "at {at_ns}");
            assert_eq!(owed.term, term, "at {at_ns}");
            assert_eq!(owed.index / 10, term, "at {at_ns}");
        }
    }
}
