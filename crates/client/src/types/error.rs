//! Client errors. Each one reports whether the failed request may still have been applied.

use std::fmt;
use std::time::Duration;

use highwater_common::wire::{Problem, ProblemOutcome};

use crate::types::advice::{FENCED_HINT, REPEAT_HINT};
use crate::types::grant::Grant;
use crate::types::node_url::NodeUrl;

/// The error of a failed call.
///
/// Use [`ClientError::outcome`] to find out whether the request may have been applied. The
/// `Display` text is a single line. [`ClientError::what`], [`ClientError::why`] and
/// [`ClientError::way_out`] return the summary, the cause and the suggested fix separately.
#[derive(Debug, Clone)]
pub enum ClientError {
    /// The cluster rejected the request. Nothing changed.
    Refused {
        /// The cluster's error response.
        problem: Box<Problem>,
    },
    /// No node executed the request before the deadline. Nothing changed.
    Unavailable {
        /// How long the client tried.
        deadline: Duration,
        /// The number of attempts.
        attempts: u32,
        /// The last failure, or an earlier one that explains more.
        last: Box<Setback>,
    },
    /// The request may have been applied, or may still be applied. Ids that were granted but never
    /// received become a gap and are never granted again.
    Unknown {
        /// The failure that left the outcome unknown.
        last: Box<Setback>,
        /// The suggested next step.
        way_out: &'static str,
    },
    /// The client rejected a grant, because it came from a cluster that has lost earlier grants or
    /// from a different cluster. Other workers may hold the same ids. See [`FenceReason`].
    Fenced {
        /// The rejected grant. Do not use its ids.
        grant: Box<Grant>,
        /// The reason for the rejection.
        reason: FenceReason,
    },
}

impl std::error::Error for ClientError {}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The node's `detail` is already a complete message.
            Self::Refused { problem } => f.write_str(&problem.detail),
            _ => write!(f, "{}: {}; {}", self.what(), self.why(), self.way_out()),
        }
    }
}

impl ClientError {
    /// Returns whether the request was certainly not applied or may have been applied.
    #[must_use]
    pub fn outcome(&self) -> ProblemOutcome {
        match self {
            Self::Refused { .. } | Self::Unavailable { .. } => ProblemOutcome::NotApplied,
            Self::Unknown { .. } | Self::Fenced { .. } => ProblemOutcome::Unknown,
        }
    }

    /// Returns a summary of the failure, including whether anything changed.
    #[must_use]
    pub fn what(&self) -> String {
        match self {
            Self::Refused { .. } => "the request was rejected and not applied".to_owned(),
            Self::Unavailable {
                deadline, attempts, ..
            } => {
                let plural = if *attempts == 1 { "" } else { "s" };
                format!(
                    "the request failed after {attempts} attempt{plural} in {deadline:?} and was \
                     not applied"
                )
            }
            Self::Unknown { .. } => {
                "the outcome is unknown: the request may have been applied".to_owned()
            }
            Self::Fenced { grant, .. } => {
                let first = grant.first();
                let last = grant.last();
                let epoch = grant.epoch();
                let sequence = &grant.body().sequence;
                format!("do not use ids {first} to {last} of {sequence}, granted in epoch {epoch}")
            }
        }
    }

    /// Returns the cause of the failure.
    #[must_use]
    pub fn why(&self) -> String {
        match self {
            Self::Refused { problem } => problem.detail.clone(),
            Self::Unavailable { last, .. } | Self::Unknown { last, .. } => last.to_string(),
            Self::Fenced { reason, .. } => reason.to_string(),
        }
    }

    /// Returns the suggested next step.
    #[must_use]
    pub fn way_out(&self) -> &str {
        match self {
            Self::Refused { problem } => &problem.hint,
            Self::Unavailable { last, .. } => last.port_advice().unwrap_or(last.reason.advice()),
            Self::Unknown { way_out, .. } => way_out,
            Self::Fenced {
                reason: FenceReason::NotAbove { .. },
                ..
            } => REPEAT_HINT,
            Self::Fenced { .. } => FENCED_HINT,
        }
    }

