//! The accept loop, connection limits, write timeouts, TLS handshakes, the closing of HTTP
//! connections and the error log's rate limit, shared by all front ends.

pub(crate) mod accept;
mod activity;
pub(crate) mod connections;
pub(crate) mod error_log;
pub(super) mod http1;
pub(super) mod stream;
pub(crate) mod tls;

use std::time::Duration;

/// How long a closing connection keeps reading. Closing a socket with unread input resets it, and
/// the client could lose the last error.
/// Test: `early_response_announces_the_close_if_the_body_is_not_discarded`.
pub(super) const LINGER: Duration = Duration::from_secs(1);

/// The clients that a listener serves, which determines its routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// All routes.
    All,
    /// Only the routes that workers need. The status page and the routes that require `read`,
    /// `backup` or `admin` are served at another address.
    Workers,
}
