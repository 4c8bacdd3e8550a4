//! What every request passes on its way to its route, and every answer on its way out.
//!
//! It stands around the router and is no layer of it: a layer takes some microseconds of every request.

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
use tower_service::Service;

use super::Api;
use super::audited::Question;
use super::error::{ApiError, Told};
use super::routes::is_lease;
use super::told::{RequestId, ToLog};
use crate::browsers::{BrowserPolicy, CrossSite};
use crate::server::audit::Audit;
use crate::server::trace::Span;

/// The header that tells which node answered.
const NODE_HEADER: HeaderName = HeaderName::from_static("highwater-node");
/// The header that tells of which trace a request is a part.
const TRACE_HEADER: HeaderName = HeaderName::from_static("traceparent");

/// The routes with what stands around them.
#[derive(Debug, Clone)]
pub(crate) struct Front {
    api: Api,
    routes: Router,
    audit: Audit,
    browsers: Arc<BrowserPolicy>,
    /// Who is at the other end of its connection, once there is one.
    client: Option<SocketAddr>,
}

impl Front {
    /// These routes with what stands around the API's.
    pub(super) fn new(api: Api, routes: Router) -> Self {
        Self {
            api,
            routes,
            audit: Audit::default(),
            browsers: Arc::default(),
            client: None,
        }
    }

    /// The same, which tells this log who administers and who is refused.
    pub(crate) fn telling(self, audit: Audit) -> Self {
        Self { audit, ..self }
    }

    /// The same with this policy for browser requests.
    pub(crate) fn with_browsers(self, browsers: BrowserPolicy) -> Self {
        let browsers = Arc::new(browsers);
        Self { browsers, ..self }
    }

    /// The status page's files hold no data. Other sites may link to the page, and the pages of other members load its icon to
    /// find a node that is up.
    fn check_browser(&self, request: &Request) -> Result<(), CrossSite> {
        let is_page = |path: &str| path == "/" || path.starts_with("/page/");
        if request.method() == Method::GET && is_page(request.uri().path()) {
            self.browsers.check_host(request.headers())
        } else {
            self.browsers.check(request.method(), request.headers())
        }
    }

    /// The same for one connection.
    pub(super) fn of_client(self, client: SocketAddr) -> Self {
        let client = Some(client);
        Self { client, ..self }
    }
}

impl<B> Service<Request<B>> for Front
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // The router always is.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let api = self.api.clone();
        let bodies = &api.shared.bodies;
        let admitted = one_host(&request).and_then(|()| bodies.admit(request.body()));
        let id = RequestId::of(request.headers());
        let room = match admitted {
            Ok(room) => room,
            Err(refusal) => {
                return Box::pin(async move { Ok(api.signed(refusal.into_response(), id)) });
            }
        };
        let reads = request.method() == Method::GET;
        let audit = self.audit.is_kept().then(|| self.audit.clone());
        let told = audit.map(|audit| (audit, Question::new(&mut request, self.client)));
        let client = self.client;
        let recorded = recorded(&request);
        let request = request.map(Body::new);
        let answer = if let Err(rejected) = self.check_browser(&request) {
            Either::Right(ready(ApiError::from(rejected).into_response()).boxed())
        } else if is_lease(&request) {
            Either::Left(api.clone().lease(request))
        } else {
            Either::Right(self.routes.call(request).map(|Ok(answer)| answer).boxed())
        };
        let answer = match recorded {
            None => Either::Left(answer),
            Some((span, asked)) => Either::Right(Box::pin(async move {
                let status = |answer: &Response| answer.status().as_u16();
                span.serve(&asked, answer, status).await
            })),
        };
        Box::pin(answer.map(move |mut answer| {
            drop(room);
            if let Some(to_log) = answer.extensions_mut().remove::<ToLog>() {
                to_log.write(client, id.as_ref());
            }
            if let Some((audit, question)) = told {
                question.answered(&answer, &audit);
            }
            let answer = if reads {
                api.shared.bodies.hold(answer)
            } else {
                answer
            };
            Ok(api.signed(answer, id))
        }))
    }
}

