//! Suggests the command or flag that fixes a failed request.

use highwater_client::{ClientError, Setback, SetbackReason};
use highwater_common::connection::ConnectionFailure;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{Problem, ProblemCode, ProblemOutcome, hint};

use crate::cli::health::{QUORUM_RUNBOOK, with_runbook};

const CHECK_PORT: &str = "check that --url has the node's API port (--listen), not its peer port, \
                          and that the node is running";

/// The fix for a membership change that finds no learner. An earlier attempt may have promoted it.
pub(in crate::cli) const NO_LEARNER: &str = "start a new node as in `highwater member --help`, \
    then retry; to continue an interrupted change, name its node: `highwater member add NODE` or \
    `highwater member replace OLD --with NODE`";

/// Returns the fix for a failed request, or an empty string if none is known.
pub(in crate::cli) fn for_error(error: &ClientError) -> String {
    let fix = match error {
        ClientError::Refused { problem } => for_problem(problem).to_owned(),
        ClientError::Unavailable { last, .. } => for_attempt(last).to_owned(),
        ClientError::Unknown { last, way_out } => match &last.reason {
            SetbackReason::Problem(problem) if problem.outcome == ProblemOutcome::Unknown => {
                format!("{way_out}; if this persists, run `highwater cluster status`")
            }
            _ => format!("{}; then {way_out}", for_attempt(last)),
        },
        ClientError::Fenced { .. } => error.way_out().to_owned(),
    };
    // A halted node also returns the code `no_leader`, but needs another fix.
    let has_no_leader = error
        .problem()
        .is_some_and(|it| it.hint == hint::CHECK_QUORUM);
    with_runbook(&fix, has_no_leader.then_some(QUORUM_RUNBOOK))
}

/// Returns the fix for a failed attempt at one node.
pub(super) fn for_attempt(attempt: &Setback) -> &str {
    if let Some(advice) = attempt.port_advice() {
        return advice;
    }
    match &attempt.reason {
        SetbackReason::Problem(problem) => for_problem(problem),
        SetbackReason::NotConnected { cause } | SetbackReason::Lost { cause } => {
            ConnectionFailure::from_message(cause).map_or(CHECK_PORT, for_connection)
        }
        SetbackReason::Elapsed => {
            "check that the node is running and no firewall blocks the port, or raise --timeout"
        }
        SetbackReason::Foreign { status: 500.. } => {
            "check that the proxy at this address can reach a node, or set --url to a node"
        }
        SetbackReason::Foreign { .. } => {
            "another HTTP server is at this address: set --url to a node's API address (--listen)"
        }
    }
}

fn for_connection(failure: ConnectionFailure) -> &'static str {
    use ConnectionFailure as F;
    match failure {
        F::Refused => {
            "no node is running at this address: start it with its usual command, or set --url"
        }
        F::UnknownHost => {
            "check the host name in --url or HIGHWATER_URL, and this machine's DNS servers"
        }
        F::LookupTimedOut => "check this machine's DNS servers, or raise --timeout",
        F::NotAtLastAddress => {
            "check that the node is running, and check this machine's DNS servers"
        }
        F::OtherCluster => {
            "after a restore, run the command again; otherwise check where --url, its DNS name or its proxy leads"
        }
        F::TimedOut | F::NoRoute => {
            "check the address in --url, that the host is up, and that no firewall blocks the port"
        }
        F::NoResponse
        | F::NotHttp
        | F::HandshakeClosed
        | F::NoCertificate
        | F::CertificateRejected => CHECK_PORT,
        F::NotTls => "use http:// in --url, or start the node with --tls-cert and --tls-key",
        F::UnknownCa | F::WrongCaKey => {
            "set --ca-cert or HIGHWATER_CA_CERT to the certificate of the cluster's CA (ca.crt)"
        }
        F::WrongHost => {
            "set --url to a host that the certificate lists, or reissue it for all of the node's \
             names as in docs/operate/security.md#renew-a-certificate"
        }
        F::Expired => {
            "correct this machine's clock, or renew it for all of the node's names as in \
             docs/operate/security.md#renew-a-certificate"
        }
        F::NotYetValid => {
            "check the clocks of this machine and of the one that ran `highwater cert node`"
        }
        F::CaAsNode => {
            "set the node's --tls-cert to a node certificate, as in \
             docs/operate/security.md#enable-tls"
        }
    }
}

