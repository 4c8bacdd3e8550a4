//! Client configuration and its validation.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use highwater_common::secrets::TokenSecret;
use highwater_common::trust::CaFileVerifier;

use crate::call::retries::RetryLimiter;
use crate::client::Client;
use crate::client::state::{Shared, State};
use crate::cluster::check::ClusterCheck;
use crate::cluster::fence::{AfterRepeat, Fence};
use crate::cluster::nodes::{Nodes, Spread};
use crate::net::connections::Security;
use crate::net::credentials::Credentials;
use crate::net::fake::FakeCluster;
use crate::net::resolver::Resolver;
use crate::net::transport::{SendFn, Transport};
use crate::sequence::{Registry, Slots};
use crate::types::build_error::BuildError;
use crate::types::error::Setback;
use crate::types::limits::{DEADLINE_MAX, DEADLINE_MIN, NODES_MAX};
use crate::types::node_url::DefaultScheme;
use crate::types::per_process::PerProcess;

const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// A builder for a [`Client`], created by [`Client::builder`].
#[derive(Debug, Clone, Default)]
pub struct ClientBuilder {
    nodes: Vec<String>,
    deadline: Option<Duration>,
    reserve: Option<Duration>,
    spread: Spread,
    token: Option<Token>,
    ca_certificate: Option<PathBuf>,
    cluster_id: Option<String>,
    after_repeat: AfterRepeat,
    transport: Transport,
    on_retry: Option<fn(&Setback)>,
}

/// The source of the client's token.
#[derive(Debug, Clone)]
enum Token {
    Text(TokenSecret),
    File(PathBuf),
}

impl ClientBuilder {
    /// Adds node API addresses: `https://host:port`, `http://host:port` or `host:port`. The URL of
    /// a reverse proxy may have a path prefix, as in `https://host/ids`. Calls start at the first
    /// address.
    ///
    /// An address without a scheme means HTTPS if the client has a token or a CA certificate, unless
    /// its host is loopback. Otherwise it means HTTP.
    #[must_use]
    pub fn nodes(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.nodes.extend(nodes.into_iter().map(Into::into));
        self
    }

    /// Sets the total time limit of each call, including all retries. The default is 5 seconds, and
    /// the allowed range is [`DEADLINE_MIN`] to [`DEADLINE_MAX`].
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Sets the length of the outage that each handle covers at its recent rate. The default and
    /// the minimum is 2 seconds.
    ///
    /// A handle leases its reserve after 15 seconds of use, and loses it when the process exits. The
    /// reserve is at most 0.01% of the sequence's remaining ids. A time-based sequence has none, and
    /// neither has a handle with a [`max_age`](crate::SequenceBuilder::max_age).
    #[must_use]
    pub fn reserve(mut self, reserve: Duration) -> Self {
        self.reserve = Some(reserve);
        self
    }

    /// Sets how calls are distributed over the nodes. The default is [`Spread::Sticky`].
    #[must_use]
    pub fn spread(mut self, spread: Spread) -> Self {
        self.spread = spread;
        self
    }

    /// Sets the bearer token for a cluster that requires authentication. Prefer
    /// [`ClientBuilder::token_file`], which allows the token to be rotated while the client is in
    /// use.
    #[must_use]
    pub fn token(mut self, token: TokenSecret) -> Self {
        self.token = Some(Token::Text(token));
        self
    }