impl Api {
    /// The answer with this node's id, once it has one, and with what the client calls the request. What it refuses is counted.
    fn signed(&self, mut answer: Response, request_id: Option<RequestId>) -> Response {
        if let Some(told) = answer.extensions_mut().remove::<Told>() {
            self.shared.metrics.leases.refused(told.code.name());
            let named = request_id.as_ref().map(RequestId::text);
            told.log(named.as_deref());
            if let Some(id) = named {
                *answer.body_mut() = told.body_for(id);
                // It was that of the other.
                answer.headers_mut().remove(CONTENT_LENGTH);
            }
        }
        if let Some(id) = request_id {
            id.mark(&mut answer);
        }
        if let Some(id) = self.shared.node.get() {
            let id = self.shared.node_text.get_or_init(|| id.get().into());
            answer.headers_mut().insert(NODE_HEADER, id.clone());
        }
        answer
    }
}

/// The span that called, where it is recorded, and what it asks for.
fn recorded<B>(request: &Request<B>) -> Option<(Span, String)> {
    let span = request.headers().get(TRACE_HEADER)?;
    let span = span.to_str().ok()?.parse().ok()?;
    Some((
        span,
        format!("{} {}", request.method(), request.uri().path()),
    ))
}

/// Refuses a request that two readers could take for two hosts' (RFC 9112 §3.2).
fn one_host<B>(request: &Request<B>) -> Result<(), ApiError> {
    let count = request.headers().get_all(HOST).iter().count();
    if request.version() == Version::HTTP_11 && count != 1 {
        return Err(ApiError::Hosts { count });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::sync::watch;

    use super::*;
    use crate::server::api::Access;
    use crate::server::api::bodies::{ANSWERS_BYTES_MAX, SMALL_ANSWER_BYTES_MAX};
    use crate::server::events::Events;
    use crate::server::metrics::Metrics;

    const PAGE: usize = 512 * 1024;

    fn front() -> Front {
        let page = || async { vec![b'x'; PAGE] };
        let small = || async { vec![b'x'; SMALL_ANSWER_BYTES_MAX] };
        let routes = Router::new()
            .route("/", get(page).post(page))
            .route("/small", get(small));
        let (_node, service) = watch::channel(None);
        Front::new(
            Api::new(
                Arc::default(),
                service,
                Metrics::default(),
                Access::default(),
                Events::default(),
            ),
            routes,
        )
    }

    async fn ask(front: &mut Front, method: Method, path: &str) -> Response {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "h");
        let request = request.body(Body::empty()).unwrap();
        front.call(request).await.unwrap()
    }

    #[tokio::test]
    async fn large_answers_beyond_their_budget_are_refused_until_others_are_sent() {
        let mut front = front();
        let mut unsent = Vec::new();
        for _ in 0..ANSWERS_BYTES_MAX / PAGE {
            unsent.push(ask(&mut front, Method::GET, "/").await);
        }

        let refused = ask(&mut front, Method::GET, "/").await;

        assert_eq!(refused.status(), 503);
        let text = axum::body::to_bytes(refused.into_body(), 4096).await;
        let text = String::from_utf8(text.unwrap().to_vec()).unwrap();
        let expected = "large answers of 33554432 bytes are on their way from this node already";
        assert!(text.contains(expected), "{text}");
        // Those to changes are never refused, small ones are not counted.
        assert_eq!(ask(&mut front, Method::POST, "/").await.status(), 200);
        assert_eq!(ask(&mut front, Method::GET, "/small").await.status(), 200);

        let sent = unsent.pop().unwrap();
        assert_eq!(sent.body().size_hint().exact(), Some(PAGE as u64));
        let body = axum::body::to_bytes(sent.into_body(), PAGE).await.unwrap();
        assert_eq!(body.len(), PAGE);
        assert_eq!(ask(&mut front, Method::GET, "/").await.status(), 200);
    }
}
