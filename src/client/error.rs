//! What went wrong, and above all: whether the request may have happened nevertheless.

use std::fmt;
use std::time::Duration;

use super::{FenceReason, Grant, NodeUrl};
use crate::wire::{Problem, ProblemOutcome};

/// Why a call has no result. Its text is on one line; the parts of it are [`ClientError::what`], [`ClientError::why`] and
/// [`ClientError::way_out`].
#[derive(Debug, Clone)]
pub enum ClientError {
    /// The cluster understood it and said no. Nothing changed.
    Refused {
        /// The cluster's reason.
        problem: Box<Problem>,
    },
    /// No node carried it out before the deadline. Nothing changed.
    Unavailable {
        /// How long was tried.
        deadline: Duration,
        /// How often a node was asked.
        attempts: u32,
        /// What happened last.
        last: Box<Setback>,
    },
    /// It may have happened, or may still happen. Values that were granted to nobody are a gap, never granted again.
    Unknown {
        /// What happened.
        last: Box<Setback>,
        /// What the caller can do now.
        way_out: &'static str,
    },
    /// It was granted by a cluster that has forgotten what it granted before, or by another one: see [`FenceReason`]. Others
    /// may have the same values.
    Fenced {
        /// What was granted.
        grant: Box<Grant>,
        /// Why it must not be used.
        reason: FenceReason,
    },
}

impl std::error::Error for ClientError {}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // A node's detail is a sentence of its own.
            Self::Refused { problem } => f.write_str(&problem.detail),
            _ => write!(f, "{}: {}; {}", self.what(), self.why(), self.way_out()),
        }
    }
}

impl ClientError {
    /// Whether the request may have happened.
    #[must_use]
    pub fn outcome(&self) -> ProblemOutcome {
        match self {
            Self::Refused { .. } | Self::Unavailable { .. } => ProblemOutcome::NotApplied,
            Self::Unknown { .. } | Self::Fenced { .. } => ProblemOutcome::Unknown,
        }
    }

    /// What came of the call, and whether anything was changed.
    #[must_use]
    pub fn what(&self) -> String {
        match self {
            Self::Refused { .. } => "the cluster refused this, nothing was changed".to_owned(),
            Self::Unavailable {
                deadline, attempts, ..
            } => format!(
                "no node served this within {deadline:?} ({attempts} attempts), nothing was changed"
            ),
            Self::Unknown { .. } => {
                "the outcome is unknown, the request may have been applied".to_owned()
            }
            Self::Fenced { grant, .. } => {
                let (first, last, epoch) = (grant.first(), grant.last(), grant.epoch());
                let sequence = &grant.body().sequence;
                format!(
                    "the cluster granted {first} to {last} of {sequence} in epoch {epoch}, which must not be used"
                )
            }
        }
    }

    /// Why.
    #[must_use]
    pub fn why(&self) -> String {
        match self {
            Self::Refused { problem } => problem.detail.clone(),
            Self::Unavailable { last, .. } | Self::Unknown { last, .. } => last.to_string(),
            Self::Fenced { reason, .. } => reason.to_string(),
        }
    }

    /// What the caller can do now.
    #[must_use]
    pub fn way_out(&self) -> &str {
        match self {
            Self::Refused { problem } => &problem.hint,
            Self::Unavailable { .. } => {
                "check that a majority of the nodes runs and that the addresses are right"
            }
            Self::Unknown { way_out, .. } => way_out,
            Self::Fenced { reason, .. } => reason.advice(),
        }
    }

    /// The cluster's own description, where a node answered with one.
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

    /// Which of several leases was refused, counted from 0.
    #[must_use]
    pub fn position(&self) -> Option<usize> {
        self.problem()?.position?.try_into().ok()
    }

    /// The node asked last, where none said no.
    #[must_use]
    pub fn node(&self) -> Option<&NodeUrl> {
        match self {
            Self::Refused { .. } | Self::Fenced { .. } => None,
            Self::Unavailable { last, .. } | Self::Unknown { last, .. } => Some(&last.node),
        }
    }
}

/// What happened at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setback {
    /// Which node.
    pub node: NodeUrl,
    /// What it was.
    pub reason: SetbackReason,
}

/// Why a node did not serve a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetbackReason {
    /// No connection, so nothing was sent.
    NotConnected {
        /// What the system says.
        cause: String,
    },
    /// The connection broke after the request was begun.
    Lost {
        /// What the system says.
        cause: String,
    },
    /// No answer before the deadline.
    Elapsed,
    /// The node's own description.
    Problem(Box<Problem>),
    /// An answer that no node of ours gives.
    Foreign {
        /// Its HTTP status.
        status: u16,
    },
}

impl fmt::Display for Setback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.node)?;
        match &self.reason {
            SetbackReason::NotConnected { cause } => write!(f, "could not be reached ({cause})"),
            SetbackReason::Lost { cause } => write!(f, "lost the connection ({cause})"),
            SetbackReason::Elapsed => f.write_str("gave no answer in time"),
            SetbackReason::Problem(problem) => {
                write!(f, "answered {}: {}", problem.code, problem.detail)
            }
            SetbackReason::Foreign { status } => {
                write!(f, "answered {status} in a way that no Highwater node does")
            }
        }
    }
}
