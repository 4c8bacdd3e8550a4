//! `GET /metrics`: the node's metrics in OpenMetrics format.

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::telemetry::metrics;

pub(crate) async fn show(State(api): State<Api>) -> Result<impl IntoResponse, ApiError> {
    let (caller, _) = api.access()?;
    let text = api.handle().metrics_text(caller).await?;
    Ok(([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text))
}
