//! Memory budgets for request and response bodies (bounded resources, I9).
//!
//! Without a budget, 8,192 connections could hold 512 MiB of request bodies, or 4 GiB of list
//! pages. The connection limit bounds small bodies. Large bodies share a budget. When it is
//! exhausted, a request is rejected before its body is read, and the response to a read is replaced
//! by an error.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::BODY_BYTES_MAX;

/// Request bodies up to this size are not charged. A lease or a create takes a few hundred bytes.
/// Test: `bodies_over_budget_are_rejected_while_leases_continue`.
const SMALL_BODY_BYTES_MAX: usize = 4 * 1024;
/// The budget for large request bodies. Beyond it, a request gets 503 and its body is not read.
/// Test: `bodies_over_budget_are_rejected_while_leases_continue`.
pub(crate) const BODIES_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Responses up to this size are not charged. Responses to changes are never charged, because the
/// change has already been applied.
/// Test: `large_responses_are_rejected_while_the_budget_is_exhausted`.
pub(super) const SMALL_RESPONSE_BYTES_MAX: usize = 32 * 1024;
/// The budget for large responses. A list page takes up to 0.5 MB. Beyond it, a read gets 503.
/// Test: `large_responses_are_rejected_while_the_budget_is_exhausted`.
pub(crate) const RESPONSES_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The request and response budgets of one node.
#[derive(Debug)]
pub(crate) struct BodyBudget {
    requests: Arc<Semaphore>,
    responses: Arc<Semaphore>,
}

impl Default for BodyBudget {
    fn default() -> Self {
        Self {
            requests: Arc::new(Semaphore::new(BODIES_BYTES_MAX)),
            responses: Arc::new(Semaphore::new(RESPONSES_BYTES_MAX)),
        }
    }
}

impl BodyBudget {
    /// Reserves budget for a large request body, or returns `None` for a small one. The caller
    /// holds the permit until the response is ready.
    pub(super) fn reserve_request(
        &self,
        body: &impl HttpBody,
    ) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
        let Some(bytes) = charged_bytes(body) else {
            return Ok(None);
        };
        let permit = Arc::clone(&self.requests).try_acquire_many_owned(bytes);
        permit.map(Some).map_err(|_full| ApiError::BodiesFull)
    }

    /// Reserves budget for a large response until it is sent. Returns an error response instead if
    /// the budget is exhausted.
    pub(super) fn reserve_response(&self, response: Response) -> Response {
        let bytes = response.body().size_hint().lower();
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        if bytes <= SMALL_RESPONSE_BYTES_MAX {
            return response;
        }
        let bytes = u32::try_from(bytes.min(RESPONSES_BYTES_MAX)).unwrap_or(u32::MAX);
        match Arc::clone(&self.responses).try_acquire_many_owned(bytes) {
            Ok(permit) => response.map(|body| {
                Body::new(BudgetedBody {
                    body,
                    _permit: permit,
                })
            }),
            Err(_full) => ApiError::ResponsesFull.into_response(),
        }
    }
}

/// A response body that releases its budget once it is sent or dropped.
struct BudgetedBody {
    body: Body,
    _permit: OwnedSemaphorePermit,
}

impl HttpBody for BudgetedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

/// Returns the bytes to charge for a request body: its declared length, or the maximum if it
/// declares none. Returns `None` for a small body.
fn charged_bytes(body: &impl HttpBody) -> Option<u32> {
    let size = body.size_hint();
    // Cap the charge, because a body declared larger than the maximum is rejected unread.
    let bytes = size.exact().unwrap_or(u64::MAX);
    let bytes = usize::try_from(bytes)
        .unwrap_or(usize::MAX)
        .min(BODY_BYTES_MAX);
    u32::try_from(bytes)
        .ok()
        .filter(|_| bytes > SMALL_BODY_BYTES_MAX)
}
