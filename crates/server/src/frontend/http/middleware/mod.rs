//! The middleware that every HTTP request and response passes through.
//!
//! A request arrives from the listener. The middleware checks its `Host` header, reserves body
//! budget, rejects cross-site browser requests and those for another cluster, and starts a trace span
//! if the client sampled one. It then passes a single lease directly to its guarded handler, and
//! anything else to the router.
//!
//! For a response, it writes the audit log, reserves budget for a large response, counts and logs
//! errors, and adds the node id and request id headers.
//!
//! It wraps the router instead of being a router layer, because a layer adds several microseconds
//! to every request.

pub(super) mod audit;
pub(super) mod body_budget;
pub(super) mod error_log;
mod forwarded;

use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, HOST};
use axum::http::{HeaderName, Method, Version};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use highwater_common::wire::CLUSTER_HEADER;
use tower_service::Service;

use self::audit::AuditedRequest;
use self::error_log::RequestLine;
use super::Api;
use super::error::{ApiError, ProblemExtension, problem_body};
use super::extract::is_lease;
use super::headers::RequestId;
use crate::config::{Protocol, TrustedProxy};
use crate::cross_site::{BrowserPolicy, CrossSite};
use crate::frontend::net::error_log::ErrorLog;
use crate::frontend::net::http1::Disconnect;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::trace::Span;

/// The response header that identifies the serving node.
const NODE_HEADER: HeaderName = HeaderName::from_static("highwater-node");
/// The request header that names the client's cluster.
const CLUSTER: HeaderName = HeaderName::from_static(CLUSTER_HEADER);
/// The W3C Trace Context request header.
const TRACE_HEADER: HeaderName = HeaderName::from_static("traceparent");

/// A request extension that carries the client's address to the grant log.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientAddress(pub(super) SocketAddr);

/// The router, wrapped in the checks and logging common to all requests. The server clones it for
/// every request, so the clones share everything but the address.
#[derive(Debug, Clone)]
pub(crate) struct Middleware {
    shared: Arc<Shared>,
    /// The address of the client or of its proxy. Set once this value serves a connection.
    peer: Option<SocketAddr>,
}

#[derive(Debug, Clone)]
struct Shared {
    api: Api,
    routes: Router,
    audit: Audit,
    error_log: Arc<ErrorLog>,
    /// Whether requests need a `ClientAddress`. Adding one allocates.
    logs_grants: bool,
    browsers: BrowserPolicy,
    proxies: Vec<TrustedProxy>,
}

impl Middleware {
    /// Wraps `routes`, with no audit log and the default browser policy.
    pub(super) fn new(api: Api, routes: Router) -> Self {
        let shared = Arc::new(Shared {
            api,
            routes,
            audit: Audit::default(),
            error_log: Arc::default(),
            logs_grants: false,
            browsers: BrowserPolicy::default(),
            proxies: Vec::new(),
        });
        Self { shared, peer: None }
    }

    /// Sets the audit log, which records admin actions and denied requests, and passes client
    /// addresses to the service if it writes a grant log.
    pub(crate) fn with_logs(mut self, audit: Audit, grant_log: &GrantLog) -> Self {
        let shared = Arc::make_mut(&mut self.shared);
        shared.audit = audit;
        shared.logs_grants = grant_log.is_enabled();
        self
    }

    /// Sets the policy for browser requests.
    pub(crate) fn with_browsers(mut self, browsers: BrowserPolicy) -> Self {
        Arc::make_mut(&mut self.shared).browsers = browsers;
        self
    }

    /// Sets the proxies that may report a client's address for the logs.
    pub(crate) fn with_proxies(mut self, proxies: &[TrustedProxy]) -> Self {
        Arc::make_mut(&mut self.shared).proxies = proxies.into();
        self
    }

    /// Sets the remote address of one connection.
    pub(super) fn for_peer(self, peer: SocketAddr) -> Self {
        let peer = Some(peer);
        Self { peer, ..self }
    }

