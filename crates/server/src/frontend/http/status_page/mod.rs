//! `GET /`: the status page. Its files are static and hold no cluster data, so they need no token.
//! The page's scripts fetch the data through the API like any other client.
//!
//! If its node fails, the page navigates to another member. Querying that member from the old page
//! would require every node to allow cross-origin reads. The page finds a live member by loading an
//! image from it, which is all that a browser reveals across origins.

pub(super) mod history;

use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, Uri};
use axum::response::IntoResponse;

use super::error::ApiError;

/// The content security policy. Scripts, styles and API requests are limited to this node. Images
/// may come from anywhere, because the page loads other members' icons to find a node to fail over
/// to.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src http: https:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    // A page cached from an older version could request something that this version no longer
    // serves.
    (CACHE_CONTROL, "no-cache"),
];

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The page's assets: name, content type and content.
#[rustfmt::skip]
const FILES: [(&str, &str, &str); 10] = [
    ("status.css", CSS, include_str!("status.css")),
    ("status.js", SCRIPT, include_str!("status.js")),
    ("node.js", SCRIPT, include_str!("node.js")),
    ("summary.js", SCRIPT, include_str!("summary.js")),
    ("tables.js", SCRIPT, include_str!("tables.js")),
    ("charts.js", SCRIPT, include_str!("charts.js")),
    ("words.js", SCRIPT, include_str!("words.js")),
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("uplot.css", CSS, include_str!("uplot/uPlot.min.css")),
    ("uplot.js", SCRIPT, include_str!("uplot/uPlot.iife.min.js")),
];

pub(super) async fn show() -> impl IntoResponse {
    static_response(HTML, include_str!("status.html"))
}

/// Serves one of the page's assets.
pub(super) async fn file(uri: Uri) -> Result<impl IntoResponse, ApiError> {
    let name = uri.path().strip_prefix("/page/");
    let found = FILES.iter().find(|(file, _, _)| Some(*file) == name);
    let (_, kind, text) = found.ok_or(ApiError::UnknownPath)?;
    Ok(static_response(kind, text))
}

fn static_response(kind: &'static str, text: &'static str) -> impl IntoResponse {
    (HEADERS, [(CONTENT_TYPE, kind)], text)
}
