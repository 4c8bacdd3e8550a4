//! The HTTP listener, where a client's request enters the node.
//!
//! It accepts a limited number of TCP connections, performs the TLS handshake if configured, and
//! closes connections that stall (bounded resources, I9). Each HTTP/1.1 request goes next to the
//! `Middleware`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse;
use highwater_common::wire::ProblemCode;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::error::ApiError;
use super::middleware::Middleware;
use super::pipelining::TrackedService;
use crate::frontend::net::accept::{Served, Shutdown};
use crate::frontend::net::connections::Connections;
use crate::frontend::net::error_log::ErrorLog;
use crate::frontend::net::http1::{HeadLimits, serve_connection};
use crate::frontend::net::stream::TrackedStream;
use crate::frontend::net::tls::{Stream, TlsAcceptor};
use crate::security::ApiTls;

/// How long a client may take to send its first complete request head.
/// Tests: `silent_connection_times_out`, `partial_first_request_times_out`.
const FIRST_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may take from one response to the end of the next request head.
/// Test: `idle_keep_alive_connection_times_out`.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
/// Maximum size of a request head.
/// Test: `oversized_request_head_is_rejected_with_431`.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Serves the API on `listener` until the shutdown. Counts each connection against `connections`,
/// and requires TLS if `tls` is set.
pub(crate) async fn serve(
    listener: TcpListener,
    middleware: Middleware,
    shutdown: Shutdown,
    connections: Connections,
    tls: Option<ApiTls>,
) {
    let tls = tls.map(TlsAcceptor::new);
    let open = |stream, peer, closing| -> io::Result<Served> {
        let stream = TrackedStream::new(stream, &connections)?;
        let service = TrackedService {
            middleware: middleware.clone().for_peer(peer),
            permit: Arc::clone(stream.permit()),
        };
        Ok(Box::pin(serve_client(
            stream,
            tls.clone(),
            service,
            closing,
        )))
    };
    shutdown
        .accept(listener, middleware.error_log(), &open)
        .await;
}

async fn serve_client(
    stream: TrackedStream,
    tls: Option<TlsAcceptor>,
    service: TrackedService,
    closing: CancellationToken,
) -> io::Result<()> {
    let stream = match tls {
        None => Stream::Plain(stream),
        Some(tls) => {
            let rejection = || plaintext_rejection(service.middleware.error_log());
            // The state of a handshake is large, and a plain connection needs none.
            let handshake = Box::pin(tls.accept(stream, rejection));
            let Some(stream) = closing.run_until_cancelled(handshake).await else {
                return Ok(());
            };
            stream?
        }
    };
    let limits = HeadLimits {
        bytes: HEAD_BYTES_MAX,
        first: FIRST_HEAD_TIMEOUT,
        next: HEAD_TIMEOUT,
    };
    let respond = |request| service.respond(request);
    serve_connection(Some(limits), stream, respond, &closing).await
}

