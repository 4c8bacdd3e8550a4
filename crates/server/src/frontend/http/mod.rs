//! The HTTP front end: parses requests, calls the service, and encodes the results.
//!
//! A lease passes through these files:
//!
//! 1. `listener` accepts the connection within the limits of `frontend::net`, and `pipelining`
//!    throttles a client that pipelines many requests.
//! 2. `middleware` applies the checks common to all requests, and passes a single lease directly to
//!    its guarded handler. Other requests go through the router in `routes`.
//! 3. `guard` authenticates the bearer token.
//! 4. `extract` parses the name, the query, the idempotency key and the body.
//! 5. `handlers::leases` calls [`Service::lease`] and encodes the grant. See [`crate::service`] for
//!    the way from there to the batcher.
//! 6. `middleware` counts an error, writes the audit log and adds the common headers.
//!
//! Errors take precedence in the same order, so a request without a valid token or without the
//! scope for its path is rejected before its body is read. Every failure is an [`ApiError`], which
//! states whether the request may have been applied.

pub mod agent_requests;
mod error;
mod extract;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod guard;
mod handlers;
mod headers;
mod json;
mod listener;
mod middleware;
mod openapi;
mod pipelining;
mod routes;
mod status_page;

use std::sync::{Arc, OnceLock};

use axum::http::HeaderValue;
use tokio::sync::Semaphore;

pub(crate) use self::listener::serve;
pub(crate) use self::middleware::Middleware;
pub use self::openapi::OPENAPI;

use self::error::ApiError;
use self::extract::Timeout;
use self::handlers::backup::BACKUPS_MAX;
use self::handlers::events::EventStreams;
use self::middleware::body_budget::BodyBudget;
use crate::frontend::net::Audience;
use crate::service::{Caller, Permission, RequestContext, Service, ServiceError, ServiceHandle};
use crate::telemetry::events::Events;

/// The state that every handler receives. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    shared: Arc<Shared>,
    /// The request's caller and its route's permission. The guard sets this in the handler's copy,
    /// because a request extension would allocate.
    access: Option<(Caller, Permission)>,
}

#[derive(Debug)]
struct Shared {
    handle: ServiceHandle,
    /// The node id, preformatted for the response header.
    node_text: OnceLock<HeaderValue>,
    body_budget: BodyBudget,
    backup_permits: Arc<Semaphore>,
    streams: EventStreams,
}

impl Api {
    pub(crate) fn new(handle: ServiceHandle, events: Events) -> Self {
        let shared = Shared {
            handle,
            node_text: OnceLock::new(),
            body_budget: BodyBudget::default(),
            backup_permits: Arc::new(Semaphore::new(BACKUPS_MAX)),
            streams: EventStreams::new(events),
        };
        Self {
            shared: Arc::new(shared),
            access: None,
        }
    }

    /// Creates the API of a node that never finishes starting.
    #[cfg(test)]
    fn starting() -> Self {
        let (_node, service) = tokio::sync::watch::channel(None);
        let metrics = crate::telemetry::metrics::Metrics::default();
        let handle = ServiceHandle::new(Arc::default(), service, metrics, None);
        Self::new(handle, Events::default())
    }

    /// Builds the routes for `audience` and wraps them in the middleware.
    pub(crate) fn middleware(self, audience: Audience) -> Middleware {
        let routes = self.clone().routes(audience);
        Middleware::new(self, routes)
    }

    fn handle(&self) -> &ServiceHandle {
        &self.shared.handle
    }

    fn service(&self) -> Result<Arc<Service>, ServiceError> {
        self.handle().service()
    }

    /// Returns the caller and the route's permission. Fails on a route that takes no token.
    fn access(&self) -> Result<(&Caller, Permission), ApiError> {
        let (caller, permission) = self.access.as_ref().ok_or(ServiceError::Unauthenticated)?;
        Ok((caller, *permission))
    }

    /// Returns the context in which a read calls the service.
    fn context(&self, timeout: Timeout) -> Result<RequestContext<'_>, ApiError> {
        Ok(RequestContext::new(self.access()?.0, timeout.deadline()))
    }
}
