//! `GET /openapi.json`: the OpenAPI document, for client generators and API testing tools.
//!
//! The node serves the checked-in file. A test generates the document from the
//! [routes](super::routes), the body types in [`wire`](crate::wire) and the descriptions in
//! `operations`, and fails if the file differs. Another test does the same for the agent's document.

#[cfg(test)]
mod agent;
#[cfg(test)]
mod document;
#[cfg(test)]
mod node;
#[cfg(test)]
mod operation;
#[cfg(test)]
mod operations;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

/// The checked-in OpenAPI document. The path is a symlink to `docs/openapi.json`, because a
/// packaged crate contains only the files in its own directory.
pub const OPENAPI: &str = include_str!("../../../../openapi.json");

pub(super) async fn show() -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], OPENAPI)
}