    pub(super) fn error_log(&self) -> &Arc<ErrorLog> {
        &self.shared.error_log
    }
}

impl<B> Service<Request<B>> for Middleware
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // The router is always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let shared = Arc::clone(&self.shared);
        let budget = &shared.api.shared.body_budget;
        let admitted =
            check_single_host(&request).and_then(|()| budget.reserve_request(request.body()));
        let id = RequestId::from_headers(request.headers());
        let client_behind =
            |peer| forwarded::client_address(peer, request.headers(), &shared.proxies);
        let client = self.peer.map(client_behind);
        let line = RequestLine::of(&request, client);
        let body_permit = match admitted {
            Ok(body_permit) => body_permit,
            Err(error) => {
                let response = shared.finish_response(error.into_response(), id, &line);
                return Box::pin(ready(Ok(response)));
            }
        };
        let is_read = request.method() == Method::GET;
        let is_audited = shared.audit.is_enabled();
        let audited = is_audited.then(|| AuditedRequest::new(&mut request, client));
        let sampled_span = sampled_span(&request);
        let disconnect = request.extensions().get::<Disconnect>().cloned();
        let mut request = request.map(Body::new);
        let is_lease = is_lease(&request);
        // A join request needs the address too, if the node listens on a wildcard.
        if (shared.logs_grants || !is_lease)
            && let Some(client) = client
        {
            request.extensions_mut().insert(ClientAddress(client));
        }
        let response = if let Err(rejected) = shared.check_browser(&request) {
            Either::Right(ready(ApiError::from(rejected).into_response()).boxed())
        } else if shared.is_for_other_cluster(&request) {
            Either::Right(ready(ApiError::OtherCluster.into_response()).boxed())
        } else if is_lease {
            Either::Left(shared.api.clone().lease(request))
        } else {
            let routed = shared.routes.clone().call(request);
            Either::Right(routed.map(|Ok(response)| response).boxed())
        };
        let response = match sampled_span {
            None => Either::Left(response),
            Some((span, request_line)) => Either::Right(Box::pin(async move {
                let status = |response: &Response| response.status().as_u16();
                span.serve(&request_line, response, status).await
            })),
        };
        Box::pin(response.map(move |mut response| {
            drop(body_permit);
            if let Some(audited) = audited {
                audited.record(&response, &shared.audit);
            }
            // The client has used another attempt or given up, so this error is no failed request.
            if disconnect.is_some_and(|Disconnect(token)| token.is_cancelled()) {
                response.extensions_mut().remove::<ProblemExtension>();
            }
            let response = if is_read {
                shared.api.shared.body_budget.reserve_response(response)
            } else {
                response
            };
            Ok(shared.finish_response(response, id, &line))
        }))
    }
}

impl Shared {
    /// Applies the browser policy. Only the host name is checked for the status page, whose files
    /// hold no data: other sites may link to it, and the pages of other members load its icon to
    /// find a node that is up.
    fn check_browser(&self, request: &Request) -> Result<(), CrossSite> {
        let is_page = |path: &str| path == "/" || path.starts_with("/page/");
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if is_read && is_page(request.uri().path()) {
            self.browsers.check_host(request.headers())
        } else {
            self.browsers.check(request.method(), request.headers())
        }
    }

    /// Returns whether the request names a cluster other than this node's. That check precedes the
    /// token's, because a client's token is usually unknown in another cluster.
    fn is_for_other_cluster(&self, request: &Request) -> bool {
        let handle = self.api.handle();
        let mut named = request.headers().get_all(CLUSTER).iter();
        if !named.any(|id| handle.is_other_cluster(id.as_bytes())) {
            return false;
        }
        // A node that cannot grant yet, as during a restore, reports why. The client then waits.
        !is_lease(request) || handle.service().is_ok()
    }

