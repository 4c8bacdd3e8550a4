//! Starts the servers on a node's bound sockets, and creates its connections to peers.
//!
//! Client and admin connections go to the HTTP API, which is where a lease enters the node. Peer
//! connections go to the consensus layer.

use std::sync::Arc;

use tokio::sync::watch;

use super::sockets::BoundSocket;
use super::{Node, ServerError};
use crate::config::ClusterMode;
use crate::consensus::{BootInfo, Inbound, InitialMembers, Listener, LocalNode, Peers};
use crate::cross_site::BrowserPolicy;
use crate::frontend::http::{self, Api, Audience, Authenticator, Middleware};
use crate::store::{FormationRecord, Identity};

/// The connection limit of the admin listener. It is separate, so that clients cannot lock out
/// operators and monitoring.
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
        let unusable = |source| self.sockets.peers.bind_error(source);
        let listener = tokio::net::TcpListener::from_std(listener).map_err(unusable)?;
        let port = Listener {
            node: plan.node,
            file_hash: plan.file_hash(),
            identity,
            service: inbound,
            peer_auth: self.peer_auth.clone(),
            timing: self.config.timing,
            tasks: self.tasks.clone(),
            audit: self.audit.clone(),
            foreign_dials: self.foreign_dials.clone(),
        };
        // The id is set only once, because this method runs once per node.
        self.id.set(plan.node).ok();
        self.tasks.spawn(port.serve(listener));
        Ok(())
    }

    /// Starts serving the API. This happens before the service exists, so early requests get a
    /// `starting` error.
    pub(super) fn serve_api(&self) -> Result<(), ServerError> {
        let api = Api::new(
            Arc::clone(&self.id),
            self.service.subscribe(),
            self.metrics.clone(),
            Authenticator::new(self.admin_token.as_ref()),
            self.events.clone(),
        );
        self.tasks.spawn(api.clone().replicate_token_uses());
        let Some(admin) = &self.sockets.admin else {
            return self.serve_http(
                &self.sockets.api,
                api.middleware(Audience::All),
                self.connections_max,
            );
        };
        let workers = api.clone().middleware(Audience::Workers);
        self.serve_http(&self.sockets.api, workers, self.connections_max)?;
        self.serve_http(admin, api.middleware(Audience::All), ADMIN_CONNECTIONS_MAX)
    }

    fn serve_http(
        &self,
        socket: &BoundSocket,
        front: Middleware,
        connections_max: usize,
    ) -> Result<(), ServerError> {
        let listener = socket.listener()?;
        let front = front.with_audit(self.audit.clone());
        let front = front.with_browsers(self.browser_policy());
        let (http, tls) = (self.http.clone(), self.tls.clone());
        self.api_tasks.spawn(async move {
            let served = http::serve(listener, front, http, connections_max, tls);
            if let Err(error) = served.await {
                tracing::error!(%error, "the API's listener ended");
            }
        });
        Ok(())
    }

    /// Returns the browser policy, which allows the host names in this node's configuration.
    fn browser_policy(&self) -> BrowserPolicy {
        let config = &self.config;
        let reached_at = self.sockets.advertised_addresses();
        let mut addresses = vec![&config.api_listen, &reached_at.api];
        addresses.extend(&config.admin_listen);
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

    /// Creates the pool of connections to the other nodes.
    pub(super) fn peers(&self, record: &FormationRecord, boot_info: BootInfo) -> Peers {
        let local = LocalNode {
            cluster: record.cluster,
            node: record.node,
            incarnation: self.dir.identity().incarnation,
            boot_info,
            exposure: self.sockets.exposure(),
        };
        let (timing, tasks) = (self.config.timing, self.tasks.clone());
        Peers::new(local, timing, tasks, self.peer_auth.clone())
    }
}