    /// Reads the bearer token from a file that other users cannot access. The client reads the file
    /// again whenever a node rejects the token.
    ///
    /// On Windows the client does not check who can access the file, and logs a warning instead.
    #[must_use]
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.token = Some(Token::File(file.into()));
        self
    }

    /// Sets a PEM file of CA certificates for verifying `https://` nodes. The default is the system
    /// trust store.
    ///
    /// The client reloads the file when it changes, so the CA can be rotated without a restart.
    #[must_use]
    pub fn ca_certificate(mut self, file: impl Into<PathBuf>) -> Self {
        self.ca_certificate = Some(file.into());
        self
    }

    /// Pins the client to the cluster with this id, which `highwater cluster status` prints. The
    /// client skips nodes of any other cluster and rejects their grants. A restored cluster has a
    /// new id.
    #[must_use]
    pub fn cluster_id(mut self, id: impl Into<String>) -> Self {
        self.cluster_id = Some(id.into().to_ascii_lowercase());
        self
    }

    /// Routes all requests to an in-memory cluster instead of real nodes.
    pub(crate) fn fake(mut self, cluster: FakeCluster) -> Self {
        self.nodes = vec!["http://in-memory".to_owned()];
        self.transport = Transport::Fake(cluster);
        self
    }

    /// Sends all requests through `send` and disables the cluster check. The server's simulation
    /// uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn transport(mut self, send: SendFn) -> Self {
        self.transport = Transport::Custom(send);
        self
    }

    /// Calls `report` with the cause whenever a failure delays a call. The command line uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn on_retry(mut self, report: fn(&Setback)) -> Self {
        self.on_retry = Some(report);
        self
    }

    /// Keeps leasing after a repeat, and rejects only that grant. Chaos runs and the simulation
    /// use this, because they verify every grant and use no id.
    #[doc(hidden)]
    #[must_use]
    pub fn for_verifier(mut self) -> Self {
        self.after_repeat = AfterRepeat::Continue;
        self
    }

    /// Returns whether any node's address means HTTPS. The command line uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn has_tls(&self) -> bool {
        let scheme = self.default_scheme();
        let mut urls = self.nodes.iter().filter_map(|text| scheme.parse(text).ok());
        urls.any(|url| url.is_secure())
    }

    fn default_scheme(&self) -> DefaultScheme {
        if self.token.is_some() || self.ca_certificate.is_some() {
            DefaultScheme::HttpsExceptLoopback
        } else {
            DefaultScheme::Http
        }
    }

    /// Builds the client, which connects on its first call.
    ///
    /// # Errors
    /// [`BuildError`] if the configuration is invalid, the token or CA file is unusable, or the
    /// HTTP client cannot be initialized.
    pub fn build(self) -> Result<Client, BuildError> {
        let deadline = self.deadline.unwrap_or(DEADLINE_DEFAULT);
        if !(DEADLINE_MIN..=DEADLINE_MAX).contains(&deadline) {
            return Err(BuildError::Deadline { deadline });
        }
        let count = self.nodes.len();
        if count > NODES_MAX {
            return Err(BuildError::TooManyNodes { count });
        }
        let scheme = self.default_scheme();
        let member_scheme = scheme.for_members(&self.nodes);
        let urls = scheme.parse_all(&self.nodes)?;
        let ca_file = self.ca_certificate.as_deref().map(CaFileVerifier::open);
        let ca_file = ca_file.transpose()?.map(Arc::new);
        let security = match &ca_file {
            None if !self.has_tls() && member_scheme == DefaultScheme::Http => Security::Plain,
            ca_file => Security::with_verifier(ca_file.clone())?,
        };
        let uses_network = matches!(self.transport, Transport::Network);
        let check = if uses_network && (count > 1 || self.cluster_id.is_some()) {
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
            ca_file,
            nodes,
            member_scheme,
            credentials,
            fence: Fence::new(self.cluster_id, self.after_repeat),
            check,
            resolver: Resolver::default(),
            retries: RetryLimiter::default(),
            on_retry: self.on_retry,
            handles: Registry::default(),
            slots: Slots::default(),
            abandoned_pools: AtomicU64::default(),
        };
        Ok(Client {
            state: Arc::new(PerProcess::new(State::new(Arc::new(shared), deadline)?)),
            deadline,
            read_limit: None,
            reserve: self.reserve,
            transport: self.transport,
        })
    }
}

impl FakeCluster {
    /// Returns a builder for a client of this cluster.
    #[must_use]
    pub fn client_builder(&self) -> ClientBuilder {
        ClientBuilder::default().fake(self.clone())
    }
}
