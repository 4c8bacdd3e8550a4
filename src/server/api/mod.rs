//! Step 1 and 6 of the walk: HTTP in, parsed at the edge into types that cannot be wrong; outcomes out.
//!
//! Nothing here knows Raft or disk. A handler reads the request whole, submits a command or proves a read, and
//! writes the answer; whatever goes wrong is an [`error::ApiError`], which says what became of the request.

mod access;
mod audited;
mod backup;
mod bodies;
mod cached_leases;
mod cluster;
mod connections;
mod error;
mod events;
mod extract;
mod front;
#[cfg(all(feature = "cli", any(fuzzing, test)))]
pub(crate) mod fuzzing;
mod headroom;
mod import;
mod json;
mod key_shares;
mod keys;
mod leases;
mod level;
mod listener;
mod members;
mod metrics;
mod names;
mod no_op;
mod openapi;
mod page;
mod quota;
mod reads;
mod restore;
mod routes;
mod sequences;
mod tls;
mod tokens;
mod told;

use std::sync::{Arc, OnceLock};

use axum::http::HeaderValue;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::access::Authenticator;
pub(crate) use self::backup::Backups;
pub(crate) use self::front::Middleware;
pub(crate) use self::headroom::HeadroomMonitor;
pub(crate) use self::key_shares::KeyShares;
pub(crate) use self::listener::{CONNECTIONS_MAX, serve};
pub(crate) use self::names::NameGate;
#[cfg(feature = "cli")]
pub(crate) use self::openapi::OPENAPI;
pub(crate) use self::quota::Quotas;
pub(crate) use self::routes::Audience;

use self::bodies::BodyBudget;
use self::error::ApiError;
use self::events::EventStreams;
use self::extract::Consistency;
use super::audit::GrantLog;
use super::batcher::{self, SubmitError};
use super::config::AutoCreate;
use super::consensus::{Consensus, ReadError};
use super::events::Events;
use super::metrics::Metrics;
use super::types::{ClusterId, NodeId};
use crate::sequence::Table;

/// What a node needs to serve requests, once its store is open and Raft runs.
#[derive(Debug)]
pub(crate) struct Service {
    /// Commands go in here.
    pub(crate) batcher: batcher::Handle,
    /// Leases of cached sequences go in here.
    pub(crate) cached: batcher::CachedHandle,
    /// Reads and the cluster's state come from here.
    pub(crate) consensus: Consensus,
    /// The cluster's id.
    pub(crate) cluster: ClusterId,
    /// The same as each answer to a lease says it.
    pub(crate) cluster_text: String,
    /// How much is left of sequences.
    pub(crate) headroom_monitor: HeadroomMonitor,
    /// What backups need beside these.
    pub(crate) backups: Backups,
    /// What may be leased at this node by everybody together.
    pub(crate) quotas: Quotas,
    /// Limits each token's share of the idempotency keys.
    pub(crate) key_shares: KeyShares,
    /// Where it is told who got what.
    pub(crate) grant_log: GrantLog,
    /// What a lease of a sequence that is not there does.
    pub(crate) auto_create: AutoCreate,
    /// Limits auto-create by non-admin tokens.
    pub(crate) names: NameGate,
    /// Cancelled once the node is asked to end.
    pub(crate) stopping: CancellationToken,
    /// Whether the table holds all that this node may have answered from in an earlier life (I6).
    pub(crate) recovered: watch::Receiver<bool>,
}

impl Service {
    /// Generation of the cluster's history.
    fn epoch(&self) -> u64 {
        self.consensus.tables().epoch()
    }

    /// The table, as fresh as asked for.
    async fn read(&self, consistency: Consistency, deadline: Instant) -> Result<Table, ApiError> {
        match consistency {
            Consistency::Linearizable => self.consensus.linearize(deadline).await?,
            Consistency::Local => {}
        }
        Ok(self.consensus.tables().table())
    }

    /// A linearizable read that precedes a write: the table, and the node that proposed its last entry.
    async fn table_for_write(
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

/// What handlers share. Clones are the same.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// A node that joins has none at first.
    node: Arc<OnceLock<NodeId>>,
    /// The same as each answer says it.
    node_text: OnceLock<HeaderValue>,
    /// Absent until the node has formed and opened its store.
    service: watch::Receiver<Option<Arc<Service>>>,
    metrics: Metrics,
    body_budget: BodyBudget,
    authenticator: Authenticator,
    streams: EventStreams,
}

impl Api {
    /// The API of this node, which answers `starting` as long as there is no service.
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

    /// All of it, as connections are served with it.
    pub(crate) fn middleware(self, audience: Audience) -> Middleware {
        let routes = self.clone().routes(audience);
        Middleware::new(self, routes)
    }

    /// The service, for what asks how the node is.
    fn running(&self) -> Result<Arc<Service>, ApiError> {
        let service = self.shared.service.borrow();
        service.clone().ok_or(ApiError::Starting)
    }

    /// The service, for what needs a recovered table.
    fn service(&self) -> Result<Arc<Service>, ApiError> {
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
