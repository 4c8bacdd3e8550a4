//! Tests of how long a write waits for a silent attempt, on a paused clock. The first label of a
//! host name selects its behavior.

use std::future::pending;

use futures_core::future::BoxFuture;
use highwater_common::wire::{CreateBody, KEY_HEADER, MemberDisk};
use reqwest::{Method, Request, Response};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::*;
use crate::attempt::request;

/// The hedge delay and the shortest wait.
const BRIEF: Duration = Duration::from_millis(1_050);
/// The time after which a host that is `slow` responds to a write.
const SLOW: Duration = Duration::from_secs(3);

fn respond(status: u16, body: &Value) -> Response {
    let response = http::Response::builder().status(status);
    response.body(body.to_string()).unwrap().into()
}

fn reject(status: u16, code: &str) -> Response {
    let problem = problem(status, code, ProblemOutcome::NotApplied);
    respond(status, &json!(problem))
}

fn sequence(status: u16) -> Response {
    let body = json!({
        "sequence": "photos", "start": 1, "increment": 1, "max_value": 99, "cache": 10,
        "max_lease": 9, "high": 10, "next": 11, "remaining": 89, "used_ratio": 0.1,
        "retired": false,
    });
    respond(status, &body)
}

/// Returns the status of a cluster whose members have these hosts and disks. A member without a
/// disk is unreachable.
fn cluster(members: [(&str, Option<&str>); 3]) -> Response {
    let members = members.iter().zip(1..).map(|((host, disk), id)| {
        json!({
            "id": id, "role": "follower", "incarnation": "", "api": format!("{host}:1"),
            "peer": "", "reachable": disk.is_some(), "disk": disk,
        })
    });
    let body = json!({
        "cluster": "c", "epoch": 1, "node": 1, "term": 1, "feature_level": 1,
        "members": members.collect::<Vec<_>>(),
    });
    respond(200, &body)
}

async fn status_of(host: &str) -> Response {
    let fit = json!(MemberDisk::Fit);
    let stuck = json!(MemberDisk::Stuck);
    let fit = fit.as_str();
    match host {
        "slow" | "slow.proxy" | "good" => cluster([("slow", fit), ("silent", fit), ("good", fit)]),
        "slow.degraded" | "proxy" => {
            // The node waits for the unreachable member.
            sleep(Duration::from_millis(150)).await;
            cluster([("slow.degraded", fit), ("b", fit), ("c", None)])
        }
        "slow.restricted" => respond(403, &json!("forbidden")),
        "partitioned" => cluster([(host, fit), ("b", None), ("c", None)]),
        "stuck" => cluster([(host, stuck.as_str()), ("b", fit), ("c", fit)]),
        _ => pending().await,
    }
}

/// A `slow` host makes each change. At `good`, it has already been made.
fn send(request: Request) -> BoxFuture<'static, Result<Response, SendError>> {
    Box::pin(async move {
        let host = request.url().host_str().unwrap();
        let path = request.url().path();
        if path == "/v1/cluster" {
            return Ok(status_of(host).await);
        }
        if host.starts_with("slow") {
            sleep(SLOW).await;
            return Ok(match *request.method() {
                Method::DELETE => respond(200, &json!({"name": "worker"})),
                _ => sequence(201),
            });
        }
        if host != "good" {
            pending::<()>().await;
        }
        Ok(match path {
            "/v1/tokens/worker" => reject(404, "unknown_token"),
            "/v1/sequences/photos" => sequence(200),
            "/v1/sequences/photos/advance" => {
                let is_keyed = request.headers().contains_key(KEY_HEADER);
                respond(200, &json!({"sequence": "photos", "changed": is_keyed}))
            }
            "/v1/sequences/limited/leases" => reject(400, "invalid_count"),
            _ => reject(409, "exhausted"),
        })
    })
}

fn client_with_first(host: &str) -> Client {
    let builder = Client::builder().nodes([format!("{host}:1"), "good:1".to_owned()]);
    builder.transport(send).build().unwrap()
}

async fn create(first_host: &str) -> (ChangeStatus, Duration) {
    let client = client_with_first(first_host);
    let name = "photos".parse().unwrap();
    let began = Instant::now();
    let changes = client.changes(Run::Real);
    let (status, _) = changes
        .create_sequence(&name, &CreateBody::default())
        .await
        .unwrap();
    (status, began.elapsed())
}

#[tokio::test(start_paused = true)]
async fn slow_response_of_a_healthy_node_is_used() {
    for host in ["slow", "slow.proxy", "slow.degraded", "slow.restricted"] {
        assert_eq!(create(host).await, (ChangeStatus::Made, SLOW), "{host}");
    }
}

#[tokio::test(start_paused = true)]
async fn change_without_effect_does_not_wait_for_a_node_that_cannot_respond() {
    for host in ["silent", "partitioned", "stuck", "proxy"] {
        let expected = (ChangeStatus::Uncertain, BRIEF);
        assert_eq!(create(host).await, expected, "{host}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_change_waits_briefly_even_for_a_healthy_node() {
    let client = client_with_first("slow");
    let began = Instant::now();

    let retired = client.retire_sequence(&"other".parse().unwrap()).await;

    assert_eq!(retired.unwrap_err().outcome(), ProblemOutcome::Unknown);
    assert_eq!(began.elapsed(), BRIEF);
}

#[tokio::test(start_paused = true)]
async fn slow_revocation_is_not_hidden_by_the_rejection_of_its_hedge() {
    let client = client_with_first("slow");

    let revoked = client.tokens().revoke(&"worker".parse().unwrap()).await;

    assert_eq!(revoked.unwrap().name.as_str(), "worker");
}

#[tokio::test(start_paused = true)]
async fn cached_refill_waits_only_if_another_attempt_may_have_the_last_ids() {
    let hedge_delay = Duration::from_millis(800);
    for (name, expected) in [("limited", hedge_delay), ("ending", BRIEF)] {
        let path = format!("/v1/sequences/{name}/leases");
        let refill = request::Request::new(Method::POST, path, Effect::Cached).for_refill(
            RangeCount::constant(100),
            Urgency::Needed,
            LastErrorResponse::default(),
        );
        let began = Instant::now();

        let result = client_with_first("silent").call(refill).await;

        assert!(result.is_err());
        assert_eq!(began.elapsed(), expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn advance_has_a_key_even_if_the_mark_has_reached_its_target() {
    let name = "photos".parse().unwrap();

    let advanced = client_with_first("silent").advance(&name, 10).await;

    // The host reports a change if the request has a key.
    assert!(advanced.unwrap().changed);
}
