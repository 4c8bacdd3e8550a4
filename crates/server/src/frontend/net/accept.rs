//! The accept loop of every client listener, and its graceful shutdown.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::error_log::ErrorLog;
use crate::tasks::Tasks;

/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The work of one connection.
pub(crate) type Served = BoxFuture<'static, io::Result<()>>;

/// The signal that closes a node's listeners. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shutdown {
    closing: CancellationToken,
    drain: Arc<OnceLock<Duration>>,
}

impl Shutdown {
    /// Closes the listeners. Their connections have `drain` to finish the requests in flight.
    pub(crate) fn begin(&self, drain: Duration) {
        self.drain.get_or_init(|| drain);
        self.closing.cancel();
    }

    /// Runs `serve` in a task for each connection until the shutdown, which cancels the token that
    /// `serve` receives. If `serve` fails, the connection is closed.
    pub(crate) async fn accept(
        &self,
        socket: TcpListener,
        error_log: &ErrorLog,
        serve: &(dyn Fn(TcpStream, SocketAddr, CancellationToken) -> io::Result<Served> + Sync),
    ) {
        let tasks = Tasks::default();
        let accept = async {
            loop {
                let Ok((stream, peer)) = socket.accept().await else {
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                if let Ok(served) = serve(stream, peer, self.closing.child_token()) {
                    tasks.spawn(async move {
                        if let Err(error) = served.await {
                            tracing::debug!(%error, "client connection closed");
                        }
                    });
                }
            }
        };
        tokio::select! {
            biased;
            () = self.closing.cancelled() => {}
            never = error_log.run() => match never {},
            () = accept => {}
        }
        drop(socket);
        let drain = self.drain.get().copied().unwrap_or_default();
        if timeout(drain, tasks.finish()).await.is_err() {
            tasks.stop().await;
        }
        error_log.end_interval();
    }
}
