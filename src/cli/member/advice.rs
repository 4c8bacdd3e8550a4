//! Completes the error of a membership change with facts that the node's response lacks.

use highwater_client::{ClientError, SetbackReason};
use highwater_common::health::Failure;
use highwater_common::wire::Problem;

use super::MemberClient;
use crate::cli::error::CliError;

impl MemberClient<'_> {
    /// Adds the failure of each unavailable member, if such a member caused the error. The leader's
    /// rejection does not distinguish a stopped node from a stalled disk.
    pub(super) async fn add_member_failures(&self, error: &mut ClientError) {
        let Some(problem) = problem_of(error) else {
            return;
        };
        if !matches!(problem.code.as_str(), "quorum_at_risk" | "not_caught_up") {
            return;
        }
        // The error is still correct without the failures.
        let Ok(members) = self.client.members().list().await else {
            return;
        };
        for member in &members {
            if let Some(failure) = Failure::of_member(member, &members) {
                let clause = format!("; node {} {}", member.id, failure.text());
                problem.detail.push_str(&clause);
            }
        }
    }
}

/// Returns the node's error response, if the error has one.
fn problem_of(error: &mut ClientError) -> Option<&mut Problem> {
    match error {
        ClientError::Refused { problem } => Some(problem),
        ClientError::Unavailable { last, .. } | ClientError::Unknown { last, .. } => {
            match &mut last.reason {
                SetbackReason::Problem(problem) => Some(problem),
                _ => None,
            }
        }
        ClientError::Fenced { .. } => None,
    }
}

/// Adds the arguments of `highwater member` that continue a promotion with an unknown outcome.
/// Without the node's id, a retry would find no learner, or promote another one.
pub(super) fn with_retry(error: CliError, arguments: &str) -> CliError {
    match error {
        CliError::Client(error @ ClientError::Unknown { .. }) => CliError::UnfinishedChange {
            error,
            retry: format!("the retry must name the node: `highwater member {arguments}`"),
        },
        error => error,
    }
}
