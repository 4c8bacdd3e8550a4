//! HTTP connection pools, with TLS for `https://` nodes.
//!
//! hyper sends the requests. reqwest counts the DNS lookup against its connect timeout, and does not
//! report whether a cancelled request had a connection. Its TLS feature would also make every other
//! reqwest client in the same program panic unless a crypto provider is installed first.
//!
//! reqwest only builds requests and reads responses. It stays because the public `BuildError::Http`
//! holds a `reqwest::Error`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use highwater_common::trust::{self, CaFileVerifier};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpConnector, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use reqwest::header::{HeaderValue, USER_AGENT};
use reqwest::{Body, Method, Request, RequestBuilder, Response, Url};
use rustls::ClientConfig;
use rustls::client::Resumption;

use crate::BuildError;
use crate::resolver::Resolver;
use crate::transport::SendError;

/// The longest wait for a TCP connection, which excludes the DNS lookup and is divided among the
/// host's addresses. After it the attempt fails, even if its budget allows more time.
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
    requests: reqwest::Client,
    http: Arc<Pool<HttpConnector<Resolver>, Body>>,
    https: Option<Arc<Pool<HttpsConnector<HttpConnector<Resolver>>, Body>>>,
}

impl Connections {
    /// Creates empty pools.
    pub(crate) fn new(
        deadline: Duration,
        security: &Security,
        resolver: &Resolver,
    ) -> Result<Self, BuildError> {
        Self::with_idle(IDLE_CONNECTIONS_MAX, deadline, security, resolver)
    }

    /// Creates pools that open a new connection for each request, because an idle connection may
    /// lead to a process that has exited.
    ///
    /// # Errors
    /// [`BuildError::Http`] if the HTTP client cannot be built.
    pub fn without_keep_alive(deadline: Duration, security: &Security) -> Result<Self, BuildError> {
        Self::with_idle(0, deadline, security, &Resolver::default())
    }

    fn with_idle(
        idle: usize,
        deadline: Duration,
        security: &Security,
        resolver: &Resolver,
    ) -> Result<Self, BuildError> {
        let mut tcp = HttpConnector::new_with_resolver(resolver.clone());
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT_MAX.min(deadline / 4)));
        let mut pool = Pool::builder(TokioExecutor::new());
        pool.pool_max_idle_per_host(idle)
            .pool_idle_timeout(IDLE_TIME_MAX)
            .pool_timer(TokioTimer::new());
        let http = Arc::new(pool.build(tcp.clone()));
        let https = match security {
            Security::Plain => None,
            Security::Tls(config) => {
                tcp.enforce_http(false);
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
        let response = match &self.https {
            Some(https) if request.uri().scheme_str() == Some("https") => https.request(request),
            _ => self.http.request(request),
        };
        Ok(response.await?.map(Body::wrap).into())
    }
}
