//! Returns the caller's `X-Request-Id` in the response, as a node does.

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_LENGTH;
use axum::middleware::Next;
use axum::response::Response;
use highwater_common::wire::Problem;
use highwater_server::agent_requests::request_id;

use super::error::problem_body;

/// Copies the request id into the response headers and into a problem document.
pub(super) async fn echo(request: Request, next: Next) -> Response {
    let id = request_id(&request).map(str::to_owned);
    let mut response = next.run(request).await;
    let Some(id) = id else {
        return response;
    };
    if let Ok(value) = HeaderValue::from_str(&id) {
        response.headers_mut().insert("x-request-id", value);
    }
    if let Some(mut problem) = response.extensions_mut().remove::<Problem>() {
        problem.request_id = id;
        *response.body_mut() = problem_body(&problem);
        // The length was that of the replaced body.
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    response
}
