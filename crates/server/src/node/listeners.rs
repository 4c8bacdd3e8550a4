//! Starts the servers on a node's bound sockets.
//!
//! Client and admin connections go to the HTTP API, which is where a lease enters the node. Peer
//! connections go to the consensus layer.

use std::sync::Arc;

use highwater_common::secrets::TokenSecret;
use tokio::sync::watch;

use super::sockets::{BoundSocket, Sockets};
use super::{Node, ServerError};
use crate::config::{ClusterMode, Config};
use crate::consensus::{Inbound, InitialMembers, Listener};
use crate::cross_site::BrowserPolicy;
use crate::frontend::http::{self, Api, Middleware};
use crate::frontend::net::Audience;
use crate::frontend::net::accept::Shutdown;
use crate::frontend::net::connections::Connections;
use crate::security::ApiTls;
use crate::service::ServiceHandle;
use crate::store::Identity;
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::events::Events;

/// The connection limit of the admin listener. It is separate, so that clients cannot lock out
/// operators and monitoring.
/// Test: `admin_endpoints_are_served_only_on_admin_address`.
const ADMIN_CONNECTIONS_MAX: usize = 64;

impl Node {
    /// Starts serving peers. This happens before Raft runs.
    pub(super) fn serve_peers(
        &self,
        plan: &InitialMembers,
        identity: watch::Receiver<Identity>,
        inbound: watch::Receiver<Option<Inbound>>,
    ) -> Result<(), ServerError> {
        let listener = self.sockets.peers.listener()?;
        let port = Listener {
            node: plan.node,
            file_hash: plan.file_hash(),
            identity,
            service: inbound,
            peer_auth: self.peer_auth.clone(),
            timing: self.config.timing,
            tasks: self.tasks.clone(),
            audit: self.audit.clone(),
            foreign_dials: self.probation.dials.clone(),
        };
        // The id is set only once, because this method runs once per node.
        self.id.set(plan.node).ok();
        self.tasks.spawn(port.serve(listener));
        Ok(())
    }

    /// Starts serving the API. This happens before the service exists, so early requests get a
    /// `starting` error.
    pub(super) fn serve_api(&self) -> Result<(), ServerError> {
        let handle = ServiceHandle::new(
            Arc::clone(&self.id),
            self.service.subscribe(),
            self.metrics.clone(),
            self.admin_token.as_ref(),
        );
        let handle = handle.with_promotion(
            self.config
                .auto_join()
                .map(|_| self.join_progress.promotion.subscribe()),
        );
        let handle = handle.with_store(self.dir.store_state());
        let handle = handle.with_absence(self.absence.subscribe());
        self.tasks.spawn(handle.clone().replicate_token_uses());
        let server = ApiServer {
            config: &self.config,
            sockets: &self.sockets,
            connections_max: self.connections_max,
            tls: self.tls.as_ref(),
            leaf_token: self.leaf_token.as_ref(),
            audit: &self.audit,
            grant_log: &self.grant_log,
            shutdown: &self.shutdown,
            tasks: &self.api_tasks,
        };
        server.serve(handle, &self.events)
    }
}

/// Everything that is needed to serve the API on a node's sockets.
pub(super) struct ApiServer<'a> {
    pub(super) config: &'a Config,
    pub(super) sockets: &'a Sockets,
    pub(super) connections_max: usize,
    pub(super) tls: Option<&'a ApiTls>,
    pub(super) leaf_token: Option<&'a TokenSecret>,
    pub(super) audit: &'a Audit,
    pub(super) grant_log: &'a GrantLog,
    pub(super) shutdown: &'a Shutdown,
    pub(super) tasks: &'a Tasks,
}

impl ApiServer<'_> {
    /// Starts the listeners for clients and operators.
    pub(super) fn serve(&self, handle: ServiceHandle, events: &Events) -> Result<(), ServerError> {
        let clients = Connections::with_limit(self.connections_max);
        self.serve_protocols(&handle, &clients)?;
        let api = Api::new(handle, events.clone());
        let Some(admin) = &self.sockets.admin else {
            return self.serve_http(&self.sockets.api, api.middleware(Audience::All), clients);
        };
        let workers = api.clone().middleware(Audience::Workers);
        self.serve_http(&self.sockets.api, workers, clients)?;
        let operators = Connections::with_limit(ADMIN_CONNECTIONS_MAX);
        self.serve_http(admin, api.middleware(Audience::All), operators)
    }

    fn serve_http(
        &self,
        socket: &BoundSocket,
        middleware: Middleware,
        connections: Connections,
    ) -> Result<(), ServerError> {
        let listener = socket.listener()?;
        let middleware = middleware.with_logs(self.audit.clone(), self.grant_log);
        let middleware = middleware.with_browsers(self.browser_policy());
        let middleware = middleware.with_proxies(&self.config.trusted_proxies);
        let shutdown = self.shutdown.clone();
        let tls = self.tls.cloned();
        let served = http::serve(listener, middleware, shutdown, connections, tls);
        self.tasks.spawn(served);
        Ok(())
    }

    /// Returns the browser policy, which allows the host names in this node's configuration.
    pub(super) fn browser_policy(&self) -> BrowserPolicy {
        let config = self.config;
        let reached_at = self.sockets.advertised_addresses();
        let mut addresses = vec![&config.api_listen, &reached_at.api];
        addresses.extend(&config.admin_listen);
        addresses.extend(config.protocols.listen.values());
        if let ClusterMode::Formation { members, .. } = &config.mode {
            addresses.extend(members.values().map(|member| &member.api));
        }
        BrowserPolicy {
            origins: config.allowed_origins.clone(),
            hosts: addresses
                .iter()
                .map(|address| address.host().to_owned())
                .collect(),
            has_tls: self.tls.is_some(),
        }
    }
}
