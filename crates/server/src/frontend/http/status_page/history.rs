//! `GET /v1/cluster/history`: the samples with which the status page fills its charts.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde::Serialize;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::telemetry::metrics::ClusterLoad;

/// The response to `GET /v1/cluster/history`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct HistoryBody {
    /// Up to 300 samples from the last 10 minutes, oldest first.
    samples: Vec<SampleBody>,
}

/// The load of all members that the responding node could reach at one time.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct SampleBody {
    /// The time since the sample was taken, in milliseconds.
    age_ms: u64,
    /// The ranges granted per second.
    grants_per_second: u64,
    /// The ids granted per second.
    ids_per_second: u64,
    /// The requests per second that were rejected or failed.
    refusals_per_second: u64,
    /// The ranges granted per second, without rounding.
    exact_grants_per_second: f64,
    /// The leases per second that were rejected or failed, without rounding.
    lease_errors_per_second: f64,
    /// The highest median lease latency of any member, in milliseconds. Null without leases.
    p50_ms: Option<f64>,
    /// The highest 99th percentile of lease latency of any member, in milliseconds.
    p99_ms: Option<f64>,
    /// The highest median fsync latency of any member, in milliseconds. Null without writes.
    sync_ms: Option<f64>,
}

pub(crate) async fn show(State(api): State<Api>) -> Result<Json<HistoryBody>, ApiError> {
    let (caller, _) = api.access()?;
    let samples = api.handle().load_history(caller)?;
    let samples = samples.into_iter().map(describe).collect();
    Ok(Json(HistoryBody { samples }))
}

fn describe((age, load): (Duration, ClusterLoad)) -> SampleBody {
    let millis = |micros| Duration::from_micros(micros).as_secs_f64() * 1_000.0;
    SampleBody {
        age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        grants_per_second: load.rates.grants.rounded(),
        ids_per_second: load.rates.ids.rounded(),
        refusals_per_second: load.rates.refusals.rounded(),
        exact_grants_per_second: load.rates.grants.exact(),
        lease_errors_per_second: load.rates.lease_errors.exact(),
        p50_ms: load.p50_us.map(millis),
        p99_ms: load.p99_us.map(millis),
        sync_ms: load.sync_us.map(millis),
    }
}