/// Returns the fix for an error response, or an empty string if its detail already has the fix.
pub(in crate::cli) fn for_problem(problem: &Problem) -> &str {
    match ProblemCode::of(problem) {
        Some(ProblemCode::Unauthenticated) if problem.detail == hint::MISSING_TOKEN => {
            "set --token-file or HIGHWATER_TOKEN_FILE to the path of a file with a token"
        }
        Some(ProblemCode::Unauthenticated) => {
            "check that --token-file holds a current token of this cluster; an admin can check \
             with `highwater token list`"
        }
        Some(ProblemCode::TlsRequired) => {
            "use https:// in --url, and pass the cluster's CA with --ca-cert"
        }
        Some(ProblemCode::UnknownPath | ProblemCode::MethodNotAllowed) => {
            "if the node has --admin-listen, set --url to that address; otherwise check that the \
             node runs the same version as this command"
        }
        _ => hint::for_cli(&problem.hint),
    }
}

/// Returns the fix for a rejected line of an import. A node's own hint assumes a request for
/// one sequence, and not a list that has the marks and settings of another system.
pub(in crate::cli) fn for_import(problem: &Problem) -> &str {
    match ProblemCode::of(problem) {
        Some(ProblemCode::SequenceExists) => {
            "compare the settings with `highwater sequence show NAME`, and change them with \
             `sequence alter`; for start and increment, see `highwater errors immutable_setting`"
        }
        Some(ProblemCode::AboveMaxValue) => {
            "keep the mark and raise max_value as far as the columns allow: in the list for a new \
             sequence, or with `highwater sequence alter NAME --max-value N`"
        }
        _ => for_problem(problem),
    }
}

/// Replaces the placeholder in a hint with the name of the sequence.
pub(in crate::cli) fn with_name(hint: &str, sequence: &SequenceName) -> String {
    hint.replace(" NAME", &format!(" {sequence}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn missing_port_is_named_only_if_it_can_explain_the_failure() {
        use ConnectionFailure as F;
        let failed = |failure: F| SetbackReason::NotConnected {
            cause: failure.message().to_owned(),
        };
        let foreign = |status| SetbackReason::Foreign { status };
        for (url, reason, is_named) in [
            ("localhost", failed(F::Refused), true),
            ("https://a.example/", failed(F::TimedOut), true),
            ("[::1]", foreign(404), true),
            ("localhost:7101", failed(F::Refused), false),
            ("https://a.example/ids", failed(F::Refused), false),
            ("https://a.example", failed(F::UnknownCa), false),
            ("a.example", failed(F::UnknownHost), false),
            ("a.example", foreign(502), false),
        ] {
            let node = url.parse().unwrap();
            let error = ClientError::Unavailable {
                deadline: Duration::ZERO,
                attempts: 1,
                last: Box::new(Setback { node, reason }),
            };

            for hint in [for_error(&error).as_str(), error.way_out()] {
                assert_eq!(hint.contains("HOST:7101"), is_named, "{url}: {hint}");
            }
        }
    }

    // An attempt at a frozen node may still transfer leadership after the leader has rejected another.
    #[test]
    fn transfer_with_an_unknown_outcome_does_not_claim_that_the_leader_is_unchanged() {
        let problem = ProblemCode::NoSuccessor.problem(String::new(), hint::WAIT_FOR_VOTER);
        let last = Box::new(Setback {
            node: "localhost:7101".parse().unwrap(),
            reason: SetbackReason::Problem(Box::new(problem)),
        });

        let fix = for_error(&ClientError::Unknown { last, way_out: "" });

        assert!(fix.starts_with("retry when `highwater cluster"), "{fix}");
    }

    #[test]
    fn no_hint_names_an_http_request() {
        let responses =
            include_str!("../../../crates/server/src/frontend/http/error/responses.txt");
        let bodies = responses.lines().filter(|line| line.starts_with('{'));
        let problems: Vec<Problem> = bodies
            .map(|body| serde_json::from_str(body).unwrap())
            .collect();

        assert!(!problems.is_empty());
        for hint in problems.iter().map(for_problem) {
            for part in [" /", "?allow_string_ids", "Idempotency-Key"] {
                assert!(!hint.contains(part), "{hint}");
            }
        }
    }
}
