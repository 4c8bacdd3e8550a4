//! Waits for what a machine may provide only some time after it starts a node: DNS records for the
//! listen addresses, the addresses themselves, a renewed certificate's key, and the volumes of its
//! files.

use std::future::pending;
use std::io;
use std::path::Path;
use std::time::Duration;

use highwater_common::secrets::{self, TokenSecret};
use tokio::time::{Instant, sleep};

use super::sockets::Sockets;
use super::{ServerError, supervisor};
use crate::config::{Config, ConfigError, Protocol};
use crate::host;
use crate::security::{NodeCredentials, SecurityError};
use crate::telemetry::log_throttle::LogThrottle;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::stall;

/// The pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for an access to `file`, and reports the wait if it stalls. `file` is a description for the
/// operator.
pub(super) async fn wait_for_file<T>(file: &str, access: impl Future<Output = T>) -> T {
    let report = || {
        let error = format!("{file} does not respond; check its volume");
        tracing::warn!(error, "waiting for a file");
        supervisor::notify_status(&error);
    };
    stall::supervise(access, report).await
}

/// Runs a blocking access to `file` on another thread, so that a hung volume delays no signal and
/// no other task.
pub(super) async fn access_file<T: Send + 'static>(
    file: &str,
    access: impl FnOnce() -> T + Send + 'static,
) -> T {
    match wait_for_file(file, host::blocking(access)).await {
        Ok(result) => result,
        // The access panicked, so the process is exiting.
        Err(_) => pending().await,
    }
}

/// Opens the file at `path` with [`access_file`], if a path is configured.
pub(super) async fn open_optional<T: Send + 'static, E: Send + 'static>(
    name: &str,
    path: Option<&Path>,
    open: fn(&Path) -> Result<T, E>,
) -> Result<Option<T>, E> {
    let Some(path) = path.map(Path::to_owned) else {
        return Ok(None);
    };
    let file = format!("the {name} {}", path.display());
    access_file(&file, move || open(&path)).await.map(Some)
}

/// Reads the token of the Leaf listener, if a listener can use it.
pub(super) async fn read_leaf_token(config: &Config) -> Result<Option<TokenSecret>, ConfigError> {
    let protocols = &config.protocols;
    let is_on = |protocol| protocols.listen.contains_key(&protocol);
    let is_used = is_on(Protocol::Leaf) || is_on(Protocol::Tinyid);
    let path = protocols.leaf_token_file.as_deref().filter(|_| is_used);
    let token = open_optional("token file", path, secrets::read_token);
    token.await.map_err(ConfigError::LeafToken)
}

/// Loads the certificates and secrets. A renewal writes a certificate and its key one after the
/// other, so a mismatch is retried once.
pub(super) async fn load_credentials(
    config: &Config,
    metrics: &Metrics,
) -> Result<NodeCredentials, SecurityError> {
    let load = || {
        let security = config.security.clone();
        let api_host = config.advertised_api_host();
        let metrics = metrics.clone();
        let file = "a certificate, key or cluster secret file";
        access_file(file, move || {
            NodeCredentials::load(&security, api_host, metrics)
        })
    };
    match load().await {
        Err(SecurityError::KeyMismatch { .. }) => {}
        loaded => return loaded,
    }
    sleep(RETRY_INTERVAL).await;
    load().await
}

/// Binds the listen addresses, waiting indefinitely until they resolve and belong to this machine.
/// Each attempt resolves again, because a name may still have the machine's previous address.
pub(super) async fn wait_for_sockets(config: &Config) -> Result<Sockets, ServerError> {
    let mut throttle = LogThrottle::default();
    loop {
        let config = config.clone();
        // The resolver can block for many seconds, which must not delay a signal.
        let error = match host::blocking(move || Sockets::bind(&config)).await {
            Ok(Ok(sockets)) => return Ok(sockets),
            Ok(Err(ServerError::Config(ConfigError::Unresolved { address, source }))) => {
                format!("cannot resolve {address}: {source}; check the host name and DNS")
            }
            Ok(Err(error)) if is_address_missing(&error) => error.to_string(),
            Ok(Err(error)) => return Err(error),
            // The attempt panicked, so the process is exiting.
            Err(error) => error.to_string(),
        };
        if throttle.is_due(&error, Instant::now()) {
            tracing::warn!(error, "waiting for a listen address");
            supervisor::notify_status(&error);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn is_address_missing(error: &ServerError) -> bool {
    matches!(error, ServerError::Bind { cause, .. } if cause.kind() == io::ErrorKind::AddrNotAvailable)
}
