//! HTTP connection pools, with TLS for `https://` nodes.
//!
//! HTTPS uses hyper directly. Enabling reqwest's TLS feature would make every other reqwest client
//! in the same program depend on a crypto provider being installed first, and a program that
//! installs none would panic.
//!
//! hyper alone could send every request, with about a third fewer crates. reqwest stays because the
//! public `BuildError::Http` holds a `reqwest::Error`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use highwater_common::trust::{self, CaFileVerifier};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client as HttpsClient;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use reqwest::header::{HeaderValue, USER_AGENT};
use reqwest::{Body, Method, Request, RequestBuilder, Response, Url};
use rustls::ClientConfig;
use rustls::client::Resumption;

use crate::BuildError;
use crate::transport::SendError;

/// The longest wait for a connection. After it the client tries another node, even if the deadline
/// allows more time.
/// Not reached: the HTTP library enforces it.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The maximum number of idle connections per node. Further ones are closed.
/// Test: `idle_connections_are_limited_after_a_burst`.
pub(crate) const IDLE_CONNECTIONS_MAX: usize = 8;
/// How long an idle connection is kept. It is shorter than any node's idle timeout, because a
/// request sent on a connection that the node is closing has an unknown outcome.
/// Not reached: the HTTP library enforces it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(5);

const CLIENT_USER_AGENT: &str = concat!("highwater/", env!("CARGO_PKG_VERSION"));

/// The client's transport security.
#[derive(Debug, Clone, Default)]
pub enum Security {
    /// Plain HTTP.
    #[default]
    Plain,
    /// TLS with this configuration.
    Tls(Arc<ClientConfig>),
}

impl Security {
    /// Returns a TLS configuration that trusts the CAs in the given file, or the system trust store
    /// if there is no file.
    ///
    /// # Errors
    /// [`BuildError`] if the CA file is unusable or TLS cannot be configured.
    pub fn tls(ca_file: Option<&Path>) -> Result<Self, BuildError> {
        let config = ClientConfig::builder_with_provider(trust::provider());
        let config = config
            .with_safe_default_protocol_versions()
            .map_err(|source| BuildError::Tls { source })?;
        let config = match ca_file {
            Some(file) => config
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(CaFileVerifier::open(file)?)),
            None => config.with_root_certificates(trust::system_root_store()),
        };
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self::Tls(Arc::new(config)))
    }

    /// Returns the same settings for a forked child, without the parent's TLS sessions and their
    /// lock.
    pub(crate) fn after_fork(&self, ca_file: Option<&Path>) -> Self {
        let Self::Tls(inherited) = self else {
            return Self::Plain;
        };
        // The verifier of a CA file has a lock too. A child that dropped its privileges may be
        // unable to reopen the file.
        let reopened = ca_file.and_then(|file| Self::tls(Some(file)).ok());
        reopened.unwrap_or_else(|| {
            let mut config = ClientConfig::clone(inherited);
            config.resumption = Resumption::default();
            Self::Tls(Arc::new(config))
        })
    }
}

/// Connection pools. Each connection is driven by the runtime that opened it.
#[derive(Debug, Clone)]
pub struct Connections {
    http: reqwest::Client,
    https: Option<Arc<HttpsClient<HttpsConnector<HttpConnector>, Body>>>,
}

impl Connections {
    /// Creates empty pools.
    pub(crate) fn new(deadline: Duration, security: &Security) -> Result<Self, BuildError> {
        Self::with_idle(IDLE_CONNECTIONS_MAX, deadline, security)
    }

    /// Creates pools that open a new connection for each request, because an idle connection may
    /// lead to a process that has exited.
    ///
    /// # Errors
    /// [`BuildError::Http`] if the HTTP client cannot be built.
    pub fn without_keep_alive(deadline: Duration, security: &Security) -> Result<Self, BuildError> {
        Self::with_idle(0, deadline, security)
    }

    fn with_idle(idle: usize, deadline: Duration, security: &Security) -> Result<Self, BuildError> {
        let connect_timeout = CONNECT_TIMEOUT_MAX.min(deadline / 4);
        let https = match security {
            Security::Plain => None,
            Security::Tls(config) => Some(Arc::new(https(idle, connect_timeout, config))),
        };
        // Redirects are off because nodes forward requests inside the cluster. Proxies are off
        // because the response must come from the node itself. Automatic retries are off because
        // only the caller knows which requests are safe to send twice.
        let http = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .http1_only()
            .connect_timeout(connect_timeout)
            .pool_max_idle_per_host(idle)
            .pool_idle_timeout(IDLE_TIME_MAX)
            .user_agent(CLIENT_USER_AGENT)
            .build()
            .map_err(|source| BuildError::Http { source })?;
        Ok(Self { http, https })
    }

    /// Starts building a request.
    pub fn request(&self, method: Method, url: Url) -> RequestBuilder {
        self.http.request(method, url)
    }

    /// Sends a request and waits for the response headers.
    ///
    /// # Errors
    /// Fails if the connection cannot be opened, or breaks before the response headers arrive.
    pub async fn send(&self, request: Request) -> Result<Response, SendError> {
        match &self.https {
            Some(https) if request.url().scheme() == "https" => {
                let mut request = http::Request::try_from(request)?;
                let name = HeaderValue::from_static(CLIENT_USER_AGENT);
                request.headers_mut().insert(USER_AGENT, name);
                let response = https.request(request).await?;
                Ok(response.map(Body::wrap).into())
            }
            _ => Ok(self.http.execute(request).await?),
        }
    }
}

fn https(
    idle: usize,
    connect_timeout: Duration,
    config: &Arc<ClientConfig>,
) -> HttpsClient<HttpsConnector<HttpConnector>, Body> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(connect_timeout));
    HttpsClient::builder(TokioExecutor::new())
        .pool_max_idle_per_host(idle)
        .pool_idle_timeout(IDLE_TIME_MAX)
        .pool_timer(TokioTimer::new())
        .build(HttpsConnector::from((tcp, Arc::clone(config))))
}
