//! Compares the response to every error with `responses.txt`. To update the file, run the test with
//! `HIGHWATER_TEST_GOLDEN=write`.

use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::time::Duration;

use highwater_common::sequence::{IdForm, RangeCount, SequenceName, Settings, TokenName};
use highwater_common::wire::ProblemOutcome;

use super::*;
use crate::batcher::SubmitError;
use crate::consensus::{
    LeaderTransferError, LeaderTransferRefusal, LevelError, LevelRefusal, MemberError,
    MemberRefusal, ReadError,
};
use crate::service::quota::QuotaError;
use crate::table::{FeatureLevel, FixedSetting, GrantParts, Refusal, UnsupportedLevel};
use crate::types::Incarnation;

const GOLDEN_PATH: &str = "src/frontend/http/error/responses.txt";

#[rustfmt::skip]
fn request_errors() -> Vec<ApiError> {
    let reason = || "reason".to_owned();
    vec![
        ApiError::UnknownPath,
        ApiError::MethodNotAllowed,
        ApiError::TlsRequired,
        ApiError::MissingToken,
        ApiError::MalformedAuthorization,
        ApiError::CrossSite(CrossSite::Origin),
        ApiError::OtherCluster,
        ApiError::Hosts { count: 2 },
        ApiError::InvalidName("a/b".parse::<SequenceName>().unwrap_err()),
        ApiError::NameEncoding,
        ApiError::InvalidTokenName("a b".parse::<TokenName>().unwrap_err()),
        ApiError::InvalidNodeId { text: "x".to_owned() },
        ApiError::InvalidCount { count: "0".to_owned() },
        ApiError::InvalidCount { count: "x".to_owned() }.at(Some(1)),
        ApiError::CountTwice,
        ApiError::NoCount { reason: reason() },
        ApiError::InvalidKey,
        ApiError::NoKey,
        ApiError::InvalidQuery { reason: reason() },
        ApiError::InvalidBody { reason: reason() },
        ApiError::UnknownField { reason: "unknown field `x`".to_owned() },
        ApiError::InvalidSettings(Settings::new(9, 1, 8, RangeCount::ONE).unwrap_err()),
        ApiError::InvalidLeases(GrantParts::try_from(Vec::new()).unwrap_err()),
        ApiError::NothingToAlter,
        ApiError::OutOfBounds { field: "to", limit: "0 to 9" },
        ApiError::UnsupportedMediaType { reason: reason() },
        ApiError::BodyTooLarge { limit: 7 },
        ApiError::BodiesFull,
        ApiError::ResponsesFull,
        ApiError::StreamsFull { max: 2, what: "backups" },
    ]
}

#[rustfmt::skip]
fn service_errors() -> Vec<ServiceError> {
    let denied = || ServiceError::Denied { token: "worker-7".to_owned(), scope: "admin".to_owned() };
    let limit = NonZeroU32::MIN;
    let wait = Duration::from_millis(2_500);
    vec![
        ServiceError::Unauthenticated,
        ServiceError::ExhaustedAtLimit(Refusal::Exhausted { requested: RangeCount::ONE, left: 0 }),
        ServiceError::ExhaustedAsNumbers(Refusal::Exhausted { requested: RangeCount::ONE, left: 0 }),
        denied(),
        denied().at(Some(2)),
        ServiceError::NoAdmin,
        QuotaError::Lease { requested: 7, limit: 5 }.into(),
        QuotaError::Requests { limit, wait }.into(),
        QuotaError::Keys.into(),
        ServiceError::Refused(Refusal::Retired).at(Some(3)),
        ServiceError::MixedAutoCreate.at(Some(1)),
        ServiceError::Starting,
        ServiceError::UnverifiedToken,
        SubmitError::Overloaded.into(),
        SubmitError::ExpiredInQueue.into(),
        SubmitError::DiskFull.into(),
        SubmitError::DiskStuck.into(),
        SubmitError::NoLeader.into(),
        SubmitError::LeaderUnreachable.into(),
        SubmitError::UnreachableFromLeader.into(),
        SubmitError::Stopping.into(),
        SubmitError::TimedOut.into(),
        SubmitError::LeaderLost.into(),
        ServiceError::PartlyApplied { change: "a step was applied", cause: Box::new(SubmitError::DiskFull.into()) },
        ReadError::NoLeader.into(),
        ReadError::LeaderUnreachable.into(),
        ReadError::Overloaded.into(),
        ReadError::Stopped.into(),
    ]
}

#[rustfmt::skip]
fn cluster_errors() -> Vec<ServiceError> {
    let reason = || "node 2 is unreachable".to_owned();
    let transfer = |refusal| LeaderTransferError::Refused(refusal).into();
    let member = |refusal| MemberError::Refused(refusal).into();
    let node = 4.into();
    let first = FeatureLevel::from_number(1).unwrap();
    let second = FeatureLevel::from_number(2).unwrap();
    let lacking = [(2.into(), Some(first)), (3.into(), None)].into();
    let voters = vec![1.into(), 3.into()];
    let silent = vec![3.into()];
    vec![
        LeaderTransferError::NoLeader.into(),
        LeaderTransferError::Unknown { reason: reason() }.into(),
        transfer(LeaderTransferRefusal::NotVoter { to: 9.into() }),
        transfer(LeaderTransferRefusal::NoEligibleVoter { reason: reason() }),
        MemberError::NoLeader.into(),
        MemberError::Unknown { reason: reason() }.into(),
        member(MemberRefusal::NotMember { node }),
        member(MemberRefusal::HasLeft { node }),
        member(MemberRefusal::OtherIncarnation { node }),
        member(MemberRefusal::NotCaughtUp { node, lag: None }),
        member(MemberRefusal::NotCaughtUp { node, lag: Some(17) }),
        member(MemberRefusal::LosesQuorum { voters, answering: 1, needed: 2, silent }),
        member(MemberRefusal::LosesQuorum { voters: vec![], answering: 0, needed: 1, silent: vec![] }),
        member(MemberRefusal::LeaderTransferFailed { node, reason: reason() }),
        member(MemberRefusal::Busy),
        LevelError::NoLeader.into(),
        LevelError::Unknown { reason: reason() }.into(),
        LevelError::Refused(LevelRefusal { level: second, lacking }).into(),
        UnsupportedLevel { found: second, known: first }.into(),
    ]
}

