//! The Leaf and TinyId front ends: a few HTTP/1.1 routes that each lease one range.
//!
//! `request` parses a request, and `response` encodes the result as the original server does. The
//! routes grant ids on a `GET`, so no response may be cached, and a browser's `GET` is checked like
//! a `POST`. A TinyId query holds the token, so no error or log line may quote it.

#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod request;
mod response;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::{Range, SequenceName};
use highwater_common::wire::ProblemCode;
use http::request::Parts;
use http::{Method, Request};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use tokio::time::timeout;

use self::request::{Query, Route};
use super::net::connections::ConnectionPermit;
use super::net::http1::{BODY_TIMEOUT, HeadLimits, WatchedBody, serve_connection};
use super::session::{COMMAND_BYTES_MAX, ClientSession, Connection, Failure, bulk};
use crate::config::Protocol;
use crate::cross_site::{BrowserPolicy, CROSS_SITE_HINT};

/// How long a client may take from connecting, or from a response, to the end of the next request
/// head. It exceeds the 60 s for which load balancers commonly keep an idle connection.
/// Test: `incomplete_segment_request_head_times_out`.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// The settings of one listener.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) protocol: Protocol,
    /// The token under which Leaf requests lease, because they carry none.
    pub(crate) leaf_token: Option<TokenSecret>,
    /// The time-based sequence that serves all keys of Leaf's snowflake route.
    pub(crate) snowflake_sequence: Option<SequenceName>,
    /// The number of ids in a TinyId segment.
    pub(crate) segment_size: u32,
    pub(crate) browsers: BrowserPolicy,
}

/// Serves the requests of one connection. At shutdown, it finishes the request in flight.
pub(crate) async fn serve(
    connection: Connection,
    session: ClientSession,
    settings: Arc<Settings>,
) -> io::Result<()> {
    let reject_plaintext = || {
        let failure = Failure::new(
            ProblemCode::TlsRequired,
            "this listener requires TLS",
            "use https:// in the URL, or start the node with --segment-plain-http",
        );
        session.report(&failure);
        response::closing_rejection(&failure)
    };
    let (stream, permit, closing) = Box::pin(connection.start_tls(reject_plaintext))
        .await?
        .into_parts();
    let handler = Handler {
        session,
        settings,
        permit,
    };
    let limits = HeadLimits {
        bytes: COMMAND_BYTES_MAX,
        first: HEAD_TIMEOUT,
        next: HEAD_TIMEOUT,
    };
    let respond = |request| handler.respond(request);
    serve_connection(Some(limits), stream, respond, &closing).await
}

/// The state that the requests of one connection share.
struct Handler {
    /// Has no token. Each request uses a copy with its own.
    session: ClientSession,
    settings: Arc<Settings>,
    permit: Arc<ConnectionPermit>,
}

impl Handler {
    async fn respond(&self, request: Request<WatchedBody<Incoming>>) -> Response {
        let (head, body) = request.into_parts();
        let body = read_body(body).await;
        // A client that stalls in its body gets no protection from eviction.
        let _busy = Arc::clone(&self.permit).mark_busy();
        self.permit.throttle_pipelined().await;
        let (route, query) = match body.and_then(|body| self.parse(&head, &body)) {
            Ok(parsed) => parsed,
            Err(failure) => {
                self.session.report(&failure);
                return response::rejection(&failure);
            }
        };
        match self.lease(route, &query).await {
            Ok(range) => response::grant(route, range),
            Err(failure) => {
                self.session.report(&failure);
                response::failed_lease(route, head.uri.path(), &failure)
            }
        }
    }

    fn parse(&self, head: &Parts, body: &[u8]) -> Result<(Route, Query), Failure> {
        let allowed = self.settings.browsers.check(&Method::POST, &head.headers);
        allowed.map_err(|error| {
            Failure::new(ProblemCode::CrossSite, error.to_string(), CROSS_SITE_HINT)
        })?;
        let snowflake = self.settings.snowflake_sequence.as_ref();
        request::parse(self.settings.protocol, snowflake, head, body)
    }

