//! Rejects cross-site browser requests before they reach a route.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::map_request_with_state;
use highwater_server::cross_site::{BrowserPolicy, WebOrigin};

use super::error::RequestError;

/// Wraps `routes` in the cross-site check. Non-browser clients and pages from `origins` pass.
pub(super) fn with_cross_site_check(routes: Router, origins: Vec<WebOrigin>) -> Router {
    let policy = BrowserPolicy {
        origins,
        ..BrowserPolicy::default()
    };
    routes.layer(map_request_with_state(Arc::new(policy), check))
}

async fn check(
    State(policy): State<Arc<BrowserPolicy>>,
    request: Request,
) -> Result<Request, RequestError> {
    policy.check(request.method(), request.headers())?;
    Ok(request)
}
