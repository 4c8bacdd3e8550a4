//! Accepts the connections of one protocol, and finishes their commands at shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{ClientSession, Connection};
use crate::config::Protocol;
use crate::frontend::net::Audience;
use crate::frontend::net::connections::Connections;
use crate::frontend::net::error_log::ErrorLog;
use crate::frontend::net::stream::TrackedStream;
use crate::frontend::net::tls::TlsAcceptor;
use crate::service::ServiceHandle;
use crate::tasks::Tasks;
use crate::telemetry::audit::Audit;

/// How long the commands in flight may take once the node closes its listeners.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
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
    /// Cancelled when the node closes its listeners.
    pub(crate) closing: CancellationToken,
}

impl Listener {
    /// Runs `serve` in a task for each connection, until the node closes its listeners.
    pub(crate) async fn run<F>(
        self,
        socket: TcpListener,
        serve: impl Fn(Connection, ClientSession) -> F,
    ) where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let (shared, tasks) = (Arc::new(self), Tasks::default());
        let accept = async {
            loop {
                match shared.accept(&socket).await {
                    Ok(Some((connection, session))) => {
                        let served = serve(connection, session);
                        tasks.spawn(async move {
                            if let Err(error) = served.await {
                                tracing::debug!(%error, "client connection closed");
                            }
                        });
                    }
                    Ok(None) => {}
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                }
            }
        };
        tokio::select! {
            () = shared.closing.cancelled() => {}
            () = accept => {}
            never = shared.error_log.run() => match never {},
        }
        drop(socket);
        if timeout(FINISH_TIMEOUT, tasks.finish()).await.is_err() {
            tasks.stop().await;
        }
        shared.error_log.end_interval();
    }

    /// Accepts a connection. Returns `None` if it is already broken, or if the node has no slot.
    async fn accept(
        self: &Arc<Self>,
        socket: &TcpListener,
    ) -> io::Result<Option<(Connection, ClientSession)>> {
        let (stream, peer) = socket.accept().await?;
        let open = || -> io::Result<_> {
            SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
            let local = stream.local_addr()?;
            let stream = TrackedStream::new(stream, &self.connections)?;
            let session = ClientSession {
                listener: Arc::clone(self),
                peer,
                local,
                permit: Arc::clone(stream.permit()),
                token: None,
            };
            let closing = self.closing.child_token();
            Ok((Connection::new(stream, self.tls.clone(), closing), session))
        };
        Ok(open().ok())
    }
}
