//! Errors from building a client or its connections.

use std::time::Duration;

use highwater_common::secrets::SecretError;
use highwater_common::trust::TrustError;

use crate::types::limits::{DEADLINE_MAX, DEADLINE_MIN, NODES_MAX};
use crate::types::node_url::NodeUrlError;

/// An error from [`ClientBuilder::build`](crate::ClientBuilder::build).
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// No node address was given.
    #[error("no node address was given: pass at least one, for example http://127.0.0.1:7101")]
    NoNodes,
    /// More than [`NODES_MAX`] addresses were given.
    #[error("too many node addresses: got {count}, the limit is {NODES_MAX}")]
    TooManyNodes {
        /// The number of addresses given.
        count: usize,
    },
    /// A node address is invalid.
    #[error(transparent)]
    Node(#[from] NodeUrlError),
    /// The deadline is below [`DEADLINE_MIN`] or above [`DEADLINE_MAX`].
    #[error("timeout {deadline:?} is out of range: use {DEADLINE_MIN:?} to {DEADLINE_MAX:?}")]
    Deadline {
        /// The rejected deadline.
        deadline: Duration,
    },
    /// The token file is unreadable, is accessible to other users, or contains no valid token.
    #[error(transparent)]
    Token(#[from] SecretError),
    /// The CA file is unreadable or contains no valid certificate.
    #[error(transparent)]
    Authorities(#[from] TrustError),
    /// The TLS library could not be initialized.
    #[error("cannot initialize TLS")]
    Tls {
        /// The underlying error.
        source: rustls::Error,
    },
    /// The HTTP client could not be initialized.
    #[error("cannot initialize the HTTP client")]
    Http {
        /// The underlying error.
        source: reqwest::Error,
    },
}
