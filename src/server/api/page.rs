//! `GET /`: the status page. It holds nothing of the cluster: a browser gets it without a token, and then asks for what it shows as
//! every other client.

use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, Uri};
use axum::response::IntoResponse;

use super::error::ApiError;

/// Only what comes from this node runs, and only this node is asked. Pictures may come from the other members: that is how the page
/// finds out which of them it can go on with.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src http: https:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    // A page of yesterday's program would ask today's for what it no longer has.
    (CACHE_CONTROL, "no-cache"),
];

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// What the page is made of, beside itself.
#[rustfmt::skip]
const FILES: [(&str, &str, &str); 10] = [
    ("status.css", CSS, include_str!("page/status.css")),
    ("status.js", SCRIPT, include_str!("page/status.js")),
    ("node.js", SCRIPT, include_str!("page/node.js")),
    ("summary.js", SCRIPT, include_str!("page/summary.js")),
    ("tables.js", SCRIPT, include_str!("page/tables.js")),
    ("charts.js", SCRIPT, include_str!("page/charts.js")),
    ("words.js", SCRIPT, include_str!("page/words.js")),
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("uplot.css", CSS, include_str!("page/uplot/uPlot.min.css")),
    ("uplot.js", SCRIPT, include_str!("page/uplot/uPlot.iife.min.js")),
];

pub(super) async fn show() -> impl IntoResponse {
    static_response(HTML, include_str!("page/status.html"))
}

/// A file of the page.
pub(super) async fn file(uri: Uri) -> Result<impl IntoResponse, ApiError> {
    let name = uri.path().strip_prefix("/page/");
    let found = FILES.iter().find(|(file, _, _)| Some(*file) == name);
    let (_, kind, text) = found.ok_or(ApiError::UnknownPath)?;
    Ok(static_response(kind, text))
}

fn static_response(kind: &'static str, text: &'static str) -> impl IntoResponse {
    (HEADERS, [(CONTENT_TYPE, kind)], text)
}
