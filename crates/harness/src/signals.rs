//! Handling of SIGINT and SIGTERM.

use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that resolves on SIGINT or SIGTERM. The handlers are installed by this call, so
/// from then on neither signal kills the process.
pub fn interrupted() -> impl Future<Output = ()> + Send {
    let interrupt = signal(SignalKind::interrupt());
    let terminate = signal(SignalKind::terminate());
    async {
        // If the handlers could not be installed, a signal kills the process, and the nodes exit
        // with it.
        if let Ok(mut interrupt) = interrupt
            && let Ok(mut terminate) = terminate
        {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        } else {
            std::future::pending::<()>().await;
        }
    }
}