/// Returns the response to a plaintext request on a TLS listener. It directs the client to
/// `https://`.
fn plaintext_rejection(error_log: &ErrorLog) -> Vec<u8> {
    let (head, _) = ApiError::TlsRequired.into_response().into_parts();
    let problem = ApiError::TlsRequired.problem();
    error_log.record(ProblemCode::TlsRequired, &problem, None);
    let body = serde_json::to_vec(&problem).unwrap_or_default();
    let mut response = format!("HTTP/1.1 {}\r\nconnection: close\r\n", head.status).into_bytes();
    for (name, value) in &head.headers {
        response.extend_from_slice(name.as_str().as_bytes());
        response.extend_from_slice(b": ");
        response.extend_from_slice(value.as_bytes());
        response.extend_from_slice(b"\r\n");
    }
    let length = format!("content-length: {}\r\n\r\n", body.len());
    response.extend_from_slice(length.as_bytes());
    response.extend_from_slice(&body);
    response
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::Router;
    use axum::body::Body;
    use axum::extract::Request;
    use axum::routing::get;
    use futures::FutureExt;
    use highwater_common::trust;
    use rustls::ClientConfig;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::{Notify, Semaphore};
    use tokio::task::JoinSet;
    use tokio::time::{Instant, sleep, timeout};
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::config::SecurityConfig;
    use crate::frontend::net::connections::PIPELINED_MAX;
    use crate::frontend::net::http1::BODY_TIMEOUT;
    use crate::frontend::net::stream::WRITE_TIMEOUT;
    use crate::frontend::net::tls::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
    use crate::security::NodeCredentials;
    use crate::security::testing::TestCa;
    use crate::telemetry::metrics::Metrics;

    /// A timeout that is long enough for a slow machine.
    const WAIT_LIMIT: Duration = Duration::from_secs(20);
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: h\r\n\r\n";

    struct Api {
        address: SocketAddr,
        /// Gains one permit for each request that reaches `/slow`.
        arrived: Arc<Semaphore>,
        /// Lets one `/slow` request complete.
        release: Arc<Notify>,
        _server: JoinSet<()>,
    }

    fn api(connections_max: usize) -> Api {
        api_over(connections_max, None)
    }

    fn api_over(connections_max: usize, tls: Option<ApiTls>) -> Api {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let address = listener.local_addr().unwrap();
        let response = Arc::new(Notify::new());
        let arrived = Arc::new(Semaphore::new(0));
        let arrives = Arc::clone(&arrived);
        let waits = Arc::clone(&response);
        let slow = async move || {
            arrives.add_permits(1);
            waits.notified().await;
            "slow"
        };
        let endless = async || Body::from_stream(futures::stream::pending::<io::Result<String>>());
        let routes = Router::new()
            .route("/", get(async || "ok"))
            .route("/endless", get(endless))
            .route("/slow", get(slow))
            .route("/large", get(async || vec![b'x'; 64 * 1024 * 1024]));
        let middleware = Middleware::new(crate::frontend::http::Api::starting(), routes);
        let connections = Connections::with_limit(connections_max);
        let mut server = JoinSet::new();
        let shutdown = Shutdown::default();
        server.spawn(serve(listener, middleware, shutdown, connections, tls));
        Api {
            address,
            arrived,
            release: response,
            _server: server,
        }
    }

    impl Api {
        async fn connect(&self) -> TcpStream {
            TcpStream::connect(self.address).await.unwrap()
        }

        /// Opens a connection with a request in flight.
        async fn busy_connection(&self) -> TcpStream {
            let mut stream = self.connect().await;
            let slow = b"GET /slow HTTP/1.1\r\nhost: h\r\n\r\n";
            stream.write_all(slow).await.unwrap();
            let arrived = timeout(WAIT_LIMIT, self.arrived.acquire()).await.unwrap();
            arrived.unwrap().forget();
            stream
        }

        /// Opens a connection and completes one request on it.
        async fn served_connection(&self) -> TcpStream {
            let mut stream = self.connect().await;
            assert_eq!(send(&mut stream, REQUEST).await, "ok");
            stream
        }
    }

    /// Sends a request and returns the last line of the response, or an empty string if the
    /// connection is closed.
    async fn send(stream: &mut TcpStream, request: &[u8]) -> String {
        // The connection may already be closed.
        stream.write_all(request).await.ok();
        let mut response = vec![0; 4096];
        let read = timeout(WAIT_LIMIT, stream.read(&mut response))
            .await
            .unwrap();
        response.truncate(read.unwrap_or(0));
        let response = String::from_utf8(response).unwrap();
        response.lines().last().unwrap_or_default().to_owned()
    }

    /// Pauses the clock and advances it by `time`.
    async fn wait_on_a_paused_clock(time: Duration) {
        tokio::time::pause();
        sleep(time).await;
    }

    /// Waits until the server closes the connection, and returns the number of bytes received.
    async fn wait_for_close(stream: &mut TcpStream) -> usize {
        let mut rest = Vec::new();
        let ended = timeout(10 * HEAD_TIMEOUT, stream.read_to_end(&mut rest)).await;
        // The read fails if the server closed the connection with unread input.
        drop(ended.expect("the server must close the connection"));
        rest.len()
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_times_out() {
        let api = api(4);
        let started = Instant::now();

        let mut stream = api.connect().await;
        let sent = wait_for_close(&mut stream).await;

        assert_eq!(sent, 0);
        assert!(started.elapsed() >= FIRST_HEAD_TIMEOUT);
        assert!(started.elapsed() < HEAD_TIMEOUT);
    }

    #[tokio::test]
    async fn partial_first_request_times_out() {
        let api = api(4);
        let mut stream = api.connect().await;
        stream.write_all(b"GET / HTTP/1.1\r\nhost:").await.unwrap();

        tokio::time::pause();
        let started = Instant::now();
        wait_for_close(&mut stream).await;

        assert!(started.elapsed() < HEAD_TIMEOUT);
    }

    #[tokio::test]
    async fn idle_keep_alive_connection_times_out() {
        let api = api(4);
        // Start the clock first: the server's timer starts when it responds, before the client
        // reads the response.
        let started = Instant::now();
        let mut stream = api.served_connection().await;

        tokio::time::pause();
        let sent = wait_for_close(&mut stream).await;

        assert_eq!(sent, 0);
        assert!(started.elapsed() >= HEAD_TIMEOUT);
    }

    #[tokio::test]
    async fn unread_response_times_out() {
        let api = api(4);
        let mut stream = api.connect().await;
        stream
            .write_all(b"GET /large HTTP/1.1\r\nhost: h\r\n\r\n")
            .await
            .unwrap();
        timeout(WAIT_LIMIT, stream.readable())
            .await
            .unwrap()
            .unwrap();

        wait_on_a_paused_clock(WRITE_TIMEOUT * 2).await;
        let received = wait_for_close(&mut stream).await;

        assert!(
            received < 64 * 1024 * 1024,
            "the response must be cut short"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn pipelined_requests_beyond_the_limit_are_throttled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let connections = Connections::with_limit(1);
        let mut stream =
            TrackedStream::new(listener.accept().await.unwrap().0, &connections).unwrap();
        let routes = Router::new().route("/", get(async || "ok"));
        let service = TrackedService {
            middleware: Middleware::new(crate::frontend::http::Api::starting(), routes),
            permit: Arc::clone(stream.permit()),
        };
        let request = || Request::get("/").header("host", "h").body(String::new());
        let send = || Box::pin(service.respond(request().unwrap()));

        for _ in 0..PIPELINED_MAX {
            assert!(send().now_or_never().is_some());
        }
        let mut further = send();
        assert!((&mut further).now_or_never().is_none());
        assert_eq!(further.await.status(), 200);

        client.write_u8(b'G').await.unwrap();
        stream.read_u8().await.unwrap();
        assert!(
            send().now_or_never().is_some(),
            "a request that is not pipelined must not wait"
        );
    }

    #[tokio::test]
    async fn oversized_request_head_is_rejected_with_431() {
        let api = api(4);
        let mut stream = api.connect().await;
        let name = "n".repeat(HEAD_BYTES_MAX);
        let head = format!("GET /{name} HTTP/1.1\r\nhost: h\r\n\r\n");

        stream.write_all(head.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        timeout(WAIT_LIMIT, stream.read_to_end(&mut response))
            .await
            .unwrap()
            .ok();

        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
        assert_eq!(
            send(&mut api.served_connection().await, REQUEST).await,
            "ok"
        );
    }

    #[tokio::test]
    async fn idle_connections_are_evicted_but_busy_ones_are_not() {
        let api = api(3);
        let mut waiting = api.busy_connection().await;
        let mut kept = api.served_connection().await;
        let mut idle = api.connect().await;

        let mut flood = Vec::new();
        for _ in 0..20 {
            flood.push(api.connect().await);
        }
        let mut normal = api.served_connection().await;

        assert_eq!(
            timeout(WAIT_LIMIT, wait_for_close(&mut idle))
                .await
                .unwrap(),
            0
        );
        assert_eq!(
            timeout(WAIT_LIMIT, wait_for_close(&mut flood[0]))
                .await
                .unwrap(),
            0
        );
        assert_eq!(
            send(&mut kept, REQUEST).await,
            "ok",
            "an established connection must keep working"
        );
        assert_eq!(send(&mut normal, REQUEST).await, "ok");
        api.release.notify_one();
        let mut response = [0; 4096];
        assert_ne!(waiting.read(&mut response).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn evicted_connection_with_a_streaming_response_is_closed() {
        let api = api(1);
        let mut streaming = api.connect().await;
        send(&mut streaming, b"GET /endless HTTP/1.1\r\nhost: h\r\n\r\n").await;

        let _other = api.served_connection().await;

        let closed = timeout(WAIT_LIMIT, wait_for_close(&mut streaming)).await;
        assert_eq!(closed.unwrap(), 0);
    }

    #[tokio::test]
    async fn unread_body_that_never_arrives_times_out() {
        let api = api(4);
        let started = Instant::now();
        let mut stream = api.connect().await;
        let head = b"GET / HTTP/1.1\r\nhost: h\r\ncontent-length: 9\r\n\r\n";
        assert_eq!(send(&mut stream, head).await, "ok");

        tokio::time::pause();
        wait_for_close(&mut stream).await;

        assert!(started.elapsed() >= BODY_TIMEOUT);
    }

    #[tokio::test]
    async fn new_connection_is_closed_when_all_are_busy() {
        let api = api(2);
        let mut waiting = [api.busy_connection().await, api.busy_connection().await];
        let mut refused = api.connect().await;

        assert_eq!(send(&mut refused, REQUEST).await, "");

        for stream in &mut waiting {
            api.release.notify_one();
            let mut response = [0; 4096];
            let read = timeout(WAIT_LIMIT, stream.read(&mut response))
                .await
                .unwrap();
            assert_ne!(read.unwrap(), 0);
        }
        assert_eq!(
            send(&mut api.served_connection().await, REQUEST).await,
            "ok"
        );
    }

    /// Starts a TLS server and returns it with a connector that trusts its certificate.
    fn secure_api() -> (Api, TlsConnector) {
        let directory = tempfile::tempdir().unwrap();
        let authority = TestCa::new("ours");
        let files = SecurityConfig {
            api: Some(authority.node(directory.path(), "node")),
            ..SecurityConfig::default()
        };
        let tls = NodeCredentials::load(&files, None, Metrics::default())
            .unwrap()
            .api;
        let roots = std::fs::read(authority.file(directory.path(), "ca")).unwrap();
        let config = ClientConfig::builder_with_provider(trust::provider());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(trust::root_store(&roots).unwrap());
        let connector = Arc::new(config.with_no_client_auth()).into();
        (api_over(1_000, tls), connector)
    }

    /// Returns true if a request over TLS succeeds.
    async fn is_served(api: &Api, connector: &TlsConnector) -> bool {
        let name = "localhost".try_into().unwrap();
        let stream = connector.connect(name, api.connect().await);
        let mut stream = timeout(WAIT_LIMIT, stream).await.unwrap().unwrap();
        stream.write_all(REQUEST).await.unwrap();
        let mut response = vec![0; 4096];
        let read = timeout(WAIT_LIMIT, stream.read(&mut response))
            .await
            .unwrap();
        response.truncate(read.unwrap());
        response.ends_with(b"ok")
    }

    #[tokio::test]
    async fn tls_listener_serves_tls_and_rejects_plaintext() {
        let (api, connector) = secure_api();

        assert!(is_served(&api, &connector).await);
        let response = send(&mut api.connect().await, REQUEST).await;
        assert!(response.contains("\"code\":\"tls_required\""), "{response}");
        assert!(response.contains("use https:// in the URL"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_tls_handshake_times_out() {
        let (api, _connector) = secure_api();
        for first_bytes in [&b""[..], b"\x16", b"\x16\x03\x01\x02\x00\x01"] {
            let started = Instant::now();
            let mut stream = api.connect().await;
            stream.write_all(first_bytes).await.unwrap();

            assert_eq!(wait_for_close(&mut stream).await, 0);

            assert!(started.elapsed() >= HANDSHAKE_TIMEOUT);
            assert!(started.elapsed() < HEAD_TIMEOUT);
        }
    }

    #[tokio::test]
    async fn handshake_beyond_the_limit_evicts_the_oldest() {
        let (api, connector) = secure_api();
        let mut oldest = api.connect().await;
        oldest.write_all(b"\x16").await.unwrap();
        let mut others = Vec::new();
        for _ in 0..HANDSHAKES_MAX {
            others.push(api.connect().await);
        }

        assert_eq!(
            timeout(WAIT_LIMIT, wait_for_close(&mut oldest))
                .await
                .unwrap(),
            0
        );
        assert!(is_served(&api, &connector).await);
    }
}
