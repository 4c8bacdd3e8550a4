//! The results, errors, limits and other types that all layers share.

pub(crate) mod advice;
pub(crate) mod build_error;
pub(crate) mod error;
pub(crate) mod grant;
pub(crate) mod limits;
pub(crate) mod node_url;
pub(crate) mod per_process;

use serde::Serialize;

/// The target of log events: the path under which applications know this crate.
pub(crate) const LOG_TARGET: &str = "highwater::client";

/// Serializes a body as JSON.
pub(crate) fn to_json(body: &impl Serialize) -> Vec<u8> {
    // Serialization cannot fail: the bodies contain only strings and integers.
    serde_json::to_vec(body).unwrap_or_default()
}
