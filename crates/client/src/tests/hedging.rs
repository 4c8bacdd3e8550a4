//! Tests of calls that have several attempts in flight.

use tokio::sync::Notify;

use super::*;

/// Starts a stub whose first reply waits until a second request has arrived.
async fn racing(first: Reply, later: Reply) -> Stub {
    let hedged = Arc::new(Notify::new());
    Stub::start([
        Reply::After(Arc::clone(&hedged), Box::new(first)),
        Reply::Notifying(hedged, Box::new(later)),
    ])
    .await
}

fn patient_client(stub: &Stub) -> Client {
    let builder = Client::builder().nodes([stub.address.to_string()]);
    builder.deadline(DEADLINE_MAX).build().unwrap()
}

#[tokio::test]
async fn first_attempt_has_the_whole_deadline_and_its_late_reply_is_used() {
    let stub = racing(granted(), Reply::Hang).await;

    lease(&patient_client(&stub)).await.unwrap();

    assert!(timeout_ms(&stub.requests()[0]) > 30_000);
}

#[tokio::test]
async fn success_of_either_attempt_takes_precedence_over_a_rejection() {
    let revoked = || http_reply(200, r#"{"name":"worker"}"#);
    let unknown_token = || rejected(404, "unknown_token");
    for (first, later) in [(revoked(), unknown_token()), (unknown_token(), revoked())] {
        let stub = racing(first, later).await;
        let client = patient_client(&stub);

        let result = client.tokens().revoke(&"worker".parse().unwrap()).await;

        assert_eq!(result.unwrap().name.as_str(), "worker");
    }
}

#[tokio::test]
async fn rejection_is_final_only_if_no_other_attempt_may_have_been_applied() {
    for (first, outcome) in [
        (rejected(503, "no_leader"), ProblemOutcome::NotApplied),
        (Reply::Close, ProblemOutcome::Unknown),
    ] {
        let stub = racing(first, rejected(404, "unknown_sequence")).await;

        let client = patient_client(&stub);
        let name = "photos".parse().unwrap();
        let error = client.retire_sequence(&name).await.unwrap_err();

        assert_eq!(error.outcome(), outcome);
        assert_eq!(error.problem().unwrap().code, "unknown_sequence");
    }
}

#[tokio::test]
async fn call_reports_no_change_only_if_no_attempt_may_have_made_one() {
    let membership = || http_reply(200, r#"{"changed":false}"#);
    let import = || {
        let part = r#"{"sequence":"p","result":"unchanged","changed":false,"previous":7,"high":7}"#;
        http_reply(200, &format!(r#"{{"sequences":[{part}]}}"#))
    };
    let mark: ImportBody = serde_json::from_str(r#"{"sequence":"p","at_least":7}"#).unwrap();
    for (first, expected) in [
        (rejected(503, "no_leader"), ChangeStatus::NotNeeded),
        (Reply::Close, ChangeStatus::Uncertain),
    ] {
        let stub = Stub::start([first.clone(), membership(), first, import()]).await;
        let client = patient_client(&stub);
        let changes = client.changes(Run::Real);

        let removed = client.members().apply(MemberChange::Remove(2)).await;
        let imported = changes.import(std::slice::from_ref(&mark));
        let (status, entries) = imported.await.unwrap();

        assert_eq!(removed.unwrap(), expected);
        assert_eq!(status, expected);
        assert!(!entries[0].changed);
    }
}

#[tokio::test]
async fn transfer_without_a_successor_is_not_sent_again_after_a_lost_response() {
    let stub = Stub::start([member_of("c", 1), rejected(503, "no_leader"), Reply::Close]).await;

    let error = patient_client(&stub).transfer_leader(None).await;

    assert_eq!(error.unwrap_err().outcome(), ProblemOutcome::Unknown);
    assert_eq!(stub.requests().len(), 3);
}

#[tokio::test]
async fn probe_of_a_pinned_client_is_hedged_at_the_only_url() {
    let proxy = Stub::start([granted()]).await;
    proxy.reply_to_probes([Reply::Hang, member_of("c", 1)]);
    let builder = Client::builder().nodes([proxy.address.to_string()]);
    let client = builder.cluster_id("c").deadline(DEADLINE_MAX);

    lease(&client.build().unwrap()).await.unwrap();
}
