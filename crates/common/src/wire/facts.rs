//! The facts in an error response that programs act on.
//!
//! A node sends each fact as a field and also states it in `detail`. Releases 0.1.0 and 0.2.0 send
//! only the text, and the programs of 0.2.0 read only the text, so these messages must not change.
//! The Python and Node.js clients have their own parsers for the quota messages.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};

use super::{Problem, ProblemCode};

/// The `detail` of an `--auto-join` node without data. `highwater init` starts a cluster only if
/// every other node reports this state.
pub const WAITING_FOR_CLUSTER: &str = "this node has no data and is waiting for a cluster";

/// The `detail` for a request without a token. The command line selects its hint by this text.
pub const MISSING_TOKEN: &str = "this node requires authentication, and the request has no token";

/// Returns the `detail` that states [`ProblemFacts::ids_per_second`].
pub fn id_rate_exceeded(limit: u64) -> String {
    format!("rate limit exceeded: more than {limit} ids per second")
}

/// Returns the `detail` that states [`ProblemFacts::lease_max`].
pub fn lease_exceeds_quota(requested: u64, limit: u64) -> String {
    format!("a lease of {requested} ids exceeds the quota: lease at most {limit} per request")
}

/// The optional fields of an error response. They are not in [`Problem`], whose shape is public.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct ProblemFacts {
    /// With the code `quota`: the limit on ids per second that the request exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ids_per_second: Option<u64>,
    /// With the code `quota`: the most ids that a lease may have, if the request exceeded that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_max: Option<u64>,
    /// With the code `starting`: true if the node has no data and is waiting for a cluster to join.
    /// Omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting_for_cluster: bool,
}

impl ProblemFacts {
    /// Returns these facts, or those in the problem's text if the node sent none.
    pub fn or_parse(mut self, problem: &Problem) -> Self {
        if self != Self::default() {
            return self;
        }
        let number_after = |prefix| {
            let (_, rest) = problem.detail.split_once(prefix)?;
            let mut words = rest.split(' ');
            Some((words.next()?.parse().ok()?, words.next()))
        };
        if problem.code == ProblemCode::Starting.name() {
            self.waiting_for_cluster = problem.detail == WAITING_FOR_CLUSTER;
        } else if problem.code == ProblemCode::Quota.name() {
            self.lease_max = number_after("at most ").map(|(limit, _)| limit);
            // Release 0.1.0 writes "values".
            if let Some((limit, Some("ids" | "values"))) = number_after("more than ") {
                self.ids_per_second = problem.retryable.then_some(limit);
            }
        }
        self
    }
}

/// The complete body of an error response.
#[derive(Debug, Clone, Serialize)]
pub struct ProblemBody {
    /// The fields that every error has.
    #[serde(flatten)]
    pub problem: Problem,
    /// The fields that only some errors have.
    #[serde(flatten)]
    pub facts: ProblemFacts,
}

impl Deref for ProblemBody {
    type Target = Problem;

    fn deref(&self) -> &Problem {
        &self.problem
    }
}

impl DerefMut for ProblemBody {
    fn deref_mut(&mut self) -> &mut Problem {
        &mut self.problem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(code: ProblemCode, detail: &str) -> ProblemFacts {
        let mut problem = code.problem(detail.to_owned(), "");
        problem.retryable = true;
        ProblemFacts::default().or_parse(&problem)
    }

    #[test]
    fn messages_are_those_that_release_0_2_0_reads() {
        assert_eq!(
            WAITING_FOR_CLUSTER,
            "this node has no data and is waiting for a cluster"
        );
        assert_eq!(
            MISSING_TOKEN,
            "this node requires authentication, and the request has no token"
        );
        assert_eq!(
            id_rate_exceeded(100),
            "rate limit exceeded: more than 100 ids per second"
        );
        assert_eq!(
            lease_exceeds_quota(70, 50),
            "a lease of 70 ids exceeds the quota: lease at most 50 per request"
        );
    }

    #[test]
    #[rustfmt::skip]
    fn quota_limits_are_parsed_from_the_messages_of_each_release() {
        for (detail, ids_per_second, lease_max) in [
            // Release 0.1.0.
            ("more than 100 values a second", Some(100), None),
            ("a lease of 70 values is too large here: lease at most 50 at once", None, Some(50)),
            ("more than 100 requests a second", None, None),
            ("more than 100 connections at once", None, None),
            // Release 0.2.0.
            ("rate limit exceeded: more than 100 ids per second", Some(100), None),
            ("a lease of 70 ids exceeds the quota: lease at most 50 per request", None, Some(50)),
            ("rate limit exceeded: more than 100 requests per second", None, None),
            ("connection limit exceeded: more than 100 concurrent connections", None, None),
        ] {
            let expected = ProblemFacts { ids_per_second, lease_max, waiting_for_cluster: false };

            assert_eq!(parse(ProblemCode::Quota, detail), expected, "{detail}");
            assert_eq!(parse(ProblemCode::InvalidCount, detail), ProblemFacts::default());
        }
    }

    #[test]
    fn only_the_exact_message_means_that_a_node_has_no_data() {
        let is_waiting = |code, detail| parse(code, detail).waiting_for_cluster;
        let waiting = "this node has no data and is waiting for a cluster";

        assert!(is_waiting(ProblemCode::Starting, waiting));
        assert!(!is_waiting(ProblemCode::NoLeader, waiting));
        for detail in [
            "this node is starting and has not caught up with the cluster yet",
            "this node is about to start a new cluster in data directory 1",
            "this node has no data and is waiting for a cluster to admit it",
            "",
        ] {
            assert!(!is_waiting(ProblemCode::Starting, detail), "{detail}");
        }
    }

    #[test]
    fn field_takes_precedence_over_the_text() {
        let problem = ProblemCode::Quota.problem(lease_exceeds_quota(70, 50), "");
        let facts: ProblemFacts = serde_json::from_str("{\"lease_max\":7}").unwrap();

        assert_eq!(facts.or_parse(&problem).lease_max, Some(7));
    }
}
