//! Waits for what a machine may provide only some time after it starts a node: DNS records for the
//! listen addresses, the addresses themselves, and a renewed certificate's key.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::sockets::Sockets;
use super::{ServerError, supervisor};
use crate::config::{Config, ConfigError};
use crate::consensus::LogThrottle;
use crate::host;
use crate::security::{NodeCredentials, SecurityError};
use crate::telemetry::metrics::Metrics;

/// The pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Loads the certificates and secrets. A renewal writes a certificate and its key one after the
/// other, so a mismatch is retried once.
pub(super) async fn load_credentials(
    config: &Config,
    metrics: &Metrics,
) -> Result<NodeCredentials, SecurityError> {
    match NodeCredentials::load(&config.security, metrics.clone()) {
        Err(SecurityError::KeyMismatch { .. }) => {}
        loaded => return loaded,
    }
    sleep(RETRY_INTERVAL).await;
    NodeCredentials::load(&config.security, metrics.clone())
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
