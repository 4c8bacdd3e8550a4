//! Tries the hosts of an address in order.

use std::net::IpAddr;

use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::error::Failure;
use super::hosts::Route;
use super::session::Target;
use super::tls::Mode;
use super::{Address, ConnectError, Host};

impl Address {
    /// Connects to the first suitable host. The connection closes when the client is dropped.
    pub(crate) async fn connect(&self) -> Result<Client, ConnectError> {
        let mut failures = Vec::new();
        'search: for &target in self.session.targets {
            failures.clear();
            for host in &self.hosts {
                let failure = match Box::pin(self.try_host(host, target)).await {
                    Ok(client) => return Ok(client),
                    Err(failure) => failure,
                };
                tracing::debug!(%host, ?failure, "cannot connect to PostgreSQL");
                let allows_next_host = failure.allows_next_host();
                failures.push((host, failure));
                if !allows_next_host {
                    break 'search;
                }
            }
        }
        Err(ConnectError::new(self, &failures))
    }

    /// Tries each IP address of a host, or its socket.
    async fn try_host(&self, host: &Host, target: Target) -> Result<Client, Failure> {
        let found = match host.route {
            Route::DefaultSocket | Route::Socket => {
                return self.try_server(host, None, target).await;
            }
            Route::Ip(ip) => return self.try_server(host, Some(ip), target).await,
            Route::Lookup => {
                timeout(self.session.timeout, lookup_host((&*host.name, host.port))).await
            }
        };
        let Ok(Ok(servers)) = found else {
            return Err(Failure::UnknownHost);
        };
        let mut last = Failure::UnknownHost;
        for server in servers {
            match self.try_server(host, Some(server.ip()), target).await {
                Err(failure) if failure.allows_next_host() => last = failure,
                result => return result,
            }
        }
        Err(last)
    }

    async fn try_server(
        &self,
        host: &Host,
        ip: Option<IpAddr>,
        target: Target,
    ) -> Result<Client, Failure> {
        let attempt = async {
            let client = self.negotiate(host, ip).await?;
            check_target(&client, target).await?;
            Ok(client)
        };
        timeout(self.session.timeout, attempt)
            .await
            .unwrap_or(Err(Failure::Timeout))
    }

    /// Connects with or without TLS, in the order that `sslmode` prescribes.
    async fn negotiate(&self, host: &Host, ip: Option<IpAddr>) -> Result<Client, Failure> {
        let mode = if host.is_socket() {
            Mode::Disable
        } else {
            self.tls.mode
        };
        let (first, fallback) = match mode {
            Mode::Disable => return self.open(host, ip, SslMode::Disable).await,
            Mode::Allow => (SslMode::Disable, SslMode::Require),
            Mode::Prefer => (SslMode::Prefer, SslMode::Disable),
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => {
                return self.open(host, ip, SslMode::Require).await;
            }
        };
        // pg_hba.conf may accept only the other transport. libpq also falls back after a wrong
        // password or an untrusted certificate, which would send the credentials unencrypted.
        let rejection = match self.open(host, ip, first).await {
            Err(rejection @ Failure::Unauthorized(_)) => rejection,
            result => return result,
        };
        match self.open(host, ip, fallback).await {
            Err(Failure::Unauthorized(_) | Failure::NoTls) => Err(rejection),
            result => result,
        }
    }

    async fn open(
        &self,
        host: &Host,
        ip: Option<IpAddr>,
        mode: SslMode,
    ) -> Result<Client, Failure> {
        let mut config = self.session.config.clone();
        config.host(&host.name).port(host.port);
        config.ssl_mode(mode).ssl_negotiation(self.tls.negotiation);
        if let Some(ip) = ip {
            config.hostaddr(ip);
        }
        if let Some(password) = self.passwords.find(host, &self.session) {
            config.password(password);
        }
        let (client, connection) = Box::pin(config.connect(self.tls.connector.clone())).await?;
        #[expect(
            clippy::disallowed_methods,
            reason = "the task exits with its client, whose calls fail if it exits earlier"
        )]
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(?error, "lost a connection to PostgreSQL");
            }
        });
        Ok(client)
    }
}

async fn check_target(client: &Client, target: Target) -> Result<(), Failure> {
    const READ_ONLY: &str = "SHOW transaction_read_only";
    const STANDBY: &str = "SELECT pg_catalog.pg_is_in_recovery()";
    match target {
        Target::ReadWrite if is_true(client, READ_ONLY).await? => {
            Err(Failure::Unsuitable("read-only"))
        }
        Target::ReadOnly if !is_true(client, READ_ONLY).await? => {
            Err(Failure::Unsuitable("writable"))
        }
        Target::Primary if is_true(client, STANDBY).await? => Err(Failure::Unsuitable("a standby")),
        Target::Standby if !is_true(client, STANDBY).await? => {
            Err(Failure::Unsuitable("a primary"))
        }
        _ => Ok(()),
    }
}

async fn is_true(client: &Client, query: &str) -> Result<bool, Failure> {
    for message in client.simple_query(query).await? {
        if let SimpleQueryMessage::Row(row) = message {
            return Ok(matches!(row.try_get(0)?, Some("on" | "t")));
        }
    }
    Ok(false)
}
