//! An error before a front end encodes it in its own protocol.

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{ProblemCode, ProblemOutcome, hint};

use crate::frontend::net::error_log::redacted_text;
use crate::service::ServiceError;

/// The reason why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: ProblemCode,
    /// Whether the command may have been applied (I5).
    pub(crate) outcome: ProblemOutcome,
    /// What went wrong. Any client text in it must have passed through [`quoted`].
    pub(crate) detail: String,
    /// What the client can do about it.
    pub(crate) hint: &'static str,
    /// The name of the token that lacks a scope, for the audit log.
    pub(super) denied_token: Option<String>,
    /// Whether the command was a lease, for the rate of lease errors.
    pub(super) is_of_lease: bool,
}

impl Failure {
    pub(crate) fn new(code: ProblemCode, detail: impl Into<String>, hint: &'static str) -> Self {
        Self {
            code,
            outcome: code.outcome(),
            detail: detail.into(),
            hint,
            denied_token: None,
            is_of_lease: false,
        }
    }

    pub(crate) fn unknown_sequence(name: &SequenceName) -> Self {
        let detail = format!("sequence \"{name}\" does not exist");
        Self::new(ProblemCode::UnknownSequence, detail, "check the name")
    }

    /// Marks the failure of a lease.
    pub(crate) fn of_lease(self) -> Self {
        Self {
            is_of_lease: true,
            ..self
        }
    }

    /// Marks the failure of a command that has used values, which stay unused as a gap.
    pub(crate) fn after_lease(self) -> Self {
        Self {
            outcome: ProblemOutcome::Unknown,
            ..self
        }
    }

    /// Returns whether the same command may succeed later. A single database has no such errors, so
    /// its clients may not expect them.
    pub(crate) fn is_transient(&self) -> bool {
        self.code == ProblemCode::Quota || self.code.status().is_server_error()
    }

    /// Returns the whole error as one line without control characters. It ends with the code, and
    /// with whether the command may have been applied.
    pub(crate) fn line(&self) -> String {
        let outcome = match self.outcome {
            ProblemOutcome::Unknown => "outcome unknown",
            _ => "not applied",
        };
        let detail = &self.detail;
        let hint = self.hint;
        let code = self.code.name();
        format!("{detail}; {hint} ({code}, {outcome})").replace(char::is_control, " ")
    }
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        let kind = error.kind();
        let hint = hint::for_session(kind.code, kind.hint);
        Self {
            denied_token: error.denied_token().map(str::to_owned),
            ..Self::new(kind.code, error.to_string(), hint)
        }
    }
}

/// Quotes a client's text for an error message. The result is short, has no control characters, and
/// stops before any token secret.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> String {
    let text = redacted_text(&String::from_utf8_lossy(text.as_ref()));
    format!("\"{}\"", text.replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batcher::SubmitError;

    #[test]
    fn line_states_the_outcome() {
        let line = |error: SubmitError| Failure::from(ServiceError::from(error)).line();

        assert!(line(SubmitError::NoLeader).ends_with("(no_leader, not applied)"));
        assert!(line(SubmitError::TimedOut).ends_with("(timed_out, outcome unknown)"));
    }

    #[test]
    fn quoted_text_has_no_control_characters_or_secrets() {
        assert_eq!(quoted(b"a\r\n:1\0\xff"), "\"a  :1 \u{fffd}\"");
        assert_eq!(quoted("AUTH hwt_secret"), "\"AUTH …\"");
    }
}