    async fn lease(&self, route: Route, query: &Query) -> Result<Range, Failure> {
        let secret = match route {
            Route::Leaf | Route::Snowflake => {
                self.settings.leaf_token.as_ref().map(TokenSecret::reveal)
            }
            Route::Ids(_) | Route::Segment(_) => query.token.as_deref(),
        };
        let lease = query.lease(route, self.settings.segment_size)?;
        let session = self.session.with_token(secret);
        if route == Route::Snowflake {
            session.lease_time_based(&lease).await
        } else {
            session.lease(&lease).await
        }
    }
}

async fn read_body(body: WatchedBody<Incoming>) -> Result<Bytes, Failure> {
    let too_large = || {
        Failure::new(
            ProblemCode::BodyTooLarge,
            format!("the request body exceeds {COMMAND_BYTES_MAX} bytes"),
            "send only the route's parameters",
        )
    };
    if usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX) > COMMAND_BYTES_MAX {
        return Err(too_large());
    }
    let read = Limited::new(body, COMMAND_BYTES_MAX).collect();
    match timeout(BODY_TIMEOUT, read).await {
        Ok(Ok(body)) => {
            let body = body.to_bytes();
            bulk::turn(body.len() / bulk::ITEM_BYTES).await;
            Ok(body)
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(_)) | Err(_) => Err(Failure::new(
            ProblemCode::InvalidBody,
            "the request body is incomplete",
            "send the whole body without delay",
        )),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::watch;
    use tokio::time::Instant;

    use super::*;
    use crate::frontend::net::Audience;
    use crate::frontend::net::accept::Shutdown;
    use crate::frontend::net::connections::Connections;
    use crate::frontend::net::error_log::ErrorLog;
    use crate::frontend::session::Listener;
    use crate::service::ServiceHandle;
    use crate::telemetry::audit::Audit;
    use crate::telemetry::metrics::Metrics;

    /// Sends `request`, and returns all that arrives until the listener closes the connection.
    async fn read_until_closed(request: &str) -> String {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        let (_node, service) = watch::channel(None);
        let listener = Listener {
            exact_rows: Vec::new(),
            protocol: Protocol::Tinyid,
            handle: ServiceHandle::new(Arc::default(), service, Metrics::default(), None),
            audience: Audience::All,
            audit: Audit::default(),
            error_log: ErrorLog::default(),
            connections: Connections::with_limit(1),
            tls: None,
            shutdown: Shutdown::default(),
        };
        let settings = Arc::new(Settings {
            protocol: Protocol::Tinyid,
            leaf_token: None,
            snowflake_sequence: None,
            segment_size: 1,
            browsers: BrowserPolicy::default(),
        });
        let served = listener.run(socket, |connection, session| {
            serve(connection, session, Arc::clone(&settings))
        });
        let mut received = String::new();
        tokio::select! {
            () = served => panic!("the listener must keep running"),
            read = timeout(10 * HEAD_TIMEOUT, client.read_to_string(&mut received)) => {
                read.expect("the listener must close the connection").unwrap();
            }
        }
        received
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_segment_request_head_times_out() {
        let started = Instant::now();

        let received = read_until_closed("GET /tinyid/id/nextId HTTP/1.1\r\nhost:").await;

        assert_eq!(received, "");
        assert!(started.elapsed() >= HEAD_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_segment_request_body_times_out() {
        let request = "POST /tinyid/id/nextId HTTP/1.1\r\ncontent-length: 9\r\n\r\nbizType";

        let received = read_until_closed(request).await;

        assert!(received.starts_with("HTTP/1.1 400 "), "{received}");
        assert!(received.contains("connection: close\r\n"), "{received}");
        assert!(received.ends_with("(invalid_body, not applied)\n"));
    }
}