    /// Returns the node's error response, if the error carries one.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Refused { problem } => Some(problem),
            Self::Fenced { .. } => None,
            Self::Unavailable { last, .. } | Self::Unknown { last, .. } => match &last.reason {
                SetbackReason::Problem(problem) => Some(problem),
                _ => None,
            },
        }
    }

    /// Returns the code of the rejection that ended the call, even if another attempt has left the
    /// outcome unknown.
    pub(crate) fn rejection_code(&self) -> Option<&str> {
        let problem = self.problem()?;
        let is_final = problem.outcome == ProblemOutcome::NotApplied && !problem.retryable;
        (is_final || matches!(self, Self::Refused { .. })).then_some(problem.code.as_str())
    }

    /// Returns the zero-based index of the rejected entry in a request that lists several leases or
    /// sequences.
    #[must_use]
    pub fn position(&self) -> Option<usize> {
        self.problem()?.position?.try_into().ok()
    }

    /// Returns the node of the failure in an [`Unavailable`](Self::Unavailable) or
    /// [`Unknown`](Self::Unknown) error, and `None` for other errors.
    #[must_use]
    pub fn node(&self) -> Option<&NodeUrl> {
        match self {
            Self::Refused { .. } | Self::Fenced { .. } => None,
            Self::Unavailable { last, .. } | Self::Unknown { last, .. } => Some(&last.node),
        }
    }
}

/// A failed attempt at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setback {
    /// The node's address.
    pub node: NodeUrl,
    /// The cause of the failure.
    pub reason: SetbackReason,
}

/// The cause of a failed attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetbackReason {
    /// The client could not connect, so nothing was sent.
    NotConnected {
        /// The underlying network or TLS error.
        cause: String,
    },
    /// The connection broke after the client started sending the request.
    Lost {
        /// The underlying network or TLS error.
        cause: String,
    },
    /// The node did not respond in time.
    Elapsed,
    /// The node returned an error response.
    Problem(Box<Problem>),
    /// The response is not a valid Highwater response. It may come from a proxy or another service.
    Foreign {
        /// The HTTP status of the response.
        status: u16,
    },
}

impl fmt::Display for Setback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.node)?;
        match &self.reason {
            SetbackReason::NotConnected { cause } => write!(f, "is unreachable: {cause}"),
            SetbackReason::Lost { cause } => write!(f, "dropped the connection: {cause}"),
            SetbackReason::Elapsed => f.write_str("did not respond in time"),
            SetbackReason::Problem(problem) => {
                write!(f, "returned {}: {}", problem.code, problem.detail)
            }
            SetbackReason::Foreign { status } => {
                write!(f, "returned HTTP {status}, but not a Highwater response")
            }
        }
    }
}

/// The reason that a client rejected a grant with [`ClientError::Fenced`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FenceReason {
    /// The grant is not above the ids that this client had received before it sent the request.
    ///
    /// Unless the grant is a replay of the caller's idempotency key, the client drops its buffered
    /// ids of the sequence. Every later lease of it returns the same error, and sends no request.
    #[error(
        "this client has already received ids up to {highest}, so the cluster was rolled back, or \
         restored with too small an advance"
    )]
    NotAbove {
        /// The highest id received before the request.
        highest: u64,
    },
    /// The grant has a lower epoch than one that this client has already seen.
    #[error(
        "this client has already seen epoch {seen}, so the old cluster is still running after a \
         restore, or this is an unrelated cluster"
    )]
    OldEpoch {
        /// The highest epoch that the client has seen.
        seen: u64,
    },
    /// The grant comes from a different cluster than the one that this client is pinned to, or has
    /// seen in the same epoch.
    #[error("this client is bound to cluster {seen}")]
    OtherCluster {
        /// The id of the expected cluster.
        seen: String,
    },
}
