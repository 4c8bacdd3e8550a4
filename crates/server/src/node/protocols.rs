//! Starts the front ends of the optional protocols on their bound sockets.

use std::sync::Arc;

use super::ServerError;
use super::listeners::ApiServer;
use super::sockets::{BoundSocket, Sockets};
use crate::config::{ConfigError, Protocol, ProtocolConfig};
use crate::cross_site::BrowserPolicy;
use crate::frontend::net::Audience;
use crate::frontend::net::connections::Connections;
use crate::frontend::net::error_log::ErrorLog;
use crate::frontend::net::tls::TlsAcceptor;
use crate::frontend::session::Listener;
use crate::frontend::{mysql, postgres, redis, segment};
use crate::service::ServiceHandle;
use crate::types::{Address, SentinelAddresses};

impl Sockets {
    /// Returns the addresses that the sentinels of other nodes report for this node.
    pub(super) fn sentinel_addresses(&self, config: &ProtocolConfig) -> Option<SentinelAddresses> {
        let sentinel = self.protocols.get(&Protocol::Sentinel)?.address();
        let api = self.advertised_addresses().api;
        reachable_addresses(&self.redis_address(config)?, &sentinel, &api)
    }

    fn redis_address(&self, config: &ProtocolConfig) -> Option<Address> {
        let bound = || Some(self.protocols.get(&Protocol::Redis)?.address());
        config.redis_advertise.clone().or_else(bound)
    }
}

/// Replaces wildcards with an advertised host. Returns `None` if the result would not work for the
/// clients of another machine.
fn reachable_addresses(
    redis: &Address,
    sentinel: &Address,
    api: &Address,
) -> Option<SentinelAddresses> {
    let redis = redis.or_host_of(api).usable()?;
    let sentinel = sentinel.or_host_of(&redis).usable()?;
    let is_local = redis.is_loopback() || sentinel.is_loopback();
    (api.is_loopback() || !is_local).then_some(SentinelAddresses { redis, sentinel })
}

impl ApiServer<'_> {
    /// Starts serving each configured protocol. They share the tokens and the connection limit of
    /// the HTTP API.
    pub(super) fn serve_protocols(
        &self,
        handle: &ServiceHandle,
        connections: &Connections,
    ) -> Result<(), ServerError> {
        for (&protocol, socket) in &self.sockets.protocols {
            let is_plain = self.config.protocols.is_plain(protocol);
            let tls = self.tls.cloned().filter(|_| !is_plain);
            let listener = Listener {
                protocol,
                handle: handle.clone(),
                audience: match self.sockets.admin {
                    Some(_) => Audience::Workers,
                    None => Audience::All,
                },
                audit: self.audit.clone(),
                error_log: ErrorLog::default(),
                connections: connections.clone(),
                tls: tls.map(|tls| TlsAcceptor::new(tls.for_protocol(protocol))),
                exact_rows: self.config.protocols.mysql_exact_rows.clone(),
                shutdown: self.shutdown.clone(),
            };
            self.serve_protocol(listener, socket)?;
            tracing::info!(%protocol, address = %socket.address(), "listening");
        }
        Ok(())
    }

    fn serve_protocol(&self, listener: Listener, bound: &BoundSocket) -> Result<(), ServerError> {
        let socket = bound.listener()?;
        let config = &self.config.protocols;
        let tasks = self.tasks;
        match listener.protocol {
            Protocol::Http => {}
            Protocol::Redis => tasks.spawn(listener.run(socket, redis::serve)),
            Protocol::Mysql => tasks.spawn(listener.run(socket, mysql::serve)),
            Protocol::Postgres => tasks.spawn(listener.run(socket, postgres::serve)),
            Protocol::Sentinel => {
                let redis = self.sockets.redis_address(config);
                let redis = redis.ok_or(ConfigError::SentinelWithoutRedis)?;
                let handle = listener.handle.clone();
                let discover: redis::Discover =
                    Arc::new(move || Box::pin(handle.clone().other_sentinels()));
                tasks.spawn(listener.run(socket, move |connection, session| {
                    redis::serve_sentinel(connection, session, redis.clone(), Arc::clone(&discover))
                }));
            }
            Protocol::Leaf | Protocol::Tinyid => {
                let settings = Arc::new(segment::Settings {
                    protocol: listener.protocol,
                    leaf_token: self.leaf_token.cloned(),
                    snowflake_sequence: config.leaf_snowflake_sequence.clone(),
                    segment_size: config.tinyid_segment_size,
                    browsers: BrowserPolicy {
                        has_tls: listener.tls.is_some(),
                        ..self.browser_policy()
                    },
                });
                tasks.spawn(listener.run(socket, move |connection, session| {
                    segment::serve(connection, session, Arc::clone(&settings))
                }));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_nodes_report_only_addresses_that_their_clients_can_reach() {
        for (configured, expected) in [
            (["0.0.0.0:1", "[::]:2", "api:3"], "api:1 api:2"),
            (["redis:1", "0.0.0.0:2", "api:3"], "redis:1 redis:2"),
            (["redis:1", "192.0.2.1:2", "api:3"], "redis:1 192.0.2.1:2"),
            (["[::]:1", "[::]:2", "[::1]:3"], "[::1]:1 [::1]:2"),
            (["127.0.0.1:1", "0.0.0.0:2", "api:3"], ""),
            (["redis:1", "127.0.0.1:2", "api:3"], ""),
            (["0.0.0.0:1", "0.0.0.0:2", "0.0.0.0:3"], ""),
        ] {
            let [redis, sentinel, api] = configured.map(|text| text.parse().unwrap());
            let found = reachable_addresses(&redis, &sentinel, &api);
            let found = found.map(|found| format!("{} {}", found.redis, found.sentinel));
            assert_eq!(found.unwrap_or_default(), expected, "{configured:?}");
        }
    }
}
