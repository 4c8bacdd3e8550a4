//! HTTP connection pools, with TLS for `https://` nodes.
//!
//! hyper sends the requests. reqwest counts the DNS lookup against its connect timeout, and does not
//! report whether a cancelled request had a connection. Its TLS feature would also make every other
//! reqwest client in the same program panic unless a crypto provider is installed first.
//!
//! reqwest only builds requests and reads responses. It stays because the public `BuildError::Http`
//! holds a `reqwest::Error`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use highwater_common::trust::{self, CaFileVerifier};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::legacy::connect::{CaptureConnection, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use reqwest::header::{HeaderValue, USER_AGENT};
use reqwest::{Body, Method, Request, RequestBuilder, Response, Url};
use rustls::ClientConfig;
use rustls::client::Resumption;

use crate::net::connector::{Addresses, Connector};
use crate::net::resolver::Resolver;
use crate::net::send_error::SendError;
use crate::types::build_error::BuildError;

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
        let verifier = ca_file.map(CaFileVerifier::open).transpose()?;
        Self::with_verifier(verifier.map(Arc::new))
    }

    /// Returns a TLS configuration with this verifier, or else with the system trust store.
    pub(crate) fn with_verifier(verifier: Option<Arc<CaFileVerifier>>) -> Result<Self, BuildError> {
        let config = ClientConfig::builder_with_provider(trust::provider());
        let config = config
            .with_safe_default_protocol_versions()
            .map_err(|source| BuildError::Tls { source })?;
        let config = match verifier {
            Some(verifier) => config
                .dangerous()
                .with_custom_certificate_verifier(verifier),
            None => config.with_root_certificates(trust::system_root_store()),
        };
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self::Tls(Arc::new(config)))
    }

    /// Returns the same settings for a forked child, without the parent's TLS sessions and their
    /// lock. The verifier of a CA file has a lock too, so the child passes its own.
    pub(crate) fn after_fork(&self, verifier: Option<Arc<CaFileVerifier>>) -> Self {
        let Self::Tls(inherited) = self else {
            return Self::Plain;
        };
        let mut config = ClientConfig::clone(inherited);
        config.resumption = Resumption::default();
        if let Some(verifier) = verifier {
            config.dangerous().set_certificate_verifier(verifier);
        }
        Self::Tls(Arc::new(config))
    }
}

/// Connection pools. Each connection is driven by the runtime that opened it.
#[derive(Debug, Clone)]
pub struct Connections {
    requests: reqwest::Client,
    http: Arc<Pool<Connector, Body>>,
    https: Option<Arc<Pool<HttpsConnector<Connector>, Body>>>,
}

impl Connections {
    /// Creates empty pools.
    pub(crate) fn new(
        deadline: Duration,
        security: &Security,
        resolver: &Resolver,
    ) -> Result<Self, BuildError> {
        let addresses = Addresses::Resolved(resolver.clone());
        Self::with_idle(IDLE_CONNECTIONS_MAX, deadline, security, addresses)
    }

    /// Creates pools that connect to `address` for any host name, and keep no connection.
    pub(crate) fn to_address(
        address: SocketAddr,
        deadline: Duration,
        security: &Security,
    ) -> Result<Self, BuildError> {
        Self::with_idle(0, deadline, security, Addresses::Fixed(address))
    }

    /// Creates pools that open a new connection for each request, because an idle connection may
    /// lead to a process that has exited.
    ///
    /// # Errors
    /// [`BuildError::Http`] if the HTTP client cannot be built.
    pub fn without_keep_alive(deadline: Duration, security: &Security) -> Result<Self, BuildError> {
        let addresses = Addresses::Resolved(Resolver::default());
        Self::with_idle(0, deadline, security, addresses)
    }

    fn with_idle(
        idle: usize,
        deadline: Duration,
        security: &Security,
        addresses: Addresses,
    ) -> Result<Self, BuildError> {
        let tcp = Connector {
            addresses,
            deadline,
        };
        let mut pool = Pool::builder(TokioExecutor::new());
        pool.pool_max_idle_per_host(idle)
            .pool_idle_timeout(IDLE_TIME_MAX)
            .pool_timer(TokioTimer::new());
        let http = Arc::new(pool.build(tcp.clone()));
        let https = match security {
            Security::Plain => None,
            Security::Tls(config) => {
                let tls = HttpsConnector::from((tcp, Arc::clone(config)));
                Some(Arc::new(pool.build(tls)))
            }
        };
        let requests = reqwest::Client::builder().no_proxy().build();
        let requests = requests.map_err(|source| BuildError::Http { source })?;
        Ok(Self {
            requests,
            http,
            https,
        })
    }

    /// Starts building a request for [`Connections::send`].
    pub fn request(&self, method: Method, url: Url) -> RequestBuilder {
        self.requests.request(method, url)
    }

    /// Sends a request and waits for the response headers.
    ///
    /// # Errors
    /// Fails if the connection cannot be opened, or breaks before the response headers arrive.
    pub async fn send(&self, request: Request) -> Result<Response, SendError> {
        self.send_tracked(request, &mut None).await
    }

    /// Sends a request like [`Connections::send`]. If the caller cancels it, `connection` shows
    /// whether the request had a connection, and so may have been sent.
    pub(crate) async fn send_tracked(
        &self,
        request: Request,
        connection: &mut Option<CaptureConnection>,
    ) -> Result<Response, SendError> {
        let mut request = http::Request::try_from(request)?;
        let name = HeaderValue::from_static(CLIENT_USER_AGENT);
        request.headers_mut().insert(USER_AGENT, name);
        *connection = Some(capture_connection(&mut request));
        let is_secure = request.uri().scheme_str() == Some("https");
        let response = match &self.https {
            Some(https) if is_secure => https.request(request),
            None if is_secure => {
                let cause = "TLS is not configured".to_owned();
                return Err(SendError::NotConnected { cause });
            }
            _ => self.http.request(request),
        };
        Ok(response.await?.map(Body::wrap).into())
    }
}
