//! Accepts the connections of one protocol, and finishes their commands at shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};

use super::{ClientSession, Connection};
use crate::config::Protocol;
use crate::frontend::net::Audience;
use crate::frontend::net::accept::{Served, Shutdown};
use crate::frontend::net::connections::Connections;
use crate::frontend::net::error_log::ErrorLog;
use crate::frontend::net::stream::TrackedStream;
use crate::frontend::net::tls::TlsAcceptor;
use crate::service::ServiceHandle;
use crate::telemetry::audit::Audit;

/// The idle time before TCP probes a client. A dead client would otherwise count against its
/// token's connection limit indefinitely.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// The state that all connections of one listener share.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) protocol: Protocol,
    pub(crate) handle: ServiceHandle,
    pub(crate) audience: Audience,
    pub(crate) audit: Audit,
    pub(crate) error_log: ErrorLog,
    pub(crate) connections: Connections,
    /// Set if clients must use TLS.
    pub(crate) tls: Option<TlsAcceptor>,
    /// The tables of `--mysql-exact-rows`.
    pub(crate) exact_rows: Vec<String>,
    pub(crate) shutdown: Shutdown,
}

impl Listener {
    /// Runs `serve` in a task for each connection, until the node closes its listeners.
    pub(crate) async fn run<F>(
        self,
        socket: TcpListener,
        serve: impl Fn(Connection, ClientSession) -> F + Sync,
    ) where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let shared = Arc::new(self);
        let open = |stream: TcpStream, peer, closing| -> io::Result<Served> {
            SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
            let local = stream.local_addr()?;
            let stream = TrackedStream::new(stream, &shared.connections)?;
            let session = ClientSession {
                listener: Arc::clone(&shared),
                peer,
                local,
                permit: Arc::clone(stream.permit()),
                token: None,
            };
            let connection = Connection::new(stream, shared.tls.clone(), closing);
            Ok(Box::pin(serve(connection, session)))
        };
        let shutdown = &shared.shutdown;
        let error_log = &shared.error_log;
        shutdown.accept(socket, error_log, &open).await;
    }
}
