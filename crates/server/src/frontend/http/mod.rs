//! The HTTP API: parses requests into validated types, turns them into commands or reads, and
//! encodes the outcomes.
//!
//! A lease passes through these stages:
//! - The listener accepts the connection and enforces connection limits.
//! - `Middleware` applies the checks common to all requests and selects the handler.
//! - `Guarded` authenticates the client, and the extractors parse the name, query and body.
//! - The lease handler charges quotas and builds a command.
//! - `Service::submit` passes the command to the batcher, which delivers it to the leader. The
//!   outcome returns once the entry is committed and applied.
//!
//! A single unkeyed lease of a cached sequence goes to `CachedHandle` instead of the log. Reads are
//! served from the local table, by default after a leadership check (linearizable reads, I6).
//!
//! Handlers reach Raft and the store only through [`Service`]. Every failure is an
//! [`error::ApiError`], which states whether the request may have been applied.

pub(crate) mod error;
pub(crate) mod extract;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
pub(crate) mod handlers;
pub(crate) mod json;
pub(super) mod listener;
mod middleware;
mod openapi;
mod routes;
mod status_page;

use std::sync::{Arc, OnceLock};

use axum::http::HeaderValue;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::handlers::backup::Backups;
pub(crate) use self::listener::{CONNECTIONS_MAX, serve};
pub(crate) use self::middleware::Middleware;
pub use self::openapi::OPENAPI;
pub(crate) use self::routes::Audience;
pub(crate) use crate::service::auth::Authenticator;
pub(crate) use crate::service::headroom::HeadroomMonitor;
pub(crate) use crate::service::key_shares::KeyShares;
pub(crate) use crate::service::name_gate::NameGate;
pub(crate) use crate::service::quota::Quotas;

use self::error::ApiError;
use self::extract::Consistency;
use self::handlers::events::EventStreams;
use self::middleware::body_budget::BodyBudget;
use crate::batcher::{self, SubmitError};
use crate::config::AutoCreate;
use crate::consensus::{Consensus, ReadError};
use crate::table::Table;
use crate::telemetry::audit::GrantLog;
use crate::telemetry::events::Events;
use crate::telemetry::metrics::Metrics;
use crate::types::{ClusterId, NodeId};

/// The components that serve requests. They exist once the store is open and Raft is running.
#[derive(Debug)]
pub(crate) struct Service {
    /// Submits commands to the log.
    pub(crate) batcher: batcher::Handle,
    /// Serves leases of cached sequences.
    pub(crate) cached: batcher::CachedHandle,
    /// Provides reads and the cluster's state.
    pub(crate) consensus: Consensus,
    pub(crate) cluster: ClusterId,
    /// The cluster id, preformatted for lease responses.
    pub(crate) cluster_text: String,
    /// Reports how close sequences are to exhaustion.
    pub(crate) headroom_monitor: HeadroomMonitor,
    /// Usage rates and the concurrency limit for backups.
    pub(crate) backups: Backups,
    /// This node's per-prefix quotas, shared by all clients.
    pub(crate) quotas: Quotas,
    /// Limits each token's share of the idempotency keys.
    pub(crate) key_shares: KeyShares,
    /// Records which client received which range.
    pub(crate) grant_log: GrantLog,
    /// Whether a lease creates a missing sequence.
    pub(crate) auto_create: AutoCreate,
    /// Limits auto-create by non-admin tokens.
    pub(crate) names: NameGate,
    /// Cancelled when shutdown begins.
    pub(crate) stopping: CancellationToken,
    /// Whether the table again holds everything that this node may have served before its restart
    /// (linearizable reads, I6).
    pub(crate) recovered: watch::Receiver<bool>,
}

impl Service {
    /// Returns the cluster's epoch, the generation of its history.
    fn epoch(&self) -> u64 {
        self.consensus.tables().epoch()
    }

    /// Returns the table at the requested consistency.
    pub(crate) async fn read(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Table, ApiError> {
        match consistency {
            Consistency::Linearizable => self.consensus.linearize(deadline).await?,
            Consistency::Local => {}
        }
        Ok(self.consensus.tables().table())
    }

    /// Performs a linearizable read ahead of a write. Returns the table and the node that proposed
    /// its last entry.
    pub(crate) async fn table_for_write(
        &self,
        deadline: Instant,
    ) -> Result<(Table, Option<NodeId>), ApiError> {
        let read = self.consensus.linearize(deadline).await;
        read.map_err(|error| match error {
            ReadError::Overloaded => SubmitError::Crowded,
            ReadError::NoLeader | ReadError::Stopped => SubmitError::NoLeader,
        })?;
        let (table, last) = self.consensus.tables().table_at();
        Ok((table, last.map(|last| last.committed_leader_id().node_id)))
    }
}

/// The state shared by all handlers. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    /// This node's id. Unset while a joining node waits for one.
    node: Arc<OnceLock<NodeId>>,
    /// The node id, preformatted for the response header.
    node_text: OnceLock<HeaderValue>,
    /// `None` until the node has bootstrapped and opened its store.
    service: watch::Receiver<Option<Arc<Service>>>,
    metrics: Metrics,
    body_budget: BodyBudget,
    pub(crate) authenticator: Authenticator,
    streams: EventStreams,
}

impl Api {
    /// Creates the API. Requests that need the service fail with `starting` until `service` holds
    /// one.
    pub(crate) fn new(
        node: Arc<OnceLock<NodeId>>,
        service: watch::Receiver<Option<Arc<Service>>>,
        metrics: Metrics,
        access: Authenticator,
        events: Events,
    ) -> Self {
        let shared = Shared {
            node,
            node_text: OnceLock::new(),
            service,
            metrics,
            body_budget: BodyBudget::default(),
            authenticator: access,
            streams: EventStreams::new(events),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Builds the routes for `audience` and wraps them in the middleware.
    pub(crate) fn middleware(self, audience: Audience) -> Middleware {
        let routes = self.clone().routes(audience);
        Middleware::new(self, routes)
    }

    /// Returns the service even during recovery, for status requests.
    pub(crate) fn running(&self) -> Result<Arc<Service>, ApiError> {
        let service = self.shared.service.borrow();
        service.clone().ok_or(ApiError::Starting)
    }

    /// Returns the service once the table is recovered.
    pub(crate) fn service(&self) -> Result<Arc<Service>, ApiError> {
        self.running().and_then(|service| {
            let recovered = *service.recovered.borrow();
            if recovered {
                Ok(service)
            } else {
                Err(ApiError::Starting)
            }
        })
    }
}
