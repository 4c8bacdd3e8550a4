//! How a client is described, and what is refused before the first call.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::cluster_check::ClusterCheck;
use super::connections::Security;
use super::credentials::Credentials;
use super::fence::Fence;
use super::nodes::{NodeUrl, NodeUrlError, Nodes};
use super::per_process::PerProcess;
use super::retries::RetryLimiter;
use super::sequence::Registry;
use super::state::{Shared, State};
use super::{Client, FakeCluster};
use crate::secrets::{SecretError, TokenSecret};
use crate::trust::TrustError;

/// The most addresses of one client: clusters have three or five nodes.
pub const NODES_MAX: usize = 64;
/// The shortest deadline: a quorum and a disk are asked within it.
pub const DEADLINE_MIN: Duration = Duration::from_millis(50);
/// The longest deadline, which is the server's.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);

const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// How calls are spread over the nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Spread {
    /// Stay with the node that answered last.
    #[default]
    Sticky,
    /// Begin each call at the next node.
    RoundRobin,
}

/// Describes a [`Client`].
#[derive(Debug, Clone, Default)]
pub struct ClientBuilder {
    nodes: Vec<String>,
    deadline: Option<Duration>,
    spread: Spread,
    token: Option<Token>,
    ca_certificate: Option<PathBuf>,
    cluster_id: Option<String>,
    fake: Option<FakeCluster>,
}

/// Where a client has its token from.
#[derive(Debug, Clone)]
enum Token {
    Text(TokenSecret),
    File(PathBuf),
}

impl ClientBuilder {
    /// The nodes' API addresses: `https://host:port`, `http://host:port`, or `host:port` for the latter. Calls begin at the
    /// first.
    #[must_use]
    pub fn nodes(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.nodes.extend(nodes.into_iter().map(Into::into));
        self
    }

    /// How long a call may take in all, with every retry; 5 s by default.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// How calls are spread over the nodes; [`Spread::Sticky`] by default.
    #[must_use]
    pub fn spread(mut self, spread: Spread) -> Self {
        self.spread = spread;
        self
    }

    /// The token to show, where the cluster asks for one. [`ClientBuilder::token_file`] is better: it can be replaced while the client is
    /// in use.
    #[must_use]
    pub fn token(mut self, token: TokenSecret) -> Self {
        self.token = Some(Token::Text(token));
        self
    }

    /// The same from a file, which only this user may be able to read. It is read again when a node does not take the token any more.
    #[must_use]
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.token = Some(Token::File(file.into()));
        self
    }

    /// A file in PEM with the authorities whose certificates nodes at `https://` may have; by default those that the system
    /// believes. It is read again when it changes, so that one authority can follow another while a program runs.
    #[must_use]
    pub fn ca_certificate(mut self, file: impl Into<PathBuf>) -> Self {
        self.ca_certificate = Some(file.into());
        self
    }

    /// Pins the client to the cluster with this id, which `highwater cluster status` prints. The client skips nodes of any other
    /// cluster and rejects their grants. A restored cluster has a new id.
    #[must_use]
    pub fn cluster_id(mut self, id: impl Into<String>) -> Self {
        self.cluster_id = Some(id.into().to_ascii_lowercase());
        self
    }

    /// No nodes, but a cluster in memory.
    pub(super) fn fake(mut self, cluster: FakeCluster) -> Self {
        self.nodes = vec!["in-memory".to_owned()];
        self.fake = Some(cluster);
        self
    }

    /// The client. It connects at the first call.
    ///
    /// # Errors
    /// [`BuildError`] where the description makes no client.
    pub fn build(self) -> Result<Client, BuildError> {
        let deadline = self.deadline.unwrap_or(DEADLINE_DEFAULT);
        if !(DEADLINE_MIN..=DEADLINE_MAX).contains(&deadline) {
            return Err(BuildError::Deadline { deadline });
        }
        let count = self.nodes.len();
        if NODES_MAX < count {
            return Err(BuildError::TooManyNodes { count });
        }
        let urls = self
            .nodes
            .iter()
            .map(|text| text.parse())
            .collect::<Result<Vec<NodeUrl>, _>>()?;
        let security = match &self.ca_certificate {
            None if !urls.iter().any(NodeUrl::is_secure) => Security::Plain,
            ca_file => Security::tls(ca_file.as_deref())?,
        };
        let check = if self.fake.is_none() && (1 < count || self.cluster_id.is_some()) {
            ClusterCheck::enabled()
        } else {
            ClusterCheck::disabled()
        };
        let nodes = Nodes::new(urls, self.spread).ok_or(BuildError::NoNodes)?;
        let credentials = match &self.token {
            None => Credentials::default(),
            Some(Token::Text(token)) => Credentials::from_token(token),
            Some(Token::File(file)) => Credentials::from_file(file)?,
        };
        let shared = Shared {
            security,
            ca_certificate: self.ca_certificate,
            nodes,
            credentials,
            fence: Fence::new(self.cluster_id),
            check,
            retries: RetryLimiter::default(),
            handles: Registry::default(),
        };
        Ok(Client {
            state: Arc::new(PerProcess::new(State::new(Arc::new(shared), deadline)?)),
            deadline,
            fake: self.fake,
        })
    }
}

/// Why a description makes no client.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// No address at all.
    #[error("no node is named: give at least one address, for example http://127.0.0.1:7101")]
    NoNodes,
    /// More addresses than any cluster has nodes.
    #[error("{count} nodes are too many: name at most {NODES_MAX}")]
    TooManyNodes {
        /// How many were given.
        count: usize,
    },
    /// A text that is no address.
    #[error(transparent)]
    Node(#[from] NodeUrlError),
    /// A deadline outside the bounds.
    #[error(
        "a deadline of {deadline:?} is out of bounds: use {DEADLINE_MIN:?} to {DEADLINE_MAX:?}"
    )]
    Deadline {
        /// The deadline given.
        deadline: Duration,
    },
    /// A token's file is of no use.
    #[error(transparent)]
    Token(#[from] SecretError),
    /// A file of authorities that is of no use.
    #[error(transparent)]
    Authorities(#[from] TrustError),
    /// The TLS library did not start.
    #[error("TLS cannot be set up")]
    Tls {
        /// Its reason.
        source: rustls::Error,
    },
    /// The HTTP library did not start.
    #[error("the HTTP client cannot be set up")]
    Http {
        /// Its reason.
        source: reqwest::Error,
    },
}