#[rustfmt::skip]
fn refusals() -> Vec<Refusal> {
    let one = RangeCount::ONE;
    vec![
        Refusal::UnknownSequence,
        Refusal::SequenceExists,
        Refusal::LeaseTooLarge { requested: one, limit: one },
        Refusal::Exhausted { requested: one, left: 0 },
        Refusal::AboveMaximum { to: 2, max_value: 1 },
        Refusal::Retired,
        Refusal::ImmutableSetting { setting: FixedSetting::Start, fixed: 1, requested: 2 },
        Refusal::FormFixed { max_value: 1, id_form: IdForm::Text },
        Refusal::FormFixed { max_value: u64::MAX, id_form: IdForm::Number },
        Refusal::BelowGranted { max_value: 1, high: 2 },
        Refusal::BelowStart { max_value: 1, start: 2 },
        Refusal::TooManySequences { limit: 1 },
        Refusal::NameShareExceeded { limit: 1 },
        Refusal::NamesReserved { limit: 1 },
        Refusal::Purged,
        Refusal::TooManyPurgedRanges { limit: 1 },
        Refusal::RestoreExhausts { high: 2, max_value: 1 },
        Refusal::TooManyNodes { limit: 16 },
        Refusal::KeyReused,
        Refusal::TooManyKeys { limit: 1, seconds: 1 },
        Refusal::WindowClosed,
        Refusal::Revoked,
        Refusal::UnknownToken,
        Refusal::TokenExists,
        Refusal::TokenReused,
        Refusal::TooManyTokens { limit: 1 },
    ]
}

fn all_errors() -> impl Iterator<Item = ApiError> {
    let refused = refusals().into_iter().map(ServiceError::Refused);
    let service = service_errors().into_iter().chain(cluster_errors());
    let service = service.chain(refused).map(ApiError::from);
    request_errors().into_iter().chain(service)
}

#[tokio::test]
async fn every_error_response_matches_the_golden_file() {
    let mut text = String::new();
    for error in all_errors() {
        let (head, body) = error.into_response().into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let random_id = serde_json::from_slice::<Problem>(&body).unwrap().request_id;
        let body = str::from_utf8(&body).unwrap().replace(&random_id, "ID");
        writeln!(text, "{} {:?}\n{body}\n", head.status, head.headers).unwrap();
    }

    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(GOLDEN_PATH);
    if std::env::var_os("HIGHWATER_TEST_GOLDEN").is_some_and(|mode| mode == "write") {
        std::fs::write(&path, &text).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap();
    for (line, expected) in text.lines().zip(golden.lines()) {
        assert_eq!(line, expected);
    }
    assert_eq!(text.lines().count(), golden.lines().count());
}

#[tokio::test]
async fn facts_are_sent_as_fields() {
    let limit = NonZeroU32::MIN;
    let wait = Duration::from_secs(1);
    let too_large = || {
        ServiceError::from(QuotaError::Lease {
            requested: 7,
            limit: 5,
        })
    };
    let too_fast = QuotaError::Ids {
        limit: limit.into(),
        wait,
    };
    let incarnation = Incarnation::from_bits(1);
    for (error, fields) in [
        (too_large(), r#"{"lease_max":5}"#),
        (too_large().at(Some(1)), r#"{"lease_max":5}"#),
        (too_fast.into(), r#"{"ids_per_second":1}"#),
        (QuotaError::Requests { limit, wait }.into(), "{}"),
        (ServiceError::NoCluster, r#"{"waiting_for_cluster":true}"#),
        (ServiceError::Starting, "{}"),
        (ServiceError::Initializing(incarnation), "{}"),
    ] {
        let body = ApiError::from(error).into_response().into_body();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let mut sent: serde_json::Map<_, _> = serde_json::from_slice(&body).unwrap();

        let facts = ["ids_per_second", "lease_max", "waiting_for_cluster"];
        sent.retain(|name, _| facts.contains(&name.as_str()));
        assert_eq!(serde_json::to_string(&sent).unwrap(), fields);
    }
}

#[test]
fn no_session_hint_names_a_route() {
    for Kind { code, hint } in all_errors().map(|error| error.kind()) {
        let hint = hint::for_session(code, hint);

        assert!(!hint.contains(" /"), "{hint}");
    }
}

#[test]
fn detail_is_truncated_at_a_character_boundary() {
    let fits = "é".repeat(DETAIL_CHARS_MAX);

    assert_eq!(truncate_detail(fits.clone()), fits);
    assert_eq!(truncate_detail(format!("{fits}e")), format!("{fits}…"));
}

#[test]
fn outcome_is_unknown_exactly_for_status_504() {
    for error in all_errors() {
        let code = error.kind().code;
        assert_eq!(
            code.outcome() == ProblemOutcome::Unknown,
            code.status() == StatusCode::GATEWAY_TIMEOUT,
            "I5: {error:?}"
        );
    }
}

#[test]
fn list_error_keeps_its_code_and_reports_its_position() {
    let error = ApiError::from(ServiceError::Refused(Refusal::Retired).at(Some(3)));

    assert_eq!(error.kind().code, ProblemCode::Retired);
    assert_eq!(error.position(), Some(3));
}
