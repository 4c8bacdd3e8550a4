//! The agent's HTTP routes.
//!
//! `next` serves ids from the client's in-memory buffer, and `discard` empties that buffer.
//! `leases` forwards the request to the cluster and mirrors a node's route of the same name.
//!
//! A lease is not served from the buffer, because the caller expects a contiguous range under its
//! idempotency key.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use highwater_client::{Client, ClientError, NextError, Sequence};
use highwater_common::accept::wants_text;
use highwater_common::sequence::{IdForm, Range};
use highwater_common::wire::{
    DiscardedBody, NextBody, Number, ProblemCode, REPLAYED_HEADER, ReadyBody,
};
use highwater_server::agent_requests::sequence_name;
use tokio::time::{Duration, timeout};

use super::error::{RequestError, count_too_large};
use super::handles::Handles;
use super::request::{IdRequest, idempotency_key};

/// Maximum ids per response: about 1 MB.
/// Test: `invalid_requests_get_problem_documents`.
pub(super) const IDS_MAX: u32 = 100_000;
/// How long the readiness check waits for the cluster. The cluster then counts as unreachable.
/// Test: `stays_ready_during_outage_while_ids_are_buffered`.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
/// The agent's OpenAPI document. A test of the server crate generates it.
const OPENAPI: &str = include_str!("../../docs/agent-openapi.json");

pub(super) fn router(handles: Arc<Handles>) -> Router {
    let openapi = || async { ([(CONTENT_TYPE, "application/json")], OPENAPI) };
    Router::new()
        .route("/v1/sequences/{name}/next", post(next))
        .route("/v1/sequences/{name}/leases", post(lease))
        .route("/v1/sequences/{name}/discard", post(discard))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/healthz", get(ready))
        .route("/openapi.json", get(openapi))
        .fallback(|| async { RequestError::UnknownPath })
        .method_not_allowed_fallback(|| async { RequestError::MethodNotAllowed })
        .with_state(handles)
}

/// Returns the next ids of a sequence. The count comes from the query or the body and defaults to
/// 1.
async fn next(
    State(handles): State<Arc<Handles>>,
    mut parts: Parts,
    body: Body,
) -> Result<Response, RequestError> {
    let request = IdRequest::parse(&mut parts, body).await?;
    let name = request.sequence;
    let count = request.count.get();
    if count > IDS_MAX {
        return Err(count_too_large(count.into()));
    }
    let handle = handles.get_or_open(&name)?;
    let taken = match request.timeout {
        Some(limit) => next_ids_within(&handle, count, limit).await?,
        None => handle.next_ids(count).await,
    };
    let ids = match taken {
        Ok(ids) => ids,
        Err(error) => {
            if is_unknown_or_retired(&error) {
                handles.forget(handle);
            }
            return Err(error.into());
        }
    };
    if wants_text(&parts.headers) {
        let mut text = String::with_capacity(ids.len() * 8);
        for id in ids {
            text.push_str(&id.to_string());
            text.push('\n');
        }
        return Ok(text.into_response());
    }
    let form = handle.id_form();
    // After a restore, the buffer can hold ids that are too large for the sequence's current form.
    let number = |id| match form {
        IdForm::Number => Number::from(id),
        IdForm::Text => Number::new(id, form),
    };
    let ids = ids.into_iter().map(number).collect();
    Ok(Json(NextBody {
        sequence: name,
        ids,
    })
    .into_response())
}

/// Takes `count` ids, and waits for them until `limit` instead of the client's deadline.
async fn next_ids_within(
    handle: &Sequence,
    count: u32,
    limit: Duration,
) -> Result<Result<Vec<u64>, NextError>, RequestError> {
    let retrying = async {
        loop {
            match handle.next_ids(count).await {
                // A handle returns these only after it has waited for the client's deadline.
                Err(NextError::Client(
                    ClientError::Unavailable { .. } | ClientError::Unknown { .. },
                )) => {}
                taken => return taken,
            }
        }
    };
    let began = std::time::Instant::now();
    let taken = timeout(limit, retrying).await;
    taken.map_err(|_elapsed| RequestError::NoIds {
        limit,
        cause: handle.cause_of_wait(began).map(Box::new),
    })
}

/// Forwards a lease to the cluster, with the caller's idempotency key and timeout if it sent them.
async fn lease(
    State(handles): State<Arc<Handles>>,
    mut parts: Parts,
    body: Body,
) -> Result<Response, RequestError> {
    let lease = IdRequest::parse(&mut parts, body).await?;
    let client = handles.client();
    let key = idempotency_key(&parts.headers)?;
    let leased = client.forward_lease(&lease.sequence, lease.count, key.as_ref(), lease.timeout);
    let (grant, is_replay) = leased.await.map_err(RequestError::Client)?;
    let mut response = if wants_text(&parts.headers) {
        let text = format!("{} {}\n", grant.first(), grant.last());
        (StatusCode::CREATED, text).into_response()
    } else {
        (StatusCode::CREATED, Json(grant.body())).into_response()
    };
    let headers = response.headers_mut();
    if let Some(node) = grant.node() {
        headers.insert("highwater-node", node.into());
    }
    if is_replay {
        headers.insert(REPLAYED_HEADER, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Drops the sequence's buffered ids, so that later requests get newly leased ones.
async fn discard(
    State(handles): State<Arc<Handles>>,
    mut parts: Parts,
) -> Result<Response, RequestError> {
    let sequence = sequence_name(&mut parts).await?;
    let ranges = handles.client().discard(&sequence);
    let discarded = ranges.iter().map(Range::count).sum();
    if wants_text(&parts.headers) {
        return Ok(format!("{discarded}\n").into_response());
    }
    Ok(Json(DiscardedBody {
        sequence,
        discarded,
    })
    .into_response())
}

/// Reports ready if the cluster has a leader, or if at least one sequence is open and every open
/// sequence has buffered ids.
async fn ready(State(handles): State<Arc<Handles>>) -> Response {
    let read = |client: Client| async move { client.cluster().await };
    let cluster_status = handles.client().read_within(READY_TIMEOUT, read).await;
    let has_leader = matches!(cluster_status, Some(Ok(cluster)) if cluster.leader.is_some());
    let remaining = handles.remaining();
    let has_values = !remaining.is_empty() && remaining.iter().all(|open| open.remaining > 0);
    let body = ReadyBody {
        ready: has_leader || has_values,
        cluster_reachable: has_leader,
        sequences: remaining,
    };
    let status = if body.ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(body)).into_response()
}

fn is_unknown_or_retired(error: &NextError) -> bool {
    let NextError::Client(ClientError::Refused { problem }) = error else {
        return false;
    };
    matches!(
        ProblemCode::of(problem),
        Some(ProblemCode::UnknownSequence | ProblemCode::Retired)
    )
}
