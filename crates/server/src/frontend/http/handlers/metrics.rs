//! `GET /metrics`: the node's metrics in the Prometheus text format or in OpenMetrics.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE, VARY};
use axum::response::IntoResponse;
use highwater_common::accept;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::telemetry::metrics::TextFormat;

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) async fn show(
    State(api): State<Api>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, ApiError> {
    let (caller, _) = api.access()?;
    // A caller that sends no such header relies on OpenMetrics.
    let wants_open_metrics = !headers.contains_key(ACCEPT)
        || accept::prefers(&headers, "application/openmetrics-text", "text/plain");
    let (format, kind) = if wants_open_metrics {
        (TextFormat::OpenMetrics, OPEN_METRICS)
    } else {
        (TextFormat::Prometheus, PROMETHEUS)
    };
    let text = api.handle().metrics_text(caller, format).await?;
    Ok(([(CONTENT_TYPE, kind), (VARY, "accept")], text))
}
