//! Records the failed attempts of a call, and chooses the one that its error reports.

use highwater_common::connection::ConnectionFailure;

use crate::attempt::last_error::is_error_response;
use crate::types::error::{Setback, SetbackReason};

/// The time that an attempt had when it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptTime {
    Enough,
    /// The node has too little time for its peers, and may report a healthy one as unreachable.
    NearDeadline,
}

/// The failed attempts of one call.
#[derive(Debug, Default)]
pub(crate) struct FailedAttempts {
    /// The failure that best explains why the call has not succeeded.
    cause: Option<Box<Setback>>,
    /// Whether `cause` is a node's response to an attempt that had enough time.
    is_conclusive: bool,
    /// The failure after which the request may have been applied.
    unknown: Option<Box<Setback>>,
}

impl FailedAttempts {
    pub(crate) fn cause(&self) -> Option<&Setback> {
        self.cause.as_deref()
    }

    /// Returns whether a failed attempt may have been applied.
    pub(crate) fn has_unknown(&self) -> bool {
        self.unknown.is_some()
    }

    /// Returns the failure to report for an unknown outcome, or `None` if no attempt has one. A
    /// node's error response explains more than a missing response.
    pub(crate) fn unknown_cause(&self) -> Option<&Setback> {
        let unknown = self.unknown.as_deref()?;
        if is_error_response(unknown) {
            return Some(unknown);
        }
        let response = self.cause().filter(|cause| is_error_response(cause));
        response.or(Some(unknown))
    }

    /// Records a failure, unless the previous one explains more.
    pub(crate) fn record(&mut self, setback: Box<Setback>, time: AttemptTime) {
        if self.explains_more_than(&setback, time) {
            return;
        }
        self.is_conclusive = time == AttemptTime::Enough && is_error_response(&setback);
        self.cause = Some(setback);
    }

    /// Records a failure after which the request may have been applied.
    pub(crate) fn record_unknown(&mut self, setback: Box<Setback>, time: AttemptTime) {
        if self.unknown.is_none() || !is_timeout(&setback) {
            self.unknown = Some(setback.clone());
        }
        self.record(setback, time);
    }

    fn explains_more_than(&self, new: &Setback, time: AttemptTime) -> bool {
        let Some(previous) = &self.cause else {
            return false;
        };
        if is_timeout(new) {
            return true;
        }
        if self.is_conclusive && time == AttemptTime::NearDeadline {
            return true;
        }
        // A node that reports "no leader" explains more than another one that is down.
        let is_other_node_down =
            matches!(new.reason, SetbackReason::NotConnected { .. }) && new.node != previous.node;
        is_error_response(previous) && is_other_node_down
    }
}

pub(crate) fn is_timeout(setback: &Setback) -> bool {
    match &setback.reason {
        SetbackReason::NotConnected { cause } => matches!(
            ConnectionFailure::from_message(cause),
            Some(ConnectionFailure::TimedOut | ConnectionFailure::LookupTimedOut)
        ),
        reason => *reason == SetbackReason::Elapsed,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use highwater_common::wire::ProblemOutcome;

    use super::AttemptTime::{Enough, NearDeadline};
    use super::*;
    use crate::attempt::last_error::LastErrorResponse;
    use crate::tests::problem;

    fn failure(reason: SetbackReason) -> Box<Setback> {
        let node = "http://127.0.0.1:1".parse().unwrap();
        Box::new(Setback { node, reason })
    }

    fn response(code: &str) -> Box<Setback> {
        let problem = problem(503, code, ProblemOutcome::NotApplied);
        failure(SetbackReason::Problem(Box::new(problem)))
    }

    #[test]
    fn timeout_does_not_replace_an_earlier_cause() {
        let bad_gateway = failure(SetbackReason::Foreign { status: 502 });
        let mut failed_attempts = FailedAttempts::default();

        failed_attempts.record_unknown(bad_gateway.clone(), Enough);
        failed_attempts.record_unknown(failure(SetbackReason::Elapsed), Enough);

        assert_eq!(failed_attempts.cause(), Some(&*bad_gateway));
        assert_eq!(failed_attempts.unknown_cause(), failed_attempts.cause());
    }

    #[test]
    fn unknown_outcome_carries_the_error_response_of_another_attempt() {
        let mut failed_attempts = FailedAttempts::default();

        failed_attempts.record(response("disk_full"), Enough);
        assert_eq!(failed_attempts.unknown_cause(), None);
        failed_attempts.record_unknown(failure(SetbackReason::Elapsed), Enough);

        assert_eq!(
            failed_attempts.unknown_cause(),
            Some(&*response("disk_full"))
        );
    }

    #[test]
    fn error_response_explains_a_wait_unless_it_was_resolved_before_the_call() {
        let last_error = LastErrorResponse::default();
        let before = Instant::now();
        last_error.record(&response("quota"));
        let after = Instant::now() + std::time::Duration::from_secs(1);
        let explains = |began| last_error.cause_of_wait(began).is_some();

        assert!(explains(before) && explains(after));
        last_error.record_success();
        assert!(explains(before) && !explains(after));
    }

    #[test]
    fn attempt_near_the_deadline_does_not_replace_an_earlier_response() {
        for (times, reported) in [
            ([Enough, Enough, NearDeadline], "second"),
            ([Enough, NearDeadline, NearDeadline], "first"),
            ([NearDeadline; 3], "third"),
        ] {
            let mut failed_attempts = FailedAttempts::default();

            for (code, time) in ["first", "second", "third"].into_iter().zip(times) {
                failed_attempts.record(response(code), time);
            }

            assert_eq!(
                failed_attempts.cause(),
                Some(&*response(reported)),
                "{times:?}"
            );
        }
    }
}