    /// Adds the node id, once assigned, and the client's request id to the response. Counts and
    /// logs an error response.
    fn finish_response(
        &self,
        mut response: Response,
        request_id: Option<RequestId>,
        request: &RequestLine,
    ) -> Response {
        let api = &self.api;
        if let Some(ProblemExtension { code, mut problem }) = response.extensions_mut().remove() {
            api.handle().record_refusal(code, Protocol::Http);
            if request.is_lease() {
                api.handle().record_lease_error();
            }
            if let Some(id) = &request_id {
                problem.request_id = id.text();
                *response.body_mut() = problem_body(&problem);
                // The length was that of the replaced body.
                response.headers_mut().remove(CONTENT_LENGTH);
            }
            self.error_log.record(code, &problem, Some(request));
        }
        if let Some(id) = request_id {
            id.echo(&mut response);
        }
        if let Some(id) = api.handle().node() {
            let id = api.shared.node_text.get_or_init(|| id.get().into());
            response.headers_mut().insert(NODE_HEADER, id.clone());
        }
        response
    }
}

/// Returns the client's span and the request's method and path, if the client sampled the trace.
fn sampled_span<B>(request: &Request<B>) -> Option<(Span, String)> {
    let span = request.headers().get(TRACE_HEADER)?;
    let span = span.to_str().ok()?.parse().ok()?;
    Some((
        span,
        format!("{} {}", request.method(), request.uri().path()),
    ))
}

/// Rejects a request without exactly one `Host` header, since two parsers could disagree on its
/// host. HTTP/1.0 may omit the header (RFC 9112 §3.2).
fn check_single_host<B>(request: &Request<B>) -> Result<(), ApiError> {
    let count = request.headers().get_all(HOST).iter().count();
    if count > 1 || (count == 0 && request.version() == Version::HTTP_11) {
        return Err(ApiError::Hosts { count });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::routing::get;

    use super::body_budget::{RESPONSES_BYTES_MAX, SMALL_RESPONSE_BYTES_MAX};
    use super::*;

    const PAGE: usize = 512 * 1024;

    fn middleware() -> Middleware {
        let page = || async { vec![b'x'; PAGE] };
        let small = || async { vec![b'x'; SMALL_RESPONSE_BYTES_MAX] };
        let routes = Router::new()
            .route("/", get(page).post(page))
            .route("/small", get(small));
        Middleware::new(Api::starting(), routes)
    }

    async fn send(middleware: &mut Middleware, method: Method, path: &str) -> Response {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "h");
        let request = request.body(Body::empty()).unwrap();
        middleware.call(request).await.unwrap()
    }

    #[tokio::test]
    async fn large_responses_are_rejected_while_the_budget_is_exhausted() {
        let mut middleware = middleware();
        let mut unsent = Vec::new();
        for _ in 0..RESPONSES_BYTES_MAX / PAGE {
            unsent.push(send(&mut middleware, Method::GET, "/").await);
        }

        let refused = send(&mut middleware, Method::GET, "/").await;

        assert_eq!(refused.status(), 503);
        let text = axum::body::to_bytes(refused.into_body(), 4096).await;
        let text = String::from_utf8(text.unwrap().to_vec()).unwrap();
        let expected =
            "this node has reached its limit of 33554432 bytes of large responses in flight";
        assert!(text.contains(expected), "{text}");
        // Responses to changes and small responses are not charged to the budget.
        assert_eq!(send(&mut middleware, Method::POST, "/").await.status(), 200);
        assert_eq!(
            send(&mut middleware, Method::GET, "/small").await.status(),
            200
        );

        let sent = unsent.pop().unwrap();
        assert_eq!(sent.body().size_hint().exact(), Some(PAGE as u64));
        let body = axum::body::to_bytes(sent.into_body(), PAGE).await.unwrap();
        assert_eq!(body.len(), PAGE);
        assert_eq!(send(&mut middleware, Method::GET, "/").await.status(), 200);
    }
}
